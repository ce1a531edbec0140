"""Wipes, deletes, damages, rolls back and copies the data directories of a minority. The cluster has to heal by itself.

A fault comes at any moment, or at the worst one: a bare majority has acknowledged the latest writes, all of it but the
victim is switched off, and the victim is left alone with the members that lack those writes.

The minority includes members that are still being repaired, and founding members that have never got an entry: together
with a wiped one they could not tell that their cluster is not new.
"""

import os
from collections.abc import Callable, Sequence
from functools import partial

from raftkv.core.raft.configuration import Change, Remove
from raftkv.core.raft.types import Configuration
from tests.harness.simulation.checks import Checks
from tests.harness.simulation.clones import CLONE, CallBack, Clone
from tests.harness.simulation.disk import Boundary
from tests.harness.simulation.fault_context import FaultContext
from tests.harness.simulation.member import Member, Trap
from tests.harness.simulation.observed_members import View, incarnation_of, is_majority
from tests.harness.simulation.plan import OF_DIRECTORIES, Fault
from tests.support.memory_disk import _Directory

_IN_A_REPAIR = (Boundary.RENAME, Boundary.SYNC_DIRECTORY, Boundary.CREATE, Boundary.SYNC, Boundary.MESSAGE)


class BadDirectories:
    """Has a random generator of its own."""

    def __init__(self, context: FaultContext, checks: Checks) -> None:
        self._context = context
        self._checks = checks
        self._members = context.members
        self._rng = context.world.random("bad directories")
        self._faults = [fault for fault in OF_DIRECTORIES if context.plan.has(fault)]
        self._pace = self._rng.choice([1.0, 3.0, 6.0])
        self._clone: Clone | None = None
        context.can_spare = self._can_spare
        for member in self._members.values():
            member.may_ask = self._may_ask
        if Fault.CLONE in self._faults:
            context.network.lost[CLONE] = lambda target, packet: None
            for member in self._members.values():
                member.call_back = CallBack(context.world, context.network, self._members)

    def begin(self) -> None:
        context = self._context
        if context.plan.late_founder:
            context.in_steps(15 * self._rng.random(), self._members[context.plan.late_founder].start)
        context.in_steps((1 if context.plan.is_upgraded else 5) * self._rng.random(), self._inject)

    def _inject(self) -> None:
        context, rng = self._context, self._rng
        fault, leader, steps = rng.choice(self._faults), context.leader(), 2 * self._pace * rng.random()
        if fault is Fault.DELETION:
            self._delete(context.victim())
        elif leader is not None and rng.random() < 0.4 and self._leave_alone(fault, leader):
            steps += 9
        else:
            members = [self._members[id] for id in sorted(self._checks.configuration.members)]
            victim = leader if leader is not None and rng.random() < 0.3 else rng.choice(members)
            context.in_steps(3 * rng.random() if fault is Fault.ROLLBACK else 0.0, self._prepare(fault, victim))
        context.in_steps(steps, self._inject)

    # ---- the worst moment --------------------------------------------------------------------------------------------

    def _leave_alone(self, fault: Fault, leader: Member) -> bool:
        """Begin the scenario, if that is possible now."""
        context, voters = self._context, self._checks.configuration.voters
        if leader.id not in voters or len(voters) < 3:
            return False
        others = [self._members[id] for id in self._rng.sample(sorted(voters - {leader.id}), len(voters) - 1)]
        few = (len(voters) - 1) // 2
        behind, ahead = others[:few], [leader, *others[few:]]
        victim = self._rng.choice(ahead)
        if not self._can_spare(victim):
            return False
        context.keep_quiet(9)
        context.world.tell("faults", f"{victim.name} will be left alone with those that lack the next writes")
        strike, before = self._prepare(fault, victim), len(self._checks.committed)
        for member in behind:
            member.switch_off(power_lost=False)
        then = partial(self._change_sides, ahead, strike, [*behind, *([] if fault is Fault.CLONE else [victim])])
        context.as_soon_as(lambda: len(self._checks.committed) > before + 1, then, within=3.0)
        context.in_steps(9, self._switch_on, [*behind, *ahead])
        return True

    def _change_sides(self, off: Sequence[Member], strike: Callable[[], None], on: Sequence[Member]) -> None:
        for member in off:
            member.switch_off(power_lost=self._rng.random() < 0.2)
        strike()
        self._switch_on(on)

    def _switch_on(self, members: Sequence[Member]) -> None:
        for member in members:
            member.switch_on()

    # ---- the faults --------------------------------------------------------------------------------------------------

    def _prepare(self, fault: Fault, victim: Member) -> Callable[[], None]:
        """Take the copy that the fault needs. Returns what makes it happen."""
        if fault not in (Fault.ROLLBACK, Fault.CLONE):
            return partial(self._harm, fault, victim)
        if not victim.is_up:
            return lambda: None
        if fault is Fault.CLONE and victim.status().configuration.voters == {victim.id}:
            return lambda: None  # the only voter asks nobody, so nobody can refuse its copy
        if fault is Fault.CLONE:
            return partial(self._start_clone, Clone(self._context.world, self._context.network, victim), victim)
        return partial(self._roll_back, victim, victim.disk.copy(), self._checks.copy_of(victim.id))

    def _delete(self, victim: Member) -> None:
        """The process runs on for a while. Mostly another member is down for a part of that time."""
        context, rng = self._context, self._rng
        if not victim.is_up or victim.is_harmed or not self._may_harm(victim):
            return
        context.say(Fault.DELETION, f"deletes {victim.name}'s directory")
        victim.delete_directory()
        if rng.random() < 0.7:
            other = rng.choice([member for member in self._members.values() if member is not victim])
            context.in_steps(3 * rng.random(), other.crash, False)
        context.in_steps(12 * rng.random(), victim.stop_if_deleted)

    def _start_clone(self, clone: Clone, original: Member) -> None:
        self._context.say(Fault.CLONE, f"starts a copy of {original.name}'s directory at another address")
        if self._clone is not None:
            self._clone.stop()
        self._clone = clone
        clone.start()
        self._context.world.after(10 * self._context.step, clone.stop)

    def _roll_back(self, victim: Member, content: _Directory, copy: View) -> None:
        is_known = self._checks.view(victim.id).under_way is None and not victim.is_harmed
        if is_known and copy.disk == victim.disk_number and self._may_harm(victim):
            self._context.say(Fault.ROLLBACK, f"puts {victim.name}'s directory back to entry {len(copy.durable)}")
            victim.crash(power_lost=False)
            victim.disk.exchange(content)
            self._checks.rolled_back(victim.id, copy)

    def _harm(self, fault: Fault, victim: Member) -> None:
        # Damage to the unpadded log of the earlier release can't be noticed, so the new one has to have run.
        if not self._may_harm(victim) or not (fault is Fault.WIPE or self._checks.view(victim.id).has_run):
            return
        victim.crash(power_lost=True)
        files = victim.disk.data_files()
        if fault is Fault.WIPE:
            victim.disk.exchange()
            self._context.say(fault, f"wipes {victim.name}'s directory")
        elif names := sorted(name for name, data in files.items() if data):
            logs = [name for name in names if name.startswith("log-")]
            newest = max(logs, key=lambda name: (len(name), name), default=names[0])
            name = newest if self._rng.random() < 0.4 else self._rng.choice(names)
            self._context.say(fault, f"{victim.name}'s file {name} {self._damage(fault, victim, name, files[name])}")
        victim.is_harmed = True
        if self._rng.random() < 0.3:
            victim.trap = Trap(self._rng.choice(_IN_A_REPAIR), self._rng.randrange(8), self._rng.random() < 0.5)

    def _damage(self, fault: Fault, victim: Member, name: str, data: bytes) -> str:
        rng, path = self._rng, os.path.join(victim.disk.directory, name)
        if fault is Fault.MISSING_FILE:
            victim.disk.delete(path)
            return "is gone"
        used = len(data.rstrip(b"\0")) or len(data)
        at = rng.choice([rng.randrange(len(data)), rng.randrange(used), rng.randrange(max(0, used - 100), used)])
        if fault is Fault.TRUNCATION:
            victim.disk.overwrite(path, data[:at])
            return f"ends at byte {at}"
        victim.disk.overwrite(path, data[:at] + bytes([data[at] ^ 1 << rng.randrange(8)]) + data[at + 1 :])
        return f"has a flipped bit in byte {at}"

    # ---- only a minority ---------------------------------------------------------------------------------------------

    def _may_harm(self, victim: Member) -> bool:
        return not victim.disk.is_damaged and self._can_spare(victim)

    def _can_spare(self, victim: Member) -> bool:
        if any(member.is_asked_for_change for member in self._members.values()):
            return False
        founders = self._context.plan.founding_members
        others = [self._members[id] for id in founders if id != victim.id]
        informed = [m.id for m in others if m.joins or (self._checks.view(m.id).durable and not m.is_harmed)]
        return is_majority(founders, informed) and all(
            self._has_intact_majority(configuration, configuration.voters, victim.id)
            for configuration in self._checks.configurations()
        )

    def _may_ask(self, change: Change) -> bool:
        """The operator removes no member that the others need for a repair."""
        return not isinstance(change, Remove) or all(
            self._has_intact_majority(configuration, configuration.voters - {change.member})
            for configuration in self._checks.configurations()
        )

    def _has_intact_majority(self, configuration: Configuration, voters: frozenset[int], victim: int = 0) -> bool:
        """A learner may be promoted for what it has acknowledged before it was harmed, so it counts if it is harmed."""
        learners = {id for id in configuration.learners if id == victim or self._members[id].is_harmed}
        intact = [id for id in voters if id != victim and self._is_intact(self._members[id], configuration)]
        return is_majority(voters | learners, intact)

    def _is_intact(self, member: Member, configuration: Configuration) -> bool:
        view, named = self._checks.view(member.id), configuration.incarnation_of(member.id)
        has_vote = named == incarnation_of(member.id, view.disk) if named else not view.disk and bool(view.durable)
        leader = self._context.leader()
        is_distrusted = leader is not None and member.id in leader.status().wiped
        return has_vote and not (member.is_harmed or view.is_behind_itself or is_distrusted)
