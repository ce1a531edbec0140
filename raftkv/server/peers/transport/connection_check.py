"""Opens the new connections by which a follower checks that its leader can be reached (raft/reachability.py).

Each connection carries one call of Identify, as the check for copies does (copy_check.py). Pings show which process is
the peer's, and that the peer's own connection to this member works.
"""

from collections import deque
from functools import partial
from typing import Final

from raftkv.common.rpc.transports import OpenedStream
from raftkv.core.raft.core import Raft
from raftkv.core.raft.stalls import stall_timeout
from raftkv.server.peers.membership import Membership
from raftkv.server.peers.transport.probe import identify

_PING_VALID_S: Final = 5.0


class ConnectionCheck:
    """Only the thread that holds the replica's lock may call the methods, except `pinged`. None of them blocks."""

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self._pinged_at: dict[tuple[int, bytes], float] = {}
        """(peer, process) -> when its last ping arrived. A copy of a member's directory pings with the same id."""
        self._calls: deque[tuple[float, OpenedStream]] = deque()
        """The recent calls with their deadlines, oldest first."""
        self._responses: deque[tuple[int, bytes]] = deque()
        """The peers that have responded since the last tick, each with the process; empty after an error."""

    def pinged(self, peer: int, process: bytes) -> None:
        """Record an admitted ping. Safe from any thread."""
        self._pinged_at[peer, process] = self._raft.now

    def tick(self, membership: Membership) -> None:
        """Pass the responses to the algorithm, and begin the calls that are due. Call this about once a second."""
        raft = self._raft
        for sender, pinged_at in [*self._pinged_at.items()]:
            if raft.now - pinged_at > _PING_VALID_S:
                del self._pinged_at[sender]
        while self._responses:
            self._report(*self._responses.popleft())
        while self._calls and self._calls[0][0] < raft.now:
            self._calls.popleft()[1].cancel()
        for peer in raft.connections_to_open():
            for address in filter(None, [membership.address_of(peer), *membership.fallback_addresses_of(peer)]):
                self._call(membership, peer, address)

    def close(self) -> None:
        while self._calls:
            self._calls.popleft()[1].cancel()

    def _call(self, membership: Membership, peer: int, address: str) -> None:
        timeout = stall_timeout(self._raft)
        take = partial(self._take, peer)
        call = identify(membership.tls, membership.transport, address, timeout, take)
        self._calls.append((self._raft.now + timeout, call))

    def _take(self, peer: int, process: bytes | None) -> None:
        if process is not None:
            self._responses.append((peer, process))

    def _report(self, peer: int, process: bytes) -> None:
        processes = {each for sender, each in [*self._pinged_at] if sender == peer}
        is_stranger = bool(process and processes) and process not in processes
        if not is_stranger:
            self._raft.responded_on_new_connection(peer, could_be_elected=bool(process) and process in processes)
