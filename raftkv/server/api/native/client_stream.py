"""The flow control of the RPC ServeClientStream, in which a client sends many requests and gets the responses in any
order. No thread waits here: the thread that has a result sends the response.

A request is processed only while few requests are pending and few bytes of responses are unsent. Later requests wait,
and the flow-control window is not extended. So a client that does not read its responses can't fill the node's memory.
Budgets limit the memory for all clients together (services/admission/budgets.py).
"""

import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence, Sized
from functools import partial
from typing import Final

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.call import Call, at_end, send_all
from raftkv.common.rpc.messages import HEAD_BYTES
from raftkv.core.state.pauses import join_slowly
from raftkv.server.api.native.context import ClientContext
from raftkv.server.services.admission.budgets import MAX_UNSENT_OF_STREAM, SMALL_RESPONSE_BYTES
from raftkv.server.services.observation.clients import ClientRecord
from raftkv.wire import raft_pb2 as wire

MAX_PENDING_REQUESTS: Final = 64
"""The most pending requests of a stream. A client needs few, since it sends many operations in one request."""
_MAX_FORWARDED_REQUESTS: Final = 4096
"""The most pending requests of a member's stream. A follower forwards each write at once, and each waits for a
quorum."""
_LARGE_REQUEST_BYTES: Final = 256 << 10
"""A client gets WIDE_STREAM_WINDOW with its first request of this size or more. The usual flow-control window would
leave a link with a long round trip idle."""

type Encode = Callable[[wire.ClientReply], Iterable[bytes]]
"""Encodes a reply and its large parts, in pieces: protobuf would hold the interpreter's lock for too long."""


class ClientStream:
    """One stream. The server calls `received` and `closed` (rpc.call.Receiver)."""

    def __init__(
        self, context: ClientContext, call: Call, take: Callable[[bytes], None], client: ClientRecord | None
    ) -> None:
        """`take` processes a request (`StreamRequests._take`), and causes exactly one call of `respond` or `postpone`.
        `client` is the record in which the bytes of requests and responses are counted; it is None for the stream of a
        member."""
        self._client = client
        self._context = context
        self._call = call
        self._take = take
        self.account = call.account
        self._max_pending = MAX_PENDING_REQUESTS if call.account.is_limited else _MAX_FORWARDED_REQUESTS
        self._has_wide_window = not call.account.is_limited
        if self._has_wide_window:
            call.widen_window()
        self._lock = threading.Lock()  # guards the rest
        self._waiting: deque[bytes] = deque()
        """Requests that have arrived and are not processed yet."""
        self._delayed: list[bytes] = []
        """The responses that `flush` sends. They count as sent."""
        self._is_catching_up = False
        """Whether a thread is processing the waiting requests. They go before all new ones."""
        self._is_postponed = False
        """Whether the first waiting request takes large jobs, and waits for the next wave (`LargeTakes`)."""
        self._unsent = 0
        """The number of requests whose processing has begun, and whose responses are not sent yet."""
        self._unsent_bytes = 0
        """The size of the unsent responses: this stream's part of `ResponseBudget`."""
        self._sizes: list[int] = []
        """The size of each unsent response."""
        self._stalled_since = 0.0
        """When a response was last sent, or when the first unsent one was created, whichever is later."""
        self._is_closed = False
        """This side accepts no more requests."""
        self._has_client_finished = False
        """The client sends no more requests."""
        self._has_ended = False
        """No more requests can come, and all have their responses."""
        self.is_over = False
        """The call has ended, so nothing more can be sent."""
        self.waits: Sized = ()
        """The client's waits for jobs and locks."""
        context.response_budget.watch(self)
        at_end(call, self._abandon)

    # ---- as the call's receiver --------------------------------------------------------------------------------------

    @property
    def is_idle(self) -> bool:
        """Whether this is a client's stream without pending requests, unsent responses or waits. An idle stream may
        stay open even if its client ignores a ping."""
        return self.account.is_limited and not (self._unsent or self._waiting or len(self.waits))

    def received(self, data: bytes) -> None:
        if self._client is not None:
            self._client.request_bytes += len(data)
        with self._lock:
            if self._is_closed or self.is_over:
                return
            # Requests that wait go first, even if there is capacity again: no write may overtake another.
            if self._waiting or self._is_catching_up or (self._unsent and not self._has_capacity()):
                self._waiting.append(data)
                self._call.hold(len(data) + HEAD_BYTES)  # an empty request takes memory too
                return
            self._unsent += 1
        if len(data) >= _LARGE_REQUEST_BYTES and not self._has_wide_window:
            self._has_wide_window = True
            self._call.widen_window()
        self._take(data)

    def closed(self) -> None:
        with self._lock:
            self._has_client_finished = True
        self._end_if_done()

    # ---- capacity ----------------------------------------------------------------------------------------------------

    def _has_capacity(self) -> bool:
        """Whether one more request may be processed."""
        is_full = self._unsent_bytes and self.is_full()
        return self._unsent < self._max_pending and not (is_full or self._is_postponed)

    def postpone(self, data: bytes) -> None:
        """Instead of responding, process this request again once the current wave of large takes has ended, before all
        later requests."""
        with self._lock:
            self._is_postponed = True
            self._waiting.appendleft(data)
            self._call.hold(len(data) + HEAD_BYTES)
        self._context.large_takes.after_wave(self._resume)

    def _resume(self) -> None:
        with self._lock:
            self._is_postponed = False
        self.sent(0)

    def is_full(self) -> bool:
        """Whether the client has to read its responses before it gets more. This can change when a response is sent, or
        when other clients read theirs."""
        unsent = self._unsent_bytes
        return unsent >= SMALL_RESPONSE_BYTES and (
            unsent >= MAX_UNSENT_OF_STREAM or self._context.response_budget.is_short_for(self.account)
        )

    def _catch_up(self) -> None:
        """Process the waiting requests as far as there is capacity. Only one thread at a time does this, and meanwhile
        no other thread processes requests."""
        while True:
            with self._lock:
                # No response can be sent after the call's final status. So once the call is ending, process no more
                # requests.
                if not self._waiting or not self._has_capacity() or self._call.is_ending:
                    self._is_catching_up = False
                    break
                data = self._waiting.popleft()
                self._unsent += 1
            self._call.release(len(data) + HEAD_BYTES)
            self._call.attempt(partial(self._take, data))
        self._end_if_done()

    def sent(self, size: int) -> None:
        """Release the `size` bytes of a response that has been sent. Then process waiting requests, or end the call."""
        with self._lock:
            if self.is_over:
                return  # `_abandon` has already released the response's bytes
            self._unsent -= 1
            if size:
                self._sizes.remove(size)
                self._unsent_bytes -= size
                self._stalled_since = time.monotonic()
            is_due = bool(self._waiting) and not self._is_catching_up and self._has_capacity()
            self._is_catching_up = self._is_catching_up or is_due
        if size:
            self._context.response_budget.release(size, self.account)
        if is_due:
            self._context.run_in_background(self._catch_up)
        elif self._is_closed or self._has_client_finished:  # saves a call for each response
            self._end_if_done()

    # ---- the end -----------------------------------------------------------------------------------------------------

    def _end_if_done(self) -> None:
        """End the call if no more requests can come, and all have their responses."""
        if not (self._is_closed or self._has_client_finished):
            return
        with self._lock:
            if self._has_ended or self._unsent or self._waiting or self._is_catching_up:
                return
            self._has_ended = True
        if self._is_closed:
            self._call.finish(StatusCode.UNAVAILABLE, "the node is stopping")
        else:
            self._call.finish()

    def close(self) -> None:
        """Accept no more requests, drop the waiting ones, and end the call once the others have their responses."""
        with self._lock:
            self._is_closed = True
            self._waiting.clear()
        self._end_if_done()

    def _abandon(self) -> None:
        """The call has ended: release its memory in the budget."""
        with self._lock:
            self.is_over = True
            sizes, self._sizes = self._sizes, []
            self._unsent_bytes = 0
            self._waiting.clear()
            self._take = lambda data: None  # its owner refers to this stream, which would be a reference cycle
        for size in sizes:
            self._context.response_budget.release(size, self.account)
        self._context.response_budget.forget(self)

    # ---- as a ResponseHolder (services/admission/budgets.py) ---------------------------------------------------------

    def unsent(self) -> tuple[int, float]:
        with self._lock:
            return self._unsent_bytes, self._stalled_since

    def disconnect(self) -> None:
        self._call.cancel()

    # ---- responses ---------------------------------------------------------------------------------------------------

    def respond(
        self, reply: wire.ClientReply, reserved: int = 0, encode: Encode | None = None, may_wait: bool = False
    ) -> None:
        """Send a response. `reserved` is the number of bytes that were reserved for it. With `may_wait`, the response
        may be delayed until the next `flush`, and is lost if the call ends first."""
        data = reply.SerializeToString() if encode is None else join_slowly(encode(reply))
        if self._client is not None:
            self._client.response_bytes += len(data)
        if not reserved and self._call.takes(len(data)):  # the client reads fast: the response counts as sent
            if may_wait:
                with self._lock:
                    self._delayed.append(data)
            else:
                self._call.send(data)
            self.sent(0)
            return
        with self._lock:
            size = 0 if self.is_over else len(data)
            if not self._unsent_bytes:
                self._stalled_since = time.monotonic()
            if size:
                self._sizes.append(size)
            self._unsent_bytes += size
        self._context.response_budget.charge(size, reserved, self.account)
        self._call.send(data, partial(self.sent, size))

    def flush(self) -> None:
        if self._delayed:
            with self._lock:
                delayed, self._delayed = self._delayed, []
            self._call.attempt(partial(send_all, self._call, delayed))

    def announce(self, members: Sequence[wire.Member]) -> None:
        """Tell the client the new members and addresses. The client could not ask for the new addresses after all
        members that it knows are gone."""
        self.notify(wire.ClientReply(members=members))

    def notify(self, reply: wire.ClientReply) -> None:
        """Send a reply that belongs to no request."""
        with self._lock:
            if self._is_closed or self._has_client_finished:
                return
            self._unsent += 1  # `sent` will be called for it, as for a response
        self.respond(reply)
