"""A simulated member: a process on a machine with a disk, a clock and a place in the network.

The machine outlives the process. Each process has a real `Storage`, `StateMachine` and `Replica`, driven as
`Rounds` drives them: inputs wait in a queue for the next round, a timer starts a round at the deadline, and calls
to a paused process wait.

Subclasses of the three (watched.py) tell the checks what happens, and pass *boundaries*: each change of the disk, each
message, reply and applied entry. The process can be made to crash at any of them.

A round happens at one moment of virtual time. If it has kept the disk busy, its messages leave later, and so does the
next round. Reads without the lock run in threads of their own: some are tried at a boundary in the middle of a round,
and some are stopped between their two checks of the lease while the world goes on.
"""

import re
import traceback
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import partial
from typing import Any

from raftkv.common.protocol.versions import GROUPS_VERSION
from raftkv.core.raft.configuration import Change
from raftkv.core.raft.log import InvariantBroken
from raftkv.core.raft.member import ROLE_NAMES, Leader
from raftkv.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Message,
    Request,
    RequestVote,
    TimeoutNow,
    TimeoutNowReply,
)
from raftkv.core.raft.stalls import LIKELY_CAUSE
from raftkv.core.raft.types import Configuration, Entry, EntryKind, Proposal
from raftkv.core.replica.inputs import (
    Applied,
    ConfigurationChange,
    DirectoryLost,
    Input,
    NotLeader,
    NotTransferred,
    Outcome,
    Refused,
    Served,
    TransferOutcome,
    Transferred,
    TransferRequest,
    Unknown,
    Unreachable,
    Write,
    is_read,
)
from raftkv.core.replica.replica import ReplicaStatus
from raftkv.core.replica.saving import load_snapshot
from raftkv.core.replica.snapshots import SnapshotPolicy
from raftkv.core.state.hooks import Hooks
from raftkv.core.state.store import Found
from raftkv.core.state.term_settings import encode_settings, encode_version
from raftkv.core.storage.interface import Identity, MustRestart, StorageError
from raftkv.server.services.requests.proposer import Proposer
from raftkv.server.waiting import BlockingCaller
from tests.harness.simulation.calls import CONFIRMED, WITHOUT_LOCK, Call, Get, Question, Reply, Response, describe
from tests.harness.simulation.checks import Checks
from tests.harness.simulation.clones import CallBack, Claim
from tests.harness.simulation.comparisons import Comparer
from tests.harness.simulation.confirmations import Confirmations, Confirmed
from tests.harness.simulation.disk import Boundary, Crashed, SimulatedDisk
from tests.harness.simulation.etcd.service import Service
from tests.harness.simulation.network import Network, Packet
from tests.harness.simulation.observed_members import incarnation_of
from tests.harness.simulation.plan import BATCHING_FROM, CHECKPOINTS_FROM, Fault, Plan
from tests.harness.simulation.small_machines import SmallMachine
from tests.harness.simulation.snapshot_saver import SimulatedSaver
from tests.harness.simulation.snapshot_streams import SnapshotPacket, SnapshotStreams
from tests.harness.simulation.starting import Starter
from tests.harness.simulation.watched import WatchedCaller, WatchedMachine, WatchedReplica, WatchedStorage
from tests.harness.simulation.world import Clock, Violation, World
from tests.support.memory_disk import _Directory
from tests.support.snapshots import NoSaver


class State(StrEnum):
    DOWN = "down"
    RUNNING = "running"
    PAUSED = "paused"


@dataclass(slots=True)
class Trap:
    """Where the process will crash."""

    boundary: Boundary
    countdown: int
    """How many of these boundaries it passes first."""
    power_lost: bool
    in_the_middle: bool = False
    """In the middle of a write."""
    file: str = ""
    """A part of the file's name."""
    then: Trap | None = None
    """For the next process."""
    needs_deferred_sync: bool = False
    """Only boundaries count that a leader passes before a sync that it has deferred."""


@dataclass(eq=False, slots=True)
class _OperatorsRequest:
    """A membership change that was requested."""

    waiting: list[_OperatorsRequest]
    on_response: Callable[[Outcome], None]

    def is_waiting(self) -> bool:
        return True

    def respond(self, outcome: Outcome) -> None:
        if self not in self.waiting:
            raise Violation("an operator gets a response twice")
        self.waiting.remove(self)
        self.on_response(outcome)


class _ReaderDied(BaseException):
    """The process ended while one of its threads was stopped in a read."""


class Member:
    def __init__(self, world: World, network: Network, checks: Checks, plan: Plan, member_id: int) -> None:
        self.id = member_id
        self.name = f"n{member_id}"
        self.config = plan.configs[member_id]
        self.has_slow_syncs = plan.has_slow_syncs
        self.log_sync = 0.0
        """How long the last Ready took to store its entries, if the member `has_slow_syncs`."""
        self.state = State.DOWN
        self.trap: Trap | None = None
        self._streams = 0
        """How many streams all its processes have begun."""
        self.trap_in_adoption: Trap | None = None
        """A trap that is set when a snapshot is adopted."""
        self.stops_readers = plan.has(Fault.STOP_READER)
        self.apply_time = plan.apply_times.get(member_id, 0.0)
        """The seconds that it needs to apply a byte."""
        self.joins = member_id not in plan.founding_members
        """It learns from its log who the members are."""
        self.is_wanted = not self.joins
        """If not, it is switched off."""
        self.disk_number = 0
        """The number of the disk that it has."""
        self._other_disks: dict[int, tuple[_Directory, bool]] = {}
        """By number: the content of its other disks, and whether a process with that disk joins."""
        self.is_harmed = False
        """Its files were wiped or damaged, and no process has started on them since."""
        self.starter = Starter(self, world, network, plan)
        self.may_ask: Callable[[Change], bool] = lambda change: True
        """Whether an operator would ask for this change now."""
        self.comparer: Comparer | None = None
        self.call_back: CallBack | None = None
        """How it checks that a candidate is no copy; None: members are bound to their addresses, and need no check."""
        self.diverged: Callable[[Member, InvariantBroken], None] | None = None
        """Called when it has stopped itself after a rollback; None: that is a violation."""
        self._looks_again = False
        """It has not found its place in the cluster, and will look again."""
        self.has_refused = False
        """The last start was refused, since the data is damaged."""
        self.ended: Callable[[Member], None] = lambda member: None
        """Called when the process has ended, for whatever reason."""
        self.serve: Callable[[Member], Service] | None = None
        """Begins etcd's API at a new process."""
        self._world = world
        self._network = network
        self.checks = checks
        self._plan = plan
        self._rng = world.random(self.name)
        self._saver_rng = world.random(f"{self.name}/saver")
        self.disk = SimulatedDisk(world.random(f"{self.name}/disk"), self.cross, self._spend)
        self.disk.sync_time = plan.sync_time
        self.disk.least_sync_time = plan.lasting.sync_time if plan.lasting else 0.0
        self.clock = Clock(world, plan.clock_rates[member_id], start=1000.0 * self._rng.random())
        checks.watch(member_id, self.clock)
        self._process = 0
        self._left_unsynced = False
        """The last crash was of the process alone, and left unsynced data in the page cache."""
        network.receive[self.name] = self._receive
        network.lost[self.name] = self._lost
        self._reset_process()

    def _reset_process(self) -> None:
        self._process += 1
        self._service: Service | None = None
        self.replica: WatchedReplica | None = None
        self._storage: WatchedStorage | None = None
        self._snapshots: SnapshotStreams | None = None
        self._confirmations: Confirmations | None = None
        self.small_machine: SmallMachine | None = None
        self._crash: Crashed | None = None
        self._inbox: list[Input] = []
        self._stopped: list[tuple[str, Packet]] = []
        """What arrived while the process was paused."""
        self._proposer = Proposer(self, link=None, timeout=0.0)  # only for `linearize`, which needs neither
        self._readers: list[WatchedCaller] = []
        """Reads without the lock whose threads have not run yet."""
        self._wake_at = 0.0
        self._busy_until = 0.0
        self._measured_at = 0.0
        """When it last told the algorithm whether its entries are arriving."""
        self._latency = 0.0
        """How long the present round has kept the disk busy."""
        self._apply_latency = 0.0
        """How much of that time it has applied entries."""
        self._next_call = 1
        self._pending: dict[int, Message] = {}
        """By call: the requests of peers that have no reply yet."""
        self._sources: dict[int, str] = {}
        """By call: where a request for a vote came from, which may be a copy of its sender."""
        self._changes: list[_OperatorsRequest] = []
        """The pending membership changes."""
        self._callers: dict[WatchedCaller, None] = {}
        """The clients that wait, in order of arrival."""
        self._transfers = 0
        """How many transfer requests are pending."""
        self._in_round = False
        self._may_stop_reader = False
        self._is_deleted = False

    @property
    def is_up(self) -> bool:
        return self.state is not State.DOWN

    @property
    def has_faults(self) -> bool:
        """Whether the time of faults still lasts."""
        return self._world.now < self._plan.fault_seconds

    @property
    def is_paused(self) -> bool:
        return self.state is State.PAUSED

    @property
    def latency(self) -> float:
        """Seconds until what is sent now leaves: the present round keeps the disk busy for so long."""
        return self._latency if self._in_round else 0.0

    @property
    def busy_until(self) -> float:
        """When the syncs of its last round end."""
        return self._busy_until

    @property
    def is_receiving(self) -> bool:
        """Whether a part of a snapshot has arrived."""
        return self._snapshots is not None and self._snapshots.is_receiving

    @property
    def has_callers(self) -> bool:
        """Whether a client's call or a transfer request is pending."""
        return bool(self._callers) or self._transfers > 0

    @property
    def is_asked_for_change(self) -> bool:
        return bool(self._changes)

    # ---- start and end of the process --------------------------------------------------------------------------------

    def start(self) -> None:
        """Start the process, unless it runs."""
        if self.is_up or not self.is_wanted:
            return
        place = self.starter.locate()
        if place is None:
            self._look_again()
            return
        self._reset_process()
        self.disk.has_failed = self.has_refused = False
        self.state = State.RUNNING
        with self._survived("does not start"):
            storage = self.starter.open(place)
            if storage is None:
                self.state = State.DOWN
                self.disk.crash_process()
                self._look_again()
                return
            self._recover(storage)
            self._schedule(self._world.now)

    def switch_on(self) -> None:
        """Switch the machine on. From now on the process is started again whenever it ends."""
        self.is_wanted = True
        self.start()

    def switch_off(self, power_lost: bool) -> None:
        """Switch the machine off. The process is not started until it is switched on."""
        self.is_wanted = False
        self.crash(power_lost)

    def _look_again(self) -> None:
        if not self._looks_again:
            self._looks_again = True
            self._world.after(self._plan.step, self._start_again)

    def _start_again(self) -> None:
        self._looks_again = False
        self.start()

    def _recover(self, storage: WatchedStorage) -> None:
        world, plan, self._storage = self._world, self._plan, storage
        if storage.identity.incarnation != incarnation_of(self.id, self.disk_number):
            self.disk_number = self.checks.wiped(self.id, is_lost=True)
        elif self.is_harmed:
            world.count("repairs", "damage that did no harm")
        self.is_harmed = False
        if self.disk.is_damaged:
            raise Violation(f"{self.name} has started on damaged data")
        for note in storage.notes:
            world.count("storage", "torn tails cut")
            self._note(note)
        self.checks.recovered(self.id, storage)
        self._snapshots = SnapshotStreams(self, storage, plan)
        service: Service | None = None
        hooks = Hooks(
            lambda: self._work_long() if plan.has_long_work and self.replica is not None else None,
            lambda: service and service.before_compaction(),
            lambda: service and service.auth_changed(),
            lambda: service and service.link,
        )
        machine = WatchedMachine(self, hooks)
        if storage.snapshot is not None:
            load_snapshot(storage, machine)
            world.count("storage", "restarts from a snapshot")
        for entry in storage.replay():
            machine.apply(entry)
        if world.is_traced:
            hard_state = storage.hard_state
            self._note(
                f"starts, process {self._process}: term {hard_state.term}, voted for {hard_state.voted_for}, log to "
                f"{storage.last_index()}, applied to {machine.applied_index}"
            )
        self.replica = WatchedReplica(
            Configuration(frozenset(storage.identity.members)),
            self.id,
            replace(self.config, term_settings=self._draw_term_settings()),
            storage,
            machine,
            world.random(f"{self.name}/life {self._process}"),
            self.clock.read(),
            self._send,
            self._note,
            plan.snapshots or SnapshotPolicy(),
            SimulatedSaver(self, storage, plan.save_pace) if plan.snapshots else NoSaver(),
            lambda: self.comparer and self.comparer.index_reached(),
            lambda: self.comparer and self.comparer.state_replaced(),
            cpu_time=lambda: self._apply_latency,
            wall_time=self.clock.wall_time if plan.seed >= CHECKPOINTS_FROM else float,
        )
        self.checks.started(self.id, self.replica)
        self.replica.intake.may_gather = plan.seed >= BATCHING_FROM
        if plan.confirms_reads:
            self._confirmations = Confirmations(self, world, self._network, plan)
        if plan.has_small_machines:
            self.small_machine = SmallMachine(self, plan, world.random(f"{self.name}/machine {self._process}"))
        if self.comparer is not None:
            self.comparer.begin()
        if self.serve is not None:
            self._service = service = self.serve(self)

    def _draw_term_settings(self) -> bytes:
        """As in a node, the NO-OPs of each process have another nonce."""
        nonce = self._world.random(f"{self.name}/nonce {self._process}").randbytes(16)
        return encode_settings(replace(self._plan.settings, cluster_id=nonce))

    def later(self, pace: float, action: Callable[[], None]) -> None:
        """Do something in a thread of this process, `pace` seconds from now on average; later if the process is paused
        then."""
        self._world.after(2 * pace * self._saver_rng.random(), self._do_later, self._process, action)

    def _do_later(self, process: int, action: Callable[[], None]) -> None:
        if process == self._process and self.state is State.PAUSED:
            self._world.after(self._plan.step, self._do_later, process, action)
        elif process == self._process and self.is_up:
            action()

    @property
    def process(self) -> bytes:
        """Differs for each start."""
        return b"%s/%d" % (self.name.encode(), self._process)

    @property
    def identity(self) -> Identity:
        assert self._storage is not None
        return self._storage.identity

    def status(self) -> ReplicaStatus:
        assert self.replica is not None
        return self.replica.status()

    def leads(self, term: int) -> bool:
        """Whether it leads that term now."""
        assert self.replica is not None
        raft = self.replica.raft
        return raft.current_term == term and raft.leader_id == self.id

    def count(self, table: str, row: str) -> None:
        """Count something for the summary, and write it into the trace."""
        self._world.count(table, row)
        self._world.tell(self.name, f"{table}: {row}")

    @contextmanager
    def aside(self) -> Iterator[None]:
        """Do something outside of a round. A failing disk is no reason for the process to stop here."""
        excuse, latency = self.disk.has_failed, self._latency
        with self._survived("fails while it saves"):
            yield
        if self.is_up:
            self.disk.has_failed, self._latency = excuse, latency

    @contextmanager
    def _survived(self, what: str) -> Iterator[None]:
        """Let the process end by a crash or a failing disk. Any other exception is a violation."""
        try:
            yield
        except Crashed as crash:
            self._world.count("crashes at", str(crash))
            self._end(f"crashes at: {crash}", crash.power_lost)
        except MustRestart as reason:
            self._world.count("small machines", "snapshots installed by a restart")
            self._end(str(reason), power_lost=self.has_faults and self._rng.random() < 0.3)
            self._world.after(0.1 * self._plan.step, self.start)
        except StorageError as error:
            if not self.disk.has_failed and not self.disk.is_damaged:
                raise Violation(f"{self.name} gives up without a reason: {error}") from None
            self.has_refused = self.disk.is_damaged
            self._world.count("storage", "refused to start" if self.has_refused else "stopped by an error of the disk")
            self._end(f"{what}: {error}", power_lost=False)
        except InvariantBroken as error:
            if self.diverged is None:
                raise Violation(f"{self.name} finds its own invariant broken: {error}") from error
            self.diverged(self, error)
        except Violation:
            raise
        except Exception as error:
            where = traceback.extract_tb(error.__traceback__)[-1]
            place = f"{where.filename.rsplit('/', 1)[-1]}, {where.name}"
            raise Violation(f"{self.name} is ended by {type(error).__name__} in {place}: {error}") from error

    @property
    def has_data(self) -> bool:
        """Whether the disk has been in use."""
        return not self.disk.is_empty

    def wipe(self) -> None:
        """Give it an empty disk, with which it is another member. It is switched off."""
        assert not self.is_up
        self._put_disk_aside(None)
        self.joins = True
        self.disk_number = self.checks.wiped(self.id)
        self._world.count("membership", "wiped disks")
        self._forget_old_disk()

    def put_in_disk(self, number: int) -> None:
        """Give it another of its disks. It is switched off."""
        assert not self.is_up
        content, joins = self._other_disks.pop(number)
        self._put_disk_aside(content)
        self.joins, self.disk_number = joins, number
        self.checks.exchanged(self.id, number)
        self._forget_old_disk()
        self._lose_power()

    def _put_disk_aside(self, replacement: _Directory | None) -> None:
        content = self.disk.exchange(replacement)
        if not self.is_harmed:
            self._other_disks[self.disk_number] = content, self.joins
        self.is_harmed = False

    @property
    def old_disk(self) -> int | None:
        """The latest intact disk that it had and has no longer."""
        return max(self._other_disks, default=None)

    def put_in_its_disk(self) -> None:
        """Give it the disk with which it belongs to the cluster, unless that is lost."""
        number = self.checks.disk_of(self.id)
        if number in self._other_disks:
            self.crash(power_lost=False)
            self.put_in_disk(number)

    def _forget_old_disk(self) -> None:
        self.trap = self.trap_in_adoption = None
        self._left_unsynced = self.has_refused = False

    def change_configuration(self, change: Change, on_response: Callable[[Outcome], None]) -> None:
        """Request a membership change. `on_response` is called once, even if the process ends first."""
        if self.state is not State.RUNNING:
            on_response(NotLeader(0))
            return
        if not self.may_ask(change):
            on_response(Refused("too few members would be intact", try_again=True))
            return
        request = _OperatorsRequest(self._changes, on_response)
        self._changes.append(request)
        self.bring(ConfigurationChange(change, request))

    def crash(self, power_lost: bool) -> None:
        """End the process, or cut the machine's power, between two rounds."""
        self.trap = None
        if self.is_up:
            self._end("crashes", power_lost)
        elif power_lost:
            self._lose_power()

    def delete_directory(self) -> None:
        """The process goes on writing to its open files, which the next process will not find."""
        self._is_deleted = self.is_harmed = True
        self.bring(DirectoryLost())

    def stop_if_deleted(self) -> None:
        if self._is_deleted:
            self.crash(power_lost=False)

    def need_new_file(self) -> None:
        """End the process if its directory is deleted."""
        if self._is_deleted:
            self._crash = Crashed("a new file in a deleted directory", power_lost=False, in_the_middle=False)
            raise self._crash

    def _end(self, how: str, power_lost: bool) -> None:
        self._note(how + (", power lost" if power_lost else ""))
        self._world.count("crashes", "power lost" if power_lost else "process")
        if self.replica is not None and self.replica.raft.is_sync_deferred:
            self._world.count("crashes", "while a sync was deferred")
        self.state = State.DOWN
        self.clock.resume()
        callers, changes, is_deleted = list(self._callers), list(self._changes), self._is_deleted
        if self._service is not None:
            self._service.end()
        self.checks.ended(self.id)
        self._reset_process()
        for change in changes:
            change.respond(Unknown("the process has ended"))
        self.disk.crash_process()
        if not power_lost:
            self._left_unsynced = bool(self.disk.unsynced())
        for caller in callers:
            if self._rng.random() < 0.5:  # the client notices that the connection is gone
                self._world.after(self._plan.network_delay, self._network.lost[caller.client], self.name, caller.call)
        if power_lost:
            self._lose_power()
        if is_deleted:
            self.disk.exchange()
        self.ended(self)

    def _lose_power(self) -> None:
        if self.disk.unsynced():
            self._world.count("crashes", "power lost with unsynced data")
        if self._left_unsynced:
            self._world.count("crashes", "power lost after a process that left data unsynced")
        self._left_unsynced = False
        self.disk.lose_power(self._rng)
        self.clock.reboot()

    def pause(self) -> None:
        """Stop the process, as SIGSTOP does."""
        if self.state is State.RUNNING:
            self.state = State.PAUSED
            self._note("is paused")

    def pause_machine(self) -> None:
        """Stop the process and its clocks, as a hypervisor does. As with LEASES = auto, the process gives up its lease
        before this can happen. At a checkpoint it keeps its lease, and the wall clock goes on."""
        if self.replica is not None:
            if not (self._plan.insists_on_leases or self._plan.has_checkpoints):
                self.replica.raft.give_up_lease("its machine can be paused")
            self.pause()
            self.clock.stop(wall_clock_runs=self._plan.has_checkpoints)

    def resume(self) -> None:
        """Let it run again."""
        if self.state is State.PAUSED:
            self.state = State.RUNNING
            self._note("resumes")
            arrived, self._stopped = self._stopped, []
            if self.clock.is_stopped:
                self.clock.resume()
                ranks = {source: self._rng.random() for source, _ in arrived}
                arrived.sort(key=lambda each: ranks[each[0]])  # it reads its connections in any order
            for source, packet in arrived:
                self._receive(source, packet)
            if self.is_up:
                self._schedule(self._world.now)

    # ---- rounds ------------------------------------------------------------------------------------------------------

    def _schedule(self, time: float) -> None:
        """Start a round at `time`, or when the disk is free."""
        self._wake_at = max(time, self._busy_until)
        self._world.at(self._wake_at, self._wake, self._process, self._wake_at)

    def _wake(self, process: int, wake_at: float) -> None:
        if self.state is State.RUNNING and process == self._process and wake_at == self._wake_at:
            with self._survived("stops"):
                self._round()
        else:
            self._world.nothing_happened()

    def _round(self) -> None:
        assert self.replica is not None
        world = self._world
        inputs, self._inbox = self._inbox, []
        if self._plan.has_long_work and len(inputs) > 1 and self.replica.raft.is_heartbeat(inputs[-1]):
            self._inbox.append(inputs.pop())  # it arrives during the round
        self._latency = 0.0
        self._in_round = True
        raft, intake = self.replica.raft, self.replica.intake
        more = self._run_replica(intake.admit(inputs, self._time_in_round()), self._time_in_round())
        while raft.is_sync_deferred:
            self._serve_queued_reads()
            more = self._run_replica([], self._time_in_round())
        intake.end_round(self._time_in_round)
        assert self._snapshots is not None
        self._snapshots.committed(self.replica.raft.committed_index)
        self._remember_cluster()
        if world.now >= self._measured_at + self._plan.step:
            self._report_deliveries()
        self._let_readers_go()
        self._in_round = False
        self._busy_until = world.now + self._latency
        if more or (self._plan.extra_rounds and self.replica.had_work) or self._inbox:
            self._schedule(world.now)
            return
        if intake.throttled:
            world.count("small machines", "rounds with delayed writes")
        elif intake.gathered:
            world.count("storage", "rounds with gathered writes")
        if intake.throttled or intake.gathered:
            self._schedule(self.clock.true_time(self.replica.deadline()))
            return
        if self._pending:
            raise Violation(f"{self.name} does not reply to {describe(next(iter(self._pending.values())))}")
        lateness = self._plan.timer_lateness * self._rng.random()
        self._schedule(self.clock.true_time(self.replica.deadline()) + lateness)

    def _report_deliveries(self) -> None:
        assert self.replica is not None
        assert self._snapshots is not None
        raft = self.replica.raft
        for peer in raft.role.progress if isinstance(raft.role, Leader) else ():
            link = self._network.links.get((self.name, f"n{peer}"))
            has_carried = link is not None and link.carries_entries_until > self._measured_at
            raft.measured_delivery(peer, self._snapshots.has_progress(peer) or has_carried, 0.0)
        self._measured_at = self._world.now

    def _serve_queued_reads(self) -> None:
        assert self.replica is not None
        self._world.count("storage", "deferred syncs")
        self.cross(Boundary.APPLY)
        reads = [item for item in self._inbox if is_read(item)]
        self._inbox = [item for item in self._inbox if not is_read(item)]
        self.replica.serve_reads(reads, self._time_in_round())

    def _run_replica(self, inputs: list[Input], now: float) -> bool:
        assert self.replica is not None
        self._apply_latency = self.log_sync = 0.0
        more = self.replica.run_round(inputs, now)
        self.replica.raft.carried_out(self._time_in_round(), self.log_sync)
        if self.replica.intake.paused_until and self.replica.intake.blocked:
            self._world.count("storage", "rounds with paused writes")
        if self._plan.pauses_writes and self.log_sync and self._rng.random() < 0.1:
            self.replica.intake.pause(self._time_in_round())
        if (backlog := self.replica.raft.backlog).size:
            backlog.applied_in(self._apply_latency * self._plan.clock_rates[self.id])
            if backlog.ms > 1000 * self.config.election_timeout:
                self._world.count("faults", "rounds with a backlog")
        if self._service is not None:
            self._service.applied()
        self.checks.after_round(self.id)
        return more

    def _time_in_round(self) -> float:
        return self.clock.read() + self._latency * self._plan.clock_rates[self.id]

    def _work_long(self) -> None:
        """Now and then an input or an entry takes long, and the member stays in touch as `Rounds` does."""
        assert self.replica is not None
        raft = self.replica.raft
        heartbeats: list[Any] = [item for item in self._inbox if raft.is_heartbeat(item)]
        if not self._in_round or self._rng.random() > (0.5 if heartbeats else 0.01):
            return
        self._inbox = [item for item in self._inbox if not raft.is_heartbeat(item)]
        self._spend(self.config.heartbeat_interval * self._rng.random())
        self.replica.has_paused = True
        self.count("messages", "pauses for heartbeats")
        self.replica.heartbeat_during_apply(heartbeats, self._time_in_round())

    def _remember_cluster(self) -> None:
        assert self.replica is not None
        assert self._storage is not None
        cluster_id = self.replica.machine.cluster_id
        if cluster_id and not self._storage.identity.cluster_id:
            self._storage.change_identity(replace(self._storage.identity, cluster_id=cluster_id))

    def _spend(self, seconds: float) -> None:
        self._latency += seconds

    def spend_on(self, entry: Entry) -> None:
        """Take the time to apply an entry. The replay at a start takes none."""
        if self._in_round:
            seconds = self.apply_time * len(entry.payload)
            self._apply_latency += seconds
            self._spend(seconds)

    def cross(self, boundary: Boundary, file: str = "") -> None:
        """Pass a boundary, and crash if the trap says so. Threads in a read run meanwhile."""
        if self._crash is not None:
            raise self._crash
        if self._readers and self._in_round and self._rng.random() < 0.5:
            self._let_readers_go()
        trap = self.trap
        if trap is None or trap.boundary is not boundary or trap.file not in file:
            return
        if trap.needs_deferred_sync and not (self.replica and self.replica.raft.is_sync_deferred):
            return
        trap.countdown -= 1
        if trap.countdown < 0:
            self.trap = trap.then
            self._crash = Crashed(boundary, trap.power_lost, trap.in_the_middle)
            raise self._crash

    # ---- what arrives ------------------------------------------------------------------------------------------------

    def _receive(self, source: str, packet: Packet) -> bool:
        if self.state is State.DOWN:
            return False
        if self.state is State.PAUSED:
            self._stopped.append((source, packet))
            return True
        if self._world.is_traced:
            self._world.tell(f"{source}>{self.name}", describe(packet))
        if isinstance(packet, Call):
            with self._survived("stops"):
                self._take_call(WatchedCaller(self, source, packet))
        elif isinstance(packet, Question | Reply):
            assert self._confirmations is not None
            self._confirmations.receive(source, packet)
        elif isinstance(packet, SnapshotPacket):
            assert self._snapshots is not None
            self._snapshots.receive(source, packet)
        elif isinstance(packet, Claim):
            assert self.call_back is not None
            if self.call_back.admits(self, packet):
                self._sources[self.bring_request(packet.request)] = source
        elif isinstance(packet, Request):
            self.bring_request(packet)
        else:
            self.bring(packet)
        return True

    def bring_request(self, request: Request, pack: Callable[[Any], Input] = lambda request: request) -> int:
        """Hand in a peer's request, which must get a response; `pack` makes an input of it. Returns the number of the
        call."""
        call, self._next_call = self._next_call, self._next_call + 1
        self._pending[call] = request
        self.bring(pack(replace(request, call=call)))
        return call

    def _lost(self, target: str, packet: Packet) -> None:
        """A packet did not arrive. The sender notices a lost request, but not a lost reply."""
        if isinstance(packet, SnapshotPacket) and self._snapshots is not None and self.state is State.RUNNING:
            self._snapshots.lost(packet)
        elif self.state is State.RUNNING and isinstance(packet, Request):
            self.bring(Unreachable(packet.recipient))
        elif self.state is State.RUNNING and isinstance(packet, Question) and self._confirmations is not None:
            self._confirmations.lost(packet)

    def bring(self, item: Input) -> None:
        self._inbox.append(item)
        soon = self._world.now + self._plan.gather * self._rng.random()
        if max(soon, self._busy_until) < self._wake_at:
            self._schedule(soon)

    def _take_call(self, caller: WatchedCaller) -> None:
        self._callers[caller] = None
        request = caller.call.request
        if isinstance(request, Proposal):
            assert self.replica is not None
            if self._plan.has_groups and self.replica.machine.cluster_version < GROUPS_VERSION:
                self.bring(Write(Proposal(EntryKind.SETTINGS, encode_version(GROUPS_VERSION)), BlockingCaller()))
            self.bring(Write(request, caller, stream=zlib.crc32(caller.client.encode())))
        elif not isinstance(request, Get):
            self._proposer.linearize(request, lambda: caller)
        elif self._rng.random() < 0.3:
            self._readers.append(caller)  # its thread gets to it in the middle of a round
            self._bring_nothing()
        else:
            self._read(caller)

    # `Proposer.linearize` needs these three of its host.

    enqueue = bring

    @property
    def serving_term(self) -> int:
        assert self.replica is not None
        quorum = self.replica.raft.read_quorum
        return quorum.term if quorum is not None and self._plan.confirms_reads else 0

    def confirm(self, confirmed: Confirmed) -> bool:
        """Let a read wait for a confirmation. Returns False if it needs none, or can't get one."""
        return self._confirmations is not None and self._confirmations.wait(partial(self._read_confirmed, confirmed))

    def _bring_nothing(self) -> None:
        """Make sure that a round begins soon."""
        soon = self._world.now + self._plan.step * 0.1
        if soon < self._wake_at:
            self._schedule(soon)

    # ---- reads without the lock --------------------------------------------------------------------------------------

    def _let_readers_go(self) -> None:
        readers, self._readers = self._readers, []
        for caller in readers:
            self._read(caller)

    def _read(self, caller: WatchedCaller) -> None:
        """Read one key, as the service does in a thread of its own."""
        request = caller.call.request
        assert isinstance(request, Get)
        keys = [request.key]
        shortcut = partial(self._look_up, caller, keys)
        with suppress(_ReaderDied):
            found = self._proposer.linearize(lambda machine: machine.find_each(keys), lambda: caller, shortcut=shortcut)
            if found is not None:
                caller.respond(Served(found))

    def _read_confirmed(self, confirmed: Confirmed, term: int) -> None:
        with self._survived("stops"), suppress(_ReaderDied):
            confirmed(term)

    def _look_up(self, caller: WatchedCaller, keys: list[bytes], _: object, *, confirmed_in: int = 0) -> Found | None:
        assert self.replica is not None
        caller.path = CONFIRMED if confirmed_in else WITHOUT_LOCK
        self._may_stop_reader = self.stops_readers and not self._in_round and not self._world.is_nested
        try:
            return self.replica.read_without_lock(keys, self.clock.read, confirmed_in)
        finally:
            self._may_stop_reader = False

    def look(self) -> None:
        """A thread reads the state machine, and may be stopped here for any time."""
        if not self._may_stop_reader or self._rng.random() > 0.15:
            return
        self._may_stop_reader = False
        self._world.count("faults", Fault.STOP_READER)
        self._note("a thread is stopped in a read")
        process = self._process
        if self._rng.random() < 0.8:
            self.pause()  # with all the others
        self._world.run_nested(self._world.now + self._plan.step * (1 + 4 * self._rng.random()))
        if process == self._process:
            self.resume()
        if process != self._process:
            raise _ReaderDied
        self._note("the thread resumes")

    def hand_over(self, target: int) -> None:
        """Ask the process to transfer leadership to `target`; 0: to any member. A paused process gets the request
        later."""
        if self.is_up:
            self._world.count("transfers", "asked for")
            self._transfers += 1
            self.bring(TransferRequest(target, partial(self._transfer_ended, self._process, target), by_operator=True))

    def _transfer_ended(self, process: int, target: int, outcome: TransferOutcome) -> None:
        assert process == self._process
        self._transfers -= 1
        if self._transfers < 0:
            raise Violation(f"{self.name} responds twice that it was to hand over")
        match outcome:
            case Transferred():
                row = "done" if target in (0, outcome.leader_id) else "somebody else leads"
            case NotTransferred(was_refused=False):
                row = "given up"
            case NotTransferred():
                row = "refused: " + re.sub(r"[\d.]+", "N", outcome.reason)
            case _:
                row = "refused: it does not lead"
        self._world.count("transfers", row)
        self._note(f"asked to hand over: {row}")

    # ---- what leaves -------------------------------------------------------------------------------------------------

    def _send(self, message: Message) -> None:
        self.cross(Boundary.MESSAGE)
        message = self._named(message)
        self.checks.sending(self.id, message)
        if not isinstance(message, Request) and self._pending.pop(message.call, None) is None:
            raise Violation(f"{self.name} replies to a call that is not waiting: {describe(message)}")
        assert self.replica is not None
        self._world.count("messages", f"{_kind(message)} by a {ROLE_NAMES[type(self.replica.raft.role)]}")
        assert self._snapshots is not None
        if isinstance(message, InstallSnapshot):
            self._snapshots.send(message)
        elif isinstance(message, InstallSnapshotReply):
            self._network.send(self.name, *self._snapshots.respond(message), self._latency)
        elif isinstance(message, RequestVote) and self.call_back is not None:
            self._network.send(self.name, f"n{message.recipient}", Claim(message, self.process), self._latency)
        else:
            target = self._sources.pop(message.call, f"n{message.recipient}")
            self._network.send(self.name, target, message, self._latency)

    def _named(self, message: Message) -> Message:
        """Add the name of the disk on which the message rests."""
        assert self._storage is not None
        if isinstance(message, RequestVote | TimeoutNow | TimeoutNowReply):
            return message
        return replace(message, incarnation=self._storage.identity.incarnation)

    def post(self, target: str, packet: SnapshotPacket) -> None:
        """Send a packet of a snapshot stream."""
        self._network.send(self.name, target, packet, self.latency)

    def new_stream(self) -> int:
        """A number that no other stream has, of any member or process."""
        self._streams += 1
        return self.id + 10 * self._streams

    def respond(self, caller: WatchedCaller, outcome: Outcome) -> None:
        """Respond to a client's call."""
        self.cross(Boundary.RESPONSE)
        if caller not in self._callers:
            raise Violation(f"{self.name} responds twice: {describe(caller.call)}")
        del self._callers[caller]
        if isinstance(outcome, Applied):
            assert self.replica is not None
            self.checks.acknowledging(self.id, self.replica.machine.applied_index)
        if isinstance(outcome, Served) and isinstance(caller.call.request, Get):
            outcome = Served(outcome.value.values()[0])
        path = caller.path if isinstance(outcome, Served) else ""
        self._network.send(self.name, caller.client, Response(caller.call.number, outcome, path), self._latency)

    def _note(self, text: str) -> None:
        if text.startswith("steps down") and text.endswith(LIKELY_CAUSE):
            self._world.count("faults", "leaders that step down after a stall")
        self._world.tell(self.name, text)


def _kind(message: Message) -> str:
    match message:
        case AppendEntries():
            return "AppendEntries with entries" if message.entries else "AppendEntries, empty"
        case AppendEntriesReply():
            return "AppendEntriesReply, success" if message.success else "AppendEntriesReply, rejection"
        case RequestVote():
            return "RequestVote, pre-vote" if message.pre_vote else "RequestVote"
        case InstallSnapshot():
            return "InstallSnapshot"
        case InstallSnapshotReply():
            return "InstallSnapshotReply"
        case TimeoutNow():
            return "TimeoutNow"
        case TimeoutNowReply():
            return f"TimeoutNowReply, {'accepted' if message.accepted else 'refused'}"
        case _:
            kind = "pre-vote " if message.pre_vote else ""
            return f"RequestVoteReply, {kind}{'granted' if message.granted else 'refused'}"
