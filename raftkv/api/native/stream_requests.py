"""Decodes the requests of the RPC ServeClientStream, keeps its writes in order, and encodes the responses.

Writes are proposed in the order in which they were sent, and none may overtake an earlier one. So if a write fails
(another member leads, or too many requests wait already), the stream accepts no more writes, and refuses those that are
not proposed yet (`is_waiting`). The client then opens another stream, and sends its pending writes again.

When a user loses a right, the state machine refuses the writes that were checked before this change, and would apply
those that are checked after it. So the stream also accepts no more writes if earlier ones are still pending after
such a change, or were refused because of it. If such a refusal does not reach the client, the client repeats the write
on another stream, and gets the refusal that the session has stored. Later writes may have been applied by then, so the
client lets the write fail (client/pipeline/session.py).

Only the revocation of a lease may be applied out of order. The state machine refuses it if the lease has other keys
than at the check, but applies the writes that were proposed with it or soon after it.

The code of a response is a gRPC status. These codes mean that a write has not been done: INVALID_ARGUMENT,
RESOURCE_EXHAUSTED, FAILED_PRECONDITION, PERMISSION_DENIED and UNAUTHENTICATED. FAILED_PRECONDITION means that this
member does not lead, that an earlier write of the stream has failed, or that rights have changed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError, Message

from raftkv.api.guard import refusal_of
from raftkv.api.native.client_stream import ClientStream
from raftkv.api.native.context import ClientContext
from raftkv.api.native.key_lists import encode_with_keys
from raftkv.api.native.requests import NOT_READ, NativeRequests, Refusals
from raftkv.api.native.session_ids import SessionIds
from raftkv.protocol import errors
from raftkv.protocol.operations import (
    ASK_AGAIN,
    DONE,
    FOUND,
    MISSING,
    REFUSED,
    Code,
    Result,
    Returns,
    Status,
    codes_of,
    codes_where,
    has_any,
)
from raftkv.protocol.protobuf import MAX_MESSAGE_BYTES, field_head
from raftkv.replica.inputs import FollowerWaits, NotLeader, Unknown
from raftkv.rpc import StatusCode
from raftkv.rpc.call import Call
from raftkv.rpc.errors import RpcError
from raftkv.server.access.authorize import Authorization, serve_authorized
from raftkv.server.access.callers import Caller, denied
from raftkv.server.access.permissions import permissions_of
from raftkv.server.budgets import MAX_UNSENT_OF_STREAM, size_of_list
from raftkv.server.failures import MALFORMED, PERMISSION_DENIED, UNKNOWN_METHOD
from raftkv.server.limits import ONLY_MEMBERS, invalid
from raftkv.server.methods import Method
from raftkv.server.server import Server
from raftkv.server.steps import run_steps
from raftkv.state.etcd.responses import LargeResponse
from raftkv.state.pauses import let_others_run
from raftkv.state.store import Found
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc

_UNCHECKED: Final = Result(Status.FAILED, errors.USER_EMPTY.number)
"""Authentication has been enabled since the write was proposed, so it was not applied."""
_NOT_APPLIED: Final = Result(Status.SESSION_UNKNOWN)
"""The client gets this result in place of `_UNCHECKED`, so that it sends the write again in a new session. Clients of
earlier versions take FAILED for a success, except in responses to requests of etcd's API."""

_OUTDATED: Final = Result(Status.FAILED, errors.OLD_AUTH_REVISION.number)
"""Rights have changed since the write was checked, or the lease to revoke has got other keys."""
_FAILED: Final = Status.FAILED  # a constant, because reading a member of an Enum calls a function

_RETURN_NUMBERS: Final = codes_where(lambda row: row.returns is Returns.NUMBER)
_REQUEST: Final = int(Code.REQUEST)
_RESULTS: Final = wire.ClientReply.RESULTS_FIELD_NUMBER << 3 | 2
_RESPONSE: Final = wire.OperationResult.RESPONSE_FIELD_NUMBER << 3 | 2
_LARGE: Final = b"\0"
"""Stands for a `LargeResponse` in a reply. No message is encoded like this."""
_MAX_RESPONSES_BYTES: Final = MAX_MESSAGE_BYTES - (64 << 20)
"""The rest is for the other results of a batch."""
_ONE_FIELD: Final = (
    "a request has exactly one of the fields batch, get, keys, call, read_index, keep_alive and time_to_live"
)
PATH: Final = "/RaftNode/ServeClientStream"
_NOT_LEADER: Final = RpcError(StatusCode.FAILED_PRECONDITION, "does not lead any more")
CALLS: Final[Mapping[str, tuple[type[Message], Callable[[Server], Method]]]] = {
    "Range": (rpc.RangeRequest, lambda server: partial(server.kv.encoded_range, is_sent_whole=True)),
    "LeaseGrant": (rpc.LeaseGrantRequest, lambda server: server.leases.grant),
    "LeaseRevoke": (rpc.LeaseRevokeRequest, lambda server: server.leases.revoke),
    "LeaseKeepAlive": (rpc.LeaseKeepAliveRequest, lambda server: server.leases.keep_alive),
    "LeaseTimeToLive": (rpc.LeaseTimeToLiveRequest, lambda server: server.leases.time_to_live),
    "LeaseLeases": (rpc.LeaseLeasesRequest, lambda server: server.leases.leases),
}
"""What `ClientRequest.call` can name -> (type of the request, the server's method)."""
_UNKNOWN_CALL: Final = Empty, lambda server: lambda request, caller, reply: reply(UNKNOWN_METHOD)
_CHANGES: Final = ("LeaseGrant", "LeaseRevoke", "LeaseKeepAlive")
"""The calls that change something. Their responses are short, and are sent even if the memory for responses is full: a
refusal would wrongly say that nothing has been done."""


class StreamRequests(NativeRequests):
    def __init__(self, context: ClientContext, call: Call, caller: Caller) -> None:
        super().__init__(context, call.account, caller)
        self._call = call
        self._server = context.server
        self._is_broken = False
        """Whether a write has failed, so that no later one may be applied. It is never reset."""
        self._open_writes: deque[None] = deque()
        """Counts the batches without a result; single operations on a deque are atomic."""
        self._restricted_at = 0
        """`Auth.restricted_at` when the latest write was checked."""
        self._session_ids = SessionIds(caller.auth.token_key, caller.name) if caller.name else None
        self.stream = ClientStream(context, call, self._take)

    def is_waiting(self) -> bool:
        return not (self._is_broken or self.stream.is_over)

    def _take(self, data: bytes) -> None:
        request = wire.ClientRequest()
        try:
            request.ParseFromString(data)
        except DecodeError:
            self.fail(0, invalid("not a ClientRequest"), is_write=True)  # it may have been one
            return
        try:
            if not self.caller.is_unchecked:
                self.caller = self.caller.renewed()
                is_of_member = request.statuses_only or request.read_index or request.keep_alive or request.time_to_live
                if is_of_member and not self.caller.is_member:
                    raise denied(PERMISSION_DENIED)
            # To save time, the usual requests are not checked for the fields that only other requests have.
            batch, keys, has_prefix = request.batch, request.get, request.HasField("keys")
            if bool(batch) + bool(keys) + has_prefix > 1:
                raise invalid(_ONE_FIELD)
            if batch:
                self._write(request, batch)
            elif keys:
                self.read_keys(request.id, keys, len(data), partial(self._respond_with_keys, request.id, len(keys)))
            elif has_prefix:
                self.list_keys(request.id, request.keys, partial(self._respond_with_list, request.id))
            elif request.read_index or request.keep_alive or request.time_to_live:
                self._serve_member(request)
            elif request.call:
                self._call_method(request)
            else:
                raise invalid(_ONE_FIELD)
            if request.sender:
                self._server.host.enqueue(FollowerWaits(request.sender))
        except RpcError as refusal:
            self.fail(request.id, refusal, bool(request.batch))

    def fail(self, id: int, cause: RpcError | NotLeader | Unknown, is_write: bool = False) -> None:
        if is_write:
            self._is_broken = True
        if isinstance(cause, Unknown):
            cause = RpcError(StatusCode.UNAVAILABLE, cause.reason)
        error = _NOT_LEADER if isinstance(cause, NotLeader) else refusal_of(PATH, cause)
        self.context.refused[error.code] += 1
        self.stream.respond(wire.ClientReply(id=id, code=error.status, details=error.details))

    # ---- writes and reads of keys ------------------------------------------------------------------------------------

    def _write(self, request: wire.ClientRequest, batch: bytes) -> None:
        id, caller = request.id, self.caller
        is_forwarded = request.statuses_only  # another member has checked the batch, and needs only the statuses
        if is_forwarded:
            self._require_member()
        revision = request.auth_revision if is_forwarded else caller.revision
        session_ids, opens_session = self._session_ids, False
        if session_ids is not None:
            if caller.auth.restricted_at != self._restricted_at and self._open_writes:
                raise RpcError(StatusCode.FAILED_PRECONDITION, "rights have changed: send the writes again")
            self._restricted_at = caller.auth.restricted_at
            batch, opens_session = session_ids.decrypt_in(batch)
        if self._is_broken:  # not earlier: `finish` sets it before it counts its batch off
            raise RpcError(StatusCode.FAILED_PRECONDITION, "an earlier write of this stream was not carried out")
        batch, refused = self.check_batch(batch, is_forwarded)
        codes = codes_of(batch)
        has_numbers, has_requests = has_any(codes, _RETURN_NUMBERS), _REQUEST in codes and not is_forwarded

        def finish(results: Sequence[Result]) -> None:
            failed = [result for result in results if result.status is _FAILED]
            if not revision and _UNCHECKED in failed:
                self._is_broken = True  # authentication may be disabled again, and then later writes would be applied
                results = [_NOT_APPLIED if result == _UNCHECKED else result for result in results]
            if session_ids is not None and _OUTDATED in failed:
                self._is_broken = True  # the client sends this write again
            self._open_writes.pop()
            if session_ids is not None and opens_session:
                results = [Result(each.status, each.value and session_ids.encrypt(each.value)) for each in results]
            if has_requests and any(isinstance(result.response, LargeResponse) for result in results):
                reply_of = partial(reply_with_results, id, refused, is_forwarded, has_numbers)
                self.context.run_long(partial(self._respond_to_large_writes, [*results], reply_of))
            else:
                self.stream.respond(reply_with_results(id, refused, is_forwarded, has_numbers, results))

        self._open_writes.append(None)
        if batch:
            self.propose(id, batch, revision, finish)
        else:
            finish([])

    def _respond_to_large_writes(
        self, results: list[Result], reply_of: Callable[[list[Result]], wire.ClientReply]
    ) -> None:
        """A response is left out only if it can't be sent at all. The client then tries to read its keys again, but
        the history lacks what a transaction has read between its writes."""
        large: list[LargeResponse] = []
        size = 0
        for position, result in enumerate(results):
            response = result.response
            if isinstance(response, LargeResponse):
                if response.has_copies:
                    response.read_copies()
                if response.has_too_many_keys or size + _measure(response) > _MAX_RESPONSES_BYTES:
                    results[position] = result.without_response()
                else:
                    results[position] = Result(result.status, result.value, _LARGE)
                    large.append(response)
                    size += response.encoded_size()

        def respond() -> None:
            self.stream.respond(reply_of(results), 0, partial(_with_responses, large))

        if size > MAX_UNSENT_OF_STREAM:
            self.context.run_within_budget(respond)
        else:
            respond()

    def _respond_with_keys(self, id: int, count: int, refused: Refusals, found: Found) -> None:
        needs_budget = not self._call.takes(found.size)
        if needs_budget and self.stream.is_full():  # other responses have filled the stream
            found = NOT_READ
        reserved = found.size if needs_budget else 0
        if reserved:
            self.context.response_budget.reserve(reserved, self.account)
        self.stream.respond(reply_with_values(id, count, found.values(), refused), reserved)

    def _respond_with_list(self, id: int, keys: Sequence[bytes]) -> None:
        size = size_of_list(keys)
        self.context.response_budget.reserve(size, self.account)
        self.stream.respond(wire.ClientReply(id=id), size, partial(encode_with_keys, keys))

    # ---- other requests ----------------------------------------------------------------------------------------------

    def _serve_member(self, request: wire.ClientRequest) -> None:
        """Serve what a follower requests from the leader for its own clients (server/leader_link.py)."""

        def respond(number: object) -> None:
            if isinstance(number, int):
                self.stream.respond(wire.ClientReply(id=request.id, number=number))
            else:
                self.fail(request.id, _NOT_LEADER)

        self._require_member()
        server = self._server
        if not server.host.is_leader:
            respond(None)
        elif request.read_index:
            server.backend.read(lambda machine: machine.applied_index, None, respond)
        elif request.keep_alive:
            run_steps(server.leases.renew(request.keep_alive, request.is_anonymous, may_forward=False), respond)
        else:
            run_steps(server.leases.remaining(request.time_to_live), respond)

    def _require_member(self) -> None:
        call = self._call
        if not call.port.is_for_members or (not call.is_member and self._server.callers.needs_proof()):
            raise ONLY_MEMBERS.new()

    def _call_method(self, request: wire.ClientRequest) -> None:
        """Call one of the server's methods for ranges and leases."""
        server, respond = self._server, partial(self._respond_to_call, request)
        if not server.host.is_leader:
            raise _NOT_LEADER.new()
        request_type, method_of = CALLS.get(request.call, _UNKNOWN_CALL)
        try:
            message = request_type.FromString(request.message)
        except DecodeError:
            respond(MALFORMED)
            return
        serve_authorized(method_of(server), message, Authorization(self.caller, permissions_of(message)), respond)

    def _respond_to_call(self, request: wire.ClientRequest, outcome: Any) -> None:
        status, text = 0, ""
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
            self.stream.respond(wire.ClientReply(id=request.id, results=[result], details=text), reserved)

    def _respond_large(self, id: int, response: LargeResponse) -> None:
        _measure(response)
        reply = wire.ClientReply(id=id, results=[wire.OperationResult(response=_LARGE)])
        self.stream.respond(reply, response.size, partial(_with_responses, [response]))


# ---- encoding --------------------------------------------------------------------------------------------------------


def _measure(response: LargeResponse) -> int:
    for _ in response.measure():
        let_others_run()
    return response.encoded_size()


def _with_responses(large: list[LargeResponse], reply: wire.ClientReply) -> Iterator[bytes]:
    """Encode a reply, with these measured responses in the places of `_LARGE`."""
    responses = iter(large)
    for result in reply.results:
        if result.response == _LARGE:
            response, result.response = next(responses), b""
            size = response.encoded_size()
            head = result.SerializeToString() + field_head(_RESPONSE, size)
            yield field_head(_RESULTS, len(head) + size) + head
            yield from response.pieces()
        else:
            yield field_head(_RESULTS, result.ByteSize()) + result.SerializeToString()
    del reply.results[:]
    yield reply.SerializeToString()


def reply_with_results(
    id: int, refused: Refusals, statuses_only: bool, has_numbers: bool, results: Sequence[Result]
) -> wire.ClientReply:
    if not (refused or has_numbers) and results.count(DONE) == len(results):
        return wire.ClientReply(id=id, statuses=bytes(len(results)))  # the usual case; Status.DONE is 0
    statuses = bytearray([result.status for result in results])
    reply = wire.ClientReply(id=id)
    if refused:
        for position in refused:
            statuses.insert(position, REFUSED)
        reply.refused.extend(refused.values())
    reply.statuses = bytes(statuses)
    if session := max([result.value for result in results], default=0):
        reply.session = session
    if (session or has_numbers) and not statuses_only:
        # The values may be revisions or error numbers instead of a session's id, so send each of them.
        add = reply.results.add  # five times as fast as creating each message first
        for each in results:
            outcome = add()
            outcome.value = each.value
            if (response := each.response) is not None:
                outcome.response = response if isinstance(response, bytes) else response.SerializeToString()
        for position in refused:
            reply.results.insert(position, wire.OperationResult())
    return reply


def reply_with_values(id: int, count: int, values: Sequence[bytes | None], refused: Refusals) -> wire.ClientReply:
    """Return the response to a `get` of `count` keys. `values` may have only the values of the first ones."""
    found, present = [], []
    for value in values:
        if value is None:
            found.append(MISSING)
        else:
            found.append(FOUND)
            present.append(value)
    found += [ASK_AGAIN] * (count - len(values))
    for position in refused:
        found[position] = REFUSED
    return wire.ClientReply(id=id, found=bytes(found), values=present, refused=refused.values())
