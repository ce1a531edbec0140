"""The further checks of `DOCTOR --production`: whether a cluster follows docs/operating/checklist.md.

A warning is an item of the checklist that is not met, or whose check has failed. A notice is left to the operator's
judgement.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from raftkv.client.access.layout import BACKUP_USER
from raftkv.client.arguments import NO_END
from raftkv.client.client import Client
from raftkv.client.errors import Error
from raftkv.client.internal import parts_of
from raftkv.client.users import applies_under
from raftkv.common.protocol.addresses import canonical, is_loopback
from raftkv.common.protocol.key_ranges import describe_keys
from raftkv.common.protocol.shortages import shortage_fix
from raftkv.common.system.units import show_bytes
from raftkv.tools.doctor.certificate_checks import check_lockouts
from raftkv.tools.doctor.finding_table import NOTICE, WARNING
from raftkv.tools.doctor.machine_checks import check_limits
from raftkv.tools.doctor.report import Finding, some
from raftkv.tools.doctor.view import ExaminedCluster, ExaminedMember
from raftkv.wire.raft_pb2 import Deployment

_BACKUP_HOURS: Final = 25
"""The greatest acceptable age of the latest backup. It lets daily backups pass."""
_EPHEMERAL_PORTS: Final = 32768
_FOR_THE_OPERATOR: Final = {
    "the machines": (
        "They must fail independently, their disks must honour fsync and never be rolled back to an older copy, and a "
        "service manager must restart the nodes."
    ),
    "the firewall": "Open the peer port only to the members, and the monitoring port only to your monitoring system.",
    "where backups and keys are kept": "Copy the backups and the CAs' keys to another machine, and keep them secret.",
    "your monitoring": (
        "Scrape every member, load the alert rules, keep the logs, and restart a node automatically only if its "
        "/livez check fails."
    ),
    "your programs": "They must handle OutcomeUnknown, jobs that run twice, and lost locks. For Celery and Django, "
    "use the settings of `raftkv app add`, and the manual's probe for workers.",
    "your rehearsals": "On a test cluster, kill the leader, do a rolling restart, restore a backup, and recover from "
    "the loss of a majority.",
}


def check_production(view: ExaminedCluster) -> Iterator[Finding]:
    for check in _check_tls, check_lockouts, _check_nodes, _check_machines, check_limits:
        yield from check(view)
    if view.client is not None and view.leader is not None:
        yield from _check_contents(view, view.client)
    for subject, advice in _FOR_THE_OPERATOR.items():
        yield Finding.of("check_yourself", f"DOCTOR can't check {subject}", advice)


def _deployments(view: ExaminedCluster) -> list[tuple[ExaminedMember, Deployment]]:
    return [(m, m.reply.examination.deployment) for m in view.responding]


def _about(members: Sequence[ExaminedMember], finding: Finding) -> Iterator[Finding]:
    """Yield the finding once for all of these members, if there are any."""
    if ids := [member.id for member in members if member.id]:
        subject = f"member{'s' * (len(ids) > 1)} {', '.join(map(str, ids))}"
        yield replace(finding, problem=f"{subject}: {finding.problem}", members=ids)


def _check_tls(view: ExaminedCluster) -> Iterator[Finding]:
    yield from _about(
        [m for m in view.responding if not m.reply.examination.has_client_tls],
        Finding.of("no_tls", "clients can connect without TLS", "Set TLS_CERT and TLS_KEY, and leave PLAIN off."),
    )
    yield from _about(
        [m for m in view.responding if not m.reply.examination.has_member_tls],
        Finding.of(
            "no_member_tls",
            "other members need no certificate",
            "Set PEER_TLS_CERT, PEER_TLS_KEY and PEER_TLS_CA, with a CA that signs no client's certificate.",
        ),
    )
    yield from _about(
        [
            m
            for m, found in _deployments(view)
            if m.reply.examination.has_client_tls and not found.requires_certificates
        ],
        Finding.of(
            "optional_certificates",
            "clients need no certificate, so anyone who reaches the port can try passwords",
            "Once all clients have a certificate, set TLS_CA and CLIENT_CERTS = required.",
        ),
    )


def _check_nodes(view: ExaminedCluster) -> Iterator[Finding]:
    nodes = _deployments(view)
    hidden = view.out_of_reach
    yield from _about(
        [m for m in view.silent if m not in hidden],
        Finding.of(
            "not_checked",
            "founding, ports, memory and backups are not checked, since the node does not respond",
            "Start it, and repeat the command.",
        ),
    )
    yield from _about(
        hidden,
        Finding.of(
            "not_checked",
            "the settings are not checked, since this program can't reach the node",
            "Repeat the command on a machine that can reach all members.",
            level=NOTICE if view.leader else WARNING,
        ),
    )
    yield from _about(
        [m for m, found in nodes if found.may_found],
        Finding.of(
            "may_found",
            "after the loss of its disk, the node may found a new, empty cluster",
            "Start the nodes with --join, or set FOUNDING = init.",
        ),
    )
    yield from _about(
        [m for m, found in nodes if not found.has_member_port],
        Finding.of(
            "shared_port",
            "clients and members share a port, so no firewall can tell them apart",
            "Give the clients a port of their own with CLIENT_LISTEN.",
        ),
    )
    yield from _about(
        [m for m, found in nodes if _is_ephemeral(m.address) or _is_ephemeral(found.member_address)],
        Finding.of(
            "ephemeral_port",
            "an outgoing connection may take the node's port while it restarts",
            f"Choose ports below {_EPHEMERAL_PORTS}, unless yours are reserved (net.ipv4.ip_local_reserved_ports).",
        ),
    )


def _is_ephemeral(address: str) -> bool:
    port = address.rpartition(":")[2]
    return port.isdecimal() and int(port) >= _EPHEMERAL_PORTS


def _check_machines(view: ExaminedCluster) -> Iterator[Finding]:
    addresses = {m.id: found.member_address for m, found in _deployments(view) if m.id in view.voters}
    hosts = {id: canonical(address).rpartition(":")[0] for id, address in addresses.items()}
    counts = Counter(hosts.values())
    is_trial = all(map(is_loopback, addresses.values()))
    yield from _about(
        [m for m in view.members if m.id in hosts and counts[hosts[m.id]] > 1],
        Finding.of(
            "shared_machine",
            "they share a machine, so they fail together",
            "That is enough for a trial. For production, give each member a machine of its own.",
            level=NOTICE if is_trial else WARNING,
        ),
    )
    if (count := len(view.voters)) > 2 and count % 2 == 0:
        problem = f"{count} voters tolerate no more failures than {count - 1}"
        yield Finding.of("even_voters", problem, "Run three or five members.")


def _check_contents(view: ExaminedCluster, client: Client) -> Iterator[Finding]:
    has_users = view.newest.reply.examination.has_users
    if not has_users:
        advice = 'Run `raftkv init`; or, without `raftkv setup`, see "Users and roles" in the manual.'
        yield Finding.of("no_users", "authentication is off, so every client may read and write all keys", advice)
    # Do not try to read the contents without permission: the next run of DOCTOR would report this run as a denied
    # client.
    elif view.newest.reply.certificates.is_denied:
        yield _contents_not_checked("permission denied")
        return
    try:
        users = client.users.all() if has_users else {}
        yield from check_backups(view, BACKUP_USER in users)
        yield from _check_rights(client, users, view.newest)
    except Error as error:
        yield _contents_not_checked(parts_of(error).reason)


def _contents_not_checked(reason: str) -> Finding:
    problem = f"rights, quotas and backups are not checked: {reason}"
    return Finding.of("not_checked", problem, "Repeat the command as root, as with --profile DIR/admin.")


def check_backups(view: ExaminedCluster, has_schedule: bool) -> Iterator[Finding]:
    """Report a cluster of which no member knows a recent backup.

    A member forgets its backups when it restarts. So if `raftkv setup` has scheduled backups, this is only a notice
    until all members have run for long enough to know.
    """
    nodes = [(member, found, member.clocks[-1].time - _BACKUP_HOURS * 3600) for member, found in _deployments(view)]
    if not nodes or any(found.backup_time > since for _, found, since in nodes):
        return
    is_young = any(member.metric("process_start_time_seconds") > since for member, _, since in nodes)
    is_unsure = is_young or len(nodes) < len(view.members)
    yield Finding.of(
        "no_backup",
        f"no member {'remembers' if is_unsure else 'knows of'} a backup in the last {_BACKUP_HOURS} hours",
        'Run your backup job now, and repeat this command. See "Make backups regularly" in the manual.',
        level=NOTICE if has_schedule and is_unsure else WARNING,
    )


def _check_rights(client: Client, users: dict[str, list[str]], leader: ExaminedMember) -> Iterator[Finding]:
    store_bytes = leader.reply.quota_bytes
    roles = client.users.roles() if users else {}
    quotas = client.quotas()
    rights = {user: [each for role in own for each in roles.get(role, ())] for user, own in users.items()}
    broad = {user for user, own in users.items() if "root" in own}
    broad |= {user for user, own in rights.items() if any(r.key <= b"\0" and r.end == NO_END for r in own)}
    if names := [*map(repr, sorted(broad - {"root", BACKUP_USER}))]:
        advice = "Unless they are administrators, give each user access to its own prefix only."
        yield Finding.of("broad_rights", f"these users may use all keys: {some(names)}", advice)
    written = {r for user in users.keys() - broad for r in rights[user] if r.end and r.rights != "read"}
    if free := {describe_keys(r.key, r.end) for r in written if not any(applies_under(r, q.prefix) for q in quotas)}:
        problem = f"one application can fill the store, since no quota limits {some(sorted(free))}"
        yield Finding.of("no_quota", problem, "Give each such prefix a QUOTA.")
    elif not quotas and (names or not users):
        yield Finding.of(
            "no_quota",
            "no prefix has a quota",
            "Give a QUOTA to each prefix that can grow without bounds.",
            level=NOTICE,
        )
    if 0 < store_bytes < (total := sum(quota.max_bytes for quota in quotas)):
        problem = f"the quotas add up to {show_bytes(total)}, but the store is full at {show_bytes(store_bytes)}"
        fix = "raise MAX_STATE_BYTES on all members if they have the memory"
        if shortage := leader.shortage("raftkv_state_limited_by"):
            fix = shortage_fix(shortage, "MAX_STATE_BYTES", leader.derives("MAX_STATE_BYTES"))
        yield Finding.of("quotas_exceed_store", problem, f"Lower the quotas, or {fix}.")
