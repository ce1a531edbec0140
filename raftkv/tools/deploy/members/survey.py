"""Asks each member for its status, for `raftkv init`: directly if it responds, and otherwise through another member."""

from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

from google.protobuf.message import DecodeError, Message

from raftkv.client.access.access import Access
from raftkv.client.discovery.cluster import Cluster
from raftkv.client.discovery.known_member import KnownMember
from raftkv.client.failures import REFUSALS, Cause, member_failure
from raftkv.client.runtime.threads import start
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.tls.members import UNKNOWN_HOST
from raftkv.common.system.unpatched_clock import monotonic
from raftkv.wire import raft_pb2 as wire

_CALL_S: Final = 6.0


@dataclass(frozen=True, slots=True)
class Survey:
    """The members' responses to one round of requests."""

    replies: dict[int, wire.FoundReply] = field(default_factory=dict)
    direct: dict[int, str] = field(default_factory=dict)
    """Member id -> the address at which the member has responded directly."""
    errors: dict[int, str] = field(default_factory=dict)
    """Member id -> the error of the request that another member has relayed to it."""


class NoResponse(Exception):
    """No member has responded. The text has the error for each address."""

    def __init__(self, errors: dict[str, RpcError]) -> None:
        super().__init__(", ".join(f"{address} ({_reason(address, error)})" for address, error in errors.items()))
        self.is_final = all(map(_is_refusal, errors.values()))
        """Whether the nodes run, but do not accept the call."""


class Surveyor:
    """Calls individual members, also before they have a leader."""

    def __init__(self, addresses: Sequence[str], access: Access) -> None:
        self._all = self._addresses = addresses
        self._cluster = Cluster(addresses, _CALL_S, access)
        self.close = self._cluster.close

    def survey(self, members: Iterable[int], removed: Container[int] = ()) -> Survey:
        """Ask these members, and all members that their responses list. Raises NoResponse.

        A node without data lists all founders. So a member in `removed` is asked only if a member that has a leader
        still lists it.
        """
        found = Survey()
        errors = {}
        began = monotonic()
        for address, call in [(each, start(self._ask, each)) for each in self._addresses]:
            if isinstance(reply := call.result(), RpcError):
                errors[address] = reply
            else:
                found.replies[reply.status.id] = reply
                found.direct[reply.status.id] = address
        if not found.replies:
            self._addresses = self._all
            raise NoResponse(errors)
        # From now on skip the silent addresses: one behind a firewall would delay every survey.
        if monotonic() - began > _CALL_S / 2:
            self._addresses = [*found.direct.values()]
        listed = {
            member.id
            for reply in found.replies.values()
            for member in reply.status.members
            if reply.status.leader_id or member.id not in removed
        }
        missing = sorted({*members, *listed} - found.replies.keys())
        relay = _relay(found)
        for member, call in [(each, start(self._ask, relay, each)) for each in missing]:
            if isinstance(reply := call.result(), RpcError):
                found.errors[member] = reply.details
            elif reply.status.id != member:
                found.errors[member] = f"node {reply.status.id} runs at its address"
            else:
                found.replies[member] = reply
        return found

    def permit(self, found: Survey, founders: Iterable[int]) -> None:
        """Allow the founders to found the cluster.

        The permission is valid only for the node processes that responded to `found`. The next survey shows the
        outcome.
        """
        routes = {member: found.direct.get(member) or _relay(found) for member in founders}
        for call in [start(self._ask, routes[each], each, found.replies[each].process) for each in routes]:
            call.result()

    def call(self, address: str, method: str, request: Message) -> bytes:
        """Call a method at one address, and return the encoded response. Raises RpcError."""
        return self._cluster.call(KnownMember(address), method, request, monotonic() + _CALL_S)

    def _ask(self, address: str, member: int = 0, process: bytes = b"") -> wire.FoundReply | RpcError:
        try:
            request = wire.FoundRequest(member=member, permitted_process=process)
            return wire.FoundReply.FromString(self.call(address, "Found", request))
        except RpcError as error:
            return error
        except DecodeError:
            return RpcError(StatusCode.INTERNAL, "the response can't be decoded")


def _relay(found: Survey) -> str:
    """Return the address through which to relay requests. The member with the longest log knows the most addresses."""
    return found.direct[max(found.direct, key=lambda member: found.replies[member].status.last_log_index)]


def _is_refusal(error: RpcError) -> bool:
    cause = member_failure("", error.code, error.details).kind
    return error.code in (*REFUSALS, StatusCode.FAILED_PRECONDITION) or cause is Cause.AWAITS_USERS


def _reason(address: str, error: RpcError) -> str:
    # The advice is not shown, since it names options of the client that this command lacks.
    cause, reason, advice = member_failure(address, error.code, error.details)
    if cause is Cause.AWAITS_USERS:
        return "the profile's certificate is not that of the user root"
    if UNKNOWN_HOST in error.details:
        return "this port is for members; give the node's address for clients"
    if error.code is StatusCode.UNIMPLEMENTED:
        return "not the clients' port of a node"
    if error.code is StatusCode.FAILED_PRECONDITION:
        return error.details
    return reason + "; check the profile, and that this is a client port of the profile's cluster" * bool(advice)
