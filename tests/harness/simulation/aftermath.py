"""The checks after a member that was rolled back has broken a promise, for example by voting for a leader that lacks
an entry which it had acknowledged.

No protocol can prevent the loss of a write then (docs/operating/guarantees.md), and the invariants of Raft no longer
hold. What remains: a member never silently gives up an entry that it knows to be committed; one that objects keeps its
data; and in the end, the members that still run have the same data. So a loss is reported if any member knows of it.
"""

from collections.abc import Iterator
from itertools import accumulate
from typing import Any

from raftkv.core.raft.log import Diverged, InvariantBroken
from raftkv.core.raft.types import Entry
from raftkv.core.replica.comparison import ALARM_AFTER
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.term_starts import TermStarts, with_start
from raftkv.core.storage import Storage
from tests.harness.simulation.calls import describe_entry
from tests.harness.simulation.checks import Checks
from tests.harness.simulation.comparisons import INTERVAL
from tests.harness.simulation.fault_context import FaultContext
from tests.harness.simulation.member import Member
from tests.harness.simulation.world import Violation
from tests.support.machines import digest_of

type _History = tuple[Entry, ...]
"""The entries that have led to a state."""


class Aftermath:
    """Takes the place of each member's `Checks`, and ends the faults that are still to come."""

    def __init__(self, context: FaultContext, checks: Checks) -> None:
        self._context = context
        self._checks = checks
        self._members = context.members
        before = tuple(checks.committed)
        self._applied = set(before)
        """Every entry that any member has applied."""
        self._history: dict[int, _History] = {id: before[: checks.view(id).applied_index] for id in self._members}
        starts = list(accumulate(before, _starts_after, initial=()))
        self._histories = {(digest, starts[index]): before[:index] for index, digest in checks.digests.items()}
        """By `_key_of` the state."""
        self._objecting: set[int] = set()
        self._has_alarm = False
        self.committed: list[Entry] = []
        context.is_over = True
        for client in context.clients:
            client.may_lose_session = True
        for member in self._members.values():
            member.checks, member.diverged = self, self._diverged
            member.disk.free_space()  # the event that would do so is cancelled, and the member would restart forever
            assert member.comparer is not None
            member.comparer.stopped, member.comparer.alarmed = self._differs, self._alarmed

    # ---- what members tell their checks ------------------------------------------------------------------------------

    def _ignore(self, *_: object) -> None:
        pass

    persisting = persisted = marking = adopting = adopted = installing = installed = _ignore
    started = after_round = sending = _ignore

    def __getattr__(self, name: str) -> Any:
        """The record of the members and their disks is still needed."""
        return getattr(self._checks, name)

    def recovered(self, member: int, storage: Storage) -> None:
        self._history[member] = ()

    def applied(self, member: int, entry: Entry, machine: StateMachine, revision_before: int) -> None:
        self._applied.add(entry)
        self._history[member] = self._histories[_key_of(machine)] = (*self._history[member], entry)

    def restored(self, member: int, machine: StateMachine) -> None:
        new = self._histories[_key_of(machine)]
        for entry in _lacking(self._history[member], new):
            raise Violation(f"n{member} silently replaces the committed entry {describe_entry(entry)} by a snapshot")
        self._history[member] = new

    # ---- reports -----------------------------------------------------------------------------------------------------

    def _diverged(self, member: Member, error: InvariantBroken) -> None:
        """It is started again, as by a supervisor, unless it has committed entries that the leader lacks."""
        self._context.world.tell(member.name, f"stops: {error}")
        if isinstance(error, Diverged):
            member.is_wanted = False
            self._objecting.add(member.id)
        self._stop(member)

    def _differs(self, member: Member, reason: str) -> None:
        self._context.world.tell(member.name, f"stops: {reason}")
        self._context.world.count("repairs", "members stopped by the comparison of hashes")
        self._objecting.add(member.id)
        member.is_wanted = False
        self._context.world.after(0.0, self._stop, member)

    def _alarmed(self, member: Member, reason: str) -> None:
        self._has_alarm = True

    def _stop(self, member: Member) -> None:
        member.crash(power_lost=False)
        history, disk = self._history[member.id], member.disk.fork()
        disk.capacity_bytes = None
        storage = Storage(member.disk.directory, member_id=member.id, members=None, disk=disk, fill_bytes=100)
        first = storage.first_index()
        kept = storage.entries(first, len(history), 1 << 60) if first <= len(history) <= storage.commit_index else []
        if storage.commit_index < len(history) or tuple(kept) != history[first - 1 :]:
            raise Violation(f"{member.name} stops, and does not keep its {len(history)} committed entries")

    # ---- the end -----------------------------------------------------------------------------------------------------

    def settle(self) -> None:
        """After the last fault: run until the members agree, or those that differ have stopped. Raises Violation."""
        world, step = self._context.world, self._context.step
        for client in self._context.clients:
            client.leave()
        deadline = world.now + ALARM_AFTER + 4 * INTERVAL + 60 * step
        while not self._is_settled():
            if world.now >= deadline:
                states = "; ".join(f"{m.name} {m.status()}" for m in self._members.values() if m.is_up)
                raise Violation(f"after a rollback, members differ and nobody says so: {states}")
            world.run(world.now + step)
        longest = max((self._history[member.id] for member in self._running()), key=len, default=())
        if self._objecting or self._has_alarm:
            world.count("repairs", "rollbacks that lost entries, reported")
        elif self._applied - set(longest):
            world.count("repairs", "rollbacks that lost entries which no member knew as committed any more")
        else:
            world.count("repairs", "rollbacks that could have lost entries")

    def _running(self) -> list[Member]:
        leader = self._context.leader()
        members = leader.status().configuration.members if leader else self._checks.configuration.members
        return [self._members[id] for id in sorted(members) if self._members[id].replica is not None]

    def _is_settled(self) -> bool:
        running, leader = self._running(), self._context.leader()
        if self._has_alarm:
            return True
        if leader is None:
            # Members that have stopped may have left too few for an election. Then nobody serves.
            voters = self._checks.configuration.voters
            able = [m for m in running if m.id in voters and m.status().has_vote]
            return bool(self._objecting) and 2 * len(able) <= len(voters)
        status = leader.status()
        awaited = [self._members[id] for id in status.configuration.members if self._members[id].is_wanted]
        return (
            status.serving
            and all(member in running for member in awaited)
            and all(member.status().applied_index == status.last_log_index for member in running)
            and all(_data_of(member) == _data_of(leader) for member in running)
        )


def _key_of(machine: StateMachine) -> tuple[bytes, TermStarts]:
    """The NO-OPs of two leaders of a term lead to the same digest."""
    return digest_of(machine), machine.term_starts


def _starts_after(starts: TermStarts, entry: Entry) -> TermStarts:
    return starts if starts and starts[-1].term == entry.term else with_start(starts, entry)


def _lacking(old: _History, new: _History) -> Iterator[Entry]:
    return (entry for entry in old if new[entry.index - 1 : entry.index] != (entry,))


def _data_of(member: Member) -> object:
    assert member.replica is not None
    machine = member.replica.machine
    return machine.revision, {key: machine.find(key) for key in machine.all_keys()}
