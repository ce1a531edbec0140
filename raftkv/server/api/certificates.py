"""Describes the certificates that a node uses and has seen, for the administrator."""

from raftkv.common.rpc.tls.members import MemberTls
from raftkv.common.rpc.tls.server import ClientAccess, ServerTls
from raftkv.wire import raft_pb2 as wire


def describe_certificates(tls: ServerTls | None) -> wire.Certificates:
    report = wire.Certificates()
    if tls is not None and tls.members is not None:
        report.for_members.CopyFrom(_in_use(tls.members))
    if tls is not None and tls.clients is not None:
        report.for_clients.CopyFrom(_in_use(tls.clients))
        for peer, is_connected, idle_s, handshake_age_s in tls.clients.recent.sightings():
            report.clients.add(
                name=peer.name,
                host=peer.host,
                certificate=peer.chain[0].der,
                is_connected=is_connected,
                idle_s=idle_s,
                handshake_age_s=handshake_age_s,
            )
        for (host, reason), age_s in tls.clients.recent.refusals().items():
            report.refusals.add(host=host, reason=reason, age_s=age_s)
        report.has_more_clients = tls.clients.recent.has_more
    return report


def _in_use(side: ClientAccess | MemberTls) -> wire.Certificates.InUse:
    trust = side.trust
    return wire.Certificates.InUse(
        chain=[each.der for each in side.reloading.certificates(side.pair.certificate)],
        cas=[each.der for each in trust.cas],
        crl_file=_as_utf8(str(trust.crl.path)) if trust.crl else "",
        revoked=[f"{serial:x}" for serial in trust.revoked.current],
        refused=[_as_utf8(reason) for reason in (side.reloading.refusal, trust.revoked.refusal) if reason],
    )


def _as_utf8(text: str) -> str:
    """Return the text as valid UTF-8. A file's name may contain bytes that are not."""
    return text.encode(errors="replace").decode()
