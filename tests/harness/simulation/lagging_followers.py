"""Scenarios in which a follower needs a snapshot, since the others have compacted the entries that it lacks.

Random faults seldom cut a follower off for so long, and the snapshot transfer is short. So a follower, or a leader with
uncommitted writes, is cut off first, until the new leader's log begins after the end of its own. Then it is reconnected
and gets a snapshot. During the transfer a member crashes at any step, is paused, hands over or has no space, or the
network fails or replays packets.
"""

from collections.abc import Callable

from tests.harness.simulation.disk import Boundary
from tests.harness.simulation.fault_context import FaultContext
from tests.harness.simulation.member import Member, Trap
from tests.harness.simulation.plan import Fault
from tests.harness.simulation.snapshot_streams import ToFollower, ToLeader

_OFTEN = 0.005
"""Time between two checks for a condition that does not last, in units of the plan's step."""

_OF_A_TRANSFER = (
    *[(Boundary.CREATE, "new-snapshot-"), (Boundary.WRITE, "new-snapshot-"), (Boundary.SYNC, "new-snapshot-")],
    *[(Boundary.RENAME, "snapshot-"), (Boundary.SYNC_DIRECTORY, ""), (Boundary.RENAME, "metadata")],
    *[(Boundary.CREATE, "log-"), (Boundary.SYNC, "log-"), (Boundary.RENAME, "log-"), (Boundary.REMOVE, "")],
)
"""Where a follower can crash: the boundary, and what the file's name contains."""


def leave_followers_behind(context: FaultContext) -> None:
    """Cut some followers off until the leader has compacted what they lack; then begin one of the scenarios."""
    leader = context.leader()
    if leader is None or len(context.members) < 3:
        return
    context.quiet_until = context.world.now + 7 * context.step
    others = [member for member in context.members.values() if member is not leader]
    victims = [leader] if context.rng.random() < 0.2 else context.rng.sample(others, _how_many(context, len(others)))
    context.say(Fault.LAGGING_FOLLOWER, f"leaves {', '.join(victim.name for victim in victims)} behind")
    for victim in victims:
        if context.rng.random() < 0.2:
            victim.crash(power_lost=context.rng.random() < 0.5)
        for other in context.network.members:
            context.network.cut(victim.name, other)
            context.network.cut(other, victim.name)
    context.as_soon_as(lambda: _is_behind(context, victims[0]), _second_act, context, victims[0], within=5.0)
    context.in_steps(5.5, context.heal)


def _how_many(context: FaultContext, others: int) -> int:
    """At most a minority."""
    return context.rng.choice([1, others // 2])


def _is_behind(context: FaultContext, victim: Member) -> bool:
    """Whether the leader has compacted the entry that the victim needs next."""
    leader = context.leader()
    if leader is None or leader is victim or leader.replica is None or victim.replica is None:
        return False
    return leader.replica.status().first_log_index > victim.replica.status().commit_index + 1


def _second_act(context: FaultContext, victim: Member) -> None:
    leader = context.leader()
    if leader is not None:
        context.restart_soon = context.rng.random() < 0.7
        context.in_steps(2, _restart_as_usual, context)
        context.rng.choice(_SCENARIOS)(context, leader, victim)
        context.heal()


def _restart_as_usual(context: FaultContext) -> None:
    context.restart_soon = False


def _in_the_middle(context: FaultContext, victim: Member, action: Callable[[], None]) -> None:
    """Do something when a part of the snapshot has arrived: at once, or after a chunk or two more."""
    delay = context.rng.choice([0.0, 0.02, 0.1]) * context.rng.random()
    context.as_soon_as(lambda: victim.is_receiving, context.in_steps, delay, action, within=2.0, every=_OFTEN)


# ---- the scenarios ---------------------------------------------------------------------------------------------------


def _all_goes_well(context: FaultContext, leader: Member, victim: Member) -> None:
    """Reconnect it, and do nothing else."""


def _it_crashes(context: FaultContext, leader: Member, victim: Member) -> None:
    """Crash the follower at any step of receiving and installing the snapshot."""
    boundary, file = context.rng.choice(_OF_A_TRANSFER)
    in_the_middle = boundary is Boundary.WRITE and context.rng.random() < 0.5
    trap = Trap(boundary, context.rng.choice([0, 0, 1, 3]), context.rng.random() < 0.5, in_the_middle, file)
    if file == "new-snapshot-":
        victim.trap = trap
    else:
        victim.trap_in_adoption = trap


def _the_leader_crashes(context: FaultContext, leader: Member, victim: Member) -> None:
    """Crash the leader during the transfer. Its successor may have another snapshot."""
    _in_the_middle(context, victim, lambda: leader.crash(power_lost=context.rng.random() < 0.5))


def _the_leader_changes(context: FaultContext, leader: Member, victim: Member) -> None:
    """Have the leader hand over, or pause it until another is elected: two leaders send their snapshots."""

    def change() -> None:
        if context.rng.random() < 0.5:
            leader.hand_over(0)
        else:
            leader.pause()
            context.in_steps(1 + 2 * context.rng.random(), leader.resume)

    _in_the_middle(context, victim, change)


def _pause_leader(context: FaultContext, leader: Member, victim: Member) -> None:
    """Pause the follower while chunks pile up."""

    def stop() -> None:
        victim.pause()
        context.in_steps(3 * context.rng.random(), victim.resume)

    _in_the_middle(context, victim, stop)


def _it_has_no_capacity(context: FaultContext, leader: Member, victim: Member) -> None:
    """Fill the follower's disk, or make it fail once. Only the transfer may fail of that."""

    def fail() -> None:
        if context.rng.random() < 0.5:
            victim.disk.fill_up(context.rng.randrange(100))
            context.in_steps(2 * context.rng.random(), victim.disk.free_space)
        else:
            victim.disk.fail_next(context.rng.choice(["write", "sync", "create"]))

    _in_the_middle(context, victim, fail)


def _it_breaks_off(context: FaultContext, leader: Member, victim: Member) -> None:
    """Cut the connection again and again. Each time the transfer resumes where it stopped."""
    link = (leader.name, victim.name) if context.rng.random() < 0.5 else (victim.name, leader.name)

    def cut() -> None:
        if victim.is_receiving:
            context.network.cut(*link)
            context.in_steps(0.05 + 0.3 * context.rng.random(), context.network.heal_link, *link)

    for number in range(context.rng.choice([1, 2, 4])):
        context.in_steps(0.7 * number, _in_the_middle, context, victim, cut)


def _it_piles_up(context: FaultContext, leader: Member, victim: Member) -> None:
    """Delay chunks or replies until both ends have given up."""
    link = context.network.links[
        (leader.name, victim.name) if context.rng.random() < 0.5 else (victim.name, leader.name)
    ]

    def clog() -> None:
        context.network.clog(link)
        context.in_steps(context.rng.choice([0.5, 4.0]) * context.rng.random(), context.network.unclog, link)

    _in_the_middle(context, victim, clog)


def _it_comes_again(context: FaultContext, leader: Member, victim: Member) -> None:
    """Replay packets of this and of earlier transfers, during the transfer or after it."""

    def repeat() -> None:
        for ends in ((leader.name, victim.name), (victim.name, leader.name)):
            link = context.network.links[ends]
            context.network.replay_all(link, [p for p in link.past if isinstance(p, ToFollower | ToLeader)][-40:])

    _in_the_middle(context, victim, repeat)
    context.in_steps(1 + 2 * context.rng.random(), repeat)


_SCENARIOS = [
    _all_goes_well,
    _it_crashes,
    _it_crashes,
    _the_leader_crashes,
    _the_leader_changes,
    _pause_leader,
    _it_has_no_capacity,
    _it_breaks_off,
    _it_piles_up,
    _it_comes_again,
]
