"""Adds the members' reports to the observed state."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from cryptography import x509

from raftkv.client.client import Client
from raftkv.client.errors import Error, WrongValue
from raftkv.client.failures import Cause
from raftkv.tools.deploy.folder import CLIENT_CA, Description, read_certificates
from raftkv.tools.deploy.planning.observed import MemberState, ObservedState
from raftkv.tools.doctor.certificates import MemberCertificates, is_issued_by, recent_clients, reported_by
from raftkv.tools.doctor.folder_checks import peer_addresses
from raftkv.tools.doctor.view import ExaminedCluster, examine_cluster


def with_members(observed: ObservedState, admin: Path) -> ObservedState:
    """Ask the members, and return the state with the leader, the membership and the clients that may be locked out."""
    try:
        with Client(profile=admin) as client:
            committed = max(row.commit_index for row in client.status())
            view = examine_cluster(client)
            addresses = peer_addresses(view)
    except WrongValue:
        raise
    except Error:
        view = ExaminedCluster([])
        addresses = {}
        committed = 0
    too_old = [f"{each.address} {each.failure.reason}" for each in view.silent if each.failure.kind is Cause.TOO_OLD]
    state_version = max((each.reply.state_version for each in view.responding), default=0)
    observed = replace(observed, too_old=(*too_old,), state_version=state_version)
    cas = read_certificates(admin / f"{CLIENT_CA}.pem")
    observed = replace(observed, lockouts=(*lockouts(observed.cluster, cas, [*map(reported_by, view.responding)]),))
    if not view.responding and not observed.awaits_init and any(state.is_running for _, state in observed.reached):
        observed = replace(
            observed, lockouts=("no member has reported its clients; any client with an old profile may be locked out",)
        )
    if (leader := view.leader) is None:
        return observed
    # A member that refuses connections is down, even though the leader still counts it as reachable for a moment after
    # it has stopped.
    up = {each.id for each in view.out_of_reach if each.failure.kind is not Cause.CONNECTION_REFUSED}
    up |= {each.id for each in view.responding if each.reply.leader_id == leader.id}
    up -= {id for id, state in observed.machines.items() if not state.is_running}
    replies = {each.id: each.reply for each in view.responding}
    wiped = {each.id for each in view.wiped}
    members = {
        each.id: MemberState(
            address=addresses[each.id],
            is_learner=each.is_learner,
            is_up=each.id in up,
            has_vote=not each.is_wiped and each.id not in wiped,
            # A member has a backlog if it has not applied what was committed at least a second before its response.
            has_backlog=each.id not in replies or replies[each.id].applied_index < committed,
            version=replies[each.id].version if each.id in replies else "",
        )
        for each in leader.reply.members
    }
    lease_s = max(each.setting("LEASE_DURATION") for each in view.responding)
    observed = replace(observed, leader=leader.id, members=members, leaders_cluster_id=leader.reply.cluster_id.hex())
    # A node whose program was upgraded by hand still runs the old version, and needs a restart.
    for machine, state in observed.reached:
        if state.version and machine.id in replies and replies[machine.id].version != state.version:
            observed = observed.with_machine(machine.id, is_outdated=True, changes_program=True)
    return replace(observed, lease_s=lease_s)


def lockouts(
    cluster: Description, cas: Sequence[x509.Certificate], members: Sequence[MemberCertificates]
) -> Iterator[str]:
    """Yield a warning for each recent client that the folder's certificates would lock out.

    `cas` are the folder's CAs, the latest last. The members do not know which CAs a client trusts, so this is inferred
    from the CA of the client's certificate.
    """
    removed = {each.holder for each in cluster.removed}
    revoked = {int(each.serial, 16) for each in cluster.issued if each.revoked_at or each.holder in removed}
    # The machines' own certificates need no warning, since the same step installs their new files.
    holders = {each.holder for each in cluster.members}
    of_machines = {int(each.serial, 16) for each in cluster.issued if each.holder in holders}
    # A removed machine is meant to lose its access, so its own host gets no warning. Its certificate on another host
    # does get one, since that may be a forgotten copy of its profile.
    hosts = {each.holder: each.host for each in cluster.removed}
    leaving = {(int(each.serial, 16), hosts[each.holder]) for each in cluster.issued if each.holder in hosts}
    sides = [each.for_clients for each in members if each.for_clients]
    for client in recent_clients(members):
        certificate = client.certificate
        serial = client.certificate.serial_number
        trusted_now = [ca for side in sides if serial not in (side.revoked or ()) for ca in side.cas]
        trusted_then = () if serial in revoked else cas[-1:] if cluster.ca_step == "servers" else cas
        is_trusted = any(is_issued_by(certificate, ca) for ca in trusted_now)
        stays_trusted = any(is_issued_by(certificate, ca) for ca in trusted_then)
        if is_trusted and not stays_trusted and serial not in of_machines and (serial, client.host) not in leaving:
            yield f"this locks out {client.name!r} at {client.host}, unless it already has a new profile"
