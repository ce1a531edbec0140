"""A TCP proxy that makes a server distant, or puts it behind a thin link."""

import json
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager

from tests.harness.nemesis.network import Keeper, Link
from tests.support.processes import ROOT


@contextmanager
def slow_link(target: str, round_trip: float = 0.0, rate: float = 0.0) -> Iterator[str]:
    """Yields the address at which `target` is so many seconds away, and gets so many bytes a second (0: no limit)."""
    command = [sys.executable, "-m", "tests.harness.nemesis.proxy", json.dumps({1: target, 2: target})]
    with closing(Keeper(command, cwd=ROOT)) as proxy:
        proxy.shape([(1, 2), (2, 1)], Link(delay=round_trip / 2, rate=rate))
        yield f"127.0.0.1:{proxy.greeting[0][2]}"
