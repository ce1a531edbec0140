"""The plans that `raftkv setup` prints.

`setup` asks no machine, so they assume that the cluster is otherwise healthy.
"""

from dataclasses import replace

from raftkv.tools.deploy.folder import Description, Machine
from raftkv.tools.deploy.planning.observed import MachineState, MemberState, ObservedState
from raftkv.tools.deploy.planning.plan import plan
from raftkv.tools.deploy.planning.steps import Action, Step


def to_install(cluster: Description) -> list[Step]:
    """Return the steps that install changed files on all machines."""
    return plan(_serving(cluster, MachineState(has_files=False))).steps


def to_add(cluster: Description, machine: Machine) -> list[Step]:
    """Return the steps that make a new machine a voter."""
    observed = _serving(cluster, MachineState()).with_machine(machine.id, is_running=False)
    others = {id: each for id, each in observed.members.items() if id != machine.id}
    return plan(replace(observed, members=others)).steps


def to_remove(cluster: Description, machine: Machine, revokes: bool) -> list[Step]:
    """Return the steps that remove a machine's member, and update the other machines."""
    observed = _serving(cluster, MachineState(has_files=False), machine)
    steps = plan(replace(observed, unrevoked=frozenset([machine.id] if revokes else []))).steps
    return [each for each in steps if each.action is not Action.UNINSTALL]  # the machine may be lost


def _serving(cluster: Description, state: MachineState, *removed: Machine) -> ObservedState:
    members = tuple(replace(each, moving_from=()) for each in cluster.members)
    return ObservedState(
        replace(cluster, members=members, removed=removed),
        machines={each.id: state for each in (*members, *removed)},
        leader=members[0].id,
        members={each.id: MemberState() for each in (*members, *removed)},
    )
