"""Serves calls about the cluster: Status, TransferLeadership and ChangeMembership.

Only the leader can transfer its leadership or change the membership; a follower responds with the leader's id.
FAILED_PRECONDITION and RESOURCE_EXHAUSTED mean that nothing has been done. ABORTED means that the target of a transfer
has not taken over in time, and the leader goes on leading. UNAVAILABLE and DEADLINE_EXCEEDED mean that the outcome is
unknown, unless a trailer says otherwise (`RpcError.had_no_effect`).
"""

import math
from collections.abc import Callable, Mapping
from typing import Final

from raftkv.common.protocol.addresses import AddressError, check_reachable, known_spelling, parse_members
from raftkv.common.protocol.versions import QUEUES_VERSION, STATE_VERSION
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.call import Call
from raftkv.common.rpc.errors import RpcError, no_effect
from raftkv.core.raft.configuration import Add, Promote, Remove
from raftkv.core.replica.inputs import Applied, NotLeader, NotTransferred, Refused, Transferred, Unknown
from raftkv.server.api.ports import claims_membership
from raftkv.server.peers.membership import MisdirectedRequest
from raftkv.server.peers.transport.status_poll import status_for_peers
from raftkv.server.services.admission.limits import invalid
from raftkv.server.services.admission.states import State
from raftkv.server.services.host import Host
from raftkv.server.services.membership.changes import MemberChange, SetSchemes
from raftkv.server.services.membership.transfers import transfer_when_ready
from raftkv.server.services.server import Server
from raftkv.server.waiting import time_to_wait
from raftkv.version import __version__
from raftkv.wire import raft_pb2 as wire

_UNKNOWN: Final = "the change may have been made: look at the list of members"


class ClusterCalls:
    """Each method serves one call. It may block the calling thread, and raises RpcError if the call fails."""

    def __init__(self, server: Server, reachability: Callable[[], wire.Reachability | None]) -> None:
        self._reachability = reachability
        self._server = server
        self._host = server.host
        self._timeout = server.limits.call_timeout

    def status(self, request: wire.StatusRequest, call: Call) -> wire.StatusReply:
        """Return the status of this member, and the cluster's members."""
        status = self._host.status()
        membership = self._host.membership
        machine = self._host.state
        reply = status_for_peers(membership, status)
        if not claims_membership(call.request):
            self._server.profiles.for_clients([*reply.members])
            del reply.former_peers[:]
        details = wire.StatusReply(
            term=status.term,
            applied_index=status.applied_index,
            version=__version__,
            keys=len(machine),
            revision=machine.revision,
            lease_wait_ms=status.lease_wait_ms,
            reads=status.reads,
            reads_reason=status.reads_reason,
            log_time_ms=status.log_time_ms,
            log_syncs=status.log_syncs,
            first_log_index=status.first_log_index,
            snapshot_index=status.snapshot_index,
            state_bytes=machine.state_bytes,
            quota_bytes=machine.max_state_bytes,
            membership=status.membership_of(membership.me),
            is_removed=status.is_removed,
            serves_requests=self._host.etcd_api_enabled,
            state_version=max(filter(self._host.supports, range(QUEUES_VERSION, STATE_VERSION + 1)), default=0),
            view=self._host.monitor.view(request.view) if request.HasField("view") else b"",
            reachability=None if call.is_member or claims_membership(call.request) else self._reachability(),
            token_uses=self._token_uses(request.tokens_used_within_ms, call),
            awaits_init=self._server.serving_state.state is State.WAITING,
            missing_founders=self._host.founding.missing_founders,
            disk=self._host.monitor.describe_disk(),
        )
        reply.MergeFrom(details)
        return reply

    def _token_uses(self, within_ms: int, call: Call) -> list[wire.TokenUse]:
        if not within_ms or not self._server.callers.is_member(call):
            return []
        uses = self._server.tokens.uses(within_ms / 1000)
        return [wire.TokenUse(digest=digest, age_ms=math.ceil(1000 * age)) for digest, age in uses.items()]

    def transfer_leadership(self, request: wire.TransferLeadershipRequest, call: Call) -> wire.TransferLeadershipReply:
        """Transfer the leadership, and wait until another member leads. Only one transfer can be in progress."""
        seconds = time_to_wait(call, request.timeout_ms / 1000 or self._timeout)
        outcome = transfer_when_ready(self._host, request.target, seconds, self._timeout, call.is_active)
        if isinstance(outcome, NotTransferred):
            if outcome.was_refused:
                raise no_effect(StatusCode.FAILED_PRECONDITION, outcome.reason)
            raise RpcError(StatusCode.ABORTED, outcome.reason)
        if isinstance(outcome, Unknown):
            raise RpcError(StatusCode.UNAVAILABLE, f"{outcome.reason}; another member may lead by now")
        if outcome is None:
            raise RpcError(StatusCode.DEADLINE_EXCEEDED, "no other leader is known yet")
        return wire.TransferLeadershipReply(
            success=isinstance(outcome, Transferred),
            leader_id=outcome.leader_id,
            leader_address=self._server.profiles.client_address(outcome.leader_id),
        )

    def change_membership(self, request: wire.ChangeMembershipRequest, call: Call) -> wire.ChangeMembershipReply:
        """Make the change, and wait until it is committed."""
        check_cluster(self._host, call)
        change = _requested_change(request, self._host.membership.addresses)
        match self._server.member_changes.propose(change, time_to_wait(call, self._timeout)):
            case Applied():
                success = True
                leader_id = self._host.membership.me
            case NotLeader(leader_id):
                success = False
            case Refused() as refused:
                code = StatusCode.RESOURCE_EXHAUSTED if refused.try_again else StatusCode.FAILED_PRECONDITION
                raise RpcError(code, refused.reason)
            case Unknown(reason):
                raise RpcError(StatusCode.UNAVAILABLE, f"{reason}; {_UNKNOWN}")
            case _:
                raise RpcError(StatusCode.DEADLINE_EXCEEDED, f"no response from a quorum in time; {_UNKNOWN}")
        address = self._server.profiles.client_address(leader_id)
        return wire.ChangeMembershipReply(success=success, leader_id=leader_id, leader_address=address)


def check_cluster(host: Host, call: Call) -> None:
    """Raise RpcError if a member of another cluster has forwarded the call by mistake (Membership.check_cluster)."""
    try:
        host.membership.check_cluster(call.request.fields)
    except MisdirectedRequest as error:
        raise no_effect(StatusCode.UNAVAILABLE, str(error)) from None


def _requested_change(request: wire.ChangeMembershipRequest, known: Mapping[int, str]) -> MemberChange:
    """Decode the change. `known` has the members' addresses."""
    match request.WhichOneof("change"):
        case "add" | "add_learner" as kind:
            new = getattr(request, kind)
            try:
                added = parse_members([f"{new.id}={new.address}"])
                check_reachable(added)
            except AddressError as error:
                raise invalid(str(error)) from None
            ((member, address),) = added.items()
            return Add(member, known_spelling(address, known), kind == "add_learner", request.is_new)
        case "remove":
            return Remove(request.remove)
        case "promote":
            return Promote(request.promote, is_requested=True)
        case "schemes":
            return SetSchemes(
                dict.fromkeys(request.schemes.http, "http") | dict.fromkeys(request.schemes.https, "https")
            )
        case _:
            raise invalid("the request must name a member to add or one to remove")
