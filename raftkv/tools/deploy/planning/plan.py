"""Finds the next step for an observed state. A plan is the sequence of these steps, if each works as expected.

`raftkv apply` takes only a plan's first step, and then gathers the facts again. So no step relies on an expectation,
and a repeated run continues where an interrupted one has ended.
"""

from collections.abc import Iterator
from dataclasses import asdict, replace
from typing import Final, NamedTuple

from raftkv.common.protocol.versions import OLDEST_PEER_RELEASE, cannot_apply, is_too_old, version_key
from raftkv.tools.deploy.folder import Machine
from raftkv.tools.deploy.planning.observed import MachineState, ObservedState
from raftkv.tools.deploy.planning.steps import INSTALLING, Action, Step
from raftkv.tools.deploy.scripts.ask_cluster import restart_risk
from raftkv.tools.doctor.folder_checks import differences

NO_LEADER: Final = (
    "no leader responds; a majority of the members must be running, and this computer must reach their client port, "
    "directly or through ssh"
)
_NO_LOCKS: Final = "this run can't lock a majority of the machines"


class Plan(NamedTuple):
    """The steps that are safe to take, in order, and what the operator should know about them."""

    steps: list[Step]
    warnings: list[str]
    problems: list[str]
    """What remains wrong after the steps."""
    is_refused: bool = False
    """Whether the problems forbid all steps."""


def plan(observed: ObservedState) -> Plan:
    """Return the steps that make the cluster match its folder, as far as that is safe."""
    if refusals := [*_refusals(observed)]:
        return Plan([], [], refusals, is_refused=True)
    steps = []
    warnings = [*observed.notes]
    expected = observed
    while step := next(_possible_steps(expected), None):
        steps.append(step)
        if (
            step.action is Action.RESTART
            and restart_risk(step.machine.id, expected.voters, expected.voting).causes_outage
        ):
            warnings.append("with fewer than three voters, the cluster does not serve during a restart")
        if step.action in INSTALLING:
            warnings += observed.lockouts
        expected = _after(expected, step)
        if step.action is Action.REMOVE and len(expected.voters) < 3:
            warnings.append("fewer than three voters remain, so the cluster stops when one fails")
    if observed.leader:
        found = differences(asdict(observed.cluster), {id: each.address for id, each in observed.members.items()})
        mended = {step.machine.id for step in steps if step.action in (Action.ADD, Action.REVOKE, Action.REMOVE)}
        warnings += [f"{each.problem}. {each.mend}" for each in found if mended.isdisjoint(each.members)]
    return Plan(steps, [*dict.fromkeys(warnings)], [*_problems(expected)])


def _refusals(observed: ObservedState) -> Iterator[str]:
    for machine in observed.cluster.members:
        if machine.moving_from:
            yield f"{machine.name} is being moved; first complete the steps that `raftkv setup DIR --move` prints"
    yield from (f"{machine.name}: {state.obstacle}" for machine, state in observed.reached if state.obstacle)
    wanted = [state.version or state.image_version for _, state in observed.reached]
    if observed.too_old:
        yield (
            f"{observed.too_old[0]}. Either upgrade to {OLDEST_PEER_RELEASE} first, with the `raftkv apply` of that "
            "release. Or run `raftkv-machine backup` on one machine and `raftkv-machine stop` on each, and repeat this "
            "command with --no-backup"
        )
    elif old := [version for version in wanted if is_too_old(version)]:
        yield f"a node would start with raftkv {old[0]}; install {OLDEST_PEER_RELEASE} or later"
    if lacking := [version for version in wanted if cannot_apply(version, observed.state_version)]:
        yield (
            f"the cluster cannot go back to raftkv {lacking[0]}: its log has version {observed.state_version} of the "
            "state machine, which that release cannot read. Keep the newer release, or see "
            '"Go back to the earlier release" in the manual'
        )
    ids = {machine.name: state.cluster_id for machine, state in observed.reached}
    ids["the leader"] = observed.leaders_cluster_id
    for machine in observed.cluster.removed:
        # Skip a removed machine that a finished recovery has left out: its data still has the former cluster id.
        if machine.id in observed.machines and (not observed.leader or machine.id in observed.members):
            ids[f"the removed {machine.name}"] = observed.machines[machine.id].cluster_id
    recorded = observed.cluster.cluster_id
    if others := [f"{name} has cluster {id[:8]}" for name, id in ids.items() if id not in ("", recorded)]:
        yield (
            f"{', '.join(others)}, but the folder records {(recorded or 'none')[:8]}. If a recovery is "
            'under way, finish it ("Loss of a majority" in the manual). Otherwise use the latest copy of the folder, '
            "or run `raftkv init` to record the running cluster"
        )
    elif _may_hide_recovery(observed):
        machines = (*observed.cluster.members, *observed.cluster.removed)
        names = [each.name for each in machines if each.id in observed.unreachable]
        yield (
            f"the nodes are stopped, and a recovery may be under way on {' or '.join(names)}, which can't be reached. "
            "If you are sure that there is no recovery, start one node with `raftkv-machine start` or its install.sh"
        )


def _may_hide_recovery(observed: ObservedState) -> bool:
    """Return whether a recovery may be under way on a machine that cannot be reached.

    A recovery begins by stopping all nodes. If they were started again, they would acknowledge writes that the recovery
    discards.
    """
    with_data = [state for state in observed.machines.values() if state.cluster_id]
    return (
        bool(observed.unreachable and with_data)
        and not observed.leader
        and not any(each.is_running for each in with_data)
    )


def _possible_steps(observed: ObservedState) -> Iterator[Step]:
    """Yield the steps that are possible in this state, the most urgent one first.

    Membership changes come before restarts, since a dead member would block the restarts.
    """
    usable = [
        (machine, state)
        for machine, state in observed.reached
        if _may_run(observed, machine) and not state.stays_broken
    ]
    for machine, state in observed.reached:
        if not state.is_prepared:
            yield Step(Action.PREPARE, machine, state.program_changes)
    if _lacks_backup(observed) and observed.leader:
        upgraded = [(machine, state) for machine, state in usable if _awaits_backup(observed, state)]
        if any(not state.is_running or not _why_no_restart(observed, machine) for machine, state in upgraded):
            for machine, state in usable:
                if machine.id in observed.voting and not state.why_broken:
                    yield Step(Action.BACK_UP, machine, resumes_upgrade=observed.has_upgraded_member)
    usable = [(machine, state) for machine, state in usable if not _awaits_backup(observed, state)]
    if any(not state.is_running and (state.cluster_id or machine.id in observed.voters) for machine, state in usable):
        # Install files first: the stopped node may fail to start, and that must not keep renewed certificates or
        # revocation lists from the other nodes.
        yield from _installations(observed)
    for machine, state in usable:
        if not state.is_running:
            yield Step(Action.START, machine, state.changes)
    if observed.leader:
        yield from _changes_of_members(observed)
    leader_last = sorted(usable, key=lambda each: (each[0].id == observed.leader, each[0].id in observed.voting))
    for machine, state in leader_last:
        if state.is_outdated and not _why_no_restart(observed, machine):
            yield Step(Action.RESTART, machine, state.changes)
    yield from _installations(observed)
    for machine in observed.cluster.removed:
        if observed.leader and machine.id in observed.machines and machine.id not in observed.members:
            yield Step(Action.UNINSTALL, machine)


def _installations(observed: ObservedState) -> Iterator[Step]:
    """Yield the steps that install files on running nodes without a restart.

    New settings are left out. They are installed only with a restart, which can be rolled back. Otherwise the next
    reboot would start the node with untested settings.
    """
    for machine, state in observed.reached:
        if state.is_running and not state.has_files and not state.why_broken:
            if not state.changes_settings:
                yield Step(Action.INSTALL, machine, state.changes, leaves_outdated_node=state.is_outdated)
            elif not state.lacks_only_settings:
                yield Step(Action.INSTALL_PARTLY, machine, state.other_changes, leaves_outdated_node=True)


def _changes_of_members(observed: ObservedState) -> Iterator[Step]:
    for machine, state in observed.reached:
        step = Step(Action.AWAIT_VOTE, machine)
        member = observed.members.get(machine.id)
        lacks_vote = member is not None and (member.is_learner or not member.has_vote)
        if lacks_vote and observed.is_member(machine) and state.is_running and step not in observed.done:
            yield step
    for machine, state in observed.reached:
        if machine.id not in observed.members and not state.stays_broken and not _why_no_addition(observed, state):
            yield Step(Action.ADD, machine)
    for machine in sorted(observed.cluster.removed, key=lambda each: each.id in observed.voting):
        if machine.id in observed.members and not _why_no_removal(observed, machine):
            yield Step(Action.REMOVE, machine, () if observed.members[machine.id].is_up else ("it seems to be down",))
        elif machine.id not in observed.members and machine.id in observed.unrevoked:
            yield Step(Action.REVOKE, machine)


def _may_run(observed: ObservedState, machine: Machine) -> bool:
    """Return whether the machine's node may be started.

    With a leader, it must be a member. Without one, starting a founder or a node with data may restore the majority,
    but starting a new machine cannot.
    """
    if observed.leader:
        return observed.is_member(machine)
    return machine.is_founder or bool(observed.machines[machine.id].cluster_id)


def _lacks_backup(observed: ObservedState) -> bool:
    return observed.wants_backup and all(step.action is not Action.BACK_UP for step in observed.done)


def _awaits_backup(observed: ObservedState, state: MachineState) -> bool:
    return state.changes_program and not state.is_repair and bool(state.cluster_id) and _lacks_backup(observed)


def _has_locks(observed: ObservedState) -> bool:
    lockable = observed.voters or {each.id for each in observed.cluster.members}
    return len(lockable & observed.machines.keys()) > len(lockable) // 2


def _why_no_restart(observed: ObservedState, machine: Machine) -> str:
    if not _has_locks(observed):
        return _NO_LOCKS
    if not observed.leader and not observed.awaits_init:
        return (
            "no leader can confirm that this is safe; if the restart would repair the cluster, run the machine's "
            "install.sh and then `raftkv-machine restart`"
        )
    if awaited := restart_risk(machine.id, observed.voters, observed.voting).awaited:
        return f"the cluster would have no majority; first bring back member {awaited[0]}"
    return ""


def _why_no_addition(observed: ObservedState, state: MachineState) -> str:
    if state.cluster_id:
        return (
            "it has data from an earlier membership; stop its node, and run `raftkv-machine recover --set-aside` there"
        )
    versions = {each.version for each in observed.members.values()} - {""}
    if state.version and versions and state.version not in versions:
        newest = max(versions, key=version_key)
        return f"it has raftkv {state.version}, and the members have {newest}; install the same version on all"
    return ""


def _why_no_removal(observed: ObservedState, machine: Machine) -> str:
    if not observed.is_member(machine):
        return f"member {machine.id} has another address in the cluster than in the folder"
    if observed.members[machine.id].is_learner:
        return ""
    for other in observed.cluster.members:
        if not observed.is_member(other) or other.id not in observed.voters:
            return f"{other.name} is not a voter yet"
    remaining = observed.voters - {machine.id}
    # A voter that is down can be removed at once. But a voter that refuses this computer's requests also seems down. So
    # it counts as down only if the voters that are up are a majority of the remaining ones.
    if machine.id not in observed.voting and len(observed.voting) > len(remaining) // 2:
        return ""
    for id in sorted(remaining):
        if id not in observed.voting or observed.members[id].has_backlog:
            return f"member {id} is down or lags behind the leader"
    return "" if _has_locks(observed) else _NO_LOCKS  # another run may be about to restart one of the others


def _problems(observed: ObservedState) -> Iterator[str]:
    for machine in observed.cluster.members:
        if machine.id in observed.unreachable:
            yield f"{machine.name} can't be reached: {observed.unreachable[machine.id]}"
    if not observed.leader and not observed.awaits_init:
        yield NO_LEADER
    for machine, state in observed.reached:
        if state.stays_broken:
            yield (
                f"{machine.name}: the installed raftkv no longer runs ({state.why_broken}), so its backups fail and "
                "its node cannot start again. Add --package WHEELS to rebuild it"
            )
        elif observed.leader and not observed.is_member(machine):
            why = "another machine has its id" if machine.id in observed.members else _why_no_addition(observed, state)
            yield f"{machine.name} is not added, since {why}"
        elif state.is_running and state.is_outdated and (why := _why_no_restart(observed, machine)):
            yield f"{machine.name} is not restarted, since {why}"
        elif _awaits_backup(observed, state):
            yield (
                f"{machine.name} keeps its version, since no backup can be made; add --no-backup to continue without "
                "one"
            )
        elif observed.leader and machine.id not in observed.voting:
            yield f"{machine.name} is running, but does not vote; check `raftkv-machine logs` on that machine"
    for machine in observed.cluster.removed:
        if machine.id in observed.members:
            yield f"{machine.name} is not removed, since {_why_no_removal(observed, machine)}"


def _after(observed: ObservedState, step: Step) -> ObservedState:
    id = step.machine.id
    observed = replace(observed, done=(*observed.done, step))
    match step.action:
        case Action.PREPARE:
            return observed.with_machine(id, is_prepared=True)
        case Action.INSTALL:
            return observed.with_machine(id, has_files=True, changes=())
        case Action.INSTALL_PARTLY:
            return observed.with_machine(id, lacks_only_settings=True)
        case Action.START | Action.RESTART:
            started = observed.with_machine(id, is_running=True, is_outdated=False, changes_program=False)
            started = started.with_machine(id, has_files=True, changes=(), changes_settings=False, why_broken="")
            if not started.leader:
                return started
            return started.with_member(id, is_up=True, version=started.machines[id].version)
        case Action.ADD:
            return observed.with_member(id, is_learner=True)
        case Action.AWAIT_VOTE:
            return observed.with_member(id, is_up=True, is_learner=False, has_vote=True, has_backlog=False)
        case Action.REMOVE:
            return replace(observed, members={key: each for key, each in observed.members.items() if key != id})
        case Action.REVOKE:
            for machine, _ in observed.reached:
                observed = observed.with_machine(machine.id, has_files=False, lacks_only_settings=False)
            return replace(observed, unrevoked=observed.unrevoked - {id})
        case Action.UNINSTALL:
            return replace(observed, machines={key: each for key, each in observed.machines.items() if key != id})
    return observed
