"""A running member: the real replica, `Membership.admit` and `ClusterIdentity`, driven as a node drives them.

Messages take no time and keep their order; tests/simulation varies that. What is kept of real timing is what founding
depends on: members ping and poll at intervals, and pause after a failed call.
"""

import random
from dataclasses import replace
from typing import TYPE_CHECKING

from raftkv.core.raft.messages import InstallSnapshot, Message, Request, TimeoutNowReply
from raftkv.core.raft.types import Config, Configuration
from raftkv.core.replica.inputs import Input, SnapshotReceived, Unreachable
from raftkv.core.replica.replica import Replica
from raftkv.core.replica.snapshots import SnapshotPolicy
from raftkv.core.state.snapshot_format import decode
from raftkv.core.state.term_settings import TermSettings, encode_settings
from raftkv.server.node.loading import recover
from raftkv.server.peers.bootstrap.cluster_identity import ClusterIdentity
from raftkv.server.peers.bootstrap.empty_member import founding_rule
from raftkv.server.peers.bootstrap.types import State
from raftkv.server.peers.membership import MisdirectedRequest
from raftkv.server.peers.registry import PeerRegistry
from raftkv.server.peers.transport.conversion import request_to_wire
from raftkv.server.peers.transport.status_poll import status_for_peers
from raftkv.wire import raft_pb2 as wire
from tests.support.snapshots import NoSaver, file_with

if TYPE_CHECKING:
    from tests.harness.explorer.site import Machine, Site

INTERVAL_S = 0.5
"""The election timeout, the interval of pings and polls, and the pause after a failed call."""
LISTEN_S = 1.5 * INTERVAL_S
_CONFIG = Config(INTERVAL_S, heartbeat_interval=INTERVAL_S / 2, lease_duration=0.0, thrifty_timeout=0.0)


def _ignore(*_: object) -> None: ...


class _NoSender:
    close = update_identity = _ignore
    failures = has_responded = 0

    def __init__(self, *_: object) -> None: ...


class Process:
    def __init__(self, site: Site, machine: Machine, state: State, is_new: bool, introduced: tuple[str, ...]) -> None:
        self._introduced = introduced
        self.has_known_leader = False
        self.site, self.machine = site, machine
        self.storage = storage = machine.directory.storage
        identity = storage.identity
        self.replica = Replica(
            Configuration(frozenset(identity.members), addresses=identity.members),
            identity.member_id,
            replace(_CONFIG, term_settings=encode_settings(TermSettings(site.rng.randbytes(16), 10, 1 << 20, 10))),
            storage,
            recover(storage, _ignore),
            random.Random(site.rng.random()),
            site.now,
            self._send,
            _ignore,
            SnapshotPolicy(),
            NoSaver(),
        )
        self.raft = self.replica.raft
        if is_new:
            self.raft.expect_no_leader(site.now)
        self.peers = PeerRegistry(storage, self.raft, _NoSender, _ignore, is_placed=False)
        self._learn_cluster()
        rule = founding_rule(site.founding, identity.members, follows_etcd=site.is_etcd)
        self.cluster = ClusterIdentity(storage, self.raft, self.peers, state, LISTEN_S, 2 * INTERVAL_S, rule)
        self.poll_at = site.now + (0 if self.cluster.awaited_peers() else INTERVAL_S / 10)
        self._addresses: dict[int, str] = {}
        """With those of removed members, to which a leader still sends."""
        self._paused_until: dict[int, float] = {}

    @property
    def due_at(self) -> float:
        return min(self.replica.deadline(), self.poll_at)

    @property
    def is_empty(self) -> bool:
        return not self.raft.log.last_index

    def status(self) -> wire.StatusReply:
        return status_for_peers(self.peers.membership, self.replica.status())

    def accepts_host(self, caller: Machine) -> bool:
        """As TLS does if it checks hosts. A member asks its peers before it refuses one (node/member_addresses.py)."""
        if not self.site.checks_hosts:
            return True
        membership = self.peers.membership
        peers = (self.site.reach(self.machine, each) for each in (*membership.addresses.values(), *self._introduced))
        ours = [each for each in peers if each and membership.cluster_id in (b"", each.peers.membership.cluster_id)]
        newest = max(ours, key=lambda each: (each.raft.committed_index, each.raft.log.last_index))
        return caller.address in (*membership.addresses.values(), *newest.peers.membership.addresses.values())

    def wake(self) -> None:
        if self.site.now >= self.poll_at:
            self.poll_at = self.site.now + INTERVAL_S
            self._poll()
        self.round()

    def round(self, *inputs: Input) -> None:
        """Raises Stop."""
        was_empty = self.is_empty
        self.cluster.update(self.site.now)
        accepted = [item for item in inputs if self.peers.accepts(item) and self.cluster.accepts(item)]
        while self.replica.run_round(accepted, self.site.now):
            accepted = []
        self.storage.commit_index = self.raft.committed_index
        self.peers.follow_configuration()
        self._learn_cluster()
        self.has_known_leader |= bool(self.raft.leader_id)
        if self.cluster.is_asking or self.cluster.missing_founders:
            self.poll_at = min(self.poll_at, self.site.now + INTERVAL_S / 5)
        if was_empty and self.raft.leader_id == self.raft.id:
            self.site.on_founding(self)

    def _learn_cluster(self) -> None:
        if self.replica.machine.cluster_id and not self.peers.membership.cluster_id:
            self.peers.learn_cluster(self.replica.machine.cluster_id)
        self.peers.learn_ancestors(self.replica.machine.ancestors)

    def _poll(self) -> None:
        membership = self.peers.membership
        peers = () if self.raft.is_removed else sorted(membership.addresses.keys() - {membership.me})
        for peer in sorted(self.cluster.peers_to_ask([peer for peer in peers if not self._ping(peer)])):
            target = self.site.reach(self.machine, self.cluster.address_of(peer))
            # A refusal by TLS has the status too, unless the member knows no cluster.
            responds = target and (target.peers.membership.cluster_id or target.accepts_host(self.machine))
            self.cluster.on_status(peer, target.status() if responds else None)

    def _ping(self, peer: int) -> bool:
        membership = self.peers.membership
        if (target := self.site.connect(self.machine, membership.address_of(peer))) is None:
            return False
        ping = wire.RequestVoteRequest(candidate_id=membership.me, identity=membership.identity_for(peer))
        try:
            target.peers.membership.admit(ping)
        except MisdirectedRequest:
            is_admitted = False
        else:
            is_admitted = True
            target._paused_until.pop(membership.me, None)
        target.cluster.pinged(ping, is_admitted)
        if target.is_empty or target.cluster.needs_update:
            self.site.post(target)
        return is_admitted

    def _send(self, message: Message) -> None:
        site, membership, peer = self.site, self.peers.membership, message.recipient
        sent = replace(message, incarnation=membership.incarnation, joined=membership.directory_joined)
        if not isinstance(message, Request):
            if caller := site.machines[message.call].process:
                site.post(caller, message if isinstance(message, TimeoutNowReply) else sent)
            return
        self.peers.follow_configuration()
        self._addresses.update(self.peers.membership.addresses)
        target = site.connect(self.machine, self._addresses.get(peer, ""))
        if site.now < self._paused_until.get(peer, 0):
            site.post(self, Unreachable(peer))
        elif target is None or not target._receive(self, replace(sent, call=site.machines.index(self.machine))):
            self._paused_until[peer] = site.now + INTERVAL_S
            site.post(self, Unreachable(peer))

    def _receive(self, sender: Process, message: Request) -> bool:
        identity = sender.peers.membership.identity_for(message.recipient)
        is_snapshot = isinstance(message, InstallSnapshot)
        request = (
            wire.InstallSnapshotRequest(leader_id=message.sender, identity=identity)
            if is_snapshot
            else request_to_wire(message, identity)
        )
        try:
            self.peers.membership.admit(request)
        except MisdirectedRequest as error:
            self.machine.log.add(str(error))
            sender.machine.log.add(str(error))
            self.cluster.refused(message.sender)
            return False
        self.cluster.admitted(request)
        if is_snapshot:
            reader = sender.storage.open_snapshot()
            writer = file_with(self.storage, reader.read(0, reader.size))
            self.site.post(self, SnapshotReceived(message, writer, decode(writer)[1]))
        else:
            self.site.post(self, message)
        return True
