"""Derives from the settings where a node listens, for whom, and which URLs its clients are told."""

from raftkv.common.protocol.addresses import canonical, is_loopback
from raftkv.common.protocol.endpoints import Endpoint, parse_endpoints, split_list
from raftkv.common.rpc.sockets.ports import SHARED, Audience, Port
from raftkv.core.state.profiles import Profile
from raftkv.server.config import ConfigError, NodeConfig


def plan_ports(config: NodeConfig, address: str) -> list[tuple[Endpoint, Port]]:
    """Where the member with this address listens. Raises ConfigError."""
    clients = parse_endpoints(config.client_listen)
    plan: list[tuple[Endpoint, Port]] = []
    for own in split_list(config.listen) or [address]:
        shared = [each for each in clients if not each.scheme and canonical(each.address) == canonical(own)]
        if shared and not config.peer_tls:
            raise ConfigError(f"PEER_TLS = off needs a port for the members alone: remove {own} from CLIENT_LISTEN")
        if shared and config.peer_tls_verify == "off":
            raise ConfigError(f"PEER_TLS_VERIFY = off needs a port for members alone: remove {own} from CLIENT_LISTEN")
        clients = [each for each in clients if each not in shared]
        plan.append((Endpoint("", own), Port(Audience.MEMBERS) if config.client_listen and not shared else SHARED))
    plan += [(each, Port(Audience.CLIENTS, each.has_tls)) for each in clients]
    plan += [
        (each, Port(Audience.MONITORING, bool(each.has_tls))) for each in parse_endpoints(config.monitoring_listen)
    ]
    for position, (endpoint, port) in enumerate(plan):
        for earlier, other in plan[:position]:
            if _overlap(endpoint, earlier):
                raise ConfigError(
                    f"{earlier} (for {other.audience}) and {endpoint} (for {port.audience}) are the same "
                    "port: give each of LISTEN, CLIENT_LISTEN and MONITORING_LISTEN ports of its own"
                )
    return plan


def correct_port(config: NodeConfig, started_at: str, address: str) -> int:
    """Return the port at which this node serves members, if its `address` names one of its other ports; otherwise 0.
    `started_at` was the node's address when it began to listen."""
    try:
        plan = [(each.address.rpartition(":")[2], port) for each, port in plan_ports(config, started_at)]
    except ConfigError:  # the node has learned of this address only during its start
        return 0
    found = [port.is_for_members for number, port in plan if number == address.rpartition(":")[2]]
    return int(plan[0][0] or 0) if found and not any(found) else 0


def _overlap(one: Endpoint, other: Endpoint) -> bool:
    if one.is_unix or other.is_unix:
        return one.address == other.address
    if one.address.endswith(":0") or one.at("").address != other.at("").address:
        return False
    return one.lacks_host or other.lacks_host or canonical(one.address) == canonical(other.address)


def own_profile(config: NodeConfig) -> Profile:
    """The member's name, and the URLs for its clients."""
    endpoints = parse_endpoints(config.client_advertise)
    if not endpoints:
        listening = parse_endpoints(config.client_listen)
        tcp = [each for each in listening if not each.is_unix]
        # Prefer addresses other than loopback, which would lead a client on another machine to its own machine.
        endpoints = [each for each in tcp if not is_loopback(each.address)] or tcp or listening
    scheme = "https" if config.tls_cert and not config.plain else "http"
    urls = (Endpoint(each.scheme or scheme, (each.at("") if each.lacks_host else each).address) for each in endpoints)
    return Profile(config.name, tuple(dict.fromkeys(map(str, urls))))
