"""Checks how the members work together: majority, leader, differences between them."""

import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from raftkv.client.failures import AT_LIMIT, Cause
from raftkv.common.protocol.founding import AWAITS_INIT, AWAITS_USERS, describe_missing_founders
from raftkv.common.protocol.versions import STATE_VERSION, cannot_apply
from raftkv.common.system.shell import HOSTS_FILE
from raftkv.tools.doctor.finding_table import NOTICE, WARNING
from raftkv.tools.doctor.report import Finding, lease_wait_text, sentence
from raftkv.tools.doctor.speed_checks import link_to, round_trip, slowness
from raftkv.tools.doctor.view import ExaminedCluster, ExaminedMember

_BEHIND: Final = 1000
"""The replication lag, in entries, above which a member is reported. Normally, a member lacks only the entries of the
last few milliseconds."""
_BACKLOG_S: Final = 2.0
"""The apply backlog above which a member is reported. Under full load, shorter backlogs come and go."""
_CLOCK_DIFFERENCE_S: Final = 1.0
_REPLACE: Final = ' If it is permanently lost, see "Replace a member" in the manual.'
_MAY_SERVE: Final = (
    "First run DOCTOR on their machines: if this is a network partition, they may still be serving clients."
)
_IF_LOST: Final = ' If they are permanently lost, see "Loss of a majority" in the manual.'


def check_founding(view: ExaminedCluster) -> Iterator[Finding]:
    """Report a cluster that serves no applications, because a founder is missing or `raftkv init` has not completed."""
    if _awaits_init(view):
        silent = [member for member in view.silent if member.failure.kind is not Cause.AWAITS_USERS]
        problem = f"each member that responds {AWAITS_INIT if view.responding else AWAITS_USERS}"
        advice = (
            "For a new cluster, start all members and run `raftkv init`. If the cluster has run before, start the "
            'members that have data, or see "Loss of a majority" in the manual.'
        )
        yield Finding.of("not_founded", problem + f"; no response from {_names(silent)}" * bool(silent), advice)
    elif missing := _missing_founders(view):
        problem = f"each member that responds {describe_missing_founders(missing)}"
        problem += f"; no response from {_names(view.silent)}" * bool(view.silent)
        advice = (
            "If the cluster has run before, check the data directories of the members that respond: their disks may "
            "not be mounted. Otherwise start the missing members, and check that the others can reach them. To begin "
            "without them, set FOUNDING = majority on all that run."
        )
        yield Finding.of("not_founded", problem, advice, missing)
    elif view.leader is not None and view.leader.reply.examination.awaits_users:
        problem = "authentication is off, so the cluster serves only the administrator"
        yield Finding.of("not_founded", problem, "Run `raftkv init` again to complete the setup.")


def _awaits_init(view: ExaminedCluster) -> bool:
    if view.responding:
        return all(member.reply.awaits_init for member in view.responding)
    return any(member.failure.kind is Cause.AWAITS_USERS for member in view.silent)


def _missing_founders(view: ExaminedCluster) -> list[int]:
    """Return the founders for which the members wait, provided that no member that responds has data."""
    if any(member.reply.last_log_index for member in view.responding):
        return []
    return sorted({id for member in view.responding for id in member.reply.missing_founders})


def check_majority(view: ExaminedCluster) -> Iterator[Finding]:
    """Report if no majority responds, or if the failure of one more member would lose the majority."""
    full = [
        member for member in view.silent if member.failure.kind in AT_LIMIT
    ]  # these members run, and `check_admission` reports them
    if _awaits_init(view) or _missing_founders(view) or (full and not view.responding):
        return
    if view.only_removed:
        advice = "Run DOCTOR with the address of a current member: the cluster may still be available."
        yield Finding.of("removed", view.only_removed, advice)
        return
    if not view.responding:
        tried = ", ".join(f"{member.address} ({member.error})" for member in view.silent)
        advice = _advice_on(view.silent, "")
        if any(member.failure.advice or member.failure.kind is Cause.REFUSED for member in view.silent):
            yield Finding.of("refused", f"the members and this program do not accept each other: {tried}", advice)
        else:
            yield Finding.of("no_majority", f"no member responds: {tried}", advice)
        return
    # A leader that is known only through a follower still has a majority, and only that leader knows which members are
    # down.
    if view.hidden_leader is not None:
        return
    voters = view.voters
    running = [*view.out_of_reach, *full]
    down = [member for member in view.silent if member not in running]
    silent = [member for member in down if member.id in voters]
    wiped = view.wiped
    needed = len(voters) // 2 + 1
    working = len(voters) - len(silent) - len(wiped)
    if working < needed and view.leader is None:
        reasons = [f"{_names(silent)} {'does' if len(silent) == 1 else 'do'} not respond"] if silent else []
        reasons += [f"{member.name} has lost its vote" for member in wiped]
        may_serve = len(silent) >= needed
        verdict = "the cluster is unavailable" + " at the members that this program reaches" * may_serve
        problem = f"{verdict}: {needed} of {len(voters)} members are needed, and {', '.join(reasons)}"
        advice = "Start each of these members with its old data directory, or finish the restore on each."
        if silent:
            advice = _advice_on(silent, "" if wiped else f" If no majority can be started, {_last_resort(view)}.")
        if may_serve:
            advice = f"{_MAY_SERVE} {_advice_on(silent, _IF_LOST)}"
        elif wiped:
            waits = f"The cluster waits for {_names(silent)}, which may have the only copy of a write. " * bool(silent)
            advice = f"{waits}{advice} If that data is lost too: {_last_resort(view)}."
        yield Finding.of("no_majority", problem, advice, [member.id for member in (*silent, *wiped)])
        return
    for member in down:
        is_last = member.id in voters and working == needed
        more = "; the cluster stops if one more fails" if is_last else ""
        what = member.error if member.failure.kind is Cause.OTHER_CLUSTER else f"does not respond: {member.error}"
        problem = f"{member.name} {what}{more}"
        yield Finding.of("unreachable", problem, _advice_on([member]), [member.id])
    if not silent and len(voters) == needed:
        yield Finding.of(
            "no_spare",
            f"the cluster stops if {'the only member' if needed == 1 else 'one of its two members'} fails",
            "Run at least three members: MEMBER ADD id=address, then start the new node with --join. If you use a "
            "cluster folder, run `raftkv setup DIR --add HOST` instead.",
        )


def check_reach(view: ExaminedCluster) -> Iterator[Finding]:
    """Report members that are running, but that this program can't reach at their addresses."""
    hidden = view.out_of_reach
    relayed = [member for member in view.responding if member.relayed_by]
    if hidden and all(member.failure.kind in AT_LIMIT for member in view.silent):
        return
    fix = next((sentence(member.failure.advice) for member in hidden if member.failure.advice), "")
    if (leader := view.hidden_leader) is not None:
        problem = f"this program can't reach {_names(view.silent)}, but a member reports that member {leader.id} leads"
        advice = (
            "Run DOCTOR on a machine that can reach the leader. If the leader has only just failed, repeat the "
            "command. Otherwise check the leader's firewall, and whether its host name resolves."
        )
        yield Finding.of("out_of_reach", problem, fix or advice, [member.id for member in view.silent])
    elif hidden or relayed:
        facts = [f"reaches the leader, {member.name}, only through {member.relayed_by}" for member in relayed]
        facts += [f"can't reach or examine {_names(hidden)}, which the leader reaches"] if hidden else []
        advice = (
            "That is normal behind a port-forward or a load balancer. Otherwise check the firewall and the addresses "
            "that the members advertise (CLIENT_ADVERTISE)."
        )
        # `view.client` is None when a node runs these checks for its web page.
        level = WARNING if fix or view.client is None else NOTICE
        ids = sorted(member.id for member in (*relayed, *hidden))
        yield Finding.of("out_of_reach", f"this program {', and '.join(facts)}", fix or advice, ids, level=level)


def _last_resort(view: ExaminedCluster) -> str:
    """Return the advice for a lost majority. It prefers a surviving member's data, which is newer than any backup."""
    holders = [m.name for m in view.responding if m not in view.wiped and m.reply.last_log_index]
    if not holders:
        return "restore a backup"
    return f'keep the data of {" or ".join(holders)} with `raftkv recover`, as "Loss of a majority" in the manual says'


def _advice_on(silent: Sequence[ExaminedMember], if_gone: str = _REPLACE) -> str:
    """Return the advice for members that do not respond.

    `if_gone` covers a permanent loss. Its default, to replace the member, suits only a cluster that has a majority.
    """
    causes = {member.failure.kind for member in silent}
    if advice := next((member.failure.advice for member in silent if member.failure.advice), ""):
        return sentence(advice)
    if Cause.REFUSED in causes:
        return "The node runs. Correct what its refusal names, or run DOCTOR as a client that it accepts."
    if causes == {Cause.CONNECTION_REFUSED}:
        return f"Start the node (a new member with --join); the last line of its log says why it has stopped.{if_gone}"
    if Cause.UNRESOLVED in causes:
        return f"Correct the name in DNS or {HOSTS_FILE}, or give the member another address (MEMBER MOVE id=address)."
    if Cause.OTHER_CLUSTER in causes:
        return 'A node of another cluster listens there. Before you stop it, see "Two clusters" in the manual.'
    return (
        "Check whether the node runs, what its log says, and whether the network or a firewall blocks the connection."
    )


def check_leader(view: ExaminedCluster) -> Iterator[Finding]:
    if _awaits_init(view) or _missing_founders(view):
        return
    voters = view.voters
    working = [member for member in view.responding if member.id in voters and member not in view.wiped]
    working = [member for member in working if not member.is_stalled]  # `check_stalls` reports stalled members
    if (waiting := view.newest).reply.lease_wait_ms:
        yield Finding.of(
            "lease_wait",
            f"{waiting.name} leads, but {lease_wait_text(waiting.reply.lease_wait_ms)}",
            "Wait: the cluster then resumes service automatically. A lower LEASE_DURATION shortens such waits.",
            [waiting.id],
        )
    elif view.leader is None and view.hidden_leader is None and 2 * len(working) > len(voters):
        slow = slowness(view, working)
        duration = f"may take half a minute, since {slow}" if slow else "takes a second or two"
        yield Finding.of(
            "no_leader",
            "a majority responds, but none of the members leads",
            f"Repeat the command: an election {duration}. If there is still no leader then, the members can't reach "
            "each other, or have lost their votes; their logs show the cause.",
        )


def check_disks(view: ExaminedCluster) -> Iterator[Finding]:
    """Report members that have come back without their data."""
    is_repairable = 2 * len(view.wiped) < len(view.voters)
    for member in view.wiped:
        advice = (
            "Wait: the leader repairs this member once a majority of the other members is running. Check its disk. If "
            f"REPAIR is off, run MEMBER REMOVE {member.id} and MEMBER ADD {member.id}=address, then start the node "
            "with --join and a new directory."
        )
        progress = ""
        if view.leader is not None:
            progress = f"; it has {member.reply.last_log_index} of {view.leader.reply.last_log_index} entries"
        yield Finding.of(
            "wiped",
            f"{member.name} has come back without its data, so it has no vote{progress}",
            advice if is_repairable else "Waiting does not help: too few members have their data to elect a leader.",
            [member.id],
        )


def check_addresses(view: ExaminedCluster) -> Iterator[Finding]:
    """Report members whose peer address was changed to their client port.

    Their former addresses may keep working until the next restart.
    """
    for member in view.responding:
        if port := member.reply.examination.deployment.correct_port:
            address = member.reply.examination.deployment.member_address
            problem = (
                f"the peer address of member {member.id}, {address}, has a port that refuses connections from members"
            )
            move = f"MEMBER MOVE {member.id}={address.rpartition(':')[0]}:{port}"
            advice = f"Run `{move}` before you restart any node."
            if view.leader is None:
                advice = (
                    f"Start all members, and run `{move}`. If there is still no leader, use `raftkv set-addresses`."
                )
            yield Finding.of("wrong_address", problem, advice, [member.id])


def check_connections(view: ExaminedCluster) -> Iterator[Finding]:
    """Report members that respond to this program, but not to the leader."""
    for member in view.responding:
        if member.is_stalled or view.newest.is_stalled:  # the disk is the cause
            continue
        if view.newest.metric("raftkv_peer_replication_stalled", peer=member.id):  # `check_replication` reports that
            continue
        if view.leader is not None and view.leader.metric("raftkv_peer_reachable", 1, peer=member.id) == 0:
            advice = "Check the firewall between the two members, their certificates, and both logs."
            if slow := slowness(view, [view.leader, member]):
                advice = f"Its responses may only be late, since {slow}. If this persists, check both logs."
            elif round_trip(view.leader, member.id):
                advice = "It has responded before: check the network between the two members, and both logs."
            yield Finding.of(
                "cut_off",
                f"{member.name} responds to this program, but not to the leader, {view.leader.name}",
                advice,
                [member.id],
            )


def check_progress(view: ExaminedCluster) -> Iterator[Finding]:
    for member in view.responding:
        if member.is_stalled:
            continue
        if view.leader and view.leader.metric("raftkv_peer_cannot_catch_up", peer=member.id):
            yield Finding.of(
                "behind",
                f"{member.name} cannot catch up at this rate of writes: the leader has dropped entries that it needed "
                f"after its snapshot, so it gets another one{link_to(view, member)}",
                "Write less until it has caught up, speed up its link or its disk, or give the leader more disk space.",
                [member.id],
            )
        elif view.leader and (behind := view.leader.reply.commit_index - member.reply.last_log_index) > _BEHIND:
            yield Finding.of(
                "behind",
                f"{member.name} lacks {behind} entries of the log{link_to(view, member)}",
                "Replication lag is normal just after a start, and the member catches up automatically. Otherwise "
                "check its disk, its CPU load and its network.",
                [member.id],
            )
        elif (seconds := member.metric("raftkv_apply_backlog_seconds")) > _BACKLOG_S:
            yield Finding.of(
                "behind",
                f"{member.name} needs about {seconds:.0f} s more to apply its log, and its clients wait for that",
                "If it has only just started, it catches up automatically: restart no other member until then. "
                "Otherwise check its CPU load.",
                [member.id],
            )


def check_versions(view: ExaminedCluster) -> Iterator[Finding]:
    versions = {member.id: member.reply.version for member in view.responding}
    if len(set(versions.values())) > 1:
        listed = ", ".join(f"member {id} has {version}" for id, version in versions.items())
        mend = "Finish the upgrade."
        if lacking := [version for version in versions.values() if cannot_apply(version, STATE_VERSION)]:
            mend += f" Once all members have been upgraded, none can go back to {lacking[0]}."
        yield Finding.of("versions", f"the versions differ: {listed}", mend)


def check_settings(view: ExaminedCluster) -> Iterator[Finding]:
    """Compare the settings that members should share. A member that does not report a setting is left out."""
    changed = {key for member in view.responding for key in member.settings}
    defaults = dict.fromkeys(changed, "the default")
    examined = {m.id: {**defaults, **m.settings, **m.reply.examination.other_settings} for m in view.responding}
    for key in sorted({key for settings in examined.values() for key in settings}):
        values = {id: settings[key] for id, settings in examined.items() if key in settings}
        if len(set(values.values())) > 1:
            listed = ", ".join(f"member {id} has {value}" for id, value in values.items())
            advice = "Give all members the same settings, and restart them one after the other."
            yield Finding.of("settings", f"{key} differs: {listed}", advice)


# ---- clocks ----------------------------------------------------------------------------------------------------------


def check_clock_speed(view: ExaminedCluster) -> Iterator[Finding]:
    """Report clocks whose speed differs by more than CLOCK_DRIFT allows, which makes lease reads unsafe."""
    if not any(member.uses_lease for member in view.responding):
        return
    for member, usual, difference in _deviations(view, _speed):
        if abs(difference) > member.setting("CLOCK_DRIFT") + usual.setting("CLOCK_DRIFT"):
            faster = "faster" if difference > 0 else "slower"
            yield Finding.of(
                "clock_speed",
                f"the clock of {member.name} runs {100 * abs(difference):.3g}% {faster} than that of {usual.name}, so "
                "reads may return stale values",
                "Set LEASES = off on all members until the clock is repaired, or raise CLOCK_DRIFT.",
                [member.id],
            )


def check_clock_times(view: ExaminedCluster) -> Iterator[Finding]:
    for member, usual, difference in _deviations(view, _time):
        if abs(difference) > _CLOCK_DIFFERENCE_S:
            where = "ahead of" if difference > 0 else "behind"
            yield Finding.of(
                "clock_time",
                f"the clock of {member.name} is {abs(difference):.0f} s {where} that of {usual.name}",
                "Synchronize the clocks of all machines (NTP). Otherwise keys may expire at the wrong time after an "
                "outage, the times in the logs can't be compared, and certificates may seem to have expired.",
                [member.id],
            )


def _deviations(
    view: ExaminedCluster, measure: Callable[[ExaminedMember], tuple[float, float]]
) -> Iterator[tuple[ExaminedMember, ExaminedMember, float]]:
    """Compare the clocks of all members with the median one. `measure` returns a value and its maximum error.

    Yields each member, the member with the median value, and their difference, reduced by both errors.
    """
    measured = sorted((measure(member), member.id, member) for member in view.responding)
    if measured:
        (median, its_error), _, usual = measured[(len(measured) - 1) // 2]
        for (value, error), _, member in measured:
            certain = max(abs(value - median) - error - its_error, 0.0)
            yield member, usual, certain if value > median else -certain


def _speed(member: ExaminedMember) -> tuple[float, float]:
    """Return the speed of the member's clock relative to this process's, and the maximum error of that ratio."""
    first, second = member.clocks
    seconds = second.responded - first.responded
    unknown = (first.responded - first.asked) + (second.responded - second.asked)
    unknown += time.get_clock_info("monotonic").resolution
    return (second.steady - first.steady) / seconds, unknown / seconds


def _time(member: ExaminedMember) -> tuple[float, float]:
    """Return the offset of the member's wall clock from this process's monotonic clock, and its maximum error.

    The zero of a monotonic clock is arbitrary, so only the difference between two members' offsets has a meaning.
    """
    clock = member.clocks[-1]
    return clock.time - (clock.asked + clock.responded) / 2, (clock.responded - clock.asked) / 2


def _names(members: Iterable[ExaminedMember]) -> str:
    return ", ".join(f"{member.name} ({member.error})" for member in members)
