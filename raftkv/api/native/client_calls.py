"""Answers the RPC ServeClient, in which a client sends one request and gets one answer.

A request is checked completely before it has any effect. So INVALID_ARGUMENT, RESOURCE_EXHAUSTED, FAILED_PRECONDITION,
and success=false on a member that does not lead, all mean that nothing has changed. Once a write has been proposed, the
answer is its result, a status that means *unknown* (UNAVAILABLE, DEADLINE_EXCEEDED), or, if the state machine has
refused the write, UNAUTHENTICATED or RESOURCE_EXHAUSTED.

No thread waits for a result: the replica passes it to `_WaitingCall.answer`, which sends the reply.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple, Protocol

from raftkv.api.native.budgets import size_of_list
from raftkv.api.native.context import ClientContext
from raftkv.api.native.increments import refused_increments
from raftkv.protocol.errors import ERRORS, RequestError
from raftkv.protocol.operations import OUTDATED, Code, Operation, Result, Status, codes_of, encode_operations
from raftkv.raft.types import EntryKind, Proposal
from raftkv.replica.inputs import Applied, NotLeader, Outcome, Query, Refused, Served, Unknown, Write
from raftkv.rpc import StatusCode
from raftkv.rpc.call import Call, Refusal
from raftkv.rpc.sockets.accounts import Account
from raftkv.server import text_form
from raftkv.server.access.revision import CHECKED
from raftkv.server.host import remaining_time
from raftkv.server.limits import invalid
from raftkv.state.auth.checked_batch import batch_with_increments, checked_batch
from raftkv.state.machine import StateMachine
from raftkv.state.store import Found, keys_with_prefix
from raftkv.wire import raft_pb2 as wire


class Response(Protocol):
    """Answers a call. Any thread may call the methods, and they never block."""

    account: Account

    def reserve(self, size: int) -> None:
        """Reserve memory for `size` bytes before they are copied for the answer. Raises Refusal if there is no room."""

    def respond(self, outcome: wire.ServeClientReply | Refusal) -> None:
        """Send the answer. Called once."""


class _NewCall(NamedTuple):
    """A call that has not been passed to the replica yet."""

    response: Response
    has_deadline: bool


Finish = Callable[[Any], wire.ServeClientReply]
"""Creates the reply from the results of a write or a read. May raise Refusal."""

_FAILED: Final = Status.FAILED  # a constant, because reading a member of an Enum calls a function
_WRITE_UNKNOWN: Final = "whether the write was or will be applied is unknown"
_NOTHING_READ: Final = "nothing was read"


class ClientCalls:
    def __init__(self, context: ClientContext) -> None:
        self.context = context
        self._host = context.host
        self._limits = context.limits

    def serve(self, request: wire.ServeClientRequest, call: Call, response: Response) -> None:
        """Begin to process a request. Either raises Refusal, or passes the answer to `response`, at once or later."""
        forms = [bool(request.request), bool(request.batch), request.HasField("get"), request.HasField("keys")]
        if sum(forms) != 1:
            raise invalid(
                "a request has exactly one of the fields request, batch, get and keys; request and batch are not empty"
            )
        new = _NewCall(response, has_deadline=remaining_time(call) is not None)
        if request.batch:
            self._serve_batch(request.batch, new)
        elif request.HasField("get"):
            self._read_key(request.get, new, lambda value: self._done(values=[] if value is None else [value]))
        elif request.HasField("keys"):
            self._list_keys(request.keys, new, lambda keys: self._done(values=keys))
        else:
            self._serve_text(request.request, new)

    def _serve_batch(self, data: bytes, call: _NewCall) -> None:
        for reason in self._limits.check_batch(data).values():
            raise invalid(reason)
        revision = CHECKED.revision
        if Code.INCREMENT not in codes_of(data):
            proposal = checked_batch(data, revision) if revision else Proposal(EntryKind.BATCH, data)
        elif refused_increments(data, self._host):
            raise Refusal(StatusCode.FAILED_PRECONDITION, OUTDATED)
        else:
            proposal = batch_with_increments(data, revision)
        self._write(proposal, call, self._show_results)

    def _show_results(self, results: Sequence[Result]) -> wire.ServeClientReply:
        return self._done(results=[wire.OperationResult(status=r.status, value=r.value) for r in results])

    def _serve_text(self, text: str, call: _NewCall) -> None:
        match text_form.parse_request(text):
            case Operation() as operation:
                self._write_text(text, operation, call)
            case text_form.Get(text_form.RESERVED_WORD):
                reply = self.redirect(self._host.status().leader_id)
                reply.success, reply.data = bool(reply.leader_id), reply.leader_address
                call.response.respond(reply)
            case text_form.Get(key):
                self._read_key(key.encode(), call, lambda value: self._done(data=text_form.show_value(key, value)))
            case text_form.Keys(prefix):
                self._list_keys(prefix.encode(), call, lambda keys: self._done(data=text_form.show_keys(keys)))

    def _write_text(self, text: str, operation: Operation, call: _NewCall) -> None:
        self._limits.check_operation(operation)
        # A text write that would fail for lack of space need not be proposed. A batch must be: it may belong to a
        # session, and all members store the results of a session's writes, even refusals.
        if self._host.lacks_room_for(operation):
            raise text_form.no_space()
        if CHECKED.revision:
            proposal = checked_batch(encode_operations([operation], 0, 0), CHECKED.revision)
        else:
            proposal = Proposal(EntryKind.TEXT, text.encode())
        self._write(proposal, call, lambda results: self._done(data=text_form.show_result(operation, results[0])))

    # ---- through the replica -----------------------------------------------------------------------------------------

    def _write(self, proposal: Proposal, call: _NewCall, finish: Finish) -> None:
        self._host.enqueue(Write(proposal, self._wait(len(proposal.payload), call, finish, _WRITE_UNKNOWN)))

    def _read_key(self, key: bytes, call: _NewCall, finish: Finish) -> None:
        def finish_found(found: Found) -> wire.ServeClientReply:
            call.response.reserve(found.size)
            return finish(found.values()[0])

        self._limits.check_key(key)
        found = self._host.read_under_lease([key])
        if found is not None:
            call.response.respond(finish_found(found))
        else:
            self._query(lambda machine: machine.find_each([key]), call, finish_found)

    def _list_keys(self, prefix: bytes, call: _NewCall, finish: Finish) -> None:
        def finish_all(all_keys: Sequence[bytes]) -> wire.ServeClientReply:
            keys = keys_with_prefix(all_keys, prefix)
            call.response.reserve(size_of_list(keys))
            return finish(keys)

        # A background thread filters and sorts the keys, without the replica's lock. With many keys and clients, the
        # lock would otherwise be held for too long.
        self._query(StateMachine.all_keys, call, finish_all, in_background=True)

    def _query(
        self, read: Callable[[StateMachine], Any], call: _NewCall, finish: Finish, in_background: bool = False
    ) -> None:
        self._host.enqueue(Query(read, self._wait(0, call, finish, _NOTHING_READ, in_background)))

    def _wait(
        self, payload_bytes: int, call: _NewCall, finish: Finish, unanswered: str, in_background: bool = False
    ) -> _WaitingCall:
        size = self.context.requests.reserve(payload_bytes, call.response.account)
        waiting = _WaitingCall(self, self.context, size, call.response, finish, unanswered, in_background)
        if not call.has_deadline:
            self.context.expire_later(waiting)
        return waiting

    # ---- replies -----------------------------------------------------------------------------------------------------

    def _done(
        self, data: str = "", results: Sequence[wire.OperationResult] = (), values: Sequence[bytes] = ()
    ) -> wire.ServeClientReply:
        membership = self._host.membership
        return wire.ServeClientReply(
            success=True,
            data=data,
            leader_id=membership.me,
            leader_address=membership.addresses[membership.me],
            results=results,
            values=values,
        )

    def redirect(self, leader_id: int) -> wire.ServeClientReply:
        """The reply if this member does not lead: nothing has been done. `leader_id` is 0 if no leader is known."""
        address = self._host.membership.address_of(leader_id)
        return wire.ServeClientReply(success=False, leader_id=leader_id, leader_address=address)


class _WaitingCall:
    """A call that waits for the replica's answer; implements `inputs.Caller`. Its bytes are reserved until the replica
    has answered, even if the call has timed out earlier."""

    __slots__ = (
        "_account",
        "_answered",
        "_calls",
        "_context",
        "_finish",
        "_in_background",
        "_is_checked",
        "_respond",
        "_size",
        "_unanswered",
    )

    def __init__(
        self,
        calls: ClientCalls,
        context: ClientContext,
        size: int,
        response: Response,
        finish: Finish,
        unanswered: str,
        in_background: bool,
    ) -> None:
        """`size` is the number of reserved bytes. `unanswered` tells the client what a missing answer means."""
        self._calls = calls
        self._context = context
        self._size = size
        self._respond = response.respond
        self._account = response.account
        self._finish = finish
        self._unanswered = unanswered
        self._in_background = in_background
        self._is_checked = CHECKED.revision > 0
        self._answered = threading.Lock()
        """The first thread that answers acquires this, and never releases it."""

    def is_waiting(self) -> bool:
        return not self._answered.locked()

    def answer(self, outcome: Outcome) -> None:
        if self._in_background:
            self._context.run_in_background(lambda: self._answer(outcome))
        else:
            self._answer(outcome)

    def _answer(self, outcome: Outcome) -> None:
        self._context.requests.release(self._size, self._account)
        if self._answered.acquire(blocking=False):
            self._respond(self._reply_to(outcome))

    def expire(self) -> None:
        """Answer that the call has timed out, unless it has been answered."""
        if self._answered.acquire(blocking=False):
            details = f"no answer from a quorum in time; {self._unanswered}"
            self._respond(Refusal(StatusCode.DEADLINE_EXCEEDED, details))

    def _reply_to(self, outcome: Outcome) -> wire.ServeClientReply | Refusal:
        if isinstance(outcome, Unknown):
            return Refusal(StatusCode.UNAVAILABLE, f"{outcome.reason}; {self._unanswered}")
        if isinstance(outcome, NotLeader):
            return self._calls.redirect(outcome.leader_id)
        assert not isinstance(outcome, Refused), "only changes of the configuration are refused"
        if isinstance(outcome, Served) and not self._is_checked and self._context.callers.state.auth.enabled:
            # Authentication was enabled after the call had begun.
            return Refusal(StatusCode.UNAUTHENTICATED, RequestError.USER_EMPTY.text)
        if (
            isinstance(outcome, Applied)
            and outcome.results[0].status is _FAILED
            # Check that all writes were refused: UNAUTHENTICATED means that nothing has been done. A batch may be
            # refused in part: revoking a lease deletes its keys, and fails if these have changed since the check of the
            # caller's rights.
            and outcome.results.count(outcome.results[0]) == len(outcome.results)
        ):
            error = ERRORS[outcome.results[0].value]
            if error in (RequestError.OLD_AUTH_REVISION, RequestError.USER_EMPTY):
                return Refusal(StatusCode.UNAUTHENTICATED, error.text)
        try:
            return self._finish(outcome.results if isinstance(outcome, Applied) else outcome.value)
        except Refusal as refusal:
            return refusal
