"""Checks what the members report: alarms, disks, leader changes, bugs, and who can reach them."""

import math
from collections.abc import Iterator
from typing import Final

from raftkv.common.protocol.cluster_ids import TWO_CLUSTERS_ADVICE
from raftkv.common.protocol.shortages import (
    COPIES_ON_DISK,
    DIRECTORY_DELETED,
    DIRECTORY_DELETED_ADVICE,
    LOG_RESERVE_BYTES,
    describe_shortage,
    shortage_fix,
)
from raftkv.common.system.platforms import PURE_PYTHON, PURE_PYTHON_ADVICE
from raftkv.common.system.units import show_bytes
from raftkv.tools.doctor.finding_table import CRITICAL, WARNING
from raftkv.tools.doctor.remedies import with_command
from raftkv.tools.doctor.report import Finding, sentence
from raftkv.tools.doctor.view import ExaminedCluster

_LEADER_CHANGES: Final = 5
"""The lowest number of leader changes per hour that is reported. A rolling restart may cause fewer."""
_GIB: Final = 1 << 30


def check_clusters(view: ExaminedCluster) -> Iterator[Finding]:
    """Members that have found another cluster at a peer's address."""
    for member in view.responding:
        if found := member.reply.examination.two_clusters:
            yield Finding.of("two_clusters", found[0], sentence(TWO_CLUSTERS_ADVICE), [member.id])
            return


def check_force_flags(view: ExaminedCluster) -> Iterator[Finding]:
    for member in view.responding:
        if not (view.leader or view.hidden_leader) and (warning := member.reply.examination.ignored_force):
            problem = f"{member.name} was started with --force-new-cluster, but has made no new cluster"
            yield Finding.of("force_ignored", problem, sentence(f"it {warning}"), [member.id])


def check_alarms(view: ExaminedCluster) -> Iterator[Finding]:
    alarms = {name for member in view.members for name in member.labelled("raftkv_alarm", "alarm")}
    for alarm in sorted(alarms):
        yield Finding.of(
            "alarm",
            f"the alarm {alarm} is raised, so puts through etcd's API, new TTLs and new jobs are refused",
            with_command("Remove the cause, then clear the alarm", view.client, "alarm disarm"),
        )


def check_states(view: ExaminedCluster) -> Iterator[Finding]:
    """Report the differences that the members have found when they compared their states."""
    differing = {int(id) for member in view.members for id in member.labelled("raftkv_peer_state_differs", "peer")}
    for id in sorted(differing):
        yield Finding.of(
            "state_differs",
            f"the state of member {id} differs from that of the majority; it may hold the only copy of a write",
            "The member stops, and the last line of its log says how to save its data. After that, to have it "
            "repaired, move its data directory away, and start it with its usual command.",
            [id],
        )
    disputing = [member.id for member in view.members if member.metric("raftkv_state_disputed")]
    if disputing:
        yield Finding.of(
            "state_disputed",
            "the members' states differ and no majority agrees, so a read depends on the member that serves it",
            "Start the members that are down, so that a majority can decide. If all are running, stop them, choose "
            "the data to keep (raftkv dump DIR), and make a new cluster from it (raftkv recover).",
            disputing,
        )


def check_stalls(view: ExaminedCluster) -> Iterator[Finding]:
    """Members whose disks do not finish a sync."""
    leader = view.leader or view.hidden_leader
    for member in view.responding:
        if member.is_stalled:
            disk = member.reply.disk
            problem = f"{member.name} has waited {disk.stalled_ms / 1000:.0f} s for its disk to finish a sync"
            if disk.is_hung:
                problem += "; the cluster has advanced without it, and it refuses clients"
            yield Finding.of(
                "hung_disk",
                problem,
                "Check the disk or volume of its data directory, and the kernel's log. The member recovers "
                "automatically when the disk responds.",
                [member.id],
                level=CRITICAL if leader is None or leader.is_stalled else WARNING,
            )


def check_files(view: ExaminedCluster) -> Iterator[Finding]:
    for member in view.responding:
        if member.metric("raftkv_data_directory_deleted"):
            advice = sentence(DIRECTORY_DELETED_ADVICE)
            yield Finding.of("directory_deleted", f"{member.name} {DIRECTORY_DELETED}", advice, [member.id])
        if count := member.recent_metric("raftkv_damaged_files_total"):
            yield Finding.of(
                "damaged_file",
                f"{member.name} has found damage in {count:.0f} of its files in the last hour",
                "The member rewrites these files from memory, and names them in its log. If they were deleted, find "
                "the program that does that. Otherwise check the disk, and replace it if this recurs.",
                [member.id],
            )
        elif count := member.metric("raftkv_damaged_folders"):
            yield Finding.of(
                "damaged_file",
                f"{member.name} keeps damaged files of {count:.0f} of its repairs, and refuses a repair after three",
                "Check the disk. Once the member votes again, move the folders damaged-* out of its data directory.",
                [member.id],
            )


def check_history(view: ExaminedCluster) -> Iterator[Finding]:
    """Report a history that its size limit has cut short.

    Only the leader is checked: to a member that has just caught up, old revisions seem recent.
    """
    leader = view.leader
    if leader is not None and leader.metric("raftkv_history_cut_short"):
        seconds = leader.metric("raftkv_history_seconds")
        size = leader.metric("raftkv_history_bytes")
        fix = "Raise MAX_HISTORY_BYTES, and MAX_HISTORY_REVISIONS if it is set, on all members if they have the memory."
        if shortage := leader.shortage("raftkv_history_limited_by"):
            advice = shortage_fix(shortage, "MAX_HISTORY_BYTES", leader.derives("MAX_HISTORY_BYTES"))
            fix = f"No more fits {describe_shortage(shortage)}, so {advice}."
        yield Finding.of(
            "history_short",
            f"the history has reached its limit at {size / (1 << 20):.0f} MiB and goes back only {seconds:.0f} s, so "
            "paged lists and interrupted watches may fail",
            f"{fix} If the clients do not need a longer history, lower HISTORY_RETENTION.",
        )


def check_disk_space(view: ExaminedCluster) -> Iterator[Finding]:
    """Report members that have too little free disk space.

    A member needs space for the growing log, for a new snapshot, and for a snapshot that the leader sends. Each of the
    three may be as large as the state with its history. A member that derives its limits from its disk needs less.
    """
    for member in view.responding:
        size = member.reply.state_bytes + member.metric("raftkv_history_bytes")
        free = member.metric("raftkv_disk_free_bytes", math.inf)
        needed = _GIB + COPIES_ON_DISK * size
        eighth = member.metric("raftkv_disk_size_bytes") / 8
        needed_if_derived = min(needed, max(LOG_RESERVE_BYTES, eighth, member.metric("raftkv_snapshot_size_bytes")))
        if member.derives("MAX_STATE_BYTES") and member.derives("MAX_HISTORY_BYTES"):
            needed = needed_if_derived
        if free < needed:
            problem = f"{member.name} has {show_bytes(free)} of free disk space, and should have {show_bytes(needed)}"
            advice = (
                "Free some space, or move the data directory to a larger disk. Without space, the node stops. "
                "Check any backups on that file system too, since they fail first."
            )
            if free >= needed_if_derived:
                advice += " This disk suffices if MAX_STATE_BYTES and MAX_HISTORY_BYTES are not set."
            yield Finding.of("disk_full", problem, advice, [member.id])


def check_leader_changes(view: ExaminedCluster) -> Iterator[Finding]:
    # Requested transfers do not count. A member counts only those in which it has voted, so take the maximum.
    changes = max((each.recent_metric("etcd_server_leader_changes_seen_total") for each in view.responding), default=0)
    changes -= max((each.recent_metric("raftkv_operator_transfers_total") for each in view.responding), default=0)
    if changes >= _LEADER_CHANGES:
        yield Finding.of(
            "leader_changes",
            f"the leader has changed {changes:.0f} times within the last hour",
            "The usual cause is a disk, a machine or a network that stalls intermittently. Check the other findings "
            "and the logs.",
        )


def check_bugs(view: ExaminedCluster) -> Iterator[Finding]:
    for member in view.responding:
        if count := member.recent_metric("raftkv_internal_errors_total"):
            advice = 'Report the bug with the log lines of this member that contain "a call has failed".'
            problem = f"{member.name}: {count:.0f} calls have failed because of a bug in the last hour"
            yield Finding.of("bug", problem, advice, [member.id])


def check_protobuf(view: ExaminedCluster) -> Iterator[Finding]:
    for member in view.responding:
        if member.metric("raftkv_pure_python_protobuf"):
            problem = f"{member.name}: {PURE_PYTHON}"
            yield Finding.of("pure_python", problem, sentence(PURE_PYTHON_ADVICE), [member.id])


def check_packages(view: ExaminedCluster) -> Iterator[Finding]:
    for member in view.responding:
        effects, _, fix = member.reply.examination.missing_packages.partition("; ")
        if effects:
            advice = sentence(f"{fix} and restart the node")
            yield Finding.of("missing_packages", f"{member.name}: {effects}", advice, [member.id])


def check_exposure(view: ExaminedCluster) -> Iterator[Finding]:
    """Check whether others can read and change data in transit, or pretend to be a member."""
    for member in view.responding:
        found = member.reply.examination
        if found.is_open and not found.has_client_tls:
            yield Finding.of(
                "plain",
                f"{member.name} can be reached from other machines without TLS, so others may read and change data",
                "Give the members certificates (TLS_CERT, TLS_KEY), or let only a private network reach them.",
                [member.id],
            )
        if found.has_users and not found.has_member_tls:
            advice = "Give the members certificates of their own (PEER_TLS_CERT, PEER_TLS_KEY, PEER_TLS_CA)."
            if found.settings.get("PLAIN") == "on":
                advice = "Remove PLAIN = on as soon as all members and clients use TLS."
            yield Finding.of(
                "open_members",
                f"{member.name} has users, but anyone who reaches its port can act as a member without a password",
                advice,
                [member.id],
            )


def check_trust(view: ExaminedCluster) -> Iterator[Finding]:
    """Report members whose calls are refused, since they come from another address than the listed one, as behind NAT.
    While such a member follows, nothing else shows that."""
    refusers: dict[tuple[int, str], list[int]] = {}
    for member in view.responding:
        for refused in member.reply.examination.untrusted_members.items():
            refusers.setdefault(refused, []).append(member.id)
    for (id, host), ids in sorted(refusers.items()):
        yield Finding.of(
            "untrusted_member",
            f"the calls of member {id} come from {host}, which is not trusted by member{'s' * (len(ids) > 1)} "
            f"{', '.join(map(str, ids))}, so it may be unable to lead or to pass requests on",
            f"If that is its address, add {host} to TRUSTED_NETWORKS on all members. Or use TLS between members.",
            [id],
        )
