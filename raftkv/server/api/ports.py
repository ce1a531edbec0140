"""Decides which gRPC calls are served at a port that is only for clients, for members or for monitoring.

Members also use some of the clients' methods, and mark these calls with a header. The header proves nothing: it only
tells which port the call is meant for. A firewall or TLS keeps others away from the members' port.
"""

from collections.abc import Callable
from typing import Final

from raftkv.common.rpc.headers import RequestHeaders
from raftkv.common.rpc.sockets.ports import Audience
from raftkv.server.peers.membership import CLUSTER_HEADER, MEMBER_HEADER

ONLY_FOR_MEMBERS: Final = "this port is only for members: use an address in CLIENT_LISTEN or --listen-client-urls"
_ONLY_FOR_CLIENTS: Final = "this port is only for clients: members, and --join, need the address of a member"
_ONLY_FOR_MONITORING: Final = "this port has only /metrics and the health checks"

OF_MEMBERS: Final = frozenset(
    f"/RaftNode/{name}"
    for name in (
        *("AppendEntries", "AppendEntriesStream", "RequestVote", "TimeoutNow", "InstallSnapshot"),
        *("ControlStream", "ConfirmStream", "CompareState", "Identify", "Introduce", "Relay"),
    )
)
_OF_BOTH: Final = frozenset(
    f"/RaftNode/{name}" for name in ("Status", "ServeClient", "ServeClientStream", "ChangeMembership", "Found")
)
_HEADERS: Final = CLUSTER_HEADER.encode(), MEMBER_HEADER.encode()


def claims_membership(request: RequestHeaders) -> bool:
    """Whether a header says that the caller is a member, or is about to join."""
    return any(header in request.fields for header in _HEADERS)


def refusal_at(audience: Audience, request: RequestHeaders, client_address: Callable[[], str] = str) -> str:
    """Why the call is not served at a port for this audience; empty if it is."""
    match audience:
        case Audience.CLIENTS if request.path in OF_MEMBERS or claims_membership(request):
            return _ONLY_FOR_CLIENTS
        case Audience.MEMBERS if request.path not in OF_MEMBERS:
            # Give a member the text without an address, since members compare the whole text.
            if claims_membership(request):
                return "" if request.path in _OF_BOTH else ONLY_FOR_MEMBERS
            return f"{ONLY_FOR_MEMBERS}, such as {address}" if (address := client_address()) else ONLY_FOR_MEMBERS
        case Audience.MONITORING:
            return _ONLY_FOR_MONITORING
    return ""
