"""The plans that `raftkv setup` prints. It asks no machine, and so assumes that all else is in order."""

from __future__ import annotations

from dataclasses import replace

from raftkv.cli.cluster.folder import Description, Machine
from raftkv.cli.cluster.planning.plan import plan
from raftkv.cli.cluster.planning.situation import MachineState, MemberState, Situation
from raftkv.cli.cluster.planning.steps import Step


def to_install(cluster: Description) -> list[Step]:
    return plan(_serving(cluster, MachineState(has_files=False))).steps


def to_add(cluster: Description, machine: Machine) -> list[Step]:
    now = _serving(cluster, MachineState()).with_machine(machine.id, is_running=False)
    return plan(replace(now, members={id: each for id, each in now.members.items() if id != machine.id})).steps


def to_remove(cluster: Description, machine: Machine, revokes: bool) -> list[Step]:
    now = _serving(cluster, MachineState(has_files=False), machine)
    return plan(replace(now, unrevoked=frozenset([machine.id] if revokes else []))).steps


def _serving(cluster: Description, state: MachineState, *removed: Machine) -> Situation:
    members = tuple(replace(each, moving_from=()) for each in cluster.members)
    return Situation(
        replace(cluster, members=members, removed=removed),
        machines={each.id: state for each in members},
        leader=members[0].id,
        members={each.id: MemberState() for each in (*members, *removed)},
    )
