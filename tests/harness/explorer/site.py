"""The operator's machines, with their directories, command lines and links.

A start goes as in cli/ and node/startup.py: each decision is that of peers/bootstrap/. The files are in memory.
"""

import random
from collections import deque
from collections.abc import Collection
from dataclasses import dataclass, field, replace
from functools import lru_cache

from raftkv.common.protocol.cluster_ids import successor_id
from raftkv.core.raft.configuration import encode_configuration
from raftkv.core.raft.log import Diverged, InvariantBroken, configurations_of
from raftkv.core.raft.types import Configuration, EntryKind, HardState, Proposal
from raftkv.core.replica.inputs import Applied, Input, Write
from raftkv.core.replica.saving import load_snapshot
from raftkv.core.state.machine import FrozenState, StateMachine
from raftkv.core.state.snapshot_format import decode, encode, meta_of
from raftkv.core.storage.interface import Identity
from raftkv.core.storage.superseded import SupersededDirectory
from raftkv.server.peers.bootstrap import member_ids, start
from raftkv.server.peers.bootstrap.lineage import Lineage, check_force, lineage_of
from raftkv.server.peers.bootstrap.member_ids import MemberArguments
from raftkv.server.peers.bootstrap.types import (
    REMOVED,
    CommandLine,
    Misplaced,
    NoLeader,
    Search,
    State,
    Stop,
    Superseded,
)
from raftkv.wire import raft_pb2 as wire
from tests.harness.explorer import liveness
from tests.harness.explorer.process import INTERVAL_S, Process
from tests.harness.simulation.world import Violation
from tests.support.memory_storage import MemoryStorage
from tests.support.raft_member import Response
from tests.support.snapshots import BytesSource, file_with

FOUNDERS = 3
_QUIET_S = 2.6 * INTERVAL_S
"""Longer than an election timeout and a poll."""


@dataclass(eq=False)
class Directory:
    storage: MemoryStorage
    discards: frozenset[bytes] = frozenset()
    """If a restore has made it: the acknowledged writes that the operator wanted to undo."""
    had_flag: bool = False
    """The file `forced`."""
    superseded: str = ""
    """The file of that name."""
    made_at: float = 0.0
    met: frozenset[bytes] = frozenset()
    """The clusters that have served at a peer's address while its own did."""

    @property
    def cluster(self) -> bytes:
        """The cluster of which it has data; empty: none."""
        return self.storage.identity.cluster_id if self.storage.last_index() else b""

    @property
    def configuration(self) -> Configuration:
        founders = self.storage.identity.members
        return configurations_of(self.storage, Configuration(frozenset(founders), addresses=founders)).latest

    def state(self) -> FrozenState:
        """With all entries, committed or not."""
        machine, storage = StateMachine(), self.storage
        load_snapshot(storage, machine)
        if storage.last_index() > machine.applied_index:
            for entry in storage.entries(machine.applied_index + 1, storage.last_index(), 1 << 30):
                machine.apply(entry)
        return machine.freeze()

    def writes(self) -> set[bytes]:
        storage = self.storage
        first, last = storage.first_index(), storage.last_index()
        entries = storage.entries(first, last, 1 << 30) if first <= last else ()
        keys = {entry.payload.split()[1] for entry in entries if entry.kind is EntryKind.TEXT}
        reader = storage.snapshot and storage.open_snapshot()
        return keys | _keys_in(reader.read(0, reader.size)) if reader else keys


@lru_cache(1000)
def _keys_in(snapshot: bytes) -> set[bytes]:
    return {key for key, _ in decode(BytesSource(snapshot))[1].records.items()}


@dataclass(eq=False)
class Machine:
    name: str
    id: int
    """That in the command line of `raftkv-node`."""
    listed: tuple[str, ...]
    """The addresses in its command line."""
    is_existing: bool
    """--initial-cluster-state=existing, or --join."""
    has_force_flag: bool = False
    keeps_command: bool = False
    """It has the list of all founders, and not the one that force-new-cluster or a restore has printed."""
    directory: Directory | None = None
    old_directory: Directory | None = None
    """What `raftkv recover` has last moved into a folder of its volume."""
    process: Process | None = None
    log: set[str] = field(default_factory=set)
    """The errors since its last start."""

    @property
    def address(self) -> str:
        return f"{self.name}:1"

    @property
    def cluster(self) -> bytes:
        return self.directory.cluster if self.directory else b""


class Site:
    def __init__(
        self, is_etcd: bool, size: int, seed: int = 0, checks_hosts: bool = False, founding: str = "auto"
    ) -> None:
        """`is_etcd`: the program is `raftkv-etcd`, and not `raftkv-node`. The first three machines are the founders.
        `checks_hosts`: TLS refuses the hosts that have no member. `founding`: the setting FOUNDING."""
        self.checks_hosts = checks_hosts
        self.founding = founding
        self.is_etcd = is_etcd
        self.rng = random.Random(seed)
        self.now = 1.0
        names = "abcdefg"[:size]
        self.founders = {id: f"{name}:1" for id, name in enumerate(names[:FOUNDERS], 1)}
        self.machines = [
            Machine(name, id, tuple(sorted({*self.founders.values(), f"{name}:1"})), id > FOUNDERS)
            for id, name in enumerate(names, 1)
        ]
        self._at = {machine.address: machine for machine in self.machines}
        self.cut: set[frozenset[str]] = set()
        self.aside: set[bytes] = set()
        """The writes in directories that were moved aside."""
        self.acknowledged: dict[bytes, bytes] = {}
        """Key -> the cluster that has acknowledged its write."""
        self.backup: tuple[FrozenState, Configuration] | None = None
        self.restored_id = b""
        """That of each restore of all members, as with the same token or --cluster-id."""
        self.restored_ids: set[bytes] = set()
        self.strangers: set[bytes] = set()
        """The origins of the clusters that have nothing to do with the operator's."""
        self.began_at: dict[bytes, float] = {}
        """Cluster -> when it was forced or restored, by the true time."""
        self.ancestors: dict[bytes, set[bytes]] = {}
        """Cluster -> those whose data it has, as the operator knows it."""
        self.first_write: Response | None = None
        """If set, the first leader gets a write at once, and crashes when it has acknowledged it."""
        self.last_id = size
        self._queue: deque[tuple[Process, tuple[Input, ...]]] = deque()

    def __getitem__(self, name: str) -> Machine:
        return self._at[f"{name}:1"]

    @property
    def running(self) -> list[Process]:
        return [machine.process for machine in self.machines if machine.process]

    @property
    def leaders(self) -> list[Process]:
        return [process for process in self.running if process.raft.is_serving]

    @property
    def needs_all_founders(self) -> bool:
        """Whether the manual promises that a new cluster waits for all founders."""
        return self.founding == "auto" and not self.is_etcd

    def reach(self, caller: Machine, address: str) -> Process | None:
        target = self._at.get(address)
        return None if target is None or frozenset((caller.name, target.name)) in self.cut else target.process

    def connect(self, caller: Machine, address: str) -> Process | None:
        target = self.reach(caller, address)
        return target if target and target.accepts_host(caller) else None

    # ---- time --------------------------------------------------------------------------------------------------------

    def post(self, process: Process, *inputs: Input) -> None:
        self._queue.append((process, inputs))

    def deliver(self) -> None:
        """Process all messages, without letting time pass."""
        while self._queue:
            process, inputs = self._queue.popleft()
            self._run(process, inputs)

    def settle(self) -> None:
        """Run until nothing changes any more."""
        self.deliver()
        before, until, limit = None, self.now + _QUIET_S, self.now + 20 * _QUIET_S
        while running := self.running:
            if (
                after := [
                    (each, each.raft.leader_id, each.raft.committed_index, each.cluster.action) for each in running
                ]
            ) != before:
                before, until = after, min(self.now + _QUIET_S, limit)
            process = min(running, key=lambda each: each.due_at)
            if process.due_at > until:
                break
            self.now = max(self.now, process.due_at)
            self._run(process, None)
            self.deliver()
        self.now = until

    def _run(self, process: Process, inputs: tuple[Input, ...] | None) -> None:
        machine = process.machine
        if machine.process is not process:
            return
        try:
            process.wake() if inputs is None else process.round(*inputs)
        except Superseded as error:
            liveness.check_giving_way(self, process)
            self._give_way(machine, error)
        except Misplaced:
            self.start(machine, pause_s=INTERVAL_S)
        except (InvariantBroken, Diverged) as error:
            raise Violation(f"4: {machine.name} stops, since its log does not fit its cluster's: {error}") from error
        else:
            if self.first_write and isinstance(self.first_write.outcome, Applied):
                self._crash(process)
            if process.raft.is_removal_committed:
                machine.log.add(REMOVED)
                machine.process = None if self.is_etcd else process

    def _give_way(self, machine: Machine, error: Superseded) -> None:
        machine.process, machine.directory.superseded = None, str(error)
        machine.log.add(str(SupersededDirectory(machine.name, str(error))))

    def _crash(self, leader: Process) -> None:
        """Its messages that are on their way are lost."""
        self.acknowledged[b"first"] = leader.machine.cluster
        leader.machine.process = self.first_write = None
        self._queue.clear()

    def on_founding(self, leader: Process) -> None:
        """No protocol helps if all founders are empty, and other members have the data: see the manual."""
        if self.first_write:
            self._queue.appendleft((leader, (Write(Proposal(EntryKind.TEXT, b"SET first v"), self.first_write),)))
        founders = [self.reach(leader.machine, address) for address in self.founders.values()]
        if all(each and (each is leader or not each.machine.cluster) for each in founders):
            return
        for machine in self.machines[:FOUNDERS] if self.needs_all_founders else ():
            if machine.cluster:
                raise Violation(f"1: {leader.machine.name} founds a cluster, though {machine.name} has data")
        for other in self.running:
            is_founder = other.machine.address in self.founders.values()
            calls = leader.machine.address in other.peers.membership.addresses.values() and not other.raft.is_removed
            calls = calls and leader.accepts_host(other.machine)
            if other.machine.cluster and (is_founder or calls) and self.reach(leader.machine, other.machine.address):
                raise Violation(
                    f"1: {leader.machine.name} founds a cluster beside {other.machine.name}, which has data"
                )

    # ---- starts ------------------------------------------------------------------------------------------------------

    def start(self, machine: Machine, pause_s: float = 0.0) -> None:
        """If the member refuses to start, its log says why."""
        machine.process, machine.log = None, set()
        try:
            machine.process = self._open(machine, SitePeers(self, machine))
        except (Stop, SupersededDirectory) as error:
            liveness.check_refusal(self, machine, error)
            self._give_way(machine, error) if isinstance(error, Superseded) else machine.log.add(str(error))
        else:
            machine.process.poll_at += pause_s

    def _open(self, machine: Machine, peers: SitePeers) -> Process:
        if machine.has_force_flag and (before := machine.directory):
            is_left_in = before.had_flag
            self._obey_force_flag(machine, peers)
            if is_left_in and machine.directory is not before:
                raise Violation(f"4: a flag that was left in makes {machine.name} throw out the other members")
        directory = machine.directory
        stored = directory and directory.storage.identity
        is_empty = not (directory and directory.storage.last_index())
        state = State.EXISTING if machine.is_existing else State.NEW
        member, addresses, join = self._arguments(machine, stored, is_empty, state, peers)
        if directory:
            directory.had_flag = machine.has_force_flag
            if directory.superseded:
                raise SupersededDirectory(machine.name, directory.superseded)
        founders = None if join else dict(stored.members if stored else enumerate(addresses, 1))
        if founders and machine.cluster and machine.keeps_command and founders != self.founders:
            founders = self.founders
            if not start.is_former_list(stored, founders):
                raise Violation(f"5: {machine.name} refuses the command that it has had before its recovery")
        command = CommandLine(member, founders, join or founders.values())
        place = start.decide_start(stored, is_empty, command, peers)
        if directory is None:
            directory = machine.directory = Directory(
                MemoryStorage(), had_flag=machine.has_force_flag, made_at=self.now
            )
            directory.storage.identity = Identity(member, place.founders or {}, self.rng.randbytes(16))
        if is_empty:
            identity = start.identity_at(place, command, directory.storage.identity)
            directory.storage.identity = replace(identity, cluster_id=identity.cluster_id or place.cluster_id)
        is_new = stored is None and place.founders is not None
        return Process(self, machine, State.JOIN if join or machine.old_directory else state, is_new, place.others)

    def _arguments(
        self, machine: Machine, stored: Identity | None, is_empty: bool, state: State, peers: SitePeers
    ) -> MemberArguments:
        if not self.is_etcd:
            joins = machine.is_existing or (not stored.members if stored else machine.id > FOUNDERS)
            return (
                MemberArguments(machine.id, join=machine.listed)
                if joins
                else MemberArguments(machine.id, machine.listed)
            )
        if stored is None:
            return member_ids.identify_new(machine.address, machine.listed, state, b"", peers)
        return member_ids.identify_again(stored, is_empty, machine.listed, state, b"", peers)

    def _obey_force_flag(self, machine: Machine, peers: SitePeers) -> None:
        directory = machine.directory
        if directory.had_flag:
            machine.log.add("ignores --force-new-cluster")
            return
        if not directory.storage.last_index():
            raise Stop("its log is empty; name the directory of another member")
        directory.had_flag = True
        check_force(directory.storage.identity, directory.configuration, peers)
        self.force(machine)

    def force(self, machine: Machine) -> None:
        old = machine.directory
        state, identity = old.state(), old.storage.identity
        members = {identity.member_id: machine.address}
        lineage = lineage_of(old.configuration, members, identity)
        self.make_directory(machine, state, members, self.new_cluster_id(state.cluster_id), lineage)

    def new_cluster_id(self, former_id: bytes) -> bytes:
        """The clocks are as wrong as they can be: each shows an earlier time than the one before."""
        self.now += 1  # the operator is no faster
        return successor_id(former_id, self.rng.randbytes(16)[:8] + bytes(8), 1_000_000 - int(self.now), b"")

    def make_directory(
        self, machine: Machine, state: FrozenState, members: dict[int, str], cluster_id: bytes, lineage: Lineage
    ) -> Directory:
        """As in datadir/restore.py."""
        self.move_aside(machine)
        machine.keeps_command = False
        self.ancestors[cluster_id] = {state.cluster_id, *self.ancestors.get(state.cluster_id, ())}
        lineage = lineage.descending_from(*state.ancestors, state.cluster_id)
        state = replace(state, ancestors=lineage.ancestors)
        state = replace(state, cluster_id=cluster_id, settings=replace(state.settings, cluster_id=cluster_id))
        meta = meta_of(state, encode_configuration(Configuration(frozenset(members), addresses=members)))
        storage = MemoryStorage()
        storage.persist(HardState(state.applied_term), [], 0)
        storage.install_snapshot(meta, file_with(storage, b"".join(encode(state, meta.configuration))))
        member = next(id for id, address in members.items() if address == machine.address)
        storage.identity = lineage.recorded_in(Identity(member, members, self.rng.randbytes(16), cluster_id))
        machine.directory = Directory(storage, made_at=self.now)
        self.began_at.setdefault(cluster_id, self.now)
        return machine.directory

    def move_aside(self, machine: Machine) -> None:
        self.aside |= machine.directory.writes() if machine.directory else set()
        machine.process = machine.directory = machine.old_directory = None


class SitePeers:
    """Implements `belonging.Peers`. Like the client, it also asks the members that the responses name."""

    def __init__(self, site: Site, caller: Machine) -> None:
        self._site, self._caller = site, caller

    def found(self, addresses: Collection[str]) -> list[Process]:
        asked, found = list(addresses), []
        for address in asked:
            if (process := self._site.connect(self._caller, address)) and process not in found:
                found.append(process)
                asked += process.peers.membership.addresses.values()
        return found

    def statuses(self, addresses: Collection[str]) -> dict[str, wire.StatusReply]:
        return {process.machine.address: process.status() for process in self.found(addresses)}

    def leader(self, addresses: Collection[str], search: Search, confirms: int = 0) -> tuple[str, wire.StatusReply]:
        for address, status in self.statuses(addresses).items():
            if status.serving:
                return address, status
        raise NoLeader("none leads")
