"""Creates a node's TLS configuration from its settings."""

import logging
import ssl
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftkv.common.protocol.endpoints import parse_endpoints, split_list
from raftkv.common.rpc.sockets.ports import SHARED, Port
from raftkv.common.rpc.tls.contexts import Policy, offered_suites
from raftkv.common.rpc.tls.der import Fields, parse_pem
from raftkv.common.rpc.tls.files import Pair, PemFile, TlsError, read, wrong
from raftkv.common.rpc.tls.members import MemberTls
from raftkv.common.rpc.tls.server import ClientAccess, ServerTls
from raftkv.common.rpc.transports import BUILTIN
from raftkv.server.config import ConfigError, NodeConfig
from raftkv.server.node.settings import member_rules

log = logging.getLogger("raftkv")

_KEY_TYPES: Final = {
    "RSA": "300d06092a864886f70d010101",
    "P-256": "301306072a8648ce3d020106082a8648ce3d030107",
    "P-384": "301006072a8648ce3d020106052b81040022",
    "P-521": "301006072a8648ce3d020106052b81040023",
    "Ed25519": "300506032b6570",
}
"""The types of keys with which grpcio can verify a certificate -> how their AlgorithmIdentifier begins in DER."""
_HANDSHAKE_KEY_TYPES: Final = "RSA", "P-256", "P-384"
"""The types of keys with which grpcio can also finish a handshake."""


def server_tls(config: NodeConfig) -> ServerTls | None:
    """Return how the node uses TLS; None if it does not. Raises ConfigError, which names the setting."""
    try:
        clients = _client_access(config)
        members = member_tls(config, clients)
    except TlsError as error:
        raise ConfigError(str(error)) from None
    if clients is None and members is None:
        return None
    has_https = any(endpoint.has_tls for endpoint in parse_endpoints(config.monitoring_listen))
    monitoring = clients if config.monitoring_certs else None
    if clients and has_https and not monitoring:
        monitoring = ClientAccess(clients.pair, None, False, log.log, _policy(config))
    return ServerTls(clients, members, config.plain, monitoring)


def check_members_can_connect(config: NodeConfig, tls: ServerTls | None) -> None:
    """Raises ConfigError if a node with these settings could not be one of several members."""
    if tls is not None and config.transport != BUILTIN and config.peer_scheme != "none":
        # While any member has an http URL, members need no certificates.
        raise ConfigError(
            f"with TRANSPORT = {config.transport}, all members use TLS or none does: remove PEER_SCHEME, or set "
            f"TRANSPORT = {BUILTIN}"
        )
    if tls is not None and tls.members is None and not config.plain and config.peer_tls:
        if not _can_see_certificates(config):
            raise ConfigError(
                f"with TRANSPORT = {config.transport}, TLS between members needs a certificate from everyone who "
                f"connects: set TLS_CA and CLIENT_CERTS = required, or TRANSPORT = {BUILTIN}"
            )
        if config.tls_ca is not None:
            try:
                _members(config, by_host=True)
            except TlsError as error:
                or_own = "; or set PEER_TLS_CERT, PEER_TLS_KEY and PEER_TLS_CA" if config.transport == BUILTIN else ""
                raise ConfigError(f"{error}{or_own}") from None
        or_off = ", or PEER_TLS = off" if config.client_listen else ""
        raise ConfigError(
            "members would connect without TLS, which TLS_CERT and PLAIN = off forbid: set TLS_CA, or "
            f"PEER_TLS_CERT, PEER_TLS_KEY and PEER_TLS_CA, or PLAIN = on{or_off}"
        )


def _can_see_certificates(config: NodeConfig) -> bool:
    """Whether the transport can ask members for their certificates. grpcio asks either all callers or none."""
    return config.transport == BUILTIN or config.requires_certificates


def check_own_certificate(tls: ServerTls | None, address: str) -> None:
    """Raises ConfigError if other members could not connect to this node at this address."""
    if tls is not None and tls.members is not None and tls.needs_members:
        try:
            tls.members.require_fit(address)
        except TlsError as error:
            raise ConfigError(str(error)) from None


def _client_access(config: NodeConfig) -> ClientAccess | None:
    is_required = config.client_certs == "required"
    if config.tls_cert is None:
        for name, value in {"TLS_KEY": config.tls_key, "TLS_CA": config.tls_ca}.items():
            if value is not None and not config.has_peer_tls_settings:
                raise ConfigError(f"{name} is set, but TLS_CERT is not: name the certificate's file too")
        if is_required:
            raise ConfigError(
                "CLIENT_CERTS = required needs TLS_CERT and TLS_CA: without TLS_CERT, clients connect without TLS"
            )
        return None
    ca_certs = None if config.tls_ca is None else PemFile("TLS_CA", config.tls_ca)
    if ca_certs is None and is_required:
        raise ConfigError("CLIENT_CERTS = required needs TLS_CA, the CAs of the clients' certificates")
    return ClientAccess(
        _pair("TLS", config.tls_cert, config.tls_key),
        None if config.client_certs == "off" else ca_certs,
        is_required,
        log.log,
        _policy(config),
        PemFile("TLS_CRL", config.tls_crl) if config.tls_crl else None,
        split_list(config.tls_client_names),
    )


def _policy(config: NodeConfig) -> Policy:
    if config.tls_min_version == "1.3":
        return Policy(ssl.TLSVersion.TLSv1_3)
    suites = offered_suites(split_list(config.tls_ciphers))
    if config.tls_ciphers and not suites:
        raise ConfigError(
            "TLS_CIPHERS has no suite that a node offers for TLS 1.2: add one such as "
            "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, or accept only TLS 1.3 (TLS_MIN_VERSION)"
        )
    policy = Policy(suites=suites)
    return policy._replace(newest=ssl.TLSVersion.TLSv1_2) if config.tls_max_version == "1.2" else policy


def member_tls(config: NodeConfig, clients: ClientAccess | None) -> MemberTls | None:
    """The TLS between members; None if there are no files for it."""
    if not config.peer_tls:
        return None
    if not config.has_peer_tls_settings:
        # The only member of a cluster, or one with PLAIN = on, may have files that are good only for clients.
        with suppress(TlsError):
            is_possible = clients is not None and config.tls_ca is not None and _can_see_certificates(config)
            return _members(config, by_host=True) if is_possible else None
        return None
    members = _members(config)
    if clients is None or config.peer_tls_name or config.peer_tls_verify != "full":
        return members
    if not clients.is_apart_from(members):
        return _members(config, by_host=True)
    clients.keep_apart(members)
    return members


def _members(config: NodeConfig, by_host: bool = False) -> MemberTls:
    name = config.peer_tls_name
    is_standard = bool(config.client_listen)
    own = None
    if config.peer_tls_client_cert:
        own = _pair("PEER_TLS_CLIENT", config.peer_tls_client_cert, config.peer_tls_client_key)
    crl = PemFile("PEER_TLS_CRL", config.peer_tls_crl) if config.peer_tls_crl else None
    has_plain = member_rules(config).has_plain_members({}, {})
    members = MemberTls(
        *_member_files(config), name, config.plain, log.log, by_host, is_standard, _policy(config), own, crl, has_plain
    )
    if config.transport != BUILTIN:
        _check_keys_for_grpcio(members)
        members.reloading.check = lambda new: _check_keys_for_grpcio(members)
    return members


def _check_keys_for_grpcio(members: MemberTls) -> None:
    """Raises TlsError if other members could not finish a handshake with these files. `ssl` has accepted them, but
    grpcio has a TLS library of its own, which knows fewer types of keys."""
    own = members.pair.certificate
    ca_certs = members.trust.ca_certs
    chain = parse_pem(read(own))
    _require_key_types(own, chain[:1], "the certificate", _HANDSHAKE_KEY_TYPES)
    _require_key_types(own, chain[1:], "each CA", _KEY_TYPES)
    if ca_certs is not None:
        _require_key_types(ca_certs, parse_pem(read(ca_certs)), "each CA", _KEY_TYPES)


def _require_key_types(file: PemFile, certificates: Iterable[Fields], owner: str, types: Collection[str]) -> None:
    beginnings = tuple(bytes.fromhex(_KEY_TYPES[name]) for name in types)
    if not all(each.public_key.startswith(beginnings) for each in certificates):
        raise wrong(file, f"for members on grpcio, {owner} needs a key of one of these types: {', '.join(types)}")


def _member_files(config: NodeConfig) -> tuple[Pair, PemFile | None]:
    """The certificate and the CAs for members. The files for clients replace those that are not set."""
    if config.peer_tls_cert is not None:
        pair = _pair("PEER_TLS", config.peer_tls_cert, config.peer_tls_key)
    elif config.tls_cert is not None and config.peer_tls_key is None:
        pair = _pair("TLS", config.tls_cert, config.tls_key)
    else:
        raise ConfigError("PEER_TLS_CERT is missing: name the file of the certificate that this node shows to members")
    if config.peer_tls_verify == "off":
        return pair, None
    if config.peer_tls_ca is not None:
        ca_certs = PemFile("PEER_TLS_CA", config.peer_tls_ca)
    elif config.tls_ca is not None:
        ca_certs = PemFile("TLS_CA", config.tls_ca)
    else:
        raise ConfigError("PEER_TLS_CA is missing: name the file of the CA that signs the members' certificates")
    return pair, ca_certs


def _pair(prefix: str, certificate: Path, key: Path | None) -> Pair:
    """Name the files of a certificate and its key. If `key` is None, the certificate's file must contain the key
    too."""
    return Pair(PemFile(f"{prefix}_CERT", certificate), PemFile(f"{prefix}_KEY", key or certificate))


def missing_tls(tls: ServerTls | None, ports: Collection[Port] = (SHARED,)) -> str:
    """A warning for a node to which other machines can connect at these ports. It names the settings to change. Empty
    if all connections need TLS."""
    plain = []
    if clients := [port for port in ports if port.is_for_clients and (tls is None or not tls.is_needed(port))]:
        allowing = "CLIENT_LISTEN" if any(port.has_tls is False for port in clients) else "PLAIN"
        plain.append(f"clients ({allowing if tls and tls.clients else 'TLS_CERT'})")
    if any(port.is_for_members for port in ports) and (tls is None or not tls.needs_members):
        allowing = "the peer URLs" if tls and tls.members and tls.members.has_plain_members else "PLAIN"
        plain.append(f"members ({allowing if tls and tls.members else 'PEER_TLS_CERT'})")
    text = (
        "other machines can connect without TLS, so anyone on the network can read and change the data; to prevent "
        "this, change the settings for: "
    )
    return text + " and ".join(plain) if plain else ""
