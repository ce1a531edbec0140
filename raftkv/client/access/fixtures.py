"""Which clusters pytest's fixtures have given the running test. The plugin (testing/plugin.py) records that, and the
adapters (contrib/redirection.py) read it. Neither imports the other."""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final
from weakref import WeakSet


@dataclass
class Fixtures:
    active: list[str] = field(default_factory=list)
    """The URL of each fixture's cluster, with its CA and the login of root. RAFTKV_URL is the last one."""
    is_requested: bool = False
    """Whether the running test has requested one of these fixtures. Its other fixtures may be set up before that one is
    active, and torn down after it."""
    is_test_address: Callable[[str], bool] = field(default_factory=lambda: lambda _: False)
    """Whether an address is that of any test cluster that runs."""
    former_urls: set[str] = field(default_factory=set)
    """The values that RAFTKV_URL has had. A settings module that was imported during an earlier test still has the URL
    of that test's cluster."""
    leftover_threads: WeakSet[threading.Thread] = field(default_factory=WeakSet)
    """The threads that have outlived the fixture during which they were started."""
    at_end: list[Callable[[str], None]] = field(default_factory=list)
    """Functions to call with the URL of a fixture that has ended."""


FIXTURES: Final = Fixtures()
