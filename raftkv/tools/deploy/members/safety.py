"""Asks the members whether a step of `raftkv setup` would lock anybody out. It changes nothing."""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

from cryptography import x509

from raftkv.client.access.access import make_access
from raftkv.client.access.layout import BACKUP_USER
from raftkv.client.access.profile import choose_target
from raftkv.client.client import Client
from raftkv.client.errors import Error, WrongValue
from raftkv.common.protocol.addresses import canonical
from raftkv.common.protocol.cluster_ids import is_marked_as_copy, share_origin
from raftkv.tools.console.program import Failed
from raftkv.tools.deploy.editing.issuing import KINDS, prepare_cas, read_next_ca
from raftkv.tools.deploy.folder import CLIENT_CA, PEER_CA, Description, Machine, read_certificates
from raftkv.tools.deploy.members.survey import NoResponse, Survey, Surveyor
from raftkv.tools.doctor.certificates import MemberCertificates, ask_members, is_issued_by, recent_clients
from raftkv.wire.raft_pb2 import StatusReply

STILL_A_MEMBER: Final = "it is still a member"
_PAUSE_S: Final = 0.3
_MAX_NAMED: Final = 10
type _Check = Callable[[Machine, StatusReply, Survey], str]


class Members:
    """Asks the running members whether a change of the folder is safe."""

    def __init__(self, admin: Path, cluster: Description, timeout: float) -> None:
        """`timeout` is how long to wait for an election, or for the nodes to read files that were just installed."""
        self._admin = admin
        self._cluster = cluster
        self._deadline = time.monotonic() + timeout

    def require_ready_for(self, step: str) -> None:
        """Wait until this step of the CAs' replacement would lock nobody out. Raises Failed after the timeout."""
        admin = self._admin
        cluster = self._cluster
        if step != "drop":
            # Check the CAs first: an expired one would otherwise show only as a failed handshake.
            prepare_cas(admin, cluster.ca_step, cluster.ca_step)
        cas = {
            kind: [read_next_ca(admin, kind).certificate]
            if cluster.ca_step
            else read_certificates(admin / f"{kind}.pem")
            for kind in KINDS
        }
        try:
            with Client(profile=admin.absolute()) as client:
                while (missing := [*missing_for(step, cluster, cas, ask_members(client))]) and self._may_wait():
                    time.sleep(_PAUSE_S)
        except Error as error:
            missing = [str(error)]
        if len(missing) > _MAX_NAMED:
            missing[_MAX_NAMED:] = [f"and {len(missing) - _MAX_NAMED} more"]
        if missing:
            raise Failed(f"the step {step} is not safe yet: {'; '.join(missing)}. Repeat it later, or add --force")

    def why_not_gone(self, machines: Sequence[Machine]) -> dict[Machine, str]:
        """Return for each machine why it may still be a member; an empty text if the leader confirms that it is not."""
        return self._ask(machines, _why_not_gone, waits=False)

    def why_not_arrived(self, machines: Sequence[Machine]) -> dict[Machine, str]:
        """Return for each machine why its move is not complete; an empty text if it is reached at its new address."""
        return self._ask(machines, _why_not_arrived, waits=True)

    def has_voter_among(self, machines: Sequence[Machine]) -> bool:
        """Return whether one of these machines responds, and is a voter according to the leader."""
        return not all(self._ask(machines, _why_no_voter, waits=False).values())

    def _ask(self, machines: Sequence[Machine], check: _Check, waits: bool) -> dict[Machine, str]:
        while True:
            try:
                leader = self._leader_in(found := self._survey(machines))
                reasons = {m: check(m, leader, found) if leader else "the cluster has no leader" for m in machines}
                is_final = leader is not None and not (waits and any(reasons.values()))
            except (NoResponse, WrongValue) as error:
                reasons = dict.fromkeys(machines, f"no member can be asked: {error}; --force skips this check")
                is_final = not waits or isinstance(error, WrongValue) or error.is_final
            if is_final or not self._may_wait():
                return reasons
            time.sleep(_PAUSE_S)

    def _survey(self, machines: Sequence[Machine]) -> Survey:
        """Ask the members for their status.

        Each call uses a new Surveyor, since a Surveyor stops asking an address that has timed out.
        """
        target = choose_target(None, {"profile": self._admin, "ca": None, "cert": None, "key": None})
        # Skip the old addresses of moving machines: a node that listens on all addresses responds there too.
        former = {address for each in machines for address in each.moving_from}
        addresses = [each for each in target.addresses if each not in former]
        with closing(Surveyor(addresses or target.addresses, make_access(**target.options))) as surveyor:
            return surveyor.survey(())

    def _leader_in(self, found: Survey) -> StatusReply | None:
        """Return the status of the leader of the recorded cluster, or of a cluster that was recovered from it."""
        recorded = bytes.fromhex(self._cluster.cluster_id or "")
        ours = [
            each
            for each in (reply.status for reply in found.replies.values())
            if recorded in (b"", each.cluster_id)
            or (share_origin(each.cluster_id, recorded) and not is_marked_as_copy(each.cluster_id))
        ]
        return max((each for each in ours if each.serving), key=lambda each: each.commit_index, default=None)

    def _may_wait(self) -> bool:
        return time.monotonic() < self._deadline


def _why_not_gone(machine: Machine, leader: StatusReply, found: Survey) -> str:
    is_member = machine.id in (*leader.committed_members, *(each.id for each in leader.members))
    return STILL_A_MEMBER if is_member else ""


def _why_no_voter(machine: Machine, leader: StatusReply, found: Survey) -> str:
    is_voter = any(each.id == machine.id and not (each.is_learner or each.is_wiped) for each in leader.members)
    return _why_not_arrived(machine, leader, found) if is_voter else "it is not a voter"


def _why_not_arrived(machine: Machine, leader: StatusReply, found: Survey) -> str:
    entry = next((each for each in leader.members if each.id == machine.id), None)
    if entry is None or canonical(entry.address) != canonical(machine.peer_address):
        return f"the cluster has no member {machine.id} at {machine.peer_address}"
    if entry.former_addresses:
        return f"the leader has not reached it at {machine.peer_address}"
    return "" if machine.id in found.direct else f"it does not respond at {machine.client_address}"


def missing_for(
    step: str, cluster: Description, cas: dict[str, list[x509.Certificate]], members: Sequence[MemberCertificates]
) -> Iterator[str]:
    """Describe each member or client that is not ready for this step of the CAs' replacement.

    `cas` maps CLIENT_CA and PEER_CA each to the new CA of that kind. Before the first step, it has the present CAs
    instead.
    """
    names = {each.id: f"member {each.id} ({each.name})" for each in cluster.members}
    for member in members:
        name = names.get(member.id, member.name)
        if member.id and member.id not in names:
            yield f"{name} is not in the folder, so it gets no new files (remove it with MEMBER REMOVE)"
        elif problem := member.error or _missing_at(member, step, cas):
            yield f"{name} {problem}"
    if step in ("servers", "drop"):
        revoked = {int(each.serial, 16) for each in cluster.issued if each.revoked_at}
        for client in recent_clients(members):
            # The backup user gets its new certificate together with its machine's node, so it needs checking only while
            # it is connected.
            is_covered = client.name == BACKUP_USER and not client.is_connected
            is_new = any(is_issued_by(client.certificate, ca) for ca in cas[CLIENT_CA])
            if not (is_new or is_covered or client.certificate.serial_number in revoked):
                advice = "restart it if this persists" if client.is_connected else "let it connect"
                yield f"{client.name!r} at {client.host} has shown an old certificate (copy its profile, and {advice})"


def _missing_at(member: MemberCertificates, step: str, cas: dict[str, list[x509.Certificate]]) -> str:
    signed = {"trust": (PEER_CA,), "clients": (), "servers": (PEER_CA,), "drop": KINDS}[step]
    for kind, used in (PEER_CA, member.for_members), (CLIENT_CA, member.for_clients):
        advice = used.refused[0] if used and used.refused else "install its folder"
        if used is None or {*cas[kind]}.isdisjoint(used.cas):
            return f"lacks the latest {kind}.pem ({advice})"
        if kind in signed and not any(is_issued_by(used.certificate, ca) for ca in cas[kind]):
            if step == "trust":
                return "has a certificate of a CA that the folder lacks (use the latest copy of the folder)"
            return f"still uses an old certificate ({advice})"
    return "has more clients than it can report" if member.has_more_clients and step in ("servers", "drop") else ""
