"""Runs a client's session (session.py) with threads, a clock and a stream to the leader.

Callers take no lock (worker.py says why): they append their calls to an inbox. Two threads share the session, under the
worker's lock. The worker's thread sends new calls, connects, and watches the time. The stream's thread passes the
responses to the session, notifies the waiters, and sends the calls that were submitted meanwhile.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from google.protobuf.message import DecodeError

from raftkv.client.arguments import NO_TIMEOUT_S
from raftkv.client.cluster import Cluster
from raftkv.client.errors import NotApplied
from raftkv.client.failures import FailureKind, kind_of
from raftkv.client.outage import Outage
from raftkv.client.pipeline.calls import CALL, CANCELLED, METHOD, PENDING, PendingCall, notify
from raftkv.client.pipeline.futures import publish
from raftkv.client.pipeline.session import MIN_CALLS, ClientSession
from raftkv.client.search import SHORTEST_ATTEMPT_S, KnownMember, gave_up
from raftkv.client.threads import why_own_thread
from raftkv.client.waiting import NEVER, Mailbox
from raftkv.client.worker import CLOSED
from raftkv.protocol.member_call import CONNECT_S, OpenedStream
from raftkv.protocol.operations import Code
from raftkv.protocol.versions import STATE_VERSION, TOO_OLD
from raftkv.rpc import StatusCode
from raftkv.rpc.errors import RpcError
from raftkv.wire.raft_pb2 import ClientReply, WaitRequest

PATH: Final = "/RaftNode/ServeClientStream"
GRACE_S: Final = (0.1,) * 4
"""How long after its deadline a caller still waits for the worker to end the call. The worker is late if a future's
callback blocks it. A pause of the whole process uses up only one of these waits."""
_SLOW_S: Final = 0.3
"""If a response takes this much longer than the last one, the client asks whether another member leads."""
_MEMBERS_INTERVAL_S: Final = 30.0
"""How often a busy client asks for the list of members, which takes a connection to each. The leader announces new
members on the stream."""
_UPGRADE_INTERVAL_S: Final = 0.5
"""The same while the cluster lacks operations: a new one has them after a moment."""
_PROBE_INTERVAL_S: Final = 2.0
"""How often a client that only waits checks that its stream still leads to the leader."""
_TICK_S: Final = 0.02
"""How often the worker checks the connection while there are calls."""
_LONG_TICK_S: Final = _SLOW_S / 2
"""The same while it only waits for slow responses. Short ticks of many clients would make these slower still."""
_CLOSE_S: Final = 0.5
"""How long closing the session may take, besides the time of the network."""
_OUTAGE_S: Final = 10.0
"""A client without a timeout assumes an outage after this time without a response."""


class _Notice(PendingCall):
    """A call that the driver makes itself, and for which nobody waits."""

    def __init__(self, request: WaitRequest, deadline: float) -> None:
        super().__init__(CALL, b"Wait", request.SerializeToString(), b"", deadline)


@dataclass(eq=False)
class _Connection:
    leader: KnownMember
    stream: OpenedStream = field(init=False)
    has_ended: bool = False
    is_receiving: bool = False
    """The stream's thread is processing a response and running callbacks. Nothing is sent meanwhile: the calls of the
    callbacks share the next request, and if a callback blocks, nobody would read the response."""


class Driver:
    def __init__(self, cluster: Cluster) -> None:
        self.worker, self._search, self._access = cluster.worker, cluster.search, cluster.access
        self._timeout = self._stall_s = cluster.timeout
        """A connection is replaced after `_stall_s` without a response. The next one gets twice as long."""
        self._session = ClientSession(cluster.timeout)
        self._connection: _Connection | None = None
        self._standby: _Connection | None = None
        """A stream to the presumed leader. Its handshakes overlap with those of the search, which saves a distant
        client two round trips. Nothing is sent on it before the search has confirmed the leader."""
        self.outage = Outage(cluster, self.start_over)
        self._waiting_since = NEVER
        """Since when calls have waited without a response; NEVER if none has."""
        self._inbox: deque[PendingCall] = deque()
        self._abandoned: deque[PendingCall] = deque()
        """Calls that may have been sent, and for which nobody waits any longer."""
        self._responses_due: set[int] = set()
        """The kinds of calls that need not wake the worker: the stream's thread sends them after the next response."""
        self._only_waits = False
        """The worker makes long ticks, so each call has to wake it."""
        self.waits: dict[int, Callable[[int], None]] = {}
        """Token -> the function that gets the revision of the `Wakeup` (raft.proto), or 0 if the stream ends. It must
        not block. Any thread may add and remove items."""
        self._ended_together = 0
        """How many calls the last response has ended. Their tasks are likely to make the next calls together."""
        self._waking_loop: asyncio.AbstractEventLoop | None = None
        """An event loop that will wake the worker in its next iteration."""
        self._responded_at = 0.0
        self._closes_when_idle = False
        self._closing: PendingCall | None = None
        """The last call. The client closes when it has ended."""
        self.worker.steps.append(self._step)
        self.worker.failed = self._recover

    # ---- for callers: from any thread, at any moment -----------------------------------------------------------------

    @property
    def state_version(self) -> int:
        """The version of the cluster's state machine, by the leader's last status; 0: not known yet."""
        return self._session.state_version

    def submit(self, call: PendingCall, loop: asyncio.AbstractEventLoop | None = None) -> None:
        """Begin the call. Raises NotApplied. With the running `loop`, it shares a request with the calls that other
        tasks make in this iteration."""
        if refusal := self.worker.refusal():
            raise call.error(*refusal)
        if call.is_submitted:
            return
        call.is_submitted = True
        self._inbox.append(call)
        if call.kind not in self._responses_due or len(self._inbox) == MIN_CALLS:
            try:
                if loop is None or not self.worker.is_running:
                    self.worker.wake()
                elif self._waking_loop is not loop:
                    self._waking_loop = loop
                    loop.call_soon(self._wake_worker)
            except RuntimeError as error:  # the system cannot start a thread
                if call.claim():
                    raise call.error("RESOURCE_EXHAUSTED", str(error)) from None
        if self.worker.is_closed and call.claim():  # closed meanwhile: no thread reads the inbox any more
            raise call.error(*CLOSED)

    def _wake_worker(self) -> None:
        self._waking_loop = None
        self.worker.wake()

    def run(self, call: PendingCall) -> Any:
        """Submit the call, block until it has ended, and return its result."""
        if self.worker.is_own_thread():
            reason = why_own_thread("a future's callback must not wait for a call: use the _async form")
            raise call.error("FAILED_PRECONDITION", reason)
        try:
            self.submit(call)
            has_ended = call.wait(call.deadline - time.monotonic()) or any(map(call.wait, GRACE_S))
        except BaseException:  # Ctrl-C
            self.abandon(call)
            raise
        if has_ended:
            return call.result()
        # The worker may change `call` at any moment, so the error is that of a copy.
        copy = PendingCall(call.code, b"", b"", b"", 0.0)
        copy.in_doubt = not self.abandon(call)
        raise copy.error("DEADLINE_EXCEEDED", "no response in time: a future's callback holds up the client")

    async def run_async(self, call: PendingCall) -> Any:
        """`run` for a task."""
        call.future = call.future or asyncio.get_running_loop().create_future()
        try:
            self.submit(call, call.future.get_loop() if self._ended_together > 1 else None)
            await call.future
        except BaseException:  # the task was cancelled
            self.abandon(call)
            raise
        if call.outcome is CANCELLED:  # it was withdrawn, and the task is about to be cancelled
            raise asyncio.CancelledError
        return call.result()

    def abandon(self, call: PendingCall) -> bool:
        """Let the session give the call up. Returns True if it has not been sent, and never will be."""
        is_unsent = call.withdraw()
        if self.worker.refusal() is None:
            self._abandoned.append(call)
            with suppress(RuntimeError):  # the system cannot start a thread
                self.worker.wake()
        return is_unsent

    def end_wait(self, token: int) -> None:
        """Tell the leader that a wait is given up, so that it is offered no job."""
        with suppress(NotApplied):  # the client is closed
            self.submit(_Notice(WaitRequest(ended=[token]), time.monotonic() + self._timeout))

    def unfinished_calls(self) -> list[PendingCall]:
        """Empty if no thread is left to end them, or in a thread of the client: it would wait for itself."""
        worker, found = self.worker, Mailbox[list[PendingCall] | None]()

        def list_calls() -> None:
            with worker.lock:
                found.put([call for call in (*self._session.calls(), *self._inbox.copy()) if type(call) is not _Notice])

        if worker.refusal() is None and worker.is_used and not worker.is_own_thread():
            with suppress(RuntimeError):  # the system cannot start a thread
                worker.post(list_calls)
                return worker.wait(found, time.monotonic() + _CLOSE_S) or []
        return []

    def start_over(self) -> None:
        """Follow a cluster that was restored from a backup of the client's. The outcome of writes that the former
        cluster may have applied is unknown. Does not block."""

        def forget_cluster() -> None:
            with self.worker.lock:
                self._disconnect()
                self._session.id, self._session.etcd_api_enabled = 0, False
                self._search.forget_cluster()

        self.worker.post(forget_cluster)

    def close(self) -> None:
        """Close the session if there are no calls and the cluster responds quickly. Fail all calls, and disconnect."""
        if self.worker.refusal() is None and self.worker.is_used:
            with suppress(RuntimeError):  # the system cannot start a thread, so there is nothing to close
                self.worker.post(self._begin_closing)
            if not self.worker.is_own_thread():
                self.worker.wait(Mailbox[None](), time.monotonic() + 2 * _CLOSE_S + self._search.distance_s)
        self.worker.is_closed = True

    def close_when_idle(self) -> bool:
        """Close the client after its last call, because the program has dropped it. Returns whether it was open."""
        is_open = self.worker.refusal() is None and self.worker.is_used
        if is_open:
            self._closes_when_idle = True
            self.worker.wake()
        return is_open

    # ---- the worker's thread -----------------------------------------------------------------------------------------

    def _step(self) -> float:
        """Returns when to call this again."""
        session = self._session
        with self._locked():
            now = time.monotonic()
            self._read_inbox()
            probe_at = self._responded_at + _PROBE_INTERVAL_S if self.waits and self._connection else NEVER
            if now >= probe_at and session.is_idle():
                session.submit(_Notice(WaitRequest(), now + self._timeout))
            is_refused = self._connection is None and self._search.is_refused()
            for call in [*session.calls()] if is_refused else session.late_calls(now):
                session.fail(call, *self._why_late(call))
            if self._timeout >= NO_TIMEOUT_S:
                self._check_outage(now)
            wake_at = self._check_connection(self._connection, now) if self._connection else self._connect(now)
            self._only_waits = session.waited(now) >= _TICK_S and not session.has_unsent()
            self._send(now)
            if self._closing is not None and self._closing.outcome is not PENDING:
                self.worker.end()  # from now on `submit` fails
                self._fail_all(*CLOSED)
            elif self._closes_when_idle and self._closing is None and next(session.calls(), None) is None:
                self.worker.post(self._begin_closing)
            tick_at = now + (_LONG_TICK_S if self._only_waits else _TICK_S)
            return probe_at if session.is_idle() else min(wake_at, session.next_deadline, tick_at)

    def _check_outage(self, now: float) -> None:
        """Without a timeout no call fails, so no waiting call can notice an outage or a restore by itself."""
        call = next(self._session.calls(), None)
        self._waiting_since = NEVER if call is None else min(self._waiting_since, now)
        if call is not None and now > self._waiting_since + _OUTAGE_S:
            self._waiting_since = now
            self.outage.begin(call.error(*self._why_late(call)))
            try:
                self.outage.follow_restore()
            except NotApplied as error:
                self._session.fail_all(error.code, str(error))

    def _why_late(self, call: PendingCall) -> tuple[str, str]:
        connection, failure = self._connection, self._session.failure
        if connection and not call.was_sent and self._session.awaits_etcd_api():
            return "FAILED_PRECONDITION", f"the cluster does not serve this yet, or a member {TOO_OLD}"
        if connection and (failure is None or self._session.kinds_in_flight()):
            return "DEADLINE_EXCEEDED", gave_up(f"{connection.leader.address}: no response in time", self._timeout)
        if failure is not None and not self._search.has_found_none:
            return failure[0], gave_up(failure[1], self._timeout)
        return self._search.why_no_leader(self._timeout)

    def _connect(self, now: float) -> float:
        """Open a stream to the leader, or search for the leader. Returns when to call this again."""
        session = self._session
        if session.is_idle():
            self._search.reset()
            self._stand_by(None)
            return NEVER
        if now < session.retry_at:
            return session.retry_at
        if session.failure is not None and all(call.deadline < now + SHORTEST_ATTEMPT_S for call in session.calls()):
            return NEVER
        if (leader := self._search.trusted()) is None:
            self._stand_by(self._search.presumed_leader())
            return self._search.poll()
        self._stand_by(None if self._standby and self._standby.has_ended else leader)
        connection = self._connection = self._standby or self._open(leader)
        self._standby = None
        session.connect(leader.address)
        return self._check_connection(connection, now)

    def _stand_by(self, member: KnownMember | None) -> None:
        """Keep a stream to this member ready, and to no other."""
        if self._standby is not None and self._standby.leader is not member:
            self._standby.stream.cancel()
            self._standby = None
        if self._standby is None and member is not None:
            self._standby = self._open(member)

    def _open(self, member: KnownMember) -> _Connection:
        connection = _Connection(member)
        received, ended = partial(self._received, connection), partial(self._ended, connection)
        connection.stream = self._access.open(member.address, PATH, received, ended, CONNECT_S)
        return connection

    def _check_connection(self, connection: _Connection, now: float) -> float:
        """If a response is late, ask whether another member leads by now. Disconnect if one does, or if the connection
        has stalled. Returns when to call this again."""
        session, search, leader = self._session, self._search, connection.leader
        if leader.status is not None and leader.status.serves_requests:
            session.etcd_api_enabled, session.state_version = True, leader.status.state_version
        is_outdated = session.etcd_api_enabled and session.state_version < STATE_VERSION
        interval = _UPGRADE_INTERVAL_S if is_outdated else _MEMBERS_INTERVAL_S
        waited = session.waited(now)
        is_late = waited > _SLOW_S + min(max(leader.response_s, session.response_s), self._timeout / 4)
        if is_late and search.leader not in (None, leader):
            session.failure = "ABORTED", f"{leader.address}: no response, and another member leads now"
            self._disconnect()
        elif is_late and waited > self._stall_s:
            session.failure = "DEADLINE_EXCEEDED", f"{leader.address}: no response in time"
            self._stall_s *= 2
            self._disconnect()
        elif is_late or session.awaits_etcd_api() or now - search.asked_at > interval:
            return search.poll()
        return NEVER

    def _handle_end(self, connection: _Connection, status: RpcError) -> None:
        with self.worker.lock:
            connection.has_ended = True
            if connection is not self._connection:
                return
            code, details = status.code, status.details
            # A server that stops cancels its streams. gRPC supplies no error text for this.
            words = "the connection was ended" if code is StatusCode.CANCELLED else " ".join(details.split())
            text = f"{connection.leader.address}: {words}"
            self._session.back_off("UNAVAILABLE" if code is StatusCode.OK else code.name, text, time.monotonic())
            self._search.suspect(connection.leader)
            is_exhausted = code is StatusCode.RESOURCE_EXHAUSTED
            if is_exhausted and kind_of(details) is FailureKind.MESSAGE_TOO_LARGE:
                self._session.request_was_too_large(text)
            # The status alone is not enough: a proxy or gRPC itself may have refused a single message, and the server
            # may have processed the others.
            self._disconnect(was_refused=is_exhausted and status.had_no_effect)

    def _begin_closing(self) -> None:
        """Ask the leader to close the session if there are no calls. Otherwise the session expires later."""
        with self.worker.lock:
            if self._closing is None:
                self._read_inbox()
                deadline = time.monotonic() + min(_CLOSE_S + self._search.distance_s, self._timeout)
                self._closing = PendingCall(Code.CLOSE_SESSION, b"", b"", b"", deadline)
                self._closing.callbacks.append(lambda _: self.worker.wake())
                is_busy = any(type(call) is not _Notice for call in self._session.calls())
                if self._session.id and self._connection and not is_busy:
                    self._session.submit(self._closing)
                else:
                    self._closing.outcome = None

    def _recover(self, bug: BaseException) -> None:
        """After an unexpected exception in one of the client's threads, such as MemoryError, the session may be
        inconsistent. So fail all calls, and begin a new one."""
        with self._locked():
            self._fail_all("INTERNAL", f"the client has failed: {bug!r}")
            failed, self._session = self._session, ClientSession(self._timeout)
            self._session.finished = failed.finished

    # ---- the stream's thread -----------------------------------------------------------------------------------------

    def _received(self, connection: _Connection, data: bytes) -> None:
        self.worker.enter()
        try:
            reply = ClientReply.FromString(data)
            with self._locked():
                connection.is_receiving = True
                self._receive(connection, reply)
            with self._locked():
                connection.is_receiving = False
                self._read_inbox()
                self._send(time.monotonic())
        except DecodeError:
            self._ended(connection, RpcError(StatusCode.INTERNAL, "the response can't be understood"))
        except BaseException as bug:
            self.worker.post(partial(self._recover, bug))
            raise

    def _receive(self, connection: _Connection, reply: ClientReply) -> None:
        if reply.members:
            self._search.learn(reply.members)
        if connection is self._connection:
            for wakeup in reply.wakeups:
                self._wake(wakeup.token, wakeup.revision)
            self._stall_s, self._responded_at = self._timeout, time.monotonic()
            if self._timeout >= NO_TIMEOUT_S and not reply.code:
                self._waiting_since = NEVER
                self.outage.end()
            self._search.heard_from(connection.leader)
            if not self._session.receive(reply, time.monotonic()):
                self._search.suspect(connection.leader)
            if self._session.is_drained:
                self._disconnect()

    def _ended(self, connection: _Connection, status: RpcError) -> None:
        """The worker does the rest: if the stream ends while it is being opened, this thread holds the lock."""
        self.worker.leave()
        self.worker.post(partial(self._handle_end, connection, status))

    # ---- both threads, with the lock ---------------------------------------------------------------------------------

    @contextmanager
    def _locked(self) -> Iterator[None]:
        """Hold the lock, and afterwards notify the waiters of the calls that have ended: callbacks may take long."""
        with self.worker.lock:
            yield
            finished, self._session.finished = self._session.finished, []
        if finished:
            self._ended_together = len(finished)
            notify(finished)
            publish()

    def _read_inbox(self) -> None:
        self._responses_due = set()  # first: a call that misses this loop has to wake the worker
        while self._inbox:
            self._session.submit(self._inbox.popleft())
        while self._abandoned:
            self._session.fail(self._abandoned.popleft(), "CANCELLED", "the caller no longer waits")

    def _send(self, now: float) -> None:
        if self._connection is not None and not self._connection.is_receiving:
            while request := self._session.next_request(now):
                self._connection.stream.send(request)
            if not self._only_waits:
                self._responses_due = self._session.kinds_in_flight() - {METHOD}  # methods do not wait for each other

    def _disconnect(self, was_refused: bool = False) -> None:
        connection, self._connection = self._connection, None
        self._session.disconnect(was_refused)
        self._stand_by(None)
        if connection is not None:
            connection.stream.cancel()
            for token in [*self.waits]:
                self._wake(token, 0)
            self.worker.wake()

    def _wake(self, token: int, revision: int) -> None:
        if (wake := self.waits.pop(token, None)) is not None:
            wake(revision)

    def _fail_all(self, code: str, text: str) -> None:
        self._read_inbox()
        self._session.fail_all(code, text)
        self._disconnect()
