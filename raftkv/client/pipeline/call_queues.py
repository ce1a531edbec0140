"""Keeps a session's calls from their submission until they end: their order, their deadlines, and how many may wait.

A call that has not ended is in the queue of its kind, in a request in flight, or held back (held_reads.py). A call that
has ended stays in its queue until it reaches the front. `ClientSession` (session.py) moves the calls into requests.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from itertools import chain, takewhile
from math import inf
from typing import Final

from raftkv.client.failures import CodeName
from raftkv.client.pipeline.bulk import BulkCall
from raftkv.client.pipeline.calls import CANCELLED, METHOD, PENDING, READ, WRITE, PendingCall
from raftkv.client.pipeline.held_reads import HeldReads
from raftkv.client.pipeline.stream_state import StreamState
from raftkv.common.protocol import errors

MAX_WAITING: Final = 100_000
"""The most waiting calls of a kind. A further call fails at once, since accepting it would only hide the overload."""
MAX_WAITING_BYTES: Final = 256 << 20
SMALL_BYTES: Final = MAX_WAITING_BYTES // MAX_WAITING
"""Calls up to this size do not count towards MAX_WAITING_BYTES: MAX_WAITING already limits their memory."""
_URGENT: Final = (b"RenewLeases", b"LeaseKeepAlive")
"""The methods that renew leases. They overtake the other methods, of which thousands may be waiting."""
_SCAN_INTERVAL_S: Final = 0.02
"""The shortest time between two searches for late calls, each of which goes through all calls."""
NOT_HELD: Final = "FAILED_PRECONDITION", errors.LOCK_NOT_HELD.details


class CallQueues:
    def __init__(self) -> None:
        self.finished: list[PendingCall] = []
        """The driver takes these calls, and notifies their waiters."""
        self.failure: tuple[CodeName, str] | None = None
        """If the last attempt has failed: the name of a gRPC status, and the reason."""
        self.next_deadline = inf
        """When to call `late_calls`."""
        self.bulks: list[BulkCall] = []
        """The bulk writes, some of which may have ended. Each leaves the queue once it has created its last part."""
        self._stream: StreamState | None = None
        self._queues = deque[PendingCall](), deque[PendingCall](), deque[PendingCall]()
        """The calls to send, by kind, each in the order of submission. Some of them may have ended."""
        self._held = HeldReads()
        self._last_write = self._last_indexed = 0
        """The `order` of the last write that was submitted, and of the last one that `_held` knows."""
        self._moving: list[PendingCall] = []
        """Holds calls while a queue is being rebuilt, so that `repair` finds them after an interrupt."""
        self._waiting_bytes = 0
        self._submitted = 0
        self._next_sequence = 1
        self._abandoned: set[int] = set()
        """The numbers of writes that have ended, but may still arrive."""

    def submit(self, call: PendingCall) -> None:
        queue = self._queues[call.kind]
        if call.guard is not None and (self._stream is None or self.failure) and call.guard.is_invalid():
            return self.fail(call, *NOT_HELD)  # instead of waiting through the outage
        if len(queue) + (len(self._held.reads) if call.kind == READ else 0) >= MAX_WAITING:
            return self.fail(call, "RESOURCE_EXHAUSTED", f"{MAX_WAITING} calls wait in this client already")
        if call.size > SMALL_BYTES:
            if self._waiting_bytes >= MAX_WAITING_BYTES:
                text = f"calls with {MAX_WAITING_BYTES} bytes wait in this client already"
                return self.fail(call, "RESOURCE_EXHAUSTED", text)
            self._waiting_bytes += call.size
        self._submitted = call.order = self._submitted + call.count
        if call.deadline < self.next_deadline:
            self.next_deadline = call.deadline
        if call.kind == WRITE:
            self._last_write = call.order
            if type(call) is BulkCall:
                self.bulks.append(call)
        elif call.kind == METHOD and call.key in _URGENT:
            return queue.appendleft(call)
        elif (self._last_write > self._last_indexed or self._held.writes) and self._hold(call):
            return None
        return queue.append(call)

    def _hold(self, read: PendingCall) -> bool:
        """Hold a read back if an earlier write may affect it. Returns whether it is held."""
        if self._last_write > self._last_indexed:
            sent = [request.calls for request in self._stream.requests(WRITE)] if self._stream else []
            parts = [reversed(calls) for calls in (*sent, self._queues[WRITE])]
            new = [call for part in parts for call in takewhile(lambda call: call.order > self._last_indexed, part)]
            for write in sorted(new, key=lambda call: call.order):
                if write.outcome is PENDING:
                    self._held.add_write(write)
            self._last_indexed = self._last_write
        return bool(self._held.writes) and self._held.hold(read)

    def fail(self, call: PendingCall, code: CodeName, text: str) -> None:
        """End the call, unless it has ended. Its error says whether it may have been applied."""
        if call.outcome is PENDING and self._claim(call):
            for part in call.parts if type(call) is BulkCall else ():
                self.fail(part, code, text)
            if call.in_doubt and call.sequence:
                self._abandoned.add(call.sequence)
            self._finish(call, call.error(code, text))

    def fail_all(self, code: CodeName, text: str) -> None:
        for call in [*self.calls()]:
            self.fail(call, code, text)

    def calls(self) -> Iterator[PendingCall]:
        """The calls that have not ended."""
        sent = [request.calls for request in self._stream.in_flight.values()] if self._stream else []
        return (call for call in chain(*sent, *self._queues, self.bulks, self._held.reads) if call.outcome is PENDING)

    def late_calls(self, now: float) -> list[PendingCall]:
        """Return the calls whose deadline has passed. The driver fails them, since it knows the reason."""
        if now < self.next_deadline:
            return []
        calls = [*self.calls()]
        earliest = min((call.deadline for call in calls if call.deadline > now), default=inf)
        self.next_deadline = max(earliest, now + _SCAN_INTERVAL_S)
        return [call for call in calls if call.deadline <= now]

    def _finish(self, call: PendingCall, outcome: object) -> None:
        self.finished.append(call)
        call.outcome = outcome

    def _claim(self, call: PendingCall) -> bool:
        """Whether the session may send or end the call. If not, its caller has cancelled it."""
        if call.was_sent or call.claim():
            return True
        self._finish(call, CANCELLED)  # the caller may have been interrupted before it could do this
        return False

    def _first(self, kind: int) -> PendingCall | None:
        """Drop the calls that have ended from the front of a queue, and return the next one."""
        queue = self._queues[kind]
        while queue and queue[0].outcome is not PENDING:
            self._pop(queue)
        return queue[0] if queue else None

    def _pop(self, queue: deque[PendingCall]) -> PendingCall:
        call = queue.popleft()
        if call.size > SMALL_BYTES:
            self._waiting_bytes -= call.size
        return call

    def _retry(self, calls: Iterable[PendingCall]) -> None:
        """Put calls of one kind back into their queue, in their original order."""
        if calls := [call for call in calls if call.outcome is PENDING]:
            queue = self._queues[calls[0].kind]
            last = calls[-1].order
            self._waiting_bytes += sum(call.size for call in calls if call.size > SMALL_BYTES)
            self._moving = [*takewhile(lambda call: call.order < last, queue)]
            for _ in self._moving:
                queue.popleft()
            queue.extendleft(sorted(calls + self._moving, key=lambda call: call.order, reverse=True))
            self._moving = []

    def repair(self, submitted: Iterable[PendingCall]) -> None:
        """End the stream, and rebuild the queues. `submitted` are the latest calls, which may be here already.

        This works after an exception at any line, because a call is always added to its new place before it is removed
        from the old one, and `in_doubt` is never too low."""
        parts = [part for bulk in self.bulks for part in bulk.parts]
        known = sorted(chain(self._moving, self.calls(), parts), key=lambda call: call.order or inf)
        self._moving = calls = [call for call in dict.fromkeys([*known, *submitted]) if call.outcome is PENDING]
        self._stream = None
        self._queues = (deque(), deque(), deque())
        self._held = HeldReads()
        self._last_write = self._last_indexed = 0
        for call in calls:
            self._submitted += call.count
            call.order = call.order or self._submitted
            self._next_sequence = max(self._next_sequence, call.sequence + 1)
            if type(call) is BulkCall and not call.has_more:
                continue
            if call.kind == WRITE:
                self._last_write = call.order
            if call.kind == WRITE or not self._hold(call):
                self._queues[call.kind].append(call)
        self.bulks = [call for call in calls if type(call) is BulkCall]
        self._waiting_bytes = sum(c.size for c in chain(*self._queues, self._held.reads) if c.size > SMALL_BYTES)
        self.finished = [call for call in self.finished if call.outcome is not PENDING]
        self._moving = []
        self.next_deadline = 0.0

    def is_idle(self) -> bool:
        """Whether no call waits, and no response is due."""
        return not ((self._stream and self._stream.in_flight) or self.has_unsent())

    def awaits_response(self) -> bool:
        return self._stream is not None and bool(self._stream.in_flight)

    def has_unsent(self) -> bool:
        """Whether a call waits to be sent. A held read does not count."""
        if self._held.writes or self.bulks:
            self._follow_writes()
        return any(self._queues) and any([*map(self._first, (WRITE, READ, METHOD))])

    def _follow_writes(self) -> None:
        """End the bulk writes whose parts have ended, and release the reads that have waited for writes."""
        for bulk in self.bulks:
            if bulk.outcome is PENDING and bulk.collect():
                self._finish(bulk, None)
        self.bulks = [bulk for bulk in self.bulks if bulk.outcome is PENDING]
        self._held.release(self._queues)
