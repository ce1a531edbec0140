"""Injects faults at random moments.

The plan says which kinds of faults a run has. Half of those that hit one member hit the leader. Each fault is undone
after a while: connections are restored, paused processes resumed, crashed ones started, disk space freed, damaged data
replaced by an intact copy. `end` undoes all at once, and no fault happens after it.
"""

import math
from collections.abc import Callable

from tests.harness.simulation.bad_directories import BadDirectories
from tests.harness.simulation.checks import Checks
from tests.harness.simulation.contested_leadership import contest_leadership
from tests.harness.simulation.disk import Boundary
from tests.harness.simulation.fault_context import FaultContext
from tests.harness.simulation.lagging_followers import leave_followers_behind
from tests.harness.simulation.member import Trap
from tests.harness.simulation.membership_changes import Operator
from tests.harness.simulation.network import Firewall
from tests.harness.simulation.new_connections import NewConnections
from tests.harness.simulation.old_disks import return_old_disk
from tests.harness.simulation.plan import INJECTED, OF_DIRECTORIES, Fault
from tests.harness.simulation.readded_members import readd_members
from tests.harness.simulation.stop_hints import StopHints
from tests.harness.simulation.stopped_clocks import stop_clocks
from tests.harness.simulation.transfers import transfer_leadership

_AT_A_START = (Boundary.CREATE, Boundary.RENAME, Boundary.SYNC_DIRECTORY)
"""Boundaries that are passed at a start, and seldom later."""

_IN_A_SAVE = (
    *(Boundary.CREATE, Boundary.WRITE, Boundary.SYNC),
    *(Boundary.RENAME, Boundary.SYNC_DIRECTORY, Boundary.REMOVE),
)

_AFTER_A_START = (Boundary.MESSAGE, Boundary.MESSAGE, Boundary.APPLY, Boundary.SYNC, Boundary.WRITE)
"""Boundaries that are passed soon after a start."""


_OPERATIONS = ("write", "sync", "sync_directory", "read", "create", "replace", "truncate", "remove")
"""The disk operations that can fail."""


class FaultInjector:
    def __init__(self, context: FaultContext, checks: Checks) -> None:
        self._context = context
        self._world = context.world
        self._network = context.network
        self._members = context.members
        self._rng = context.rng
        self._checks = checks
        self._operator = Operator(context, checks)
        self._faults = [fault for fault in INJECTED if context.plan.has(fault)]
        if context.plan.has(Fault.NEW_LEADER):
            checks.elected = self._trouble_new_leader
        if context.plan.has(Fault.FIREWALL):
            NewConnections(context)

    def begin(self) -> None:
        """Begin to inject faults."""
        if self._context.plan.has(Fault.STOP_HINT):
            StopHints(self._context)
        if any(map(self._context.plan.has, OF_DIRECTORIES)):
            BadDirectories(self._context, self._checks).begin()
        if self._faults:
            self._context.in_steps(2 * self._rng.random(), self._inject)

    def end(self) -> None:
        """Undo all faults, and inject no more."""
        self._context.is_over = True
        self._world.tell("faults", "end: everything works again")
        self._network.calm()
        self._operator.end()
        for member in self._members.values():
            member.trap = member.trap_in_adoption = None
            member.stops_readers = False
            member.apply_time = 0.0
            member.disk.end_faults()
            member.disk.restore()
            member.resume()
            member.stop_if_deleted()
            member.put_in_its_disk()
            member.start()

    def _inject(self) -> None:
        fault = self._rng.choice(self._faults)
        _ACTIONS[fault](self)
        delay = self._context.plan.fault_pace * 2 * self._rng.random()
        self._context.in_steps(
            max(delay, self._context.quiet_until - self._world.now) / self._context.step, self._inject
        )

    # ---- processes ---------------------------------------------------------------------------------------------------

    def _crash(self) -> None:
        member = self._context.victim()
        self._context.say(Fault.CRASH, f"kills {member.name}")
        member.crash(power_lost=False)

    def _lose_power(self) -> None:
        member = self._context.victim()
        self._context.say(Fault.POWER_LOSS, f"cuts the power of {member.name}")
        member.crash(power_lost=True)

    def _crash_all(self) -> None:
        power_lost = self._rng.random() < 0.5
        self._context.say(Fault.CRASH_ALL, "cuts the power everywhere" if power_lost else "kills all processes")
        for member in self._members.values():
            member.crash(power_lost)

    def _crash_at_boundary(self) -> None:
        member, trap = self._context.victim(), self._draw_trap()
        if member.has_slow_syncs and self._rng.random() < 0.7:
            boundary = self._rng.choice([Boundary.MESSAGE, Boundary.WRITE, Boundary.APPLY, Boundary.RESPONSE])
            trap = Trap(boundary, trap.countdown, trap.power_lost, needs_deferred_sync=True)
        if trap.boundary in _AT_A_START or self._rng.random() < 0.2:
            member.crash(power_lost=self._rng.random() < 0.3)
        member.trap = trap
        self._context.say(Fault.CRASH_AT_BOUNDARY, f"will kill {member.name} at: {trap.boundary}, {trap.countdown} on")

    def _crash_in_save(self) -> None:
        """Crash while the file is written, while it is adopted, or while old files are removed."""
        member, rng = self._context.victim(), self._rng
        power_lost = rng.random() < 0.5
        boundary = rng.choice(_IN_A_SAVE)
        if boundary is Boundary.REMOVE:
            member.trap = Trap(boundary, rng.choice([0, 0, 1]), power_lost, file=rng.choice(["log-", "snapshot-"]))
        elif rng.random() < 0.5:
            member.trap = Trap(boundary, rng.choice([0, 0, 1, 2]), power_lost, rng.random() < 0.5, "new-snapshot-")
        else:
            member.trap_in_adoption = Trap(boundary, rng.choice([0, 0, 1]), power_lost, rng.random() < 0.5)
        self._context.say(Fault.CRASH_IN_SAVE, f"will kill {member.name} in a save, at: {boundary}")

    def _crash_twice(self) -> None:
        """Crash the process between a write to the log and its sync, let the next process acknowledge the entries that
        it finds in the page cache, and then cut the power."""
        member, rng = self._context.victim(), self._rng
        end = Trap(rng.choice(_AFTER_A_START), rng.choice([0, 1, 1, 2, 4]), power_lost=True)
        member.trap = Trap(Boundary.SYNC, 0, power_lost=False, file="log-", then=end)
        self._context.say(
            Fault.CRASH_TWICE, f"will kill {member.name} at the next sync of its log, and then cut its power"
        )

    def _draw_trap(self) -> Trap:
        rng = self._rng
        boundary = rng.choice(list(Boundary))
        trap = Trap(boundary, rng.choice([0, 0, 1, 2, 5]), power_lost=rng.random() < 0.5)
        match boundary:
            case Boundary.WRITE:
                trap.in_the_middle = rng.random() < 0.5
            case Boundary.TRUNCATE:  # a start cuts a torn tail, so there has to be one
                trap.countdown = 0
                return Trap(Boundary.WRITE, 0, power_lost=False, in_the_middle=True, file="log-", then=trap)
            case Boundary.REMOVE:  # a start removes a segment that was never finished
                trap.countdown = 0
                return Trap(Boundary.RENAME, 0, power_lost=False, file="log-", then=trap)
        return trap

    def _trouble_new_leader(self, member_id: int) -> None:
        """After an election, crash the new leader after a few messages, or keep some members from hearing it."""
        rng, leader = self._rng, self._members[member_id]
        if self._context.is_over or rng.random() < 0.3:
            return
        if rng.random() < 0.5:
            countdown = rng.randrange(rng.choice([1, 2, 4]) * len(self._members))
            leader.trap = Trap(Boundary.MESSAGE, countdown, power_lost=rng.random() < 0.5)
            self._context.say(Fault.NEW_LEADER, f"lets {leader.name} send {countdown} messages more")
        else:
            self._context.cut_off(leader, rng.choice([0.5, 1.0]))
            self._context.say(Fault.NEW_LEADER, f"cuts {leader.name} off from others")
            self._context.later(self._context.heal)

    def _lower_mtu(self) -> None:
        """Lose large packets from a member, to it, or on all links, mostly for longer than a leader tolerates."""
        context, everyone = self._context, self._network.members
        victim = [context.victim().name]
        sources, targets = self._rng.choice([(victim, everyone)] * 2 + [(everyone, victim), (everyone, everyone)])
        mtu, steps = context.draw_mtu(), self._rng.choice([5, 15, 15, 40])
        context.say(Fault.WRONG_MTU, f"loses packets of more than {mtu} bytes from {sources} to {targets}")
        self._network.set_mtu(sources, targets, mtu)
        context.keep_quiet(steps * self._rng.random())
        context.in_steps(steps, self._network.set_mtu, sources, targets, math.inf)

    def _raise_firewall(self) -> None:
        """Block connections to a member, or new ones to all, mostly for longer than a leader tolerates."""
        context = self._context
        victim = [context.victim().name]
        members, firewall = self._rng.choice(
            [(victim, Firewall.STATEFUL), (victim, Firewall.STATELESS)] * 2
            + [(self._network.members, Firewall.STATEFUL)]
        )
        steps = self._rng.choice([5, 20, 20, 40])
        context.say(Fault.FIREWALL, f"blocks {firewall} at {members}")
        self._network.set_firewalls(members, firewall)
        context.keep_quiet(steps * self._rng.random())
        context.in_steps(steps, self._network.set_firewalls, members, None)

    def _change_membership(self) -> None:
        self._operator.inject()

    def _lose_disks(self) -> None:
        readd_members(self._context, self._checks)

    def _return(self) -> None:
        return_old_disk(self._context, self._checks)

    def _contest_leadership(self) -> None:
        contest_leadership(self._context)

    def _transfer(self) -> None:
        transfer_leadership(self._context)

    def _leave_behind(self) -> None:
        leave_followers_behind(self._context)

    def _pause(self) -> None:
        member = self._context.victim()
        self._context.say(Fault.PAUSE, f"pauses {member.name}")
        member.pause()
        self._context.later(member.resume)

    def _stop_clocks(self) -> None:
        stop_clocks(self._context)

    def _clock_jump(self) -> None:
        member, seconds = self._context.victim(), self._context.a_while() * self._rng.choice([-1, 1])
        self._context.say(Fault.CLOCK_JUMP, f"sets {member.name}'s wall clock {seconds:+.3f} s")
        member.clock.jump(seconds)

    # ---- disks -------------------------------------------------------------------------------------------------------

    def _stall(self) -> None:
        member, seconds = self._context.victim(), self._context.a_while()
        self._context.say(Fault.STALL, f"{member.name}'s next sync will take {seconds:.3f} s more")
        member.disk.stall_next_sync(seconds)

    def _io_error(self) -> None:
        member, operation = self._context.victim(), self._rng.choice(_OPERATIONS)
        self._context.say(Fault.IO_ERROR, f"{member.name}'s next {operation} will fail")
        member.disk.fail_next(operation)

    def _disk_full(self) -> None:
        member, free_bytes = self._context.victim(), self._rng.randrange(600)
        self._context.say(Fault.DISK_FULL, f"{member.name}'s disk has space for {free_bytes} bytes more")
        member.disk.fill_up(free_bytes)
        self._context.later(member.disk.free_space)

    def _bit_flip(self) -> None:
        member = self._context.victim()
        if member.is_harmed or any(other.disk.is_damaged for other in self._members.values()):
            return  # elsewhere there has to be an intact copy
        member.crash(power_lost=True)
        place = member.disk.flip_a_bit()
        if place is not None:
            self._context.say(Fault.BIT_FLIP, f"flips a bit of {member.name}'s {place}")

    # ---- the network -------------------------------------------------------------------------------------------------

    def _partition(self) -> None:
        groups, name = self._draw_groups()
        self._context.say(Fault.PARTITION, f"partition, {name}: {' | '.join(','.join(group) for group in groups)}")
        for source, target in self._network.links:
            if not any(source in group and target in group for group in groups):
                self._network.cut(source, target)
        self._context.later(self._context.heal)

    def _draw_groups(self) -> tuple[list[list[str]], str]:
        """Sets of endpoints that can talk to one another; they may overlap."""
        rng, endpoints, members = self._rng, list(self._network.endpoints), list(self._network.members)
        rng.shuffle(endpoints)
        rng.shuffle(members)
        victim = self._context.victim().name
        shape = rng.choice(["halves", "one alone", "a bridge", "a ring", "a star", "thirds"])
        match shape:
            case "halves":
                half = rng.randrange(1, len(endpoints))
                groups = [endpoints[:half], endpoints[half:]]
            case "one alone":
                with_it = [e for e in endpoints if e not in members and rng.random() < 0.3]
                groups = [[victim, *with_it], [e for e in endpoints if e != victim and e not in with_it]]
            case "a bridge":
                half = rng.randrange(1, len(endpoints))
                groups = [[victim, *endpoints[:half]], [victim, *endpoints[half:]]]
            case "a ring":
                groups = [[a, b] for a, b in zip(endpoints, [*endpoints[1:], endpoints[0]], strict=True)]
            case "a star":
                groups = [[victim, endpoint] for endpoint in endpoints]
            case _:
                groups = [endpoints[third::3] for third in range(3)]
        return groups, shape

    def _one_way(self) -> None:
        victim = self._context.victim().name
        deaf = self._rng.random() < 0.5
        self._context.say(Fault.ONE_WAY, f"{victim} {'hears' if deaf else 'reaches'} no other member")
        for other in self._network.members:
            if other != victim:
                self._network.cut(*((other, victim) if deaf else (victim, other)))
        self._context.later(self._context.heal)

    def _cut_links(self) -> None:
        share = self._rng.choice([0.1, 0.3, 0.6])
        cut = [pair for pair in self._network.links if self._rng.random() < share]
        self._context.say(
            Fault.CUT_LINKS, f"cuts {', '.join(f'{source}>{target}' for source, target in cut) or 'nothing'}"
        )
        for source, target in cut:
            self._network.cut(source, target)
        self._context.later(self._context.heal)

    def _clog(self) -> None:
        link = self._rng.choice(list(self._network.links.values()))
        self._context.say(Fault.CLOG, f"clogs {link.source}>{link.target}")
        self._network.clog(link)
        self._context.later(self._network.unclog, link)

    def _replay(self) -> None:
        self._context.replay()


_ACTIONS: dict[Fault, Callable[[FaultInjector], None]] = {
    Fault.PARTITION: FaultInjector._partition,
    Fault.ONE_WAY: FaultInjector._one_way,
    Fault.CUT_LINKS: FaultInjector._cut_links,
    Fault.CLOG: FaultInjector._clog,
    Fault.REPLAY: FaultInjector._replay,
    Fault.CRASH: FaultInjector._crash,
    Fault.POWER_LOSS: FaultInjector._lose_power,
    Fault.CRASH_AT_BOUNDARY: FaultInjector._crash_at_boundary,
    Fault.CRASH_IN_SAVE: FaultInjector._crash_in_save,
    Fault.LAGGING_FOLLOWER: FaultInjector._leave_behind,
    Fault.CRASH_ALL: FaultInjector._crash_all,
    Fault.CRASH_TWICE: FaultInjector._crash_twice,
    Fault.WRONG_MTU: FaultInjector._lower_mtu,
    Fault.FIREWALL: FaultInjector._raise_firewall,
    Fault.MEMBERSHIP: FaultInjector._change_membership,
    Fault.READDED_MEMBERS: FaultInjector._lose_disks,
    Fault.OLD_DISK: FaultInjector._return,
    Fault.CONTESTED_LEADERSHIP: FaultInjector._contest_leadership,
    Fault.TRANSFER: FaultInjector._transfer,
    Fault.PAUSE: FaultInjector._pause,
    Fault.STOPPED_CLOCK: FaultInjector._stop_clocks,
    Fault.CLOCK_JUMP: FaultInjector._clock_jump,
    Fault.STALL: FaultInjector._stall,
    Fault.IO_ERROR: FaultInjector._io_error,
    Fault.DISK_FULL: FaultInjector._disk_full,
    Fault.BIT_FLIP: FaultInjector._bit_flip,
}
assert set(_ACTIONS) == set(INJECTED)
