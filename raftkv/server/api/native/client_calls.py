"""Decodes the request of the RPC ServeClient, and encodes its response. The call is served like a stream with one
request, except that it fails as a whole if a part is refused, and is repeated here if rights have changed.

A request is checked completely before it has any effect. So INVALID_ARGUMENT, RESOURCE_EXHAUSTED, FAILED_PRECONDITION,
and success=false on a member that does not lead, all mean that nothing has changed. Once a write has been proposed, the
response is its result, a status that means *unknown* (UNAVAILABLE, DEADLINE_EXCEEDED), or, if the state machine has
refused the write, UNAUTHENTICATED or RESOURCE_EXHAUSTED.
"""

import threading
from collections.abc import Callable, Sequence
from typing import Any, Final

from raftkv.common.protocol import errors
from raftkv.common.protocol.operations import Operation, Result
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.call import Call, fail_call
from raftkv.common.rpc.errors import RpcError
from raftkv.core.replica.inputs import NotLeader, Unknown
from raftkv.core.state.pauses import join_slowly
from raftkv.core.state.store import Found
from raftkv.core.state.text_commands import is_word
from raftkv.server.api.authenticator import refusal_of
from raftkv.server.api.call_meter import CallMeter
from raftkv.server.api.native import text_form
from raftkv.server.api.native.context import ClientContext
from raftkv.server.api.native.replies import encode_with_keys
from raftkv.server.services.admission.budgets import Reservation, size_of_list
from raftkv.server.services.admission.limits import invalid
from raftkv.server.services.auth.authorize import MAX_ATTEMPTS
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.observation.classify import KINDS, UNKNOWN
from raftkv.server.services.requests.checks import Refusals
from raftkv.server.services.requests.leader_only import Failure
from raftkv.server.services.requests.write_order import SingleWrite
from raftkv.server.waiting import remaining_time
from raftkv.wire import raft_pb2 as wire

PATH: Final = "/RaftNode/ServeClient"
_ONE_FIELD: Final = (
    "a request has exactly one of the fields request, batch, get and keys; request and batch are not empty"
)
_WRITE_UNKNOWN: Final = "whether the write was or will be applied is unknown"
_NO_REQUEST: Final = wire.ServeClientRequest()

type Encode = Callable[[Any], wire.ServeClientReply | bytes]
"""Creates the response from the result of a read. May raise RpcError."""


class UnaryCall:
    """One call of ServeClient (a `Requester`). Its only request has the id 0."""

    is_single = True
    order = SingleWrite()

    def __init__(self, context: ClientContext, call: Call, caller: Caller, request: wire.ServeClientRequest) -> None:
        self.context = context
        self.caller = caller
        self.account = call.account
        self._service = context.server.leader_only
        self._call = call
        self._request = request
        self._attempts = 0
        self._meter = CallMeter(context.server.traffic, call, UNKNOWN)
        self._meter.caller = caller
        self._meter.request_bytes = request.ByteSize()
        self._in_doubt = "nothing was read"
        """Tells the client what a missing response means."""
        self._responded = threading.Lock()
        """The first thread that responds acquires this, and never releases it."""

    def serve(self) -> None:
        """Respond, at once or later."""
        request = self._request
        self._attempts += 1
        # Release the request's memory, which MAX_WAITING_BYTES does not count. The request of an unchecked caller is
        # never repeated, so it is not needed again.
        if self.caller.is_unchecked:
            self._request = _NO_REQUEST
        try:
            if not self.caller.is_unchecked:
                self.caller = self.caller.renewed()
            if bool(request.request) + bool(request.batch) + request.HasField("get") + request.HasField("keys") != 1:
                raise invalid(_ONE_FIELD)
            if request.batch:
                self._write(request.batch)
            elif request.HasField("get"):
                self._get(request.get, lambda value: self._success(values=[] if value is None else [value]))
            elif request.HasField("keys"):
                self._list(request.keys, lambda keys: join_slowly(encode_with_keys(keys, self._success())))
            else:
                self._serve_text(request.request)
        except RpcError as error:
            self.fail(0, error)
        if self.is_waiting() and remaining_time(self._call) is None:
            self.context.expire_later(self)

    def _write(self, batch: bytes) -> None:
        def respond(batch: bytes, _: Refusals, results: Sequence[Result]) -> None:
            self._meter.note_batch(batch, results)
            self._respond(self._with_results(results))

        self._meter.kind = "batch"
        self._in_doubt = _WRITE_UNKNOWN
        self._service.write(self, 0, batch, respond)

    def _serve_text(self, text: str) -> None:
        word, _, rest = text.partition(" ")
        match word.upper():
            case "GET" if rest == text_form.RESERVED_WORD:
                reply = self._redirect(self.context.host.status().leader_id)
                reply.success = bool(reply.leader_id)
                reply.data = reply.leader_address
                self._respond(reply)
            case "GET":
                if not is_word(rest):
                    raise invalid("expected GET key")
                self._get(rest.encode(), lambda value: self._success(text_form.show_value(rest, value)))
            case "KEYS":
                self._list(rest.encode(), lambda keys: self._success(text_form.show_keys(keys)))
            case _:
                self._write_text(text_form.parse_write(text), text)

    def _write_text(self, operation: Operation, text: str) -> None:
        space = self.context.server.space

        def respond(batch: bytes, results: Sequence[Result]) -> None:
            self._meter.note_batch(batch, results)
            [result] = space.explain(results)
            self._respond(self._success(text_form.show_result(operation, result)))

        self._meter.kind = KINDS[operation.code]
        self._meter.key = operation.key
        self._in_doubt = _WRITE_UNKNOWN
        if not self._service.write_text(self, operation, text, respond):
            raise text_form.no_space(space.why_full())

    def _get(self, key: bytes, encode: Encode) -> None:
        def respond(_: Refusals, found: Found) -> None:
            self._reserve(found.size)
            self._respond(encode(found.values()[0]))

        self._meter.kind = "get"
        self._meter.key = key
        self._service.read_keys(self, 0, [key], 0, respond)

    def _list(self, prefix: bytes, encode: Encode) -> None:
        def respond(keys: Sequence[bytes]) -> None:
            self._reserve(size_of_list(keys))
            self._respond(encode(keys))

        self._meter.kind = "keys"
        self._meter.key = prefix
        self._service.list_keys(self, 0, prefix, respond, self.context.run_long)

    # ---- the response ------------------------------------------------------------------------------------------------

    def is_waiting(self) -> bool:
        return not self._responded.locked()

    def expire(self) -> None:
        if self.is_waiting():
            self._respond(
                RpcError(StatusCode.DEADLINE_EXCEEDED, f"no response from a quorum in time; {self._in_doubt}")
            )

    def fail(self, id: int, cause: Failure, is_write: bool = False) -> None:
        if isinstance(cause, NotLeader):
            self._respond(self._redirect(cause.leader_id))
        elif isinstance(cause, Unknown):
            self._respond(RpcError(StatusCode.UNAVAILABLE, f"{cause.reason}; {self._in_doubt}"))
        elif cause.kind is not errors.OLD_AUTH_REVISION or self.caller.is_unchecked or self._attempts == MAX_ATTEMPTS:
            self._respond(cause)
        elif self.is_waiting():
            self.serve()  # rights have changed since the request was checked, and it has had no effect

    def _reserve(self, size: int) -> None:
        """Reserve `size` bytes for the response to a read, before its values are copied."""
        if size:
            self.context.response_budget.reserve(size, self.account)
            Reservation(self._call, size).hold(self.context.response_budget)

    def _respond(self, outcome: wire.ServeClientReply | bytes | RpcError) -> None:
        if not self._responded.acquire(blocking=False):
            return
        if isinstance(outcome, RpcError):
            self._meter.error = outcome.new()
            self._meter.end()
            fail_call(self._call, refusal_of(PATH, outcome))
        else:
            data = outcome if isinstance(outcome, bytes) else outcome.SerializeToString()
            self._meter.response_bytes = len(data)
            self._meter.end()
            self._call.respond(data)

    def _success(
        self, data: str = "", results: Sequence[wire.OperationResult] = (), values: Sequence[bytes] = ()
    ) -> wire.ServeClientReply:
        me = self.context.host.membership.me
        address = self.context.server.profiles.client_address(me)
        return wire.ServeClientReply(
            success=True, data=data, leader_id=me, leader_address=address, results=results, values=values
        )

    def _with_results(self, results: Sequence[Result]) -> wire.ServeClientReply:
        values = [each.response if isinstance(each.response, bytes) else b"" for each in results]
        if size := sum(map(len, values)):
            self.context.response_budget.charge(size, 0, self.account)
            Reservation(self._call, size).hold(self.context.response_budget)
        pairs = zip(results, values, strict=True)
        return self._success(
            results=[wire.OperationResult(status=r.status, value=r.value, response=v) for r, v in pairs]
        )

    def _redirect(self, leader_id: int) -> wire.ServeClientReply:
        """The response if this member does not lead: nothing has been done. `leader_id` is 0 if none is known."""
        address = self.context.server.profiles.client_address(leader_id)
        return wire.ServeClientReply(success=False, leader_id=leader_id, leader_address=address)
