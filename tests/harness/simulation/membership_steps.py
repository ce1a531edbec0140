"""The steps by which a scenario removes members and adds them again with empty disks.

Each step asks one leader, continues when it has applied the change, and asks again if the leader refuses for the
moment. Any other response ends the scenario.
"""

from collections.abc import Callable

from raftkv.core.raft.configuration import Add, Change, Remove
from raftkv.core.replica.inputs import Applied, NotLeader, Outcome, Refused
from tests.harness.simulation.checks import Checks
from tests.harness.simulation.fault_context import FaultContext
from tests.harness.simulation.member import Member


def leader_to_ask(context: FaultContext, checks: Checks) -> Member | None:
    """The leader, if it has enough followers and no membership change is in progress."""
    if len(context.members) < 3 or checks.perhaps_members() != checks.configuration.members:
        return None
    return context.leader()


def remove(
    context: FaultContext, leader: Member, member: Member, then: Callable[..., object], *arguments: object
) -> None:
    """Have the leader remove a member, and then continue."""
    _ask(context, leader, Remove(member.id), then, arguments)


def give_empty_disk(member: Member) -> None:
    """Switch a member off and wipe its disk. This is safe, since its removal is committed."""
    member.switch_off(power_lost=False)
    member.wipe()


def add(context: FaultContext, leader: Member, member: Member, then: Callable[..., object], *arguments: object) -> None:
    """Have the leader add a member that is off, and then continue, which is to switch it on."""
    _ask(context, leader, Add(member.id, f"address of {member.name}"), then, arguments)


def may_have_been_added(outcome: Outcome) -> bool:
    """Start it unless it is certain that it was not added: the others may count on it."""
    return not isinstance(outcome, NotLeader | Refused)


def _ask(
    context: FaultContext, leader: Member, change: Change, then: Callable[..., object], arguments: tuple[object, ...]
) -> None:
    def on_response(outcome: Outcome) -> None:
        if context.is_over:  # so the scenario ends
            if isinstance(change, Add) and may_have_been_added(outcome):
                context.members[change.member].switch_on()
        elif isinstance(outcome, Applied):
            context.in_steps(0.0, then, *arguments)  # not during the leader's round
        elif isinstance(outcome, Refused) and outcome.try_again:
            context.in_steps(0.1, _ask, context, leader, change, then, arguments)

    leader.change_configuration(change, on_response)
