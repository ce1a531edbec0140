"""Which clusters pytest's fixtures have given the running test, and whether the process is isolated from all other
clusters. `testing/` records that, and the client and the adapters (contrib/redirection.py) read it."""

import os
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final
from weakref import WeakSet

from raftkv.client.access.isolation import Isolation, inherited_isolation
from raftkv.client.errors import NOT_DONE, NotApplied

TEST_ADDRESSES: Final = set[str]()
"""The addresses of the active fixtures' clusters, and that of an isolated session's. Unless this is empty, a client
calls `Fixtures.check_client` before each use."""


@dataclass
class Fixtures:
    active: list[str] = field(default_factory=list)
    """The URL of each fixture's cluster, with its CA and the login of root. RAFTKV_URL is the last one."""
    process: int = 0
    """The id of the process that has activated them. A fork inherits the list, but does not learn of its changes."""
    switches: int = 0
    """How often a fixture has begun or ended."""
    isolation: Isolation | None = None
    """Set for the whole life of a process that runs under the option `raftkv_isolated`, or descends from one."""
    chosen_addresses: set[str] = field(default_factory=set)
    """The addresses that clients without addresses have got under isolation."""
    is_requested: bool = False
    """Whether the running test has requested one of these fixtures. Its other fixtures may be set up before that one is
    active, and torn down after it."""
    running_addresses: set[str] = field(default_factory=set)
    """The addresses of all test clusters that this process runs."""
    former_urls: set[str] = field(default_factory=set)
    """The values that RAFTKV_URL has had. A settings module that was imported during an earlier test still has the URL
    of that test's cluster."""
    leftover_threads: WeakSet[threading.Thread] = field(default_factory=WeakSet)
    """The threads that have outlived the fixture during which they were started."""
    at_end: list[Callable[[str], None]] = field(default_factory=list)
    """Functions to call with the URL of a fixture that has ended."""

    def isolate(self, isolation: Isolation) -> None:
        if self.isolation is not None:
            TEST_ADDRESSES.discard(self.isolation.address)
        self.isolation = isolation
        TEST_ADDRESSES.add(isolation.address)

    def set_running(self, addresses: list[str], is_running: bool) -> None:
        """Record that a `RaftCluster` has started or ended."""
        if is_running:
            self.running_addresses.update(addresses)
        else:
            self.running_addresses.difference_update(addresses)
        if self.isolation is not None:
            self.isolation.exempt(addresses, is_running)

    def isolated_url(self) -> str:
        """Return the URL of the cluster that an isolated process has to use now. Raises NotApplied."""
        assert self.isolation is not None
        own = self.own_urls()  # a child process may be a pytest with fixtures of its own
        return own[-1] if own else self.isolation.current()[1]

    def own_urls(self) -> list[str]:
        """Return the URLs of the fixtures that this process has activated."""
        return self.active.copy() if self.process == os.getpid() else []

    def generation(self) -> int:
        """Return a number that changes when a test's cluster is exchanged or emptied. Raises NotApplied."""
        return self.switches + (0 if self.isolation is None else self.isolation.current()[0])

    def check_client(self, addresses: list[str], are_default: bool) -> None:
        """Raise NotApplied if a client without addresses, which does not follow the tests (following.py), would use
        another cluster than the test's. Wait for the start of the session's cluster if the client uses that."""
        isolation = self.isolation
        uses_session = isolation is not None and isolation.address in addresses
        misses_fixture = isolation is None and bool(self.active) and TEST_ADDRESSES.isdisjoint(addresses)
        precedes_isolation = isolation is not None and self.chosen_addresses.isdisjoint(addresses)
        if are_default and (misses_fixture or precedes_isolation):
            raise NotApplied(
                f"this client has the default addresses from before the test ({', '.join(addresses)}), not those "
                f"of the test's cluster: create it in the test or in a fixture, not at import; {NOT_DONE}",
                "FAILED_PRECONDITION",
            )
        if isolation is not None and uses_session:
            isolation.await_cluster()


FIXTURES: Final = Fixtures()
if _inherited := inherited_isolation():
    FIXTURES.isolate(_inherited)
