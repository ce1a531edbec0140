"""A scenario in which a hypervisor pauses a machine, so that its clocks stand still.

A leader then resumes without a sign that time has passed, although another may have been elected and have written
meanwhile. Clients often read from it before it hears of that. Its lease seems valid, so only a confirmation keeps those
reads from being stale. The services' own timers (etcd/service.py) follow the true time, so they do notice the pause.

In runs with checkpoints the wall clock goes on, and has to end the lease.
"""

from tests.harness.simulation.calls import Reply
from tests.harness.simulation.fault_context import FaultContext
from tests.harness.simulation.member import Member
from tests.harness.simulation.plan import Fault


def stop_clocks(context: FaultContext) -> None:
    rng = context.rng
    member = context.leader() if rng.random() < 0.6 else None
    member = member or context.victim()
    steps = rng.choice([0.5, 3.0, 6.0, 10.0]) * (0.5 + rng.random())
    context.say(Fault.STOPPED_CLOCK, f"pauses {member.name} and its clocks")
    member.pause_machine()
    if rng.random() < 0.7:  # the others' connections to it break, and take a while to come back
        context.cut_off(member, 1.0)
        for other in context.network.members:
            context.network.cut(other, member.name)
        context.in_steps(steps + 2 * rng.random(), context.heal)
    context.keep_quiet(steps + 2)
    context.in_steps(steps - 0.2 * rng.random(), rng.choice(context.clients).read_from, member.name)
    context.in_steps(steps, _resume, context, member)
    if context.leader() is member:
        context.as_soon_as(lambda: context.leader() not in (member, None), _read_from_successor, context, within=steps)


def _read_from_successor(context: FaultContext) -> None:
    """Read while the new leader may not know yet what its predecessor has committed."""
    leader = context.leader()
    assert leader is not None
    for steps in (0.1, 0.2, 0.4):
        context.in_steps(steps, context.rng.choice(context.clients).read_from, leader.name)


def _resume(context: FaultContext, member: Member) -> None:
    member.resume()
    context.rng.choice(context.clients).read_from(member.name)
    for link in context.network.links.values():
        if link.target == member.name and context.rng.random() < 0.5:  # confirmations from before the pause arrive late
            replies = [packet for packet in link.past if isinstance(packet, Reply)]
            context.network.replay_all(link, replies[-2:])
