"""Processes the leader's answers. Each call in the answered message has succeeded, has failed, or is sent again.

The pipeline holds its lock while it calls these methods. It finishes the returned calls after it has released the lock.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence, Set
from typing import Any, Final

from raftkv.client.errors import Error, NotApplied
from raftkv.client.pipeline.calls import ENDED, IN_FLIGHT, INCREMENT, KEYS, PUT, Call, RequestOutcome
from raftkv.client.pipeline.connection import Connection, Message
from raftkv.client.pipeline.outbox import Outbox
from raftkv.client.search import Backoff, Search
from raftkv.protocol.errors import ERRORS, RequestError
from raftkv.protocol.operations import ASK_AGAIN, CHANGED, DENIED, FOUND, NO_SPACE_TEXT, OUTDATED, REFUSED, Status
from raftkv.rpc import StatusCode
from raftkv.wire.raft_pb2 import ClientReply, OperationResult

Finished = list[tuple[Call, Any]]
"""Calls that have ended, each with its answer or its Error."""

_INVALID, _EXHAUSTED, _ELSEWHERE, _DENIED, _TOKEN_ENDED = (
    code.value[0]
    for code in (
        StatusCode.INVALID_ARGUMENT,
        StatusCode.RESOURCE_EXHAUSTED,
        StatusCode.FAILED_PRECONDITION,
        StatusCode.PERMISSION_DENIED,
        StatusCode.UNAUTHENTICATED,
    )
)
"""Statuses of a refused message. The third one usually means that the member does not lead."""
_NOTHING_DONE: Final = (_INVALID, _EXHAUSTED, _ELSEWHERE, _DENIED, _TOKEN_ENDED)
"""With these statuses, the message had no effect."""
_TOO_MANY_BYTES: Final = "bytes; at most"
"""This part of the error text distinguishes a batch with too many bytes from one with too many operations."""
_UNKNOWN_CODE: Final = "of the batch is unknown"
"""Part of the text with which a leader of an earlier version refuses a batch that has an increment."""
# Plain ints, because a comparison with a member of an Enum takes three times as long.
_DONE: Final = int(Status.DONE)
_NOT_DONE: Final = int(Status.NOT_DONE)
_CODE_NAMES: Final = {code.value[0]: code.name for code in StatusCode}

_REASONS: Final = {
    Status.MALFORMED: ("INTERNAL", "the state machine could not decode the operation"),
    Status.SESSION_UNKNOWN: ("ABORTED", "the session has expired"),
    Status.SEQUENCE_STALE: ("ABORTED", "the session no longer has the result of the operation"),
}


_RIGHTS_CHANGED: Final = (RequestError.OLD_AUTH_REVISION.number, RequestError.USER_EMPTY.number)
"""Errors of writes that the leader allowed, but the state machine refused: meanwhile authentication was enabled, a user
lost a right, or the lease to revoke got other keys, which the user may have no right to delete."""
_OVERTAKEN: Final = "users or roles had just changed, and the client did not retry: a retry could undo its later writes"


def plain(text: str) -> str:
    """Remove the names of etcd's components from an error text."""
    return text.replace("etcdserver: ", "").replace("mvcc: ", "")


def _refused(call: Call, connection: Connection, reason: str) -> Error:
    """Return the error of an operation that the leader has refused."""
    code = "PERMISSION_DENIED" if reason.startswith(DENIED) else "INVALID_ARGUMENT"
    if reason == OUTDATED:
        code = "FAILED_PRECONDITION"
    return call.error(code, f"{connection.leader.address}: {reason}")


def _with_outcomes(finished: Finished, results: Mapping[Call, OperationResult]) -> Finished:
    """Replace the answers to requests of etcd's API by a RequestOutcome, and those to increments by the number; or
    by an Error."""

    def answer_of(call: Call, answer: Any) -> Any:
        if call.code < PUT or isinstance(answer, Error):
            return answer
        result = results[call]
        if answer is None:
            # Status.FAILED. No earlier attempt had an effect either, else the session would have repeated its result.
            error = ERRORS.get(result.value)
            call.in_doubt = False
            if error is None:  # clients may be upgraded after the nodes
                return call.error("UNKNOWN", f"error {result.value}, which this client is too old to know")
            return call.error(_CODE_NAMES[error.status], plain(error.text))
        if call.code == INCREMENT:
            number = result.value
            return number - (1 << 64) if number >> 63 else number
        revision = (result.value & ~CHANGED) + 1
        return RequestOutcome(answer, revision, result.value >= CHANGED, result.response)

    return [(call, answer_of(call, answer)) for call, answer in finished]


def _response(call: Call, reply: ClientReply) -> bytes | Error:
    """Return the response of a method of etcd's API, or its error."""
    [result] = reply.results or [OperationResult(status=StatusCode.UNIMPLEMENTED.value[0])]
    if result.status:
        call.in_doubt = False
        return call.error(_CODE_NAMES[result.status], plain(reply.details))
    return result.response


def _calls_with_old_rights(calls: Sequence[Call], reply: ClientReply) -> set[Call]:
    """The calls that the state machine has refused with an error in `_RIGHTS_CHANGED`."""
    outcomes = zip(calls, reply.statuses, reply.results, strict=False)
    return {call for call, status, result in outcomes if status == Status.FAILED and result.value in _RIGHTS_CHANGED}


def _has_increment(message: Message) -> bool:
    return any(call.code == INCREMENT for call in message.calls)


class Attempts:
    """Stores whether the last attempt to send calls failed, and when the next one may begin."""

    def __init__(self) -> None:
        self.failure: tuple[str, str] | None = None
        """If the last attempt failed, the name of a gRPC status and the reason."""
        self.not_before = 0.0
        """When the next attempt may begin (time.monotonic)."""
        self._backoff: Backoff | None = None

    def failed(self, code: str, text: str) -> None:
        self.failure = code, text
        self._backoff, self.not_before = pause(self._backoff)

    def succeeded(self) -> None:
        self.failure = self._backoff = None


def pause(backoff: Backoff | None) -> tuple[Backoff, float]:
    """Begin the pause after a failure. Returns the `Backoff` to pass in at the next failure, and the time when the
    pause ends (time.monotonic). `backoff` is None at the first failure in a row."""
    backoff = backoff or Backoff()
    return backoff, time.monotonic() + backoff.next_seconds()


class Answers:
    def __init__(self, outbox: Outbox, search: Search, attempts: Attempts) -> None:
        self._outbox = outbox
        self._search = search
        self._attempts = attempts

    def handle(self, connection: Connection, message: Message, reply: ClientReply) -> Finished:
        """Process an answer. Returns the calls that have ended. The others are in the outbox again."""
        finished: Finished = []
        try:
            if reply.code:
                return self._handle_refusal(connection, message, reply)
            if not message.is_answered_by(reply):
                return self._handle_malformed(connection, message)
            if not message.calls:
                return self._handle_new_session(reply.session)
            if message.is_write:
                return self._handle_writes(connection, message, reply, finished)
            return self._handle_reads(connection, message.calls, reply, finished)
        except BaseException:
            # The pipeline will start anew, and fail all calls in flight. Add this message's calls to those, or they
            # would never end.
            for call, _ in finished:
                call.state = IN_FLIGHT
            connection.add(message)
            raise

    def _handle_new_session(self, session: int) -> Finished:
        """Begin a new session. Writes that may have been applied in the old session fail, since their outcome is
        unknown."""
        lost = self._outbox.begin_session(session)
        return [(call, call.error(*_REASONS[Status.SESSION_UNKNOWN])) for call in lost]

    def _handle_writes(
        self, connection: Connection, message: Message, reply: ClientReply, finished: Finished
    ) -> Finished:
        again: list[Call] = []
        is_expired = False
        is_too_far = Status.TOO_MANY_UNANSWERED in reply.statuses
        reasons = iter(reply.refused)
        outdated = _calls_with_old_rights(message.calls, reply) if Status.FAILED in reply.statuses else set()
        overtaken = self._find_overtaken(message.calls, outdated) if outdated else outdated
        for call, status in zip(message.calls, reply.statuses, strict=True):
            reason = next(reasons) if status == REFUSED else ""
            if call.state is ENDED:
                continue
            if status <= _NOT_DONE:
                finished.append((call, status == _DONE))
            elif status == REFUSED:
                finished.append((call, _refused(call, connection, reason)))
                self._outbox.give_up(call)  # later writes wait as long as an earlier attempt might still be applied
            elif call in overtaken:
                call.in_doubt = False
                finished.append((call, call.error("ABORTED", _OVERTAKEN)))
            elif call in outdated:
                # The session would answer a repetition of the write with this stored result, so send the write again in
                # a new session.
                call.in_doubt = False
                is_expired = is_expired or call.session == self._outbox.session
                again.append(call)
                continue
            elif status == Status.FAILED:
                finished.append((call, None))
            elif status == Status.NO_SPACE:
                # The write had no effect, even if an earlier attempt is in doubt: if that had been applied, the session
                # would have its result.
                finished.append((call, NotApplied(f"{NO_SPACE_TEXT}; the write was not applied", "RESOURCE_EXHAUSTED")))
            elif status == Status.TOO_MANY_UNANSWERED:
                again.append(call)
                continue
            elif status == Status.SESSION_UNKNOWN and not call.in_doubt:
                is_expired = is_expired or call.session == self._outbox.session
                again.append(call)
                continue
            else:
                is_expired = is_expired or (status == Status.SESSION_UNKNOWN and call.session == self._outbox.session)
                call.in_doubt = call.in_doubt or status != Status.MALFORMED
                finished.append((call, call.error(*_REASONS[Status(status)])))
            call.state = ENDED
        if reply.results:
            finished = _with_outcomes(finished, dict(zip(message.calls, reply.results, strict=True)))
        if is_too_far:
            first = message.calls[reply.statuses.index(Status.TOO_MANY_UNANSWERED)]
            self._outbox.max_unanswered = max(1, first.sequence - message.mark)
        else:
            connection.proven = max(connection.proven, message.reach)
        if is_expired:
            self._outbox.session = 0
            self._attempts.failed(*_REASONS[Status.SESSION_UNKNOWN])
        elif self._attempts.failure is not None:
            self._attempts.succeeded()
        if again or outdated:
            # Later calls must not be sent before those in `again`. And once the server has refused the calls in
            # `outdated`, it accepts no more writes on this stream.
            connection.is_draining = True
            self._outbox.send_again(again)
        return finished

    def _find_overtaken(self, calls: Sequence[Call], outdated: Set[Call]) -> set[Call]:
        """Return those of the `outdated` calls that must not be sent again, because a later write of this client may
        have been applied. Usually there is none: once the server has refused a write for old rights, it applies no
        later write of the stream. But if the answer with that refusal was lost, the client has sent the writes again,
        and the leader has allowed them under the new rights. So the later ones are applied, while the session only
        repeats the stored refusal."""
        applied = max((call.sequence for call in calls if call not in outdated), default=0)
        if calls[-1].sequence + 1 < self._outbox.next_sequence:  # a later message has been sent
            applied = self._outbox.next_sequence
        return {call for call in outdated if call.in_doubt and call.sequence < applied}

    def _handle_reads(
        self, connection: Connection, calls: list[Call], reply: ClientReply, finished: Finished
    ) -> Finished:
        if self._attempts.failure is not None:
            self._attempts.succeeded()
        connection.reads_backoff, connection.reads_not_before = None, 0.0
        again: list[Call] = []
        values = iter(reply.values)
        if calls[0].code <= KEYS:
            if calls[0].state is not ENDED:
                finished.append((calls[0], list(values) if calls[0].code == KEYS else _response(calls[0], reply)))
                calls[0].state = ENDED
            return finished
        reasons = iter(reply.refused)
        for call, found in zip(calls, reply.found, strict=True):
            answer: Any = next(values) if found == FOUND else None
            if found == REFUSED:
                answer = _refused(call, connection, next(reasons))
            if call.state is ENDED:
                continue
            if found == ASK_AGAIN:
                again.append(call)
            else:
                finished.append((call, answer))
                call.state = ENDED
        if again:
            self._outbox.send_again(again)
        return finished

    def _handle_refusal(self, connection: Connection, message: Message, reply: ClientReply) -> Finished:
        """Process an error: the leader has refused the message, or does not know whether it was applied."""
        live = [call for call in message.calls if call.state is not ENDED]
        failure = (_CODE_NAMES.get(reply.code, "UNKNOWN"), f"{connection.leader.address}: {reply.details}")
        if reply.code == _INVALID and _UNKNOWN_CODE in reply.details and _has_increment(message):
            return self._fail_increments(connection, live)
        if reply.code in (_INVALID, _DENIED) and len(message.calls) == 1:
            connection.is_draining = connection.is_draining or message.is_write
            return self._fail_all(message, *failure)
        if reply.code in (_EXHAUSTED, _DENIED) and not message.is_write:
            # Usually the leader has no room for the request or its answer. This does not affect writes and their order,
            # so the stream goes on.
            self._attempts.failure = failure
            self._outbox.send_again(live)
            connection.reads_backoff, connection.reads_not_before = pause(connection.reads_backoff)
            return []
        if reply.code == _INVALID and message.calls:
            if _TOO_MANY_BYTES in reply.details:
                self._outbox.max_bytes = message.size // 2
            else:
                self._outbox.max_calls = len(message.calls) // 2
        elif not connection.is_draining:  # only the first failure on a stream counts
            self._attempts.failed(*failure)
            if reply.code != _EXHAUSTED:
                self._search.suspect(connection.leader)
        if reply.code not in _NOTHING_DONE:
            for call in live:
                call.in_doubt = True
        connection.is_draining = True
        self._outbox.send_again(live)
        return []

    def _fail_increments(self, connection: Connection, calls: list[Call]) -> Finished:
        """A leader of an earlier version has refused these writes. Send them again without the increments."""
        connection.is_draining = True
        self._outbox.send_again([call for call in calls if call.code != INCREMENT])
        increments = Message([call for call in calls if call.code == INCREMENT], is_write=True)
        return self._fail_all(increments, "FAILED_PRECONDITION", f"{connection.leader.address}: {OUTDATED}")

    def _handle_malformed(self, connection: Connection, message: Message) -> Finished:
        """Fail the calls of a message whose answer does not match it."""
        text = f"{connection.leader.address}: the answer can't be understood: is the server of another version?"
        self._attempts.failed("INTERNAL", text)
        connection.is_draining = True
        for call in message.calls:
            call.in_doubt = True
        return self._fail_all(message, "INTERNAL", text)

    def drop_largest(self, connection: Connection, text: str) -> Finished:
        """The server has refused a message because of its size, and ended the stream. Make later messages smaller, or
        fail the call if it was the only one in the message. Returns the calls that fail."""
        id, message = max(connection.in_flight.items(), key=lambda item: item[1].size)
        if len(message.calls) > 1:
            self._outbox.max_bytes = message.size // 2
            return []
        del connection.in_flight[id]
        return self._fail_all(message, "INVALID_ARGUMENT", text)

    def _fail_all(self, message: Message, code: str, text: str) -> Finished:
        live = [call for call in message.calls if call.state is not ENDED]
        for call in live:
            self._outbox.give_up(call)
        return [(call, call.error(code, text)) for call in live]
