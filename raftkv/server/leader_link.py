"""Sends the writes of a follower's etcd clients to the leader, and requests for the read index and about leases.

This member has a session of its own for these writes, so that the state machine applies each one once however often it
is sent. After a change of leader, all writes without an outcome are sent again, in order. This member learns the
outcome of a write when it applies the write itself (`applied`). The leader's reply only says which writes it has
refused.

All requests share one stream to the leader. A read that arrives while a request for the read index is in flight waits
for the next one, because the index must not be older than the read.
"""

from __future__ import annotations

import itertools
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from raftkv.protocol.operations import REFUSED, Code, Operation, Result, Status, encode_operations
from raftkv.rpc.errors import RpcError
from raftkv.rpc.transports import OpenedStream
from raftkv.server import failures
from raftkv.server.backend import Done
from raftkv.wire import raft_pb2 as wire

METHOD: Final = "/RaftNode/ServeClientStream"
_PAUSE_S: Final = 0.05
"""The pause before the next attempt to reach the leader."""
MAX_PENDING_WRITES: Final = 1000
"""The most writes in flight. If the cluster's limit for a session (1024 by default) is lower, that one applies."""
_MAX_BATCH_BYTES: Final = 2 << 20
"""The most bytes of keys and values in a batch. A larger write is sent alone."""
_MAX_BYTES_IN_FLIGHT: Final = 8 << 20
"""No further write is sent while the leader has this many bytes of batches to respond. If they filled its budget for
waiting requests (MAX_WAITING_BYTES), it would refuse one, and all of them would be sent again."""
MAX_WAITING: Final = 5000
"""The most writes without an outcome. A further write fails, as in etcd when this many committed entries are not
applied yet."""

_APPLIED: Final = (Status.DONE, Status.NOT_DONE, Status.FAILED)

Connect = Callable[[str, Callable[[bytes], None], Callable[[RpcError], None]], OpenedStream]
"""Opens a stream of METHOD. Takes the address, and functions that receive a message and the stream's end."""


@dataclass(slots=True)
class _ForwardedWrite:
    operation: Operation
    """The operation, which includes its sequence number."""
    done: Done
    call: int
    auth_revision: int
    """The auth revision under which it was allowed (`Caller.revision`)."""
    times_sent: int = 0


@dataclass(slots=True)
class _PendingRequest:
    """A request for the read index, or about a lease."""

    request: wire.ClientRequest
    done: list[Done]
    deadline: float


class LeaderLink:
    """Safe from any thread. It holds no lock while it calls `done`."""

    def __init__(
        self,
        leader_addresses: Callable[[], Sequence[str]],
        connect: Connect,
        is_open: Callable[[int], bool],
        max_unanswered: Callable[[], int],
        timeout: float,
        max_batch_bytes: int = 2 * _MAX_BATCH_BYTES,
        max_batch_operations: int = MAX_PENDING_WRITES,
        member_id: int = 0,
    ) -> None:
        """`leader_addresses` returns the addresses at which the leader may listen; none if no leader is known.
        `is_open` tells whether the call of a write still waits. If not, the write is dropped: the backend has its
        deadline. `max_unanswered` returns how many pending writes the cluster allows a session. Any other request
        without an outcome fails after `timeout` seconds. A read waits at most this long until the request for its index
        is sent, and again for the response. The leader refuses batches that exceed `max_batch_bytes` or
        `max_batch_operations`."""
        self._leader_addresses = leader_addresses
        self._connect = connect
        self._me = member_id
        self._is_open = is_open
        self._max_unanswered = max_unanswered
        self._timeout = timeout
        self._max_batch_bytes = min(_MAX_BATCH_BYTES, max_batch_bytes // 2)  # the rest is for the encoding
        self._max_batch_operations = max_batch_operations
        self._lock = threading.RLock()  # guards the rest; reentrant because `connect` may call `_ended`
        self._stream: OpenedStream | None = None
        self._address = ""
        """The address to which the stream is connected. If there is no stream, the address that was tried last."""
        self._has_responded = False
        """Whether a reply has arrived on that stream, and the latest one was no refusal."""
        self._generation = 0
        """The number of the current stream. Messages from earlier ones are ignored."""
        self._not_before = 0.0
        self._ids = itertools.count(1)
        self.session = 0
        """The id of the session; 0: there is none yet."""
        self._opening = 0
        """The id of the request in flight that opens a session; 0: there is none."""
        self._next_sequence = 1
        self._writes: dict[int, _ForwardedWrite] = {}
        """Sequence number -> write, sorted by number."""
        self._unsent: deque[int] = deque()
        """The sequence numbers of the writes to send, or to send again."""
        self._batches: dict[int, tuple[list[int], int]] = {}
        """Request id -> (sequence numbers of its writes, size in bytes), until the leader replies."""
        self._bytes_in_flight = 0
        """The size of all `_batches`."""
        self._requests: dict[int, _PendingRequest] = {}
        self._waiting_reads: deque[tuple[float, Done]] = deque()
        """The reads for which no index has been requested, with their deadlines."""
        self._read_index = 0
        """The id of the latest request for the read index."""

    def write(self, operation: Operation, done: Done, auth_revision: int, call: int) -> None:
        """`done` gets a Result or an RpcError, unless `call` ends first. `auth_revision`: see `_ForwardedWrite`."""
        with self._lock:
            is_full = len(self._writes) >= MAX_WAITING
            if not is_full:
                number, self._next_sequence = self._next_sequence, self._next_sequence + 1
                self._writes[number] = _ForwardedWrite(operation._replace(sequence=number), done, call, auth_revision)
                self._unsent.append(number)
        if is_full:
            done(failures.TOO_MANY_REQUESTS)

    def read_index(self, done: Done) -> None:
        """`done` gets the leader's applied index, which covers every write acknowledged before this call, or a
        RpcError."""
        with self._lock:
            self._waiting_reads.append((time.monotonic() + self._timeout, done))

    def keep_alive(self, lease: int, done: Done, is_anonymous: bool = False) -> None:
        """Let the leader call `LeaseService.renew`. `done` gets the outcome."""
        self._ask(wire.ClientRequest(keep_alive=lease, is_anonymous=is_anonymous), done)

    def time_to_live(self, lease: int, done: Done) -> None:
        """`done` gets the lease's remaining seconds, -1 if there is no such lease, or an RpcError."""
        self._ask(wire.ClientRequest(time_to_live=lease), done)

    def _ask(self, request: wire.ClientRequest, done: Done) -> None:
        with self._lock:
            self._send_request(request, [done])
            self._advance()

    def flush(self) -> None:
        """Send the waiting writes and requests for the read index. What another thread adds at the same time may be
        left for a later call."""
        if self._unsent or self._waiting_reads:
            with self._lock:
                self._advance()

    def tick(self) -> None:
        """Try again to reach the leader, and fail the requests that have timed out. Called several times a second."""
        now = time.monotonic()
        timed_out: list[Done] = []
        with self._lock:
            for number in [number for number, write in self._writes.items() if not self._is_open(write.call)]:
                del self._writes[number]
            for id in [id for id, pending in self._requests.items() if pending.deadline <= now]:
                timed_out += self._requests.pop(id).done
            while self._waiting_reads and self._waiting_reads[0][0] <= now:
                timed_out.append(self._waiting_reads.popleft()[1])
            if self._writes or self._requests or self._waiting_reads:
                if self._stream is not None and self._address not in (self._leader_addresses() or [self._address]):
                    self._drop_stream()  # a paused or partitioned leader would not end the stream
                self._advance()
        for done in timed_out:
            done(failures.TIMED_OUT)

    def close(self) -> None:
        with self._lock:
            stream, self._stream, self._not_before = self._stream, None, float("inf")
            self._generation += 1
        if stream is not None:
            stream.cancel()

    # ---- what this member applies (state.hooks.SessionObserver) ------------------------------------------------------

    def applied(self, session: int, results: Iterable[tuple[int, Result]]) -> None:
        """Call `done` for writes that this member has applied. Each result comes with the write's sequence number."""
        with self._lock:
            if session != self.session:
                return
            outcomes = self._take_results([*results])
        for done, outcome in outcomes:
            done(outcome)

    def _take_results(self, results: list[tuple[int, Result]]) -> list[tuple[Done, object]]:
        if any(result.status is Status.SESSION_UNKNOWN for _, result in results):
            return self._replace_session(min(number for number, _ in results))
        outcomes: list[tuple[Done, object]] = []
        for number, result in results:
            write = self._writes.pop(number, None)
            if write is not None:
                is_known = result.status in _APPLIED and not _lacks_response(write, result)
                outcomes.append((write.done, result if is_known else failures.TIMED_OUT_LEADER_LOST))
        return outcomes

    def missed(self) -> None:
        """This member has installed a snapshot, and may have missed outcomes. So all writes without an outcome will be
        sent again. Each is still applied only once: a repetition gets the `Result` of the first attempt, without its
        `response` (`_lacks_response`)."""
        with self._lock:
            self._unsent = deque(self._writes)

    # ---- sending, with the lock --------------------------------------------------------------------------------------

    def _send_request(self, request: wire.ClientRequest, done: list[Done]) -> int:
        request.id = next(self._ids)
        self._requests[request.id] = _PendingRequest(request, done, time.monotonic() + self._timeout)
        if self._stream is not None:
            self._stream.send(request.SerializeToString())
        return request.id

    def _advance(self) -> None:
        if self._stream is None and not self._open_stream():
            return
        assert self._stream is not None
        if self._waiting_reads and self._read_index not in self._requests:
            waiting = [done for _, done in self._waiting_reads]
            self._waiting_reads.clear()
            self._read_index = self._send_request(wire.ClientRequest(read_index=True, sender=self._me), waiting)
        if self.session:
            self._send_writes(self._stream)
        elif self._writes and not self._opening:
            self._opening = next(self._ids)
            batch = encode_operations([Operation(Code.OPEN_SESSION)], 0, 0)
            self._stream.send(wire.ClientRequest(id=self._opening, batch=batch).SerializeToString())

    def _send_writes(self, stream: OpenedStream) -> None:
        lowest = next(iter(self._writes), self._next_sequence)
        end = lowest + min(MAX_PENDING_WRITES, self._max_unanswered())
        some: list[int] = []
        size = 0
        while self._unsent and self._unsent[0] < end and self._bytes_in_flight + size < _MAX_BYTES_IN_FLIGHT:
            number = self._unsent.popleft()
            if number in self._writes:
                write = self._writes[number]
                grown = len(write.operation.key) + len(write.operation.value)
                is_full = size + grown > self._max_batch_bytes or len(some) >= self._max_batch_operations
                if some and (is_full or write.auth_revision != self._writes[some[0]].auth_revision):
                    self._send_batch(stream, some, lowest)
                    some, size = [], 0
                some.append(number)
                size += grown
        if some:
            self._send_batch(stream, some, lowest)

    def _send_batch(self, stream: OpenedStream, numbers: list[int], lowest: int) -> None:
        for number in numbers:
            self._writes[number].times_sent += 1
        id = next(self._ids)
        batch = encode_operations([self._writes[number].operation for number in numbers], self.session, lowest)
        self._batches[id] = numbers, len(batch)
        self._bytes_in_flight += len(batch)
        revision = self._writes[numbers[0]].auth_revision
        request = wire.ClientRequest(id=id, batch=batch, statuses_only=True, auth_revision=revision, sender=self._me)
        stream.send(request.SerializeToString())

    def _open_stream(self) -> bool:
        addresses = self._leader_addresses()
        if not addresses or time.monotonic() < self._not_before:
            return False
        # After a refusal or no reply at the address that was tried last, try the leader's next one.
        following = addresses.index(self._address) + (not self._has_responded) if self._address in addresses else 0
        self._address = address = addresses[following % len(addresses)]
        self._has_responded = False
        self._generation += 1
        generation = self._generation
        self._opening = 0
        self._batches.clear()
        self._bytes_in_flight = 0
        self._unsent = deque(self._writes)
        stream = self._connect(
            address, lambda data: self._received(generation, data), lambda *_: self._ended(generation)
        )
        if generation != self._generation:  # it has ended already, because the system can't start its thread
            return False
        self._stream = stream
        for pending in self._requests.values():
            self._stream.send(pending.request.SerializeToString())
        return True

    # ---- replies of the leader ---------------------------------------------------------------------------------------

    def _ended(self, generation: int) -> None:
        with self._lock:
            if generation == self._generation:
                self._stream = None
                self._drop_stream()

    def _received(self, generation: int, data: bytes) -> None:
        reply = wire.ClientReply.FromString(data)
        outcomes: list[tuple[Done, object]] = []
        with self._lock:
            if generation != self._generation or not reply.id:
                return
            self._has_responded = not reply.code
            if reply.code:
                self._drop_stream()
            elif reply.id == self._opening:
                self._opening, self.session = 0, reply.session
            elif pending := self._requests.pop(reply.id, None):
                outcomes = [(done, reply.number) for done in pending.done]
            else:
                numbers, size = self._batches.pop(reply.id, ([], 0))
                self._bytes_in_flight -= size
                for number, status in zip(numbers, reply.statuses, strict=False):
                    if status == REFUSED and number in self._writes:
                        outcomes.append((self._writes.pop(number).done, failures.TOO_LARGE))
        for done, outcome in outcomes:
            done(outcome)
        with self._lock:
            if self._stream is not None:
                self._advance()

    def _drop_stream(self) -> None:
        """Drop the stream: it has ended, or the leader has changed, or has refused a request."""
        stream, self._stream = self._stream, None
        self._generation += 1
        self._not_before = time.monotonic() + _PAUSE_S
        if stream is not None:
            stream.cancel()

    def _replace_session(self, first: int) -> list[tuple[Done, object]]:
        """The session ended before this member applied the write with the number `first`. This write and the later ones
        move to a new session if they were sent at most once and do not wait to be sent again. They were not applied:
        the log has writes in the order in which they were sent, so these come after the end of the session. The outcome
        of all other writes is unknown: they may have been applied before the session ended, and this member may have
        received their effects in a snapshot."""
        writes, waiting = self._writes, set(self._unsent)
        self.session, self._next_sequence = 0, 1
        self._writes, self._unsent = {}, deque()
        self._batches.clear()  # they have the old numbers
        self._bytes_in_flight = 0
        outcomes: list[tuple[Done, object]] = []
        for old, write in writes.items():
            if old >= first and write.times_sent + (old in waiting) <= 1:
                number, self._next_sequence = self._next_sequence, self._next_sequence + 1
                operation = write.operation._replace(sequence=number)
                self._writes[number] = _ForwardedWrite(operation, write.done, write.call, write.auth_revision)
                self._unsent.append(number)
            else:
                outcomes.append((write.done, failures.TIMED_OUT_LEADER_LOST))
        return outcomes


def _lacks_response(write: _ForwardedWrite, result: Result) -> bool:
    """Whether the write was applied at an earlier attempt whose effect this member received in a snapshot. Then the
    response is lost, since sessions do not store responses."""
    return write.operation.code is Code.REQUEST and result.status is not Status.FAILED and result.response is None
