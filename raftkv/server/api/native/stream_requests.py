"""Decodes the requests of the RPC ServeClientStream, and responds to each.

The services carry out the requests (services/requests/), and replies.py encodes the responses.

The code of a response is a gRPC status. These codes mean that a write has not been done: INVALID_ARGUMENT,
RESOURCE_EXHAUSTED, FAILED_PRECONDITION, PERMISSION_DENIED and UNAUTHENTICATED. FAILED_PRECONDITION means that this
member does not lead, that an earlier write of the stream has failed, or that rights have changed.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from google.protobuf.message import DecodeError, Message

from raftkv.common.protocol.field_count import SMALL_REQUEST_BYTES, has_too_many_fields, id_of_request
from raftkv.common.protocol.operations import (
    FOUND,
    MISSING,
    Code,
    Result,
    Returns,
    codes_of,
    codes_where,
    has_any,
)
from raftkv.common.protocol.relay import PING
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.call import Call, at_end
from raftkv.common.rpc.errors import RpcError
from raftkv.core.replica.inputs import FollowerWaits, NotLeader, Unknown
from raftkv.core.state.etcd.responses import LargeResponse
from raftkv.core.state.record import value_of
from raftkv.core.state.store import Found
from raftkv.server.api.authenticator import refusal_of
from raftkv.server.api.native.client_stream import ClientStream, Encode
from raftkv.server.api.native.context import ClientContext
from raftkv.server.api.native.replies import (
    encode_with_keys,
    reply_with_results,
    reply_with_values,
    take_large,
    with_range,
    with_responses,
)
from raftkv.server.api.native.stream_meter import BATCH, GET, StreamMeter
from raftkv.server.services.admission.budgets import MAX_UNSENT_OF_STREAM, size_of_list
from raftkv.server.services.admission.limits import ONLY_MEMBERS, invalid
from raftkv.server.services.auth.authorize import Authorization, serve_authorized
from raftkv.server.services.auth.callers import Caller, denied
from raftkv.server.services.auth.permissions import permissions_of
from raftkv.server.services.coordination.client_waits import LOCKS, ClientWaits
from raftkv.server.services.failures import MALFORMED, PERMISSION_DENIED, UNKNOWN_METHOD
from raftkv.server.services.methods import Method
from raftkv.server.services.observation.classify import UNKNOWN, kind_of_method
from raftkv.server.services.requests.checks import Refusals
from raftkv.server.services.requests.leader_only import NOT_READ, Failure, Wanted
from raftkv.server.services.requests.write_order import WriteOrder
from raftkv.server.services.server import Server
from raftkv.server.services.steps import run_steps
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc

_RETURN_NUMBERS: Final = codes_where(lambda row: row.returns is Returns.NUMBER)
_REQUEST: Final = int(Code.REQUEST)
_ONE_FOUND, _ONE_MISSING = bytes([FOUND]), bytes([MISSING])
_WANTED: Final[Mapping[int, Wanted]] = {
    wire.VALUES_TOGETHER: "values together",
    wire.EXISTENCE: "existence",
    wire.TIMES_TO_LIVE: "times to live",
}
_SMALL_BATCH_BYTES: Final = 4096
"""The reply to a forwarded batch of at most this size is delayed until the next tick, unless it has a refusal. The
follower needs the reply only for its flow control (services/requests/forwarding.py). An immediate reply would wake a
second thread in the follower while the first one applies the write. With a few callers, these wake-ups cost the members
a tenth of their CPU time.
"""
_MEMORY_PER_BYTE: Final = 16
"""The free memory that each byte of a large response to a read needs. Encoding briefly takes several times the
response's size, and several clients may read at once."""
_ONE_FIELD: Final = (
    "a request has exactly one of the fields batch, get, keys, call, read_index, keep_alive and time_to_live"
)
PATH: Final = "/RaftNode/ServeClientStream"
_NOT_LEADER: Final = RpcError(StatusCode.FAILED_PRECONDITION, "does not lead any more")
CALLS: Final[Mapping[str, tuple[type[Message], Callable[[Server], Method]]]] = {
    "Range": (rpc.RangeRequest, lambda server: partial(server.kv.encoded_range, is_sent_whole=True)),
    "LeaseKeepAlive": (rpc.LeaseKeepAliveRequest, lambda server: server.leases.keep_alive),
    "LeaseTimeToLive": (rpc.LeaseTimeToLiveRequest, lambda server: server.leases.time_to_live),
    "LeaseLeases": (rpc.LeaseLeasesRequest, lambda server: server.leases.leases),
    "Jobs": (wire.JobsRequest, lambda server: server.queues.describe_jobs),
    "Queues": (wire.QueuesRequest, lambda server: server.queues.count),
    "Locks": (wire.LocksRequest, lambda server: server.holders.of_locks),
    "Schedules": (wire.SchedulesRequest, lambda server: server.schedules.read),
    "Usage": (wire.UsageRequest, lambda server: server.space.usage),
    "BeforeDeletion": (wire.BeforeDeletionRequest, lambda server: server.undo.before_deletion),
    "OldKeys": (wire.OldKeysRequest, lambda server: server.undo.old_keys),
    "GetMany": (wire.GetManyRequest, lambda server: server.many_keys.read),
    "RenewLeases": (wire.RenewLeasesRequest, lambda server: server.leases.renew_many),
}
"""What `ClientRequest.call` can name -> (type of the request, the server's method)."""
_KINDS: Final = {name: kind_of_method(name) for name in (*CALLS, "Wait")}
_CHANGES: Final = ("LeaseKeepAlive", "RenewLeases", "Wait")
"""The calls that change something. Their responses are short, and are sent even if the memory for responses is full: a
refusal would wrongly say that nothing has been done."""


class StreamRequests:
    """The requests of one stream (a `Requester`)."""

    is_single = False

    def __init__(
        self, context: ClientContext, call: Call, caller: Caller, status: Callable[[], wire.StatusReply]
    ) -> None:
        self.context = context
        self.caller = caller
        self.account = call.account
        self.order = WriteOrder(caller)
        self._status = status
        self._read_index = 0
        """The last read index that the follower has got. The replica knows that the follower waits for this entry."""
        self._call = call
        self._server = context.server
        self._service = context.server.leader_only
        self._waits: ClientWaits | None = None
        self._meter = StreamMeter(context.server, call, caller) if call.account.is_limited else None
        """None for a member's stream, since that member has already counted the requests that it forwards."""
        self.stream = ClientStream(context, call, self._take, self._meter.client if self._meter else None)

    def is_waiting(self) -> bool:
        return not (self.order.is_broken or self.stream.is_over)

    def _take(self, data: bytes) -> None:
        request = wire.ClientRequest()
        try:
            if len(data) > SMALL_REQUEST_BYTES and (refusal := self._refusal_of(wire.ClientRequest, data)):
                self.fail(id_of_request(data), refusal, is_write=True)
                return
            request.ParseFromString(data)
        except DecodeError:
            self.fail(0, invalid("not a ClientRequest"), is_write=True)  # it may have been a write
            return
        batch = request.batch
        keys = request.get
        has_prefix = request.HasField("keys")
        is_forwarded = request.statuses_only  # another member has checked the batch, and needs only the statuses
        if self._meter is not None:
            kind = BATCH if batch else GET if keys else "keys" if has_prefix else _KINDS.get(request.call, UNKNOWN)
            self._meter.pending[request.id] = time.monotonic(), kind, batch or keys or [request.keys]
        try:
            if not self.caller.is_unchecked:
                self.caller = self.caller.renewed()
                is_of_member = is_forwarded or request.read_index or request.keep_alive or request.time_to_live
                if is_of_member and not self.caller.is_member:
                    raise denied(PERMISSION_DENIED)
            # To save time, the usual requests are not checked for the fields that only other requests have.
            if bool(batch) + bool(keys) + has_prefix > 1:
                raise invalid(_ONE_FIELD)
            if batch and self.context.large_takes.is_full and self._service.takes_large_jobs(batch, is_forwarded):
                self.stream.postpone(data)
            elif batch:
                self._write(request, batch, is_forwarded)
            elif keys:
                respond = partial(self._respond_with_keys, request.id, len(keys))
                self._service.read_keys(self, request.id, keys, len(data), respond, _WANTED.get(request.read, "values"))
            elif has_prefix:
                send_list = partial(self._respond_with_list, request.id)
                self._service.list_keys(self, request.id, request.keys, send_list, self.context.run_long)
            elif request.read_index or request.keep_alive or request.time_to_live:
                self._serve_member(request)
            elif request.call == PING:
                if self._meter is not None:
                    self._meter.pending.pop(request.id, None)  # a ping does not count as an operation
                self.stream.respond(wire.ClientReply(id=request.id, status=self._status()))
            elif request.call:
                self._call_method(request)
            else:
                raise invalid(_ONE_FIELD)
            if request.sender and batch:
                self._server.host.enqueue(FollowerWaits(request.sender))
        except RpcError as error:
            self.fail(request.id, error, bool(request.batch))

    def _refusal_of(self, request_type: type[Message], data: bytes) -> RpcError | None:
        """Return the error for a request that would take too much memory to decode. May raise DecodeError."""
        limits = self.context.limits
        is_refused = has_too_many_fields(request_type.DESCRIPTOR, data, limits.max_fields)
        return invalid(limits.too_many_fields) if is_refused else None

    # ---- writes and reads of keys ------------------------------------------------------------------------------------

    def _write(self, request: wire.ClientRequest, batch: bytes, is_forwarded: bool) -> None:
        if is_forwarded:
            self._require_member()
        waits = self._client_waits() if has_any(codes_of(batch), LOCKS) else None
        respond = partial(self._respond_to_write, request.id, is_forwarded, waits)
        forwarded_at = request.auth_revision if is_forwarded else None
        self._service.write(self, request.id, batch, respond, forwarded_at, request.guards)

    def _respond_to_write(
        self,
        id: int,
        is_forwarded: bool,
        waits: ClientWaits | None,
        batch: bytes,
        refused: Refusals,
        results: Sequence[Result],
    ) -> None:
        if batch and self._waits is not None:
            # Do this first: a released lock stays unused until its next waiter is woken.
            self._server.waits.follow(self._server.host.state)
        if waits is not None:
            waits.applied(batch, results)
        if not is_forwarded:
            results = self._server.space.explain(results)
        codes = codes_of(batch)
        has_numbers = has_any(codes, _RETURN_NUMBERS)
        has_requests = _REQUEST in codes and not is_forwarded
        if has_requests and any(isinstance(result.response, LargeResponse) for result in results):
            reply_of = partial(reply_with_results, id, refused, is_forwarded, has_numbers)
            self.context.run_long(partial(self._respond_to_large_writes, [*results], reply_of))
        else:
            may_wait = is_forwarded and not refused and len(batch) <= _SMALL_BATCH_BYTES
            self._respond(reply_with_results(id, refused, is_forwarded, has_numbers, results), may_wait=may_wait)

    def _respond_to_large_writes(
        self, results: list[Result], reply_of: Callable[[list[Result]], wire.ClientReply]
    ) -> None:
        large, size = take_large(results, self.context.response_budget.largest_response)

        def respond() -> None:
            self._respond(reply_of(results), 0, partial(with_responses, large))

        if size > MAX_UNSENT_OF_STREAM:
            self.context.run_within_budget(respond)
        else:
            respond()

    def _respond_with_keys(self, id: int, count: int, refused: Refusals, found: Found) -> None:
        if count == 1 and self._call.takes(found.size) and found.records:
            # A faster way to the same response, for the `get` of a blocking client.
            if (record := found.records[0]) is None:
                self.stream.respond(wire.ClientReply(id=id, found=_ONE_MISSING))
            else:
                self.stream.respond(wire.ClientReply(id=id, found=_ONE_FOUND, values=[value_of(record)]))
            if self._meter is not None:
                self._meter.end_get(id)
            return
        # A truncated response makes `get_many` read the keys again in steps, so truncate only if memory is short.
        max_bytes = self.context.limits.max_read_bytes
        if found.size > max_bytes and found.size * _MEMORY_PER_BYTE > self.context.response_budget.largest_response:
            found = found.first(max_bytes)
        needs_budget = not self._call.takes(found.size)
        if needs_budget and self.stream.is_full():  # other responses have filled the stream
            found = NOT_READ
        reserved = found.size if needs_budget else 0
        if reserved:
            self.context.response_budget.reserve(reserved, self.account)
        self._respond(reply_with_values(id, count, found.values(), refused), reserved)

    def _respond_with_list(self, id: int, keys: Sequence[bytes]) -> None:
        size = size_of_list(keys)
        self.context.response_budget.reserve(size, self.account)
        self._respond(wire.ClientReply(id=id), size, partial(encode_with_keys, keys))

    # ---- other requests ----------------------------------------------------------------------------------------------

    def _serve_member(self, request: wire.ClientRequest) -> None:
        """Serve what a follower requests from the leader for its own clients (services/requests/forwarding.py)."""

        def respond(number: object) -> None:
            if isinstance(number, int):
                self._respond(wire.ClientReply(id=request.id, number=number))
            else:
                self.fail(request.id, _NOT_LEADER)

        def send_index(index: object) -> None:
            respond(index)
            # Do this now, and not when the request arrives: the index may have grown during its confirmation.
            if request.sender and isinstance(index, int) and index != self._read_index:
                self._read_index = index
                self._server.host.enqueue(FollowerWaits(request.sender))

        self._require_member()
        server = self._server
        if not server.host.is_leader:
            respond(None)
        elif request.read_index:
            server.proposer.read_index(send_index, request.deadlines)
        elif request.keep_alive:
            run_steps(server.leases.renew(request.keep_alive, request.is_anonymous, may_forward=False), respond)
        else:
            run_steps(server.leases.remaining(request.time_to_live), respond)

    def _client_waits(self) -> ClientWaits:
        if self._waits is None:
            server = self._server
            wake = partial(_send_wakeup, self.stream)
            budget = self._service.budget
            self._waits = ClientWaits(server.proposer, server.waits, budget, self.account, server.leases.min_ttl, wake)
            self.stream.waits = self._waits.waiters
            at_end(self._call, self._waits.close)
        return self._waits

    def _require_member(self) -> None:
        call = self._call
        if not call.port.is_for_members or (not call.is_member and self._server.callers.needs_proof()):
            raise ONLY_MEMBERS.new()

    def _call_method(self, request: wire.ClientRequest) -> None:
        """Call one of the server's methods for ranges and leases."""
        server = self._server
        respond = partial(self._respond_to_call, request)
        if not server.host.is_leader:
            raise _NOT_LEADER.new()
        if request.call in CALLS:
            request_type, method_of = CALLS[request.call]
        elif request.call == "Wait":
            request_type, method_of = wire.WaitRequest, lambda _: self._client_waits().wait
        else:
            respond(UNKNOWN_METHOD)
            return
        data = request.message
        try:
            if len(data) > SMALL_REQUEST_BYTES and (refusal := self._refusal_of(request_type, data)):
                raise refusal
            message = request_type.FromString(data)
        except DecodeError:
            respond(MALFORMED)
            return
        if self._meter is not None:
            self._meter.note_call(request.id, message, self.caller)
        serve_authorized(method_of(server), message, Authorization(self.caller, permissions_of(message)), respond)

    def _respond_to_call(self, request: wire.ClientRequest, outcome: Any) -> None:
        status, text = 0, ""
        if isinstance(outcome, LargeResponse):
            # A response that can never fit gets a final error, since a retry would not help.
            outcome = self.context.response_budget.refusal_of(outcome.size) or outcome
        if isinstance(outcome, RpcError):
            if outcome.denial or outcome.code is StatusCode.UNAVAILABLE:  # the client may repeat these
                self.fail(request.id, outcome)
                return
            status, text = outcome.status, outcome.details
        try:
            if isinstance(outcome, LargeResponse):
                self.context.response_budget.reserve(outcome.size, self.account)
                self.context.run_long(partial(self._respond_large, request.id, outcome))
                return
            response = b"" if status else outcome if isinstance(outcome, bytes) else outcome.SerializeToString()
            reserved = 0 if request.call in _CHANGES else len(response)
            self.context.response_budget.reserve(reserved, self.account)
        except RpcError as refusal:
            self.fail(request.id, refusal)
        else:
            result = wire.OperationResult(status=status, response=response)
            self._respond(wire.ClientReply(id=request.id, results=[result], details=text), reserved)

    def _respond_large(self, id: int, response: LargeResponse) -> None:
        reply = wire.ClientReply(id=id, results=[wire.OperationResult()])
        self._respond(reply, response.size, partial(with_range, response))

    # ---- responses ---------------------------------------------------------------------------------------------------

    def fail(self, id: int, cause: Failure, is_write: bool = False) -> None:
        if is_write:
            self.order.is_broken = True
        if isinstance(cause, Unknown):
            cause = RpcError(StatusCode.UNAVAILABLE, cause.reason)
        error = _NOT_LEADER if isinstance(cause, NotLeader) else refusal_of(PATH, cause)
        self.context.refused[error.code] += 1
        limit = self.context.limits.max_batch_operations if error.code is StatusCode.INVALID_ARGUMENT else 0
        self._respond(wire.ClientReply(id=id, code=error.status, details=error.details, number=limit))

    def _respond(
        self, reply: wire.ClientReply, reserved: int = 0, encode: Encode | None = None, may_wait: bool = False
    ) -> None:
        if self._meter is not None:
            self._meter.end(reply, self.caller)
        self.stream.respond(reply, reserved, encode, may_wait)


def _send_wakeup(stream: ClientStream, token: int, revision: int) -> None:
    stream.notify(wire.ClientReply(wakeups=[wire.Wakeup(token=token, revision=revision)]))
