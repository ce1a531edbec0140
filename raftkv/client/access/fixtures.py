"""Which clusters pytest's fixtures have given the running test. The plugin (testing/plugin.py) records that, and the
adapters (contrib/redirection.py) read it. Neither imports the other."""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, NamedTuple
from weakref import WeakSet


class Fixture(NamedTuple):
    url: str
    """The cluster's URL, with its CA and the login of root."""
    is_test_address: Callable[[str], bool]
    """Whether an address is that of any test cluster that runs."""


@dataclass
class Fixtures:
    active: list[Fixture] = field(default_factory=list)
    """The last one is the cluster that RAFTKV_URL names."""
    former_urls: set[str] = field(default_factory=set)
    """The values that RAFTKV_URL has had. Settings that an earlier test has imported keep the URL of its cluster."""
    leftover_threads: WeakSet[threading.Thread] = field(default_factory=WeakSet)
    """The threads that have outlived the fixture during which they were started."""
    at_end: list[Callable[[str], None]] = field(default_factory=list)
    """Functions to call with the URL of a fixture that has ended."""


FIXTURES: Final = Fixtures()
