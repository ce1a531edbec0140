"""The real storage, state machine and replica, which also report to the checks what they do.

Their behaviour is unchanged, and the reports come in the order in which things happen.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from raftkv.common.protocol.operations import Result
from raftkv.core.raft.core import Ready
from raftkv.core.raft.types import Entry, HardState, SnapshotMeta
from raftkv.core.replica.inputs import Input, Outcome, Query
from raftkv.core.replica.replica import Replica
from raftkv.core.state.hooks import Hooks
from raftkv.core.state.machine import FrozenState, StateMachine
from raftkv.core.storage import Storage
from raftkv.core.storage.interface import SnapshotWriter
from raftkv.server.peers.bootstrap.types import Place
from tests.harness.simulation.calls import CONFIRMED, READ_INDEX, WITH_LOCK, Call
from tests.harness.simulation.disk import Boundary
from tests.harness.simulation.observed_members import incarnation_of
from tests.harness.simulation.plan import Plan
from tests.harness.simulation.world import Violation
from tests.support.leases import lease_due

if TYPE_CHECKING:
    from tests.harness.simulation.member import Member


_PIECE_BYTES: Final = 1000
"""How much of an old file is removed at once. Most snapshots have a few thousand bytes."""


class WatchedStorage(Storage):
    def __init__(self, member: Member, place: Place, disk_number: int, plan: Plan) -> None:
        """`disk_number` names the directory, if it is new."""
        super().__init__(
            member.disk.directory,
            member_id=member.id,
            members=place.founders,
            disk=member.disk,
            segment_bytes=plan.segment_bytes,
            fill_bytes=plan.fill_bytes,
            cache_bytes=plan.cache_bytes,
            piece_bytes=_PIECE_BYTES,
            incarnation=incarnation_of(member.id, disk_number),
            cluster_id=place.cluster_id,
            address=place.address if place.founders is None or place.is_current else "",
            joined=place.joined,
        )
        self._member = member

    def persist(self, hard_state: HardState | None, entries: Sequence[Entry], commit_index: int) -> None:
        if hard_state is not None:
            self._member.need_new_file()
        self._member.checks.persisting(self._member.id, hard_state, entries, commit_index)
        before = self._member.latency
        super().persist(hard_state, entries, commit_index)
        if entries and self._member.has_slow_syncs:
            self._member.log_sync = self._member.latency - before
        self._member.checks.persisted(self._member.id)

    def mark_committed(self, index: int) -> None:
        self._member.checks.marking(self._member.id, index)
        super().mark_committed(index)

    def adopt_snapshot(self, meta: SnapshotMeta, writer: SnapshotWriter, keep_from: int) -> None:
        member = self._member
        if member.trap_in_adoption is not None:
            member.trap, member.trap_in_adoption = member.trap_in_adoption, None
        member.checks.adopting(member.id, meta, member.disk.content(writer.name), self.damage.needs_snapshot)
        super().adopt_snapshot(meta, writer, keep_from)
        member.checks.adopted(member.id, self.first_index())

    def install_snapshot(self, meta: SnapshotMeta, writer: SnapshotWriter) -> None:
        member = self._member
        if member.trap_in_adoption is not None:
            member.trap, member.trap_in_adoption = member.trap_in_adoption, None
        member.checks.installing(member.id, meta, member.disk.content(writer.name))
        super().install_snapshot(meta, writer)
        member.checks.installed(member.id)


class WatchedMachine(StateMachine):
    def __init__(self, member: Member, hooks: Hooks) -> None:
        super().__init__(hooks)
        self._member = member

    def apply(self, entry: Entry) -> list[Result]:
        self._member.cross(Boundary.APPLY)
        self._member.spend_on(entry)
        self.pause()
        revision = self.revision
        results = super().apply(entry)
        self._member.checks.applied(self._member.id, entry, self, revision)
        return results

    def restore(self, state: FrozenState) -> None:
        super().restore(state)
        self._member.checks.restored(self._member.id, self)

    def find(self, key: bytes) -> bytes | None:
        self._member.look()
        record = super().find(key)
        self._member.look()
        return record


class WatchedReplica(Replica):
    had_work = False
    """Whether the last round had anything to carry out."""
    has_paused = False
    """Whether the last round has paused for heartbeats. Then a node runs another one."""
    rounds = 0
    """How many rounds there were."""

    def run_round(self, inputs: Iterable[Input], now: float) -> bool:
        self.had_work = self.has_paused = False
        self.rounds += 1
        more = super().run_round(inputs, now) or self.has_paused
        if not more and self.raft.ready() is not None:
            raise Violation("a round says that nothing is left to be done, and something is")
        if self.raft.lease != lease_due(self.raft):
            raise Violation(f"{self.raft.lease} is held, where {lease_due(self.raft)} follows from the responses")
        return more

    def _carry_out(self, ready: Ready) -> None:
        self.had_work = True
        super()._carry_out(ready)

    def step(self, inputs: Iterable[Input], now: float) -> None:
        for item in inputs:
            lease = self.raft.lease
            if isinstance(item, Query) and isinstance(item.caller, WatchedCaller):
                has_lease = lease is not None and lease.is_valid(now, self.wall_time())
                item.caller.path = WITH_LOCK if has_lease else READ_INDEX
                if item.confirmed_in == self.raft.current_term > 0:
                    item.caller.path = CONFIRMED
            super().step([item], now)
            self.machine.pause()  # as in a long read


@dataclass(eq=False, slots=True)
class WatchedCaller:
    """A client that waits for the response to its call."""

    member: Member
    client: str
    call: Call
    path: str = ""
    """How a read made sure that it is not stale."""

    def is_waiting(self) -> bool:
        return True

    def respond(self, outcome: Outcome) -> None:
        self.member.respond(self, outcome)
