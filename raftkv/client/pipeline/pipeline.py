"""Sends a client's calls to the leader, and finishes each of them once.

Calls wait in two queues, writes and reads (outbox.py). They are sent as messages on one stream to the leader. Only a
few messages are in flight at once (connection.py); calls submitted meanwhile share the next one. So messages grow with
the load, and no call waits for a timer. A message with writes is a batch: one entry of the log.

Two threads do this, and share a lock that no caller takes (worker.py). The client's thread sends calls that were
submitted while no message was in flight, ends calls at their deadlines, and checks the connection. The stream's thread
receives the answers, finishes the calls, and sends the calls that wait. While no message is in flight, a caller's
thread may also send its own call (sender.py).

Order. Writes are numbered, sent and proposed in the order of their submission. Once the server has refused a message
with writes, it accepts no more writes on that stream. When a stream ends, its unanswered calls go back to the front of
the queue. So the writes of one client are applied in the order in which they were submitted. A read sees every write
that was answered before the read was submitted.

Exactly once (dissertation, 6.3). A write keeps its sequence number through all attempts in a session, and the state
machine applies each number only once. outbox.py explains what happens to writes that are given up. If the session has
expired, the servers refuse its writes, and no longer know whether an earlier attempt was applied. If no earlier attempt
can have reached the log, the write is sent again in a new session; otherwise its outcome is unknown.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Any, Final

from google.protobuf.message import DecodeError

from raftkv.client.cluster import Cluster
from raftkv.client.errors import Error
from raftkv.client.pipeline.answers import Answers, Attempts, Finished
from raftkv.client.pipeline.calls import ENDED, IN_FLIGHT, Call
from raftkv.client.pipeline.connection import Connection, Message
from raftkv.client.pipeline.outbox import Outbox
from raftkv.client.pipeline.sender import Sender
from raftkv.client.search import SHORTEST_ATTEMPT_S, gave_up
from raftkv.client.threads import new_queue
from raftkv.client.worker import NEVER
from raftkv.protocol.operations import Code, encode_operations
from raftkv.rpc import StatusCode
from raftkv.rpc.effect import NoEffect
from raftkv.wire.raft_pb2 import ClientReply, ClientRequest

METHOD: Final = "/RaftNode/ServeClientStream"

_SLOW_S: Final = 0.3
"""If an answer takes longer, the client asks whether another member leads."""
_MEMBERS_INTERVAL_S: Final = 3.0
"""How often a busy client asks for the list of members, since all of them may be replaced over time."""
_TICK_S: Final = 0.02
"""How often the client's thread checks the calls while there are any."""
_KEEP_POLLING_S: Final = 1.0
"""How long the client's thread continues these checks after the last call. Until they end, a caller can send a new call
itself, without waking this thread."""
_CLOSE_S: Final = 0.5
"""How long closing the session may take."""

_TOO_LARGE: Final = "larger than max"
"""Part of gRPC's error text for a message that is larger than the server accepts."""


class Pipeline:
    def __init__(self, cluster: Cluster, delivered: Callable[[], None] | None = None) -> None:
        """`delivered` is called each time a thread has finished a group of calls, by that thread."""
        self.worker, self._search, self._timeout = cluster.worker, cluster.search, cluster.timeout
        self._access = cluster.access
        self._delivered = delivered
        self._outbox = Outbox()
        self.sender = Sender(self._outbox, self.worker.wake)
        self.deferred: deque[Any] | None = None
        """If set, calls of etcd's API wait here until all members support them (store.py), and an `AsyncClient`
        adds its other writes behind them."""
        self._attempts = Attempts()
        self._answers = Answers(self._outbox, self._search, self._attempts)
        self._next_check = 0.0
        """When the client's thread next checks the calls and the connection."""
        self._last_busy = 0.0
        """When the client's thread last found any calls."""
        self._given_up: list[Call] = []
        """Calls whose callers no longer wait."""
        self._closes_at = NEVER
        """When the client closes, even if its session is still open then. `NEVER` until closing begins."""
        self._closes_when_idle = False
        self.worker.steps.append(self._step)
        self.worker.failed = self._start_anew

    # ---- what callers do: from any thread, at any moment -------------------------------------------------------------

    def submit(self, call: Call) -> None:
        """Add the call to the queue. The caller has to call `Sender.send` or `Sender.notify` next. Another thread
        finishes the call. Raises NotApplied."""
        refusal = self.worker.refusal()
        if refusal is not None:
            raise call.error(*refusal)
        no_room = self._outbox.add(call)
        if no_room:
            raise call.error("RESOURCE_EXHAUSTED", no_room)
        if not self.sender.is_polling:
            try:
                self.worker.wake()
            except RuntimeError as error:  # the system cannot start a thread
                if call.claim():
                    raise call.error("RESOURCE_EXHAUSTED", str(error)) from None
        if self.worker.is_closed and call.claim():  # closed meanwhile: no thread reads the queues any more
            raise call.error("CANCELLED", "the client is closed")

    def watch_deadline(self, call: Call) -> None:
        """End the call at its deadline, even if calls that were submitted before it have later deadlines. Call this
        after `submit`, and only for few calls: the client's thread goes through all of them each time it checks the
        deadlines."""
        self._outbox.urgent.append(call)

    def give_up(self, call: Call) -> bool:
        """Stop waiting for the call. If this returns True, the call has no effect, unless the caller's own thread has
        sent it (`Sender.send` returned True)."""
        if call.claim():
            return True
        self._given_up.append(call)
        self.worker.wake()
        return False

    def calls_in_flight(self) -> list[Call]:
        """The calls that have not ended. Empty if no thread is left to end them, or if the calling thread is one of the
        client's own: it would wait for itself."""
        worker, found = self.worker, new_queue()
        if worker.refusal() is None and worker.is_used and not worker.is_own_thread():
            with suppress(RuntimeError):  # the system cannot start a thread
                worker.post(lambda: found.put(self._unfinished()))
                return worker.wait(found, time.monotonic() + _CLOSE_S) or []
        return []

    def close(self) -> None:
        """Close the session if there are no calls and the cluster answers quickly. Fail all calls, and close the
        connection."""
        if self.worker.refusal() is None and self.worker.is_used:
            with suppress(RuntimeError):  # the system cannot start a thread, so there is nothing to close
                self.worker.post(self._begin_closing)
            if not self.worker.is_own_thread():
                self.worker.wait(new_queue(), time.monotonic() + 2 * _CLOSE_S)
        self.worker.is_closed = True

    def close_when_idle(self) -> bool:
        """Close the client after its last call, because the program no longer references it. Returns whether it was
        open."""
        is_open = self.worker.refusal() is None and self.worker.is_used
        if is_open:
            self._closes_when_idle = True
            self.worker.wake()
        return is_open

    # ---- the client's thread -----------------------------------------------------------------------------------------

    def _step(self) -> float:
        """Send waiting calls; when it is time, also check deadlines and the connection. Returns when to call this
        again."""
        finished: Finished = []
        with self.worker.lock:
            now = time.monotonic()
            is_time = now >= min(self._next_check, self._closes_at) or not self.sender.is_polling
            if is_time or self.sender.connection is None or self._given_up or self._closes_when_idle:
                finished = self._check_all(now)
            self.sender.send_waiting()
        if finished:
            self._deliver(finished)
        while self._outbox.cancelled:
            self._outbox.cancelled.popleft().drop()
        return self._next_check

    def _check_all(self, now: float) -> Finished:
        """Check deadlines and the connection. The caller holds the lock. Returns the calls that have timed out, or all
        calls if the client closes."""
        while self._given_up:
            call = self._given_up.pop()
            if call.state is not ENDED:
                self._end(call)
        is_free, connection = self.sender.revoke_permit(), self.sender.connection
        if connection is not None and connection.may_be_locked:
            self._drop_connection(connection)
        elif not is_free:
            self._next_check = now + _TICK_S / 2
            return []
        # Set this before the checks, so that a caller that submits a call during the checks wakes this thread.
        self.sender.is_polling = False
        finished, deadline = self._end_late_calls(now)
        if now >= self._closes_at:
            return finished + self._finish_closing()
        if deadline != NEVER:
            self._last_busy = now
        elif self._closes_when_idle and self._closes_at == NEVER:
            self.worker.post(self._begin_closing)
        self.sender.is_polling = now < self._last_busy + _KEEP_POLLING_S
        self._next_check = min(deadline, self._closes_at, now + _TICK_S if self.sender.is_polling else NEVER)
        connection = self.sender.connection
        if connection is not None:
            self._check_connection(connection, now)
        elif deadline == NEVER:
            self._search.reset()
        else:
            self._next_check = min(self._next_check, self._connect(now))
        return finished

    def _end_late_calls(self, now: float) -> tuple[Finished, float]:
        """End the calls that have timed out; all calls if the members refuse this client. Returns them and the next
        deadline."""
        finished: Finished = []
        if self.sender.connection is None and self._search.is_refused():
            now = NEVER
        if self._next_deadline() <= now:
            for call in self._all_calls():
                if call.deadline <= now and call.state is not ENDED and self._outbox.claim(call):
                    finished.append((call, self._end(call)))
        deadline = self._next_deadline()
        if deadline == NEVER:
            self._outbox.large.clear()  # no call waits, but this may still count a call whose `submit` was interrupted
        return finished, deadline

    def _connect(self, now: float) -> float:
        """Open a stream to the leader, or search for the leader. Returns when to call this again."""
        if now < self._attempts.not_before:
            return self._attempts.not_before
        if self._attempts.failure is not None and not self._outbox.has_time_until(now + SHORTEST_ATTEMPT_S):
            return NEVER
        leader = self._search.trusted()
        if leader is None:
            return self._search.poll()
        connection = self.sender.connection = Connection(leader)
        connection.stream = self._access.open(
            leader.address,
            METHOD,
            partial(self._received, connection),
            partial(self._ended, connection),
        )
        return NEVER

    def _check_connection(self, connection: Connection, now: float) -> None:
        """If the answer to a message takes long, ask whether another member leads by now. Close the connection if one
        does, or if the message is not answered within the timeout. Also ask for the list of members regularly."""
        oldest = next(iter(connection.in_flight.values()), None)
        waits_for = 0.0 if oldest is None else now - oldest.sent_at
        if waits_for > _SLOW_S or now - self._search.asked_at > _MEMBERS_INTERVAL_S:
            self._search.poll()
        if waits_for > _SLOW_S:
            text = f"{connection.leader.address}: no answer"
            if self._search.leader not in (None, connection.leader):
                self._attempts.failure = "ABORTED", f"{text}, and another member leads now"
                self._drop_connection(connection)
            elif waits_for > self._timeout:
                self._attempts.failure = "DEADLINE_EXCEEDED", f"{text} in time"
                self._drop_connection(connection)

    def _next_deadline(self) -> float:
        """The earliest deadline of all calls. In each queue and message, the oldest call has the earliest deadline.
        Only urgent calls (`watch_deadline`) may have earlier ones, so the outbox also keeps them in a separate list."""
        connection = self.sender.connection
        oldest = chain(self._outbox.oldest_calls(), connection.oldest_calls() if connection else ())
        return min((call.deadline for call in oldest), default=NEVER)

    def _all_calls(self) -> Iterable[Call]:
        return chain(self.sender.connection.calls() if self.sender.connection else (), self._outbox.calls())

    def _unfinished(self) -> list[Call]:
        with self.worker.lock:
            return [call for call in self._all_calls() if call.state is not ENDED]

    def _end(self, call: Call) -> Error:
        """Give the call up. Returns its error, which says whether it may have been applied."""
        connection = self.sender.connection
        if connection is not None and (call.state is IN_FLIGHT or self._attempts.failure is None):
            code, text = "DEADLINE_EXCEEDED", gave_up(f"{connection.leader.address}: no answer in time", self._timeout)
        elif self._attempts.failure is not None and not self._search.has_found_none:
            code, text = self._attempts.failure[0], gave_up(self._attempts.failure[1], self._timeout)
        else:
            code, text = self._search.why_no_leader(self._timeout)
        if connection is not None:
            connection.is_full = False
        call.in_doubt = call.in_doubt or call.state is IN_FLIGHT
        self._outbox.give_up(call)
        return call.error(code, text)

    # ---- what comes back: the stream's thread ------------------------------------------------------------------------

    def _received(self, connection: Connection, data: bytes) -> None:
        if not connection.is_answered:
            self.worker.enter()
        try:
            finished = self._take_answer(connection, ClientReply.FromString(data))
        except DecodeError:
            self._ended(connection, StatusCode.INTERNAL, "the answer can't be understood")
        except BaseException as bug:
            self.worker.post(partial(self._start_anew, bug))
            raise
        else:
            if finished is not None:
                self._deliver(finished)

    def _take_answer(self, connection: Connection, reply: ClientReply) -> Finished | None:
        """Return the calls that this reply finishes; None if it belongs to no message in flight."""
        with self.worker.lock:
            if reply.members:
                self._search.learn(reply.members)
            if connection is not self.sender.connection:
                return None
            self.sender.revoke_permit(answered=reply.id)
            message = connection.answered(reply.id)
            if message is None:
                return None
            self._search.heard_from(connection.leader)
            finished = self._answers.handle(connection, message, reply)
            if connection.is_draining and not connection.in_flight:
                self._drop_connection(connection)
            return finished

    def _deliver(self, finished: Finished) -> None:
        """Finish the calls without the lock, then send the calls that wait."""
        me = threading.get_ident()
        self.sender.delivering.add(me)
        try:
            for call, answer in finished:
                if isinstance(answer, Error):
                    call.fail(answer)
                else:
                    call.finish(answer)
            if self._delivered is not None:
                self._delivered()
            for call, _ in finished:
                if call.has_callbacks:
                    call.run_callbacks()
        finally:
            self.sender.delivering.discard(me)
            with self.worker.lock:
                self.sender.send_waiting()
            for call, _ in finished:
                call.wake()

    def _ended(self, connection: Connection, code: StatusCode, details: str) -> None:
        """The stream has ended. If this happens while it is being opened, the calling thread holds the lock, and can't
        take it again. So the client's thread does the rest later."""
        self.worker.leave()
        self.worker.post(lambda: self._handle_end(connection, code, details))

    def _handle_end(self, connection: Connection, code: StatusCode, details: str) -> None:
        with self.worker.lock:
            # If a caller's thread has sent its call, this adds the call to those in flight, which are sent again.
            self.sender.revoke_permit(timeout=0.0)
            if connection is not self.sender.connection:
                return
            # A server that stops cancels its streams. gRPC supplies no error text for this.
            words = "the connection was ended" if code is StatusCode.CANCELLED else " ".join(details.split())
            text = f"{connection.leader.address}: {words}"
            self._attempts.failed(code.name if code is not StatusCode.OK else "UNAVAILABLE", text)
            self._search.suspect(connection.leader)
            is_refused = code is StatusCode.RESOURCE_EXHAUSTED and not connection.is_answered
            # The status alone is not enough: a proxy or gRPC itself may have refused a single message, and the server
            # may have processed the others.
            is_refused = is_refused and isinstance(details, NoEffect)
            finished: Finished = []
            if code is StatusCode.RESOURCE_EXHAUSTED and _TOO_LARGE in details and connection.in_flight:
                finished = self._answers.drop_largest(connection, text)
            self._drop_connection(connection, is_refused)
        self._deliver(finished)

    def _drop_connection(self, connection: Connection, is_refused: bool = False) -> None:
        """Close a stream. The caller holds the lock. The unanswered calls of the stream are sent again. `is_refused`:
        the server has processed none of them."""
        self.sender.connection = None
        live = [call for call in connection.calls() if call.state is not ENDED]
        for call in live:
            call.in_doubt = call.in_doubt or not is_refused
        self._outbox.send_again(live)
        connection.cancel()
        self.worker.wake()

    # ---- the end -----------------------------------------------------------------------------------------------------

    def _begin_closing(self) -> None:
        """Ask the server to close the session if there are no calls. If this request is lost, the session expires
        later."""
        outbox = self._outbox
        with self.worker.lock:
            if self._closes_at != NEVER:
                return
            self._closes_at = 0.0
            if outbox.session and self.sender.connection is not None and self._next_deadline() == NEVER:
                self._closes_at = time.monotonic() + min(_CLOSE_S, self._timeout)
                closing = _CloseSession(self._session_closed, self._closes_at)
                closing.session, closing.sequence = outbox.session, outbox.next_sequence
                batch = encode_operations([closing], closing.session, closing.sequence)
                self.sender.connection.send(Message([closing], is_write=True), ClientRequest(batch=batch))

    def _session_closed(self) -> None:
        self._closes_at = 0.0
        self.worker.wake()

    def _finish_closing(self) -> Finished:
        """End the client's thread and all calls. The caller holds the lock. Returns the calls."""
        self.worker.end()  # from now on `submit` fails
        return self._end_all("CANCELLED", "the client is closed")

    def _end_all(self, code: str, text: str) -> Finished:
        """End all calls and the connection. The caller holds the lock. Returns the calls."""
        self.sender.revoke_permit(timeout=0.0)
        connection, finished = self.sender.connection, list[tuple[Call, Any]]()
        for call in self._all_calls():
            if call.state is not ENDED and self._outbox.claim(call):
                call.in_doubt = call.in_doubt or call.state is IN_FLIGHT
                call.state = ENDED
                finished.append((call, call.error(code, text)))
        self.sender.connection = None
        if connection is not None:
            connection.cancel()
        return finished

    def _start_anew(self, bug: BaseException) -> None:
        """After an unexpected exception in one of the client's threads, such as MemoryError, the state may be
        inconsistent. So fail all calls, and begin with a new connection and session."""
        with self.worker.lock:
            finished = self._end_all("INTERNAL", f"the client has failed: {bug!r}")
            self._outbox.session = 0
            self._outbox.urgent.clear()
        self._deliver(finished)


class _CloseSession(Call):
    __slots__ = ("_closed",)

    def __init__(self, closed: Callable[[], None], deadline: float) -> None:
        super().__init__(Code.CLOSE_SESSION, b"", b"", b"", deadline)
        self.state = IN_FLIGHT
        self._closed = closed

    def finish(self, answer: Any) -> None:
        self._closed()

    def fail(self, error: Error) -> None: ...
