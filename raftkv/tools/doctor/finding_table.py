"""Declares every finding of DOCTOR: its name, its level, its effect on the exit status, and its meaning.

Programs use the names, so a released name never changes. scripts/generate_monitoring.py copies the rows to the manual.
"""

from collections.abc import Mapping
from enum import IntEnum
from typing import Final, NamedTuple

CRITICAL: Final = "critical"
"""Clients fail now, or data are at risk."""
WARNING: Final = "warning"
"""Nothing fails yet."""
NOTICE: Final = "notice"
"""Worth knowing."""
LEVELS: Final = (CRITICAL, WARNING, NOTICE)


class Exit(IntEnum):
    """The exit status that a finding causes. With `--production`, every notice passes."""

    PASSES = 0
    """The finding does not make DOCTOR fail. Use this for findings about applications: a long task must not stop a
    script that restarts the members."""
    FAILS = 1


class Row(NamedTuple):
    """One kind of finding."""

    level: str
    exit: Exit
    meaning: str
    """What the finding means, in Markdown, with links relative to docs/operating/."""
    other_level: str = ""
    """If a check may choose another level: which one and when, as in "critical at the limit"."""


GENERAL: Final[Mapping[str, Row]] = {
    "two_clusters": Row(
        CRITICAL, Exit.FAILS, "[Another cluster](troubleshooting.md#two-clusters) runs at a member's address"
    ),
    "refused": Row(
        CRITICAL,
        Exit.FAILS,
        "The members refuse `DOCTOR`'s connection, or `DOCTOR` does not trust them, for example because of TLS "
        "settings",
    ),
    "removed": Row(CRITICAL, Exit.FAILS, "Only removed members respond"),
    "wrong_address": Row(CRITICAL, Exit.FAILS, "A member's peer address was changed to its client port"),
    "no_majority": Row(
        CRITICAL, Exit.FAILS, "[Too few members](troubleshooting.md#loss-of-a-majority) respond and have their data"
    ),
    "not_founded": Row(
        CRITICAL,
        Exit.FAILS,
        "The members have no data, and wait for [a founding member](troubleshooting.md#members-with-empty-directories) "
        "or for [`raftkv init`](setup.md#founding-a-cluster-with-raftkv-init), or that command has not enabled "
        "authentication yet",
    ),
    "no_leader": Row(CRITICAL, Exit.FAILS, "A majority responds, but no member leads"),
    "replication_stalled": Row(
        CRITICAL,
        Exit.FAILS,
        "The leader's [entries do not arrive](troubleshooting.md#entries-do-not-arrive), although its heartbeats do",
        other_level="a warning while a majority receives them, and for an hour after a leader has stepped down for "
        "this reason",
    ),
    "leader_unreachable": Row(
        CRITICAL,
        Exit.FAILS,
        "The members [cannot connect to the leader](troubleshooting.md#nobody-can-connect-to-the-leader), and no other "
        "member can take over",
    ),
    "lease_wait": Row(CRITICAL, Exit.FAILS, "A new leader is waiting for the previous leader's lease to expire"),
    "state_differs": Row(
        CRITICAL,
        Exit.FAILS,
        "A member's data [differs from that of the majority](troubleshooting.md#a-member-differs-from-the-majority)",
    ),
    "state_disputed": Row(CRITICAL, Exit.FAILS, "The members' data differs, and no majority agrees"),
    "alarm": Row(CRITICAL, Exit.FAILS, "The alarm NOSPACE or CORRUPT is raised"),
    "clock_speed": Row(CRITICAL, Exit.FAILS, "A clock runs too fast or too slowly, so reads may return stale values"),
    "state_full": Row(
        WARNING,
        Exit.FAILS,
        "The size of the data is close to [its limit](sizing.md#when-the-store-is-full)",
        other_level="critical at the limit",
    ),
    "quota_full": Row(
        WARNING,
        Exit.FAILS,
        "A prefix is close to [its quota](sizing.md#quotas), and the quota cannot evict its keys",
        other_level="critical at the limit",
    ),
    "limit_near": Row(
        WARNING,
        Exit.FAILS,
        "A member uses over 80% of [its limit](limits.md#all-limits) of leases, watches, streams, connections or open"
        " files",
    ),
    "limit_reached": Row(
        CRITICAL, Exit.FAILS, "A member has refused clients at one of these limits in the last minute"
    ),
    "task_data_evictable": Row(
        WARNING,
        Exit.FAILS,
        "An evicting quota covers [data of Celery or of Django's tasks](sizing.md#what-eviction-spares)",
    ),
    "certificate": Row(
        WARNING,
        Exit.FAILS,
        "A certificate or CA that a member uses is [about to expire](tls.md#certificates-renew-revoke-and-rotate)",
        other_level="critical shortly before the expiry",
    ),
    "client_certificate": Row(
        WARNING,
        Exit.FAILS,
        "The certificate of a recent client, or of a profile beside `DIR/admin`, is about to expire. Only an "
        "administrator sees the client's name and host",
        other_level="critical shortly before a recent client's certificate expires",
    ),
    "refused_files": Row(WARNING, Exit.FAILS, "A member keeps its old TLS files, since it can't use the new ones"),
    "refused_clients": Row(
        NOTICE,
        Exit.PASSES,
        "A client failed to connect because of a certificate in the last ten minutes, or with `--production` in about "
        "the last hour. Only an administrator sees it",
    ),
    "revocation_list": Row(
        WARNING,
        Exit.FAILS,
        "A member lacks a revocation list that is in `DIR/admin`",
        other_level="notice while nothing is revoked",
    ),
    "folder": Row(
        WARNING,
        Exit.FAILS,
        "The members in `DIR/admin` differ from those of the cluster, or a former member's certificates are not "
        "revoked",
    ),
    "force_ignored": Row(
        WARNING,
        Exit.FAILS,
        "There is no leader, and a member has [ignored `--force-new-cluster`](troubleshooting.md#force-new-cluster)",
    ),
    "unreachable": Row(WARNING, Exit.FAILS, "A member responds neither to `DOCTOR` nor to the leader"),
    "out_of_reach": Row(
        WARNING,
        Exit.FAILS,
        "A member runs, but `DOCTOR` [can't reach its address](proxies.md#through-a-single-address). This is "
        "always a warning if the member refuses `DOCTOR`, or if it is shown on a node's web page",
        other_level="notice if `DOCTOR` still reaches the leader",
    ),
    "hung_disk": Row(
        WARNING,
        Exit.FAILS,
        "A member has waited 5 s or more for [its disk](troubleshooting.md#a-slow-or-hung-disk)",
        other_level="critical if no leader can commit writes",
    ),
    "cut_off": Row(
        WARNING, Exit.FAILS, "A member responds to `DOCTOR`, but not to the leader, as in a network partition"
    ),
    "no_spare": Row(WARNING, Exit.FAILS, "The cluster has fewer than three voters, so it tolerates no failure"),
    "wiped": Row(
        WARNING,
        Exit.FAILS,
        "A member has lost its data, and has not been [repaired](troubleshooting.md#disk-faults) yet",
    ),
    "behind": Row(
        WARNING,
        Exit.FAILS,
        "A member's replication lag exceeds 1,000 log entries, it [cannot catch up](monitoring.md#replication-lag) "
        "at the present rate of writes, or it needs over 2 seconds to apply the entries that it has",
    ),
    "directory_deleted": Row(
        CRITICAL,
        Exit.FAILS,
        "A member's [data directory was deleted](troubleshooting.md#a-deleted-directory), so its writes are not "
        "durable",
    ),
    "damaged_file": Row(
        WARNING,
        Exit.FAILS,
        "A member has found [damaged files](troubleshooting.md#io-errors-and-corrupt-files) in the last hour, or "
        "still keeps such files",
    ),
    "disk_full": Row(WARNING, Exit.FAILS, "A member's disk is nearly full"),
    "member_too_small": Row(
        WARNING, Exit.FAILS, "A member's memory or disk is [too small for the data](sizing.md#small-machines)"
    ),
    "small_memory": Row(
        WARNING,
        Exit.FAILS,
        "The limits that you have set do not [fit](sizing.md#memory) into the memory of a member's container. "
        "`--production` also checks machines",
    ),
    "slow_disk": Row(WARNING, Exit.FAILS, "A member's disk syncs slowly"),
    "history_short": Row(
        WARNING,
        Exit.FAILS,
        "[The history](sizing.md#the-history) is shorter than `HISTORY_RETENTION` because of its size limit",
    ),
    "missing_packages": Row(WARNING, Exit.FAILS, "A node runs without some dependencies"),
    "pure_python": Row(WARNING, Exit.FAILS, "The package protobuf runs without its C extension, which is slow"),
    "starved": Row(WARNING, Exit.FAILS, "A member is short of CPU time"),
    "slow_member": Row(
        WARNING, Exit.FAILS, "Heartbeat latency is higher than network distance, CPU load and disk latency explain"
    ),
    "leader_changes": Row(
        WARNING,
        Exit.FAILS,
        "The leader has changed five times or more in the last hour, not counting transfers that you requested",
    ),
    "plain": Row(WARNING, Exit.FAILS, "Other machines can connect without [TLS](tls.md)"),
    "open_members": Row(WARNING, Exit.FAILS, "Users have to log in, but members need no certificate"),
    "untrusted_member": Row(
        WARNING, Exit.FAILS, "A member's calls come from outside the [trusted networks](networks.md#members)"
    ),
    "versions": Row(
        WARNING, Exit.FAILS, "The members run different versions", other_level="critical if that prevents an election"
    ),
    "settings": Row(
        WARNING,
        Exit.FAILS,
        "The members differ in [a setting that should match](settings.md#settings-that-should-match)",
    ),
    "bug": Row(WARNING, Exit.FAILS, "A node has logged an unexpected exception in the last hour"),
    "no_worker": Row(NOTICE, Exit.PASSES, "No worker has served a queue's waiting jobs for a minute"),
    "jobs_expired": Row(NOTICE, Exit.PASSES, "Jobs have expired in the last 15 minutes before a worker took them"),
    "job_returns": Row(NOTICE, Exit.PASSES, "A job has had five attempts or more"),
    "key_blocked": Row(
        NOTICE, Exit.PASSES, "Jobs wait for a minute behind one with the same ordering key, or that job keeps failing"
    ),
    "long_hold": Row(
        NOTICE,
        Exit.PASSES,
        "A job or a lock has been held for over a minute, or a schedule's run is "
        "[too long](../programming/schedules.md#long-runs)",
        "a warning for a run if an earlier one has succeeded",
    ),
    "jobs_failed": Row(NOTICE, Exit.PASSES, "A queue has failed jobs"),
    "schedule_failed": Row(
        NOTICE,
        Exit.PASSES,
        "The last run of a [schedule](../programming/schedules.md) has failed, or was lost or missed",
    ),
    "schedule_overdue": Row(NOTICE, Exit.PASSES, "A run of a schedule is more than a minute late"),
    "denied": Row(NOTICE, Exit.PASSES, "A client was denied access in the last 15 minutes"),
    "short_lease": Row(
        NOTICE,
        Exit.FAILS,
        "The leader's lease is [too short for the round-trip time](deployment.md#several-regions) between the members",
    ),
    "clock_time": Row(
        NOTICE,
        Exit.FAILS,
        "The members' clocks differ by more than a second",
        other_level="warning with `--production`",
    ),
    "not_checked": Row(
        WARNING,
        Exit.FAILS,
        "A check could not be made, for example without the role `root`",
        other_level="notice for an unreachable follower",
    ),
}
"""The findings of every run."""

FOR_PRODUCTION: Final[Mapping[str, Row]] = {
    "no_tls": Row(WARNING, Exit.FAILS, "Clients can connect without [TLS](tls.md)"),
    "no_member_tls": Row(WARNING, Exit.FAILS, "Members can connect without a certificate"),
    "no_users": Row(WARNING, Exit.FAILS, "[Authentication](users.md) is off"),
    "may_found": Row(
        WARNING,
        Exit.FAILS,
        "A node has neither `FOUNDING = init` nor `--join`, so nodes that lose their disks can form a new, empty "
        "cluster",
    ),
    "shared_port": Row(WARNING, Exit.FAILS, "Members and clients use the same port"),
    "locked_out": Row(
        WARNING,
        Exit.FAILS,
        "A member and a profile in the folder of `raftkv setup` would fail to connect because of their certificates",
    ),
    "no_state_limit": Row(WARNING, Exit.FAILS, "`MAX_STATE_BYTES` is 0"),
    "small_disk": Row(WARNING, Exit.FAILS, "A full store would not fit on a member's disk"),
    "lowered_limit": Row(
        NOTICE,
        Exit.PASSES,
        "The store holds less than by default, since [the machines are small](sizing.md#small-machines)",
    ),
    "no_backup": Row(
        WARNING,
        Exit.FAILS,
        "No member knows of a backup in the last 25 hours. A backup counts when raftkv's client confirms that it was "
        "saved. Other clients cannot confirm, so their backups count as soon as they are sent. A member forgets its "
        "last backup when it restarts",
        other_level="notice if a member may have forgotten a scheduled backup",
    ),
    "no_quota": Row(
        WARNING,
        Exit.FAILS,
        "A user may write a range of keys that has no [quota](sizing.md#quotas)",
        other_level="notice if clients may write all keys and there is no quota at all",
    ),
    "shared_machine": Row(
        WARNING, Exit.FAILS, "Several voters have the same host", other_level="notice on loopback addresses"
    ),
    "optional_certificates": Row(NOTICE, Exit.PASSES, "Clients need no certificate"),
    "broad_rights": Row(NOTICE, Exit.PASSES, "Users other than `root` and the backup user may use all keys"),
    "quotas_exceed_store": Row(NOTICE, Exit.PASSES, "The quotas add up to more than the store can hold"),
    "ephemeral_port": Row(
        NOTICE,
        Exit.PASSES,
        "A port is 32768 or higher, so [an outgoing connection may occupy it](troubleshooting.md#a-port-is-taken)",
    ),
    "even_voters": Row(
        NOTICE, Exit.PASSES, "The number of voters is even, so one voter fewer would tolerate as many failures"
    ),
    "check_yourself": Row(NOTICE, Exit.PASSES, "An item of the production checklist that you have to check yourself"),
}
"""The findings that `--production` adds."""

FINDINGS: Final[Mapping[str, Row]] = {**GENERAL, **FOR_PRODUCTION}
