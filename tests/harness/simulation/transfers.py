"""Scenarios around a leadership transfer.

The target is down or cut off, a member crashes during the transfer, TimeoutNow arrives late, the old leader is paused
just after it has given up its lease, transfers follow one another, or a leader is asked that still waits for an earlier
leader's lease. Leases are often longer than the whole scenario.
"""

from collections.abc import Callable

from raftkv.core.raft.member import Leader
from raftkv.core.raft.messages import RequestVote, TimeoutNow
from tests.harness.simulation.disk import Boundary
from tests.harness.simulation.fault_context import FaultContext
from tests.harness.simulation.member import Member, Trap
from tests.harness.simulation.plan import Fault

_OFTEN = 0.005
"""Time between two checks for a condition that does not last, in units of the plan's step."""
_UNKNOWN_MEMBER = 99
"""No member has this id."""


def transfer_leadership(context: FaultContext) -> None:
    """Begin one of the scenarios."""
    leader = context.leader()
    if leader is None or len(context.members) == 1:
        _just_so(context, context.rng.choice(list(context.members.values())))
        return
    context.quiet_until = context.world.now + 3 * context.step
    context.rng.choice(_SCENARIOS)(context, leader)


def _just_so(context: FaultContext, leader: Member) -> None:
    """Ask a member, mostly the leader, to transfer to any member."""
    member = leader if context.rng.random() < 0.8 else context.victim()
    target = context.rng.choice([0, 0, _UNKNOWN_MEMBER, *context.members])
    context.say(Fault.TRANSFER, f"asks {member.name} to hand over to {_called(target)}")
    member.hand_over(target)


def _the_target_is_in_trouble(context: FaultContext, leader: Member) -> None:
    """Choose a target that fails at about the same time."""
    target = _somebody_else(context, leader)
    trouble = context.rng.choice([_crash, _pause, _cut, _cut_one_way, _slow_disk, _clog])
    context.say(Fault.TRANSFER, f"asks {leader.name} to hand over to {target.name}, which fails")
    if context.rng.random() < 0.5:
        trouble(context, leader, target)
        leader.hand_over(target.id)
    else:
        leader.hand_over(target.id)
        context.in_steps(0.1 * context.rng.random(), trouble, context, leader, target)


def _somebody_crashes(context: FaultContext, leader: Member) -> None:
    """Crash the leader or the target at a random step of the transfer."""
    target = _somebody_else(context, leader)
    victim = context.rng.choice([leader, target])
    boundary = context.rng.choice([Boundary.MESSAGE, Boundary.MESSAGE, Boundary.SYNC, Boundary.RENAME, Boundary.WRITE])
    victim.trap = Trap(boundary, context.rng.randrange(4), power_lost=context.rng.random() < 0.5)
    context.say(
        Fault.TRANSFER,
        f"asks {leader.name} to hand over to {target.name}, and {victim.name} crashes at {boundary}",
    )
    context.restart_soon = context.rng.random() < 0.5
    leader.hand_over(target.id)
    context.in_steps(1, _restart_as_usual, context)


def _restart_as_usual(context: FaultContext) -> None:
    context.restart_soon = False


def _pause_leader(context: FaultContext, leader: Member) -> None:
    """When the leader has given up its lease, let it hear nothing more, while clients go on asking it."""
    target = _somebody_else(context, leader)
    context.say(Fault.TRANSFER, f"{leader.name} is to hand over to {target.name}, and hears nothing after that")
    leader.hand_over(target.id)
    context.as_soon_as(lambda: _has_let_go(leader), _deafen, context, leader, within=1.0, every=_OFTEN)


def _deafen(context: FaultContext, leader: Member) -> None:
    for client in context.clients:
        if context.rng.random() < 0.7:
            client.talk_to(leader.name)
    if context.rng.random() < 0.3:
        leader.pause()
        context.in_steps(0.5 + 2 * context.rng.random(), leader.resume)
    for other in context.network.members:
        context.network.cut(other, leader.name)
    context.in_steps(0.5 + 2 * context.rng.random(), context.heal)


def _timeout_now_comes_late(context: FaultContext, leader: Member) -> None:
    """Delay TimeoutNow until the leader has given the transfer up and leads on without a lease."""
    target = _somebody_else(context, leader)
    context.say(Fault.TRANSFER, f"{leader.name} is to hand over to {target.name}, which is told late")
    link = context.network.links[leader.name, target.name]
    leader.hand_over(target.id)
    context.as_soon_as(lambda: _is_handing_over(leader), context.network.clog, link, within=0.5, every=_OFTEN)
    late = context.rng.choice([0.5, 1.5, 4.0]) * (0.5 + context.rng.random())
    context.in_steps(late, context.network.unclog, link)
    context.quiet_until = context.world.now + (late + 1) * context.step


def _one_after_another(context: FaultContext, leader: Member) -> None:
    """Transfer several times in a row, so that voters have to remember all these leaders."""
    context.say(Fault.TRANSFER, f"a chain of transfers, from {leader.name} on")
    _next_in_chain(context, leader, context.rng.choice([2, 3, 4]))


def _next_in_chain(context: FaultContext, leader: Member, left: int) -> None:
    leader.hand_over(context.rng.choice([0, _somebody_else(context, leader).id]))
    if left > 1:
        context.as_soon_as(
            lambda: context.leader() not in (None, leader), _continue_chain, context, left - 1, within=3.0, every=_OFTEN
        )


def _continue_chain(context: FaultContext, left: int) -> None:
    leader = context.leader()
    if leader is not None:
        _next_in_chain(context, leader, left)


def _during_a_wait(context: FaultContext, leader: Member) -> None:
    """Pause the leader while it has a lease, and ask its successor for a transfer, again and again, while it may still
    wait for that lease to end."""
    context.say(Fault.TRANSFER, f"pauses {leader.name}, and asks its successor to hand over at once")
    asleep = 2 + 4 * context.rng.random()
    leader.pause()
    if context.rng.random() < 0.5:  # when it goes on, nobody has responded to it for long
        context.in_steps(asleep / 2, leader.hand_over, 0)
    context.in_steps(asleep, leader.resume)
    context.as_soon_as(
        lambda: context.leader() not in (None, leader), _ask_successor, context, leader, 4, within=4.0, every=_OFTEN
    )
    context.quiet_until = context.world.now + (asleep + 1) * context.step


def _ask_successor(context: FaultContext, former: Member, times: int) -> None:
    successor = context.leader()
    if successor is None or successor is former or not times:
        return
    others = [m for m in context.members.values() if m not in (former, successor)]
    successor.hand_over(context.rng.choice(others).id if others else 0)
    context.in_steps(0.3 * context.rng.random(), _ask_successor, context, former, times - 1)


def _during_an_election(context: FaultContext, leader: Member) -> None:
    """Ask the leader and the candidates of an election at the same time."""
    context.say(Fault.TRANSFER, f"{leader.name} is to hand over while others stand for election")
    for other in context.network.members:
        if context.rng.random() < 0.6:
            context.network.cut(leader.name, other)
    context.in_steps(1 + context.rng.random(), leader.hand_over, 0)
    for member in context.members.values():
        context.in_steps(1 + context.rng.random(), member.hand_over, 0)
    context.in_steps(1.5 + context.rng.random(), context.heal)


def _it_comes_again(context: FaultContext, leader: Member) -> None:
    """Replay old TimeoutNow messages, and the vote requests that followed from them."""
    context.say(Fault.TRANSFER, "replays messages of old transfers")
    for link in context.network.links.values():
        again = [
            packet
            for packet in link.past
            if isinstance(packet, TimeoutNow) or (isinstance(packet, RequestVote) and packet.released is not None)
        ]
        if again:
            context.network.replay_all(link, again[-8:])
    leader.hand_over(0)
    context.in_steps(0.2 * context.rng.random(), leader.hand_over, 0)


_SCENARIOS: list[Callable[[FaultContext, Member], None]] = [
    _just_so,
    _just_so,
    _the_target_is_in_trouble,
    _the_target_is_in_trouble,
    _somebody_crashes,
    _pause_leader,
    _timeout_now_comes_late,
    _one_after_another,
    _during_a_wait,
    _during_an_election,
    _it_comes_again,
]


# ---- trouble ---------------------------------------------------------------------------------------------------------


def _crash(context: FaultContext, leader: Member, target: Member) -> None:
    target.crash(power_lost=context.rng.random() < 0.3)


def _pause(context: FaultContext, leader: Member, target: Member) -> None:
    target.pause()
    context.later(target.resume)


def _cut(context: FaultContext, leader: Member, target: Member) -> None:
    for other in context.network.members:
        context.network.cut(target.name, other)
        context.network.cut(other, target.name)
    context.later(context.heal)


def _cut_one_way(context: FaultContext, leader: Member, target: Member) -> None:
    """The target hears the leader but is not heard, or the other way round."""
    pair = (leader.name, target.name)
    context.network.cut(*(pair if context.rng.random() < 0.5 else reversed(pair)))
    context.later(context.heal)


def _slow_disk(context: FaultContext, leader: Member, target: Member) -> None:
    target.disk.stall_next_sync(context.a_while())


def _clog(context: FaultContext, leader: Member, target: Member) -> None:
    link = context.network.links[target.name, leader.name]
    context.network.clog(link)
    context.later(context.network.unclog, link)


# ---- who is who ------------------------------------------------------------------------------------------------------


def _called(target: int) -> str:
    return f"n{target}" if target else "anybody"


def _somebody_else(context: FaultContext, leader: Member) -> Member:
    return context.rng.choice([member for member in context.members.values() if member is not leader])


def _role(member: Member) -> Leader | None:
    role = member.replica.raft.role if member.replica is not None else None
    return role if isinstance(role, Leader) else None


def _is_handing_over(member: Member) -> bool:
    role = _role(member)
    return role is not None and role.transfer is not None


def _has_let_go(member: Member) -> bool:
    role = _role(member)
    return role is not None and role.has_released_lease
