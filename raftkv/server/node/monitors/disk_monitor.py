"""Notices that the replica's write to the disk does not end, and decides whether the member is hung.

A write that has run for `STALL_S` is a stall. The member is hung if a peer also shows that the cluster has advanced
without it. Only then do its clients have a better member to go to, so a stall alone refuses no call. A single
node is therefore never hung. Neither are members whose disks are all slow: a peer's progress counts only once the
blocked sync has taken ten times as long as that peer's latest one.

A leader asks its peers sooner. If it has been deposed, it tells its clients, and until it is hung it relays their new
connections to its successor. Behind a load balancer, they would otherwise keep finding it, and at `STALL_S` they have
little time left to renew their locks. This needs the thread that reads their connections, which on a fast disk is
usually the one that waits for the sync. The member is then silent until `STALL_S`, and its clients race past it.

The writing thread holds the replica's lock, so nothing here takes that lock, or changes the term, the vote or the log.
"""

import logging
import math
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final

from raftkv.core.replica.replica import ReplicaStatus
from raftkv.core.storage.interface import LogStorage
from raftkv.server.peers.membership import Membership
from raftkv.server.peers.transport import status_poll
from raftkv.wire import raft_pb2 as wire

log = logging.getLogger("raftkv")

STALL_S: Final = 5.0
_LEADER_POLL_S: Final = 0.8
"""A leader asks its peers once a write has run this long. By then, they have usually elected another."""
_SLOWER_THAN_PEER: Final = 10
"""A peer's progress counts only if the stall has lasted as long as this many of that peer's syncs. Where all disks are
slow, some member is always the last to finish, and a write that installs a snapshot takes several syncs."""
_LONGEST_TICK_S: Final = 0.5
"""The most that one tick adds to a write's duration, so that a suspended process does not blame its disk."""


@dataclass(slots=True)
class _Write:
    number: int
    """As in `LogStorage.current_write`."""
    seconds: float = 0.0
    poll_at: float = 0.0
    successor_id: int = 0
    """The leader that has deposed this member during the write; 0 if none is known."""


class DiskMonitor:
    """Times the replica's current write. One thread calls `tick`. The rest is safe from any thread."""

    def __init__(
        self,
        storage: LogStorage,
        replica_status: Callable[[], ReplicaStatus],
        durable_index: Callable[[], int],
        membership: Callable[[], Membership],
        poll_timeout: float,
    ) -> None:
        self._storage = storage
        self._replica_status = replica_status
        self._durable_index = durable_index
        self._membership = membership
        self._poll = status_poll.StatusPoll(poll_timeout)
        self._write = _Write(0)
        self._ticked_at = 0.0
        self.is_stalled = False
        self.is_hung = False

    def status(self) -> ReplicaStatus:
        """Return the status that the member reports. That of a hung member has no leader."""
        status = self._replica_status()
        if self.is_hung:
            status = replace(
                status, role="follower", leader_id=0, serving=False, lease_wait_ms=0, log_time_ms=0, is_hung=True
            )
        return replace(status, is_stalled=True) if self.is_stalled else status

    def describe(self) -> wire.DiskStatus:
        write_ms = int(1000 * self._write.seconds)
        return wire.DiskStatus(
            sync_ms=max(write_ms, math.ceil(1000 * self._storage.sync_times.latest_s)),
            stalled_ms=write_ms if self.is_stalled else 0,
            is_hung=self.is_hung,
            is_deposed=bool(self._write.successor_id),
        )

    def latest_leader_id(self) -> int:
        """Return the leader in `status`, or its successor if this member was deposed. A hung member returns 0."""
        if self.is_hung:
            return 0
        return self._write.successor_id or self._replica_status().leader_id

    def tick(self, now: float) -> None:
        """Measure the current write. Called several times a second."""
        number = self._storage.current_write
        if number != self._write.number:
            self._end_stall()
            self._write = _Write(number)
        elif number:
            self._write.seconds += min(now - self._ticked_at, _LONGEST_TICK_S)
        self._ticked_at = now
        if self._write.seconds >= STALL_S and not self.is_stalled:
            self.is_stalled = True
            log.warning("has waited %.0f s for its disk to finish a sync: check the disk and the kernel's log", STALL_S)
        if self._write.seconds >= _LEADER_POLL_S and not self.is_hung:
            self._compare_with_peers(now)

    def close(self) -> None:
        self._poll.close()

    def _end_stall(self) -> None:
        if self.is_stalled:
            log.warning("its disk has finished the sync after %.0f s", self._write.seconds)
            self.is_hung = self.is_stalled = False

    def _compare_with_peers(self, now: float) -> None:
        is_leader = self._replica_status().role == "leader"
        if (is_leader or self.is_stalled) and (peer := self._advanced_peer(now)):
            self._write.successor_id = peer.leader_id if is_leader else 0
            if self.is_stalled:
                self.is_hung = True
                log.warning(
                    "is hung: the cluster has advanced without it, led by node %d; it refuses clients until its disk "
                    "responds",
                    peer.leader_id,
                )

    def _advanced_peer(self, now: float) -> wire.StatusReply | None:
        """Poll the peers, and return a status that `_shows_progress`."""
        membership = self._membership()
        peers = {id: address for id, address in membership.addresses.items() if id != membership.me}
        if not self._write.poll_at:
            self._poll.outcomes.clear()  # these statuses were polled during an earlier write
        if now >= self._write.poll_at:
            self._write.poll_at = now + status_poll.INTERVAL_S
            self._poll.ask(membership, peers)
        for status in map(self._poll.outcomes.get, peers):
            if isinstance(status, wire.StatusReply) and self._shows_progress(status, membership):
                return status
        return None

    def _shows_progress(self, peer: wire.StatusReply, membership: Membership) -> bool:
        """Whether another leader has committed entries without this member, and this member's disk is the reason."""
        own = self._replica_status()
        # A leader of this member's own term may have committed all entries on this member's disk with this member's own
        # acknowledgements. So in that term, only a commit beyond those entries shows progress without it.
        own_index = self._durable_index() if peer.term == own.term else own.applied_index
        # A peer reports no time if it has not synced yet. Its disk is probably like this member's.
        peer_sync_s = peer.disk.sync_ms / 1000 or self._storage.sync_times.latest_s
        return (
            peer.cluster_id == membership.cluster_id
            and peer.leader_id not in (0, membership.me)
            and peer.term >= own.term
            and peer.commit_index > own_index
            and self._write.seconds >= _SLOWER_THAN_PEER * peer_sync_s
        )
