"""Forwards a follower's requests to the leader: its etcd clients' writes, read index requests and lease requests.

This member has a session of its own for these writes, so that the state machine applies each one once however often it
is sent. After a change of leader, all writes without an outcome are sent again, in order. This member learns the
outcome of a write when it applies the write itself (`applied`). The leader's reply only says which writes it has
refused.

All requests share one stream to the leader. A read that arrives while a request for the read index is in flight waits
for the next one, because the index must not be older than the read.
"""

import itertools
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from raftkv.common.protocol.operations import REFUSED, Code, Operation, Result, Status, encode_operations
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.transports import OpenedStream
from raftkv.server.services import failures
from raftkv.server.services.requests.proposer import Done, PendingWrite, in_batches
from raftkv.wire import raft_pb2 as wire

METHOD: Final = "/RaftNode/ServeClientStream"
_PAUSE_S: Final = 0.05
"""The pause before the next attempt to reach the leader."""
MAX_PENDING_WRITES: Final = 1000
"""The most writes in flight. If the cluster's limit for a session (1024 by default) is lower, that one applies."""
_MAX_BATCH_BYTES: Final = 2 << 20
"""The most bytes of keys and values in a batch. A larger write is sent alone."""
_MAX_BYTES_IN_FLIGHT: Final = 8 << 20
"""No further write is sent while the leader has yet to respond to this many bytes of batches. If the batches filled the
leader's budget for waiting requests (MAX_WAITING_BYTES), the leader would refuse one, and all batches would be sent
again."""
MAX_WAITING: Final = 5000
"""The most writes without an outcome. Further writes fail. etcd likewise refuses writes when this many committed
entries are not applied yet."""
_OPEN_SESSION: Final = encode_operations([Operation(Code.OPEN_SESSION)], 0, 0)

type Connect = Callable[[str, Callable[[bytes], None], Callable[[RpcError], None]], OpenedStream]
"""Opens a stream of METHOD. Takes the address, and functions that receive a message and the stream's end."""


class _PendingRequest(NamedTuple):
    """A request to the leader that awaits its reply, other than a batch of writes. These requests are idempotent, so
    they are sent again on each new stream."""

    encoded: bytes
    done: list[Done]
    deadline: float


class LeaderLink:
    """A follower's stream to the leader, with the requests that are pending on it. Safe from any thread. It holds no
    lock while it calls `done`."""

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
        together: Callable[[Callable[[], None]], None] = lambda work: work(),
    ) -> None:
        """`leader_addresses` returns where the leader may listen; nothing if none is known. A write is dropped once its
        call is no longer open (`is_open`); any other request fails after `timeout` seconds. `max_unanswered` returns
        how many pending writes the cluster allows a session. The leader refuses batches beyond `max_batch_bytes` or
        `max_batch_operations`. `together` is `Host.submit_together`."""
        self._leader_addresses = leader_addresses
        self._connect = connect
        self._me = member_id
        self._together = together
        self._is_open = is_open
        self._max_unanswered = max_unanswered
        self._timeout = timeout
        self._max_batch_bytes = min(_MAX_BATCH_BYTES, max_batch_bytes // 2)  # the rest is for the encoding
        self._max_batch_operations = max_batch_operations
        self._lock = threading.RLock()  # guards the rest; reentrant because `connect` may end the stream
        self._stream: OpenedStream | None = None
        self._address = ""
        """The address to which the stream is connected. If there is no stream, the address that was tried last."""
        self._has_responded = False
        """Whether a reply has arrived from `_address`, and the latest reply was not a refusal."""
        self._generation = 0
        """The number of the current stream. Messages from earlier ones are ignored."""
        self._not_before = 0.0
        self._ids = itertools.count(1)
        self.session = 0
        """The id of the session; 0: there is none yet."""
        self._writes: dict[int, tuple[PendingWrite, Done]] = {}
        """The writes without an outcome, in the order of their sequence numbers."""
        self._next_sequence = self._next_to_send = 1
        self._repeated_below = 1
        """The writes with lower numbers have been sent more than once, or will be."""
        self._batches: dict[int, tuple[list[int], int]] = {}
        """Request id -> (sequence numbers of its writes, size in bytes), until the leader replies."""
        self._bytes_in_flight = 0
        """The size of all `_batches`."""
        self._requests: dict[int, _PendingRequest] = {}
        self._waiting_reads: deque[tuple[float, Done, Sequence[int]]] = deque()
        """The reads for which no index has been requested, with their timeouts and the deadlines of their keys."""
        self._read_index = self._opening = 0
        """The ids of the latest requests for the read index, and for a session."""

    @property
    def waiting_writes(self) -> int:
        return len(self._writes)

    def write(self, operation: Operation, done: Done, auth_revision: int, call: int) -> None:
        """Queue a write for the next `flush`. `done` gets a Result or an RpcError, unless `call` ends first."""
        with self._lock:
            if len(self._writes) < MAX_WAITING:
                number, self._next_sequence = self._next_sequence, self._next_sequence + 1
                self._writes[number] = (operation._replace(sequence=number), call, auth_revision), done
                return
        done(failures.TOO_MANY_REQUESTS)

    def read_index(self, done: Done, deadlines: Sequence[int] = ()) -> None:
        """`done` gets the leader's applied index, which covers all writes acknowledged so far, or an RpcError."""
        with self._lock:
            self._waiting_reads.append((time.monotonic() + self._timeout, done, deadlines))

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
        if self._next_to_send < self._next_sequence or self._waiting_reads:
            with self._lock:
                self._advance()

    @property
    def has_work(self) -> bool:
        """Whether a request waits for the leader."""
        return bool(self._writes or self._requests or self._waiting_reads)

    def tick(self) -> None:
        """Try again to reach the leader, and fail the requests that have timed out. Called several times a second."""
        now = time.monotonic()
        timed_out: list[Done] = []
        with self._lock:
            self._writes = {number: each for number, each in self._writes.items() if self._is_open(each[0][1])}
            for id in [id for id, pending in self._requests.items() if pending.deadline <= now]:
                timed_out += self._requests.pop(id).done
            while self._waiting_reads and self._waiting_reads[0][0] <= now:
                timed_out.append(self._waiting_reads.popleft()[1])
            if self._writes or self._requests or self._waiting_reads:
                if self._stream is not None and self._address not in (self._leader_addresses() or [self._address]):
                    self._drop_stream(self._generation)  # a paused or partitioned leader would not end the stream
                self._advance()
        for done in timed_out:
            done(failures.TIMED_OUT)

    def close(self) -> None:
        with self._lock:
            self._drop_stream(self._generation)
            self._not_before = float("inf")

    # ---- what this member applies (state.hooks.SessionObserver) ------------------------------------------------------

    def applied(self, session: int, results: Iterable[tuple[int, Result]]) -> None:
        """Call `done` for writes that this member has applied. Each result comes with the write's sequence number."""
        outcomes: list[tuple[Done, object]] = []
        with self._lock:
            for number, result in results:
                if session != self.session:
                    break
                if result.status is Status.SESSION_UNKNOWN:
                    outcomes += [(done, failures.TIMED_OUT_LEADER_LOST) for done in self._replace_session(number)]
                elif number in self._writes:
                    (operation, _, _), done = self._writes.pop(number)
                    outcomes.append((done, result if _is_known(operation, result) else failures.TIMED_OUT_LEADER_LOST))
        _pass_on(outcomes)
        self.flush()  # the session has capacity for more writes

    def missed(self) -> None:
        """Send all writes without an outcome again: a stream may have lost the writes, or this member may have received
        their effects in a snapshot, without their results."""
        with self._lock:
            self._repeated_below = max(self._repeated_below, self._next_to_send)
            self._next_to_send = next(iter(self._writes), self._next_sequence)

    def _replace_session(self, first: int) -> list[Done]:
        """Move the pending writes to a new session, because the old one ended before the write with the number `first`.

        The log has writes in the order in which they were sent. So from `first` on, the writes that were never repeated
        were not applied, and only these writes are moved. Returns the `done` functions of the other writes, whose
        outcome is unknown: this member may have received their effects in a snapshot."""
        writes = self._writes
        first = max(first, self._repeated_below)
        self._writes = {}
        self._batches = {}
        self.session = self._bytes_in_flight = 0
        self._next_sequence = self._next_to_send = self._repeated_below = 1
        for number, ((operation, call, auth_revision), done) in writes.items():
            if number >= first:
                self.write(operation, done, auth_revision, call)
        return [done for number, (_, done) in writes.items() if number < first]

    # ---- sending, with the lock --------------------------------------------------------------------------------------

    def _send_request(self, request: wire.ClientRequest, done: list[Done]) -> int:
        request.id = next(self._ids)
        encoded = request.SerializeToString()
        self._requests[request.id] = _PendingRequest(encoded, done, time.monotonic() + self._timeout)
        if self._stream is not None:
            self._stream.send(encoded)
        return request.id

    def _advance(self) -> None:
        if self._stream is None:
            self._open_stream()
        if self._stream is None:
            return
        if self._waiting_reads and self._read_index not in self._requests:
            waiting = [done for _, done, _ in self._waiting_reads]
            deadlines = {id for _, _, ids in self._waiting_reads for id in ids}
            request = wire.ClientRequest(read_index=True, sender=self._me, deadlines=deadlines)
            self._waiting_reads.clear()
            self._read_index = self._send_request(request, waiting)
        if self._writes and self.session and self._bytes_in_flight < _MAX_BYTES_IN_FLIGHT:
            self._send_writes(self._stream)
        elif self._writes and not self.session and self._opening not in self._requests:
            self._opening = self._send_request(wire.ClientRequest(batch=_OPEN_SESSION), [])

    def _send_writes(self, stream: OpenedStream) -> None:
        lowest = next(iter(self._writes))
        end = min(self._next_sequence, lowest + min(MAX_PENDING_WRITES, self._max_unanswered()))
        numbers = range(max(lowest, self._next_to_send), end)
        unsent = [self._writes[number][0] for number in numbers if number in self._writes]
        for writes in in_batches(unsent, self._max_batch_bytes, self._max_batch_operations):
            if self._bytes_in_flight >= _MAX_BYTES_IN_FLIGHT:
                return
            id = next(self._ids)
            operations = [write[0] for write in writes]
            revision = writes[0][2]
            batch = encode_operations(operations, self.session, lowest)
            self._batches[id] = [operation.sequence for operation in operations], len(batch)
            self._bytes_in_flight += len(batch)
            self._next_to_send = operations[-1].sequence + 1
            sent = wire.ClientRequest(id=id, batch=batch, statuses_only=True, auth_revision=revision, sender=self._me)
            stream.send(sent.SerializeToString())

    def _open_stream(self) -> None:
        addresses = self._leader_addresses()
        if not addresses or time.monotonic() < self._not_before:
            return
        # After a refusal or no reply at the address that was tried last, try the leader's next one.
        following = addresses.index(self._address) + (not self._has_responded) if self._address in addresses else 0
        self._address = address = addresses[following % len(addresses)]
        self._has_responded = False
        self._batches = {}
        self._bytes_in_flight = 0
        self.missed()
        generation = self._generation
        stream = self._connect(address, partial(self._received, generation), lambda _: self._drop_stream(generation))
        if generation == self._generation:  # else the stream has ended already: its thread could not be started
            self._stream = stream
            for pending in self._requests.values():
                stream.send(pending.encoded)

    # ---- replies of the leader ---------------------------------------------------------------------------------------

    def _received(self, generation: int, data: bytes) -> None:
        try:
            reply = wire.ClientReply.FromString(data)
        except DecodeError:
            self._drop_stream(generation)
            return
        outcomes: list[tuple[Done, object]] = []
        with self._lock:
            if generation != self._generation or not reply.id:
                return
            self._has_responded = not reply.code
            if reply.code:
                self._drop_stream(generation)
            elif reply.id in self._batches:
                numbers, size = self._batches.pop(reply.id)
                self._bytes_in_flight -= size
                if REFUSED in reply.statuses:
                    outcomes = self._take_refused(numbers, reply)
            else:
                if reply.id == self._opening:
                    self.session = reply.session
                if reply.id in self._requests:
                    outcomes = [(done, reply.number) for done in self._requests.pop(reply.id).done]
        if len(outcomes) > 1:  # the reads that share an index also share a round, and a system call for each client
            self._together(partial(_pass_on, outcomes))
        else:
            _pass_on(outcomes)
        self.flush()

    def _take_refused(self, numbers: list[int], reply: wire.ClientReply) -> list[tuple[Done, object]]:
        outcomes: list[tuple[Done, object]] = []
        refused = [number for number, status in zip(numbers, reply.statuses, strict=False) if status == REFUSED]
        for number, reason, code in itertools.zip_longest(refused, reply.refused, reply.refusal_codes):
            error = RpcError(StatusCode.RESOURCE_EXHAUSTED, reason or "", had_no_effect=True)
            if code != error.status:
                error = failures.TOO_LARGE
            elif number < self._repeated_below:
                # The write was repeated, and an earlier attempt may have been applied before the limit was reached.
                error = failures.TIMED_OUT_LEADER_LOST
            if number in self._writes:
                outcomes.append((self._writes.pop(number)[1], error))
        return outcomes

    def _drop_stream(self, generation: int) -> None:
        """Close the stream with this number, unless it has been replaced. Called when it has ended, when the leader has
        changed, or when the leader has refused a request."""
        with self._lock:
            if generation == self._generation:
                stream, self._stream = self._stream, None
                self._generation += 1
                self._not_before = time.monotonic() + _PAUSE_S
                if stream is not None:
                    stream.cancel()


def _pass_on(outcomes: list[tuple[Done, object]]) -> None:
    for done, outcome in outcomes:
        done(outcome)


def _is_known(operation: Operation, result: Result) -> bool:
    """Whether the result is enough to respond to the write. Sessions do not store responses, so the response is lost if
    this member has received the effect of the first attempt in a snapshot."""
    has_response = operation.code is not Code.REQUEST or result.response is not None
    has_failed = result.status in (Status.FAILED, Status.NO_SPACE)
    return has_failed or (has_response and result.status in (Status.DONE, Status.NOT_DONE))
