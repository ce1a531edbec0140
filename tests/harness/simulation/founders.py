"""Founding members that may all lose their directories, so that a run can have several clusters, one after the other or
at the same time. The checks of checks.py can't follow that: they assume one log.

Each has the real replica, `Membership.admit`, `ClusterIdentity` and `decide_start`. Its storage is in memory,
since crashes within a write are the subject of member.py. After every round it is checked that:

* no member stops, or gives up an entry that it has committed;
* all members with the same cluster id have the same committed entries;
* no empty member helps to found a cluster if it has had a sign of one whose data still exist;
* under the rule ALL, no member helps to begin the first election before it has heard from all founders;
* no member takes itself for removed that is not.
"""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from types import SimpleNamespace

from raftkv.core.raft.log import InvariantBroken
from raftkv.core.raft.messages import AppendEntries, Message, Request, RequestVote, RequestVoteReply, TimeoutNowReply
from raftkv.core.raft.types import Config, Configuration, Entry
from raftkv.core.replica.inputs import Input
from raftkv.core.replica.replica import Replica
from raftkv.core.replica.snapshots import SnapshotPolicy
from raftkv.core.state.term_settings import TermSettings, encode_settings
from raftkv.core.storage.interface import Identity
from raftkv.server.node.loading import recover
from raftkv.server.peers import registry
from raftkv.server.peers.bootstrap import cluster_identity
from raftkv.server.peers.bootstrap.cluster_identity import ClusterIdentity
from raftkv.server.peers.bootstrap.start import decide_start
from raftkv.server.peers.bootstrap.types import CommandLine, FoundingRule, State
from raftkv.server.peers.membership import MisdirectedRequest
from raftkv.server.peers.registry import PeerRegistry
from raftkv.server.peers.transport.conversion import request_from_wire, request_to_wire
from raftkv.server.peers.transport.status_poll import status_for_peers
from raftkv.wire import raft_pb2 as wire
from tests.harness.simulation.starting import address_of
from tests.harness.simulation.world import Violation, World, replaced
from tests.support.memory_storage import MemoryStorage
from tests.support.snapshots import NoSaver

STEP = 0.5
"""The election timeout, seconds."""
LONGEST_DELAY = 0.2 * STEP
_CONFIG = Config(election_timeout=STEP, heartbeat_interval=STEP / 3, lease_duration=0.0)
_POLL_S = 2 * STEP


@dataclass
class Directory:
    storage: MemoryStorage
    committed: list[Entry] = field(default_factory=list)
    signs: set[bytes] = field(default_factory=set)
    """The clusters of which it has heard."""
    heard_from: set[int] = field(default_factory=set)
    """The founders whose status it has received."""

    @property
    def cluster(self) -> bytes:
        """The cluster of which it has data; empty: none."""
        return self.storage.identity.cluster_id if self.committed else b""


class Founders:
    def __init__(self, world: World, size: int, rule: FoundingRule = FoundingRule.MAJORITY) -> None:
        self.world = world
        self.rules = dict.fromkeys(range(1, size + 1), rule)
        """Member -> its rule. MAJORITY is also that of release 2.0.0."""
        self.rng = world.random("founders")
        self.addresses = {id: address_of(id) for id in range(1, size + 1)}
        self.directories: dict[int, Directory] = {}
        self.running: dict[int, Process] = {}
        self.cut: set[tuple[int, int]] = set()
        """(caller, target): its calls do not get through. The target's own calls, and their replies, still may."""
        self.logs: dict[bytes, list[Entry]] = {}
        """Cluster id -> its committed entries. The oldest cluster comes first."""
        self.removed: set[int] = set()

    @contextmanager
    def logging_to_trace(self) -> Iterator[None]:
        handler = logging.Handler()
        handler.emit = lambda record: self.world.tell("log", record.getMessage())
        log = logging.Logger("simulated")
        log.addHandler(handler)
        with replaced([(cluster_identity, "log", log), (registry, "log", log)]):
            yield

    def run(self, steps: float) -> None:
        self.world.run(self.world.now + steps * STEP)

    def start(self, *ids: int, may_found: bool = True, token: bytes = b"") -> None:
        for id in ids:
            if id not in self.running:
                self.world.tell(f"f{id}", "starts")
                if id not in self.directories:
                    self.directories[id] = self._new_directory(id, token)
                self.running[id] = Process(self, id, may_found)

    def _new_directory(self, id: int, token: bytes) -> Directory:
        responses = {address_of(to): peer.status() for to, peer in self.running.items() if (id, to) not in self.cut}
        peers = SimpleNamespace(statuses=lambda addresses: responses)
        place = decide_start(None, True, CommandLine(id, self.addresses, (), token), peers)
        storage = MemoryStorage()
        incarnation = self.rng.randbytes(16)
        storage.identity = Identity(id, self.addresses, incarnation, place.cluster_id, joined=place.joined, token=token)
        return Directory(storage, signs={place.cluster_id})

    def stop(self, *ids: int) -> None:
        for id in ids:
            if self.running.pop(id, None) is not None:
                self.world.tell(f"f{id}", "stops")

    def wipe(self, *ids: int) -> None:
        self.stop(*ids)
        for id in ids:
            self.world.tell(f"f{id}", "loses its directory")
            self.directories.pop(id, None)

    def isolate(self, *ids: int) -> None:
        """Cut these members off from the others."""
        self.cut |= {(a, b) for a in self.addresses for b in self.addresses if (a in ids) != (b in ids)}

    def start_alone(self, id: int) -> None:
        """Start the member once while it reaches nobody, as a pod is before the names of the others resolve."""
        before = set(self.cut)
        self.isolate(id)
        self.start(id)
        self.run(3 * self.rng.random())
        self.stop(id)
        self.cut = before

    def leader(self) -> Process | None:
        return next((process for process in self.running.values() if process.replica.raft.is_serving), None)

    def is_alive(self) -> bool:
        """Whether all members are in one cluster, have their votes, and have all that its leader has."""
        leader = self.leader()
        return leader is not None and all(
            (directory := self.directories.get(id)) is not None
            and directory.cluster == leader.directory.cluster != b""
            and len(directory.committed) == leader.replica.raft.log.last_index
            and leader.replica.raft.configuration.incarnation_of(id) == directory.storage.identity.incarnation
            for id in self.addresses.keys() - self.removed
        )

    def comes_to_life(self, steps: int = 100) -> bool:
        for _ in range(steps):
            if self.is_alive():
                return True
            self.run(1)
        return False

    def clusters(self) -> set[bytes]:
        """Those of which some directory has data."""
        return {directory.cluster for directory in self.directories.values()} - {b""}

    def delay(self) -> float:
        return LONGEST_DELAY * self.rng.random()


class Process:
    """Drives a member as a node does."""

    def __init__(self, founders: Founders, id: int, may_found: bool) -> None:
        self.id = id
        self.directory = founders.directories[id]
        self._founders = founders
        self._world = world = founders.world
        storage, rng = self.directory.storage, world.random(f"f{id}/{founders.rng.random()}")
        self.replica = Replica(
            Configuration(frozenset(founders.addresses), addresses=founders.addresses),
            id,
            replace(_CONFIG, term_settings=encode_settings(TermSettings(rng.randbytes(16), 10, 1000, 10))),
            storage,
            recover(storage, lambda done, total: None),
            rng,
            world.now,
            self._send,
            lambda text: world.tell(f"f{id}", text),
            SnapshotPolicy(),
            NoSaver(),
        )
        self.peers = PeerRegistry(storage, self.replica.raft, None, lambda members: None, is_placed=False)
        state = State.NEW if may_found else State.JOIN
        self.cluster = ClusterIdentity(storage, self.replica.raft, self.peers, state, rule=founders.rules[id])
        self._wake_at = 0.0
        self._wake_next()
        world.after(0.2 * STEP, self._poll)

    @property
    def is_up(self) -> bool:
        return self._founders.running.get(self.id) is self

    def status(self) -> wire.StatusReply:
        return status_for_peers(self.peers.membership, self.replica.status())

    def round(self, *inputs: Input) -> None:
        if not self.is_up:
            return
        self.cluster.update(self._world.now)
        accepted = [item for item in inputs if self.peers.accepts(item) and self.cluster.accepts(item)]
        try:
            while self.replica.run_round(accepted, self._world.now):
                accepted = []
        except InvariantBroken as error:
            raise Violation(f"f{self.id} stops: {error}") from error
        self.peers.follow_configuration()
        if self.replica.machine.cluster_id and not self.peers.membership.cluster_id:
            self.peers.learn_cluster(self.replica.machine.cluster_id)
        self._check()
        self._wake_next()

    def _wake_next(self) -> None:
        if (deadline := self.replica.deadline()) != self._wake_at:
            self._wake_at = deadline
            self._world.at(deadline, lambda: self._wake_at == deadline and self.round())

    # ---- the network -------------------------------------------------------------------------------------------------

    def _send(self, message: Message) -> None:
        self._check_vote(message)
        founders = self._founders
        if isinstance(message, Request):
            request = request_to_wire(message, self.peers.membership.identity_for(message.recipient))
            self._world.after(founders.delay(), self._arrive, message, request)
        elif (caller := founders.running.get(message.recipient)) is not None:
            incarnation = b"" if isinstance(message, TimeoutNowReply) else self.peers.membership.incarnation
            self._world.after(founders.delay(), caller.round, replace(message, incarnation=incarnation))

    def _arrive(self, message: Request, request: wire.AppendEntriesRequest) -> None:
        target = self._reach(message.recipient)
        # Entries of a process that has ended would bring data back after the last directory has lost them.
        if target is not None and (self.is_up or not (isinstance(message, AppendEntries) and message.entries)):
            target.receive(request, message.sender)

    def receive(self, request: wire.AppendEntriesRequest, sender: int) -> None:
        try:
            self.peers.membership.admit(request)
        except MisdirectedRequest as error:
            self._world.tell(f"f{self.id}", f"refuses f{sender}: {error}")
            self._world.count("founding", "requests refused")
            self.cluster.refused(sender)
        else:
            self.cluster.admitted(request)
            # Other inputs may get ahead of it in the queue.
            self._world.after(self._founders.delay() / 4, self._take, request)

    def _take(self, request: wire.AppendEntriesRequest) -> None:
        self._heard_of(request.identity.cluster_id)
        self.round(request_from_wire(request, self.id, 1))

    def _reach(self, peer: int) -> Process | None:
        return None if (self.id, peer) in self._founders.cut else self._founders.running.get(peer)

    def _poll(self) -> None:
        if self.is_up:
            for peer in sorted(self.cluster.peers_to_ask()):
                target = self._reach(peer)
                self._world.after(self._founders.delay(), self.on_status, peer, target and target.status())
            self._world.after(_POLL_S, self._poll)

    def on_status(self, peer: int, status: wire.StatusReply | None) -> None:
        self.cluster.on_status(peer, status)
        if status is not None:
            self.directory.heard_from.add(peer)
            self._heard_of(status.cluster_id if status.token == self.peers.membership.token else b"")
            self.round()

    # ---- checks ------------------------------------------------------------------------------------------------------

    def _heard_of(self, cluster_id: bytes) -> None:
        if self.is_up:
            self.directory.signs.add(cluster_id)

    def _check_vote(self, message: Message) -> None:
        raft = self.replica.raft
        is_vote = isinstance(message, RequestVoteReply) and message.granted
        if raft.log.last_index or not (is_vote or isinstance(message, RequestVote)):
            return
        candidate = self._founders.directories.get(message.recipient if is_vote else self.id)
        if candidate is not None and not candidate.storage.last_index():
            for known in self.directory.signs & self._founders.clusters():
                raise Violation(f"f{self.id} helps to found a cluster, though it has heard of {known.hex()[:8]}")
            missing = self._founders.addresses.keys() - {self.id, *self.directory.heard_from}
            if missing and self._founders.rules[self.id] is FoundingRule.ALL and not raft.current_term:
                raise Violation(f"f{self.id} helps to found a cluster, though it has not heard from f{min(missing)}")

    def _check(self) -> None:
        raft, directory, cluster_id = self.replica.raft, self.directory, self.replica.machine.cluster_id
        if raft.is_removal_committed and self.id not in self._founders.removed:
            raise Violation(f"f{self.id} takes itself for removed")
        if not cluster_id:
            return
        if cluster_id != directory.storage.identity.cluster_id:
            raise Violation(f"f{self.id} has the id of one cluster, and the entries of another")
        committed = directory.storage.entries(1, raft.committed_index, 1 << 30)
        log = self._founders.logs.setdefault(cluster_id, [])
        log += committed[len(log) :]
        if committed != log[: len(committed)] or directory.committed != log[: len(directory.committed)]:
            raise Violation(f"f{self.id} has lost or replaced a committed entry")
        directory.committed = max(committed, directory.committed, key=len)
