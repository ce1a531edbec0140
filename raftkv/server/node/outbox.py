"""Carries the replica's messages to the other members, and their replies back to the replica's lock."""

import logging
import time
from collections.abc import Callable
from dataclasses import dataclass

from raftkv.common.protocol.addresses import is_loopback
from raftkv.common.protocol.versions import version_of_operations
from raftkv.common.system import clock
from raftkv.core.raft.messages import AppendEntries, InstallSnapshot, Message, Reply, RequestVote, TimeoutNow
from raftkv.core.replica.inputs import Input, Unreachable
from raftkv.core.replica.replica import Replica
from raftkv.core.storage.interface import FileSystem
from raftkv.server.config import NodeConfig
from raftkv.server.node.host import MemberHost
from raftkv.server.node.monitors.message_log import MessageLog
from raftkv.server.node.replica_lock import ReplicaLock
from raftkv.server.node.settings import sending_limits
from raftkv.server.peers.membership import Membership
from raftkv.server.peers.snapshot.sender import SnapshotSenders
from raftkv.server.peers.transport.receiver import PeerCalls
from raftkv.server.peers.transport.sender import PeerSender
from raftkv.server.web.recorder import Recorder

log = logging.getLogger("raftkv")


@dataclass(eq=False, repr=False)
class Outbox:
    """Passes each message to the part that sends it. Only the holder of the replica's lock calls `send`."""

    host: MemberHost
    snapshots: SnapshotSenders
    peer_calls: PeerCalls
    message_log: MessageLog
    recorder: Recorder

    def send(self, message: Message) -> None:
        if self.message_log.is_enabled:
            self.message_log.sent(message)
        if self.recorder.is_counting:
            self.recorder.count(message)
        peers = self.host.peers
        if isinstance(message, InstallSnapshot):
            peers.follow_configuration()  # the follower may have been added just now
            sender = peers.sender(message.recipient)
            if sender is not None and message.recipient in peers.membership.addresses:
                self.snapshots.send(message, sender.address)
            else:  # or the leader would wait for a snapshot that is never sent
                self.host.unreachable(message.recipient)
        elif not isinstance(message, (AppendEntries, RequestVote, TimeoutNow)):
            self.peer_calls.deliver(message)
        elif sender := peers.sender(message.recipient):
            sender.send(message)


def connector(
    config: NodeConfig,
    replica: Replica,
    lock: ReplicaLock[Input],
    file_system: FileSystem,
    fail: Callable[[BaseException], None],
) -> Callable[[int, Membership], PeerSender]:
    """Return the function with which `PeerRegistry` creates the sender to a peer."""

    def replied(reply: Reply) -> None:
        if replica.raft.can_wait(reply):
            lock.step_only(reply)
        else:
            lock.submit(reply)

    def connect(peer: int, membership: Membership) -> PeerSender:
        is_comparable = file_system.is_id_unique or is_loopback(membership.addresses[peer])
        return PeerSender(
            peer,
            membership,
            sending_limits(config),
            clock.now,
            replied,
            lambda id: lock.submit(Unreachable(id)),
            log.warning,
            fail,
            needed_version=lambda: version_of_operations(replica.machine.cluster_version),
            file_system=file_system.id if is_comparable else b"",
        )

    return connect


def wall_clocks(host: MemberHost) -> dict[int, tuple[float, float]]:
    """Return what the senders know about the members' wall clocks (`timekeeper.WallClocks`)."""
    before = clock.now()
    wall = time.time()
    now = clock.now()
    clocks = {host.member_id: (wall - now, wall - before)}
    for peer, sender in host.peers.senders_in_use.items():
        if ahead := sender.wall_clock.ahead(host.term, now):
            clocks[peer] = ahead
    return clocks
