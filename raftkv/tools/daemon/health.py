"""Asks the node that runs on this machine whether it is ready, or alive: the health checks of a container."""

import http.client
import socket
from contextlib import closing

from raftkv.common.protocol.endpoints import Endpoint, parse_endpoints, split_list
from raftkv.common.rpc.connection import PROBES
from raftkv.common.rpc.sockets.connecting import system_host
from raftkv.server.config import NodeConfig

_TIMEOUT_S = 5.0


def check_health(address: str, config: NodeConfig, page: str = "/readyz") -> str:
    """Request a health check page from the node with these settings, and return why it fails, or an empty text.

    `address` is the node's peer address.
    """
    if apart := parse_endpoints(config.monitoring_listen or config.client_listen):
        endpoint = apart[0]
    else:
        endpoint = Endpoint("", next(iter(split_list(config.listen)), address))
    address = endpoint.address
    if config.transport == "grpcio":
        if not config.http_listen:
            return "it can't be asked: with TRANSPORT = grpcio, the check needs HTTP_LISTEN"
        address = config.http_listen
    if not address:
        return "it has not joined yet"
    host, _, port = address.rpartition(":")
    host = _loopback() if host == "[::]" else "127.0.0.1" if host in ("", "0.0.0.0") else system_host(host)
    try:
        if endpoint.is_unix:
            with socket.socket(socket.AF_UNIX) as connected:
                connected.settimeout(_TIMEOUT_S)
                connected.connect(address)
                return _probe(connected, page)
        if not apart and (config.tls_cert is None or config.plain):
            with closing(http.client.HTTPConnection(host, int(port), timeout=_TIMEOUT_S)) as connection:
                connection.request("GET", page)
                return _problem_in(connection.getresponse())
        # Connect without TLS, since the node may refuse its own certificate from a client, or the files may be half
        # replaced.
        with socket.create_connection((host, int(port)), _TIMEOUT_S, source_address=(host, 0)) as connected:
            return _probe(connected, page)
    except (OSError, http.client.HTTPException) as error:
        return f"{address}: {getattr(error, 'strerror', None) or error or type(error).__name__}"


def _loopback() -> str:
    """Return where to ask a node on [::]. It accepts IPv4 too, and the machine may have only one of the two."""
    try:
        with socket.socket() as trial:
            trial.bind(("127.0.0.1", 0))
    except OSError:
        return "::1"
    return "127.0.0.1"


def _probe(connected: socket.socket, page: str) -> str:
    connected.sendall(PROBES[page])
    with http.client.HTTPResponse(connected) as response:
        response.begin()
        return _problem_in(response)


def _problem_in(response: http.client.HTTPResponse) -> str:
    if response.status == 200:
        return ""
    lines = response.read(1000).decode(errors="replace").splitlines()
    return "; ".join(line.removeprefix("[-]") for line in lines if not line.startswith("[+]")) or str(response.status)
