"""Writes and reads at any member, for etcd's API and for the member itself.

* The leader collects writes into batches. A follower forwards them to the leader (leader_link.py), and responds once it
  has applied the write itself, so that its client can read its own writes there.
* For a linearizable read, a follower asks for the leader's applied index, and reads its own state once it has applied
  the entry at this index. The follower's request lists the deadlines of the keys to read, since only the leader can
  tell which deadlines have passed.
"""

from __future__ import annotations

import itertools
import logging
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, Protocol, TypeVar

from raftkv.common.protocol.operations import Operation, encode_operations
from raftkv.common.protocol.protobuf import field_head
from raftkv.common.protocol.revisions import to_etcd
from raftkv.common.rpc.errors import RpcError
from raftkv.core.raft.types import Proposal
from raftkv.core.replica.inputs import Applied, LocalQuery, NotLeader, Outcome, Query, Refused, Served, Write
from raftkv.core.state.entries import proposal_of
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.record import lease_of
from raftkv.server.services import failures
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.host import Host
from raftkv.wire.etcd.rpc_pb2 import ResponseHeader

log = logging.getLogger("raftkv")

T = TypeVar("T")
Done = Callable[[Any], None]
"""Takes the outcome of a read or a write, or an RpcError. Called once, from any thread, and must not wait."""


PendingWrite = tuple[Operation, int, int]
"""An operation, the number of the call that waits for it, and the auth revision under which it was allowed
(`Caller.revision`)."""
_MAX_OPERATIONS: Final = 500
"""The most operations in an entry. While the leader applies an entry, it can't send heartbeats."""
_ENTRY_BYTES: Final = 1 << 18
"""The most bytes of keys and values in an entry, unless it holds a single large write."""
_BYTES_PER_TIMEOUT: Final = 1 << 19
"""A write's timeout is extended by the normal timeout for each multiple of this size in the write. Otherwise, over a
slow link, each attempt would time out while its entry is still being sent."""
_REVISION: Final[int] = ResponseHeader.REVISION_FIELD_NUMBER << 3
"""The tag of the field `revision` in an encoded header."""
_ASK_AGAIN: Final = object()


class Link(Protocol):
    """The way to the leader (leader_link.LeaderLink)."""

    def write(self, operation: Operation, done: Done, auth_revision: int, call: int) -> None: ...
    def read_index(self, done: Done, deadlines: Sequence[int]) -> None: ...
    def flush(self) -> None: ...


class Proposer:
    """Passes reads and writes to the replica or to the leader, and times them out. Safe from any thread.

    The requests that an event loop reads together are passed on together, by `flush`. Those of other threads are passed
    on at once."""

    def __init__(self, host: Host, link: Link, timeout: float, max_batch_bytes: int = 2 * _ENTRY_BYTES) -> None:
        """A call without an outcome fails after `timeout` seconds. No entry of the log may be larger than
        `max_batch_bytes`."""
        self.host = host
        self._link = link
        self._timeout = timeout
        self.entry_bytes = min(_ENTRY_BYTES, max_batch_bytes // 2)  # the rest is for the encoding
        self._numbers = itertools.count(1)
        self._open: dict[int, Done] = {}
        """Calls without an outcome. The thread that removes a call responds to it. Removing is atomic, so no call gets
        a response twice."""
        self._deadlines: deque[tuple[float, int, int]] = deque()
        """The pending timeouts, earliest first, as (end of the timeout, number of the call, size of the write). Each
        extension of a timeout deducts `_BYTES_PER_TIMEOUT` from the size."""
        self._extended_from = 0
        """Calls with a higher number than this do not time out (`extend_timeouts`); 0: any call may time out."""
        self._last_read = 0
        """The call number of the latest read that was made for a `Caller` (see `wants_commits`)."""
        self._early: deque[PendingWrite] = deque()
        """Writes that arrived before `host.etcd_api_enabled` was true."""
        self._collected: deque[PendingWrite] = deque()
        """Writes that `flush` passes on."""
        self.failed_read_indexes = 0
        self._header = -1, b"", b""
        """A term, and two parts of the encoded header in this term: the fields before the revision, and those after."""

    @property
    def wants_commits(self) -> bool:
        """Whether a caller has read in the last `timeout` seconds, so that more reads are likely.

        Health probes and logins have no caller, and do not count: they would cost every write of the cluster further
        messages. They need no early commit index, because a write or a linearizable read itself tells the leader that
        this member is waiting."""
        try:
            oldest = self._deadlines[0][1]
        except IndexError:  # testing for emptiness first would race with `tick`, which removes items
            return False
        return oldest <= self._last_read

    def header(self, revision: int | None = None) -> ResponseHeader:
        """Return the header of a response at this revision; None: at the current one. `revision` is the state
        machine's, which counts from 0, whereas etcd's counts from 1."""
        host = self.host
        revision = host.revision if revision is None else revision
        return ResponseHeader(
            cluster_id=host.cluster_id, member_id=host.member_id, revision=to_etcd(revision), raft_term=host.term
        )

    def encoded_header(self, revision: int) -> bytes:
        """`header(revision)` in its encoded form, in a third of the time."""
        host = self.host
        current = host.term
        term, start, end = self._header
        if term != current:
            # Keep the header only once the cluster serves requests: until then, its id may still change in this term.
            is_final = host.etcd_api_enabled
            start = ResponseHeader(cluster_id=host.cluster_id, member_id=host.member_id).SerializeToString()
            end = ResponseHeader(raft_term=current).SerializeToString()
            if is_final:
                self._header = current, start, end
        return start + field_head(_REVISION, to_etcd(revision)) + end

    # ---- at the leader -----------------------------------------------------------------------------------------------

    def propose_in_term(self, proposal: Proposal, term: int, waiting: list[Done]) -> None:
        """Propose an entry for this member itself, if it is the leader of `term`. The entry is never forwarded. Each of
        `waiting` gets None once it is applied, or an RpcError."""
        self.host.enqueue(Write(proposal, _Proposer(self, [self._begin(done) for done in waiting], term)))

    # ---- at any member -----------------------------------------------------------------------------------------------

    def write(self, operation: Operation, auth_revision: int, done: Done) -> None:
        """Apply an operation once, and call `done` with its Result."""
        self._collected.append((operation, self._begin(done, len(operation.value)), auth_revision))
        self.flush_soon()

    def _pass_on(self) -> None:
        """Propose the collected writes, or forward them to the leader."""
        host = self.host
        collected: list[PendingWrite] = []
        with suppress(IndexError):  # another thread may take the last one
            while self._collected:
                collected.append(self._collected.popleft())
        if not host.etcd_api_enabled:
            self._early.extend(collected)
        elif host.is_leader:
            for writes in in_batches(collected, self.entry_bytes, _MAX_OPERATIONS):
                batch = encode_operations([operation for operation, _, _ in writes], 0, 0)
                host.enqueue(Write(proposal_of(batch, writes[0][2]), _Writers(self, writes)))
        else:
            for operation, number, auth_revision in collected:
                self.forward(operation, number, auth_revision)

    def read(
        self,
        read: Callable[[StateMachine], T],
        caller: Caller | None,
        done: Done,
        serializable: bool = False,
        keys: Sequence[bytes] = (),
    ) -> None:
        """Apply the function `read` to the state, and pass its result to `done`. The state includes every write that
        was acknowledged before this call; with `serializable`, this member's current state is used instead. `read` runs
        under the replica's lock, and may raise RpcError. The read fails if the caller is unchecked and authentication
        is enabled in that state. `caller` is None if anyone may see the result. `keys` is as in `Query`."""
        number = self._begin(done)
        if caller is not None:
            self._last_read = number
        guarded = _guarded(read, caller is not None and caller.is_unchecked)
        if serializable:
            self.host.enqueue(LocalQuery(guarded, _PendingRead(self, number)))
        elif self.host.is_leader:
            self.host.enqueue(Query(guarded, _PendingRead(self, number, guarded, keys), keys))
        else:
            self.read_later(guarded, number, keys)

    def read_as_leader(self, read: Callable[[StateMachine], T], done: Done, deadlines: Sequence[int] = ()) -> None:
        """Like `read`, but only if this member is the leader. Otherwise `done` gets LEADER_CHANGED."""
        self.host.enqueue(Query(_guarded(read), _PendingRead(self, self._begin(done)), (), deadlines))

    def read_after(self, index: int, read: Callable[[StateMachine], T], done: Done) -> None:
        """Read this member's own state once it has applied the entry at `index`. `done` is called before the state
        changes again."""
        self.host.enqueue(LocalQuery(_guarded(read), _PendingRead(self, self._begin(done)), index))

    def run_locked(self, work: Callable[[StateMachine], None]) -> None:
        """Let the thread that holds the replica's lock do this soon."""
        self.read_after(0, work, lambda _: None)

    def flush(self) -> None:
        """Pass the collected writes on to the replica or to the leader."""
        if self._collected:
            self._pass_on()
        if self._open:
            self._link.flush()

    def flush_soon(self) -> None:
        if not self.host.is_batching():
            self.flush()

    @property
    def has_work(self) -> bool:
        """Whether a call may time out."""
        return bool(self._open)

    def tick(self) -> None:
        """Fail the calls that have timed out. Propose the early writes once the cluster can serve them. Called several
        times a second."""
        now = time.monotonic()
        is_enabled = self.host.etcd_api_enabled
        while self._deadlines and self._deadlines[0][0] <= now:
            _, number, size = self._deadlines.popleft()
            if 0 < self._extended_from < number and self.is_open(number):
                self._deadlines.append((now + self._timeout, number, size))
            elif size >= _BYTES_PER_TIMEOUT and self.is_open(number):
                self._deadlines.append((now + self._timeout, number, size - _BYTES_PER_TIMEOUT))
            else:
                self.finish(number, failures.TIMED_OUT if is_enabled else failures.NOT_CAPABLE)
        if is_enabled and self._early:
            while self._early:
                _, number, _ = write = self._early.popleft()
                if self.is_open(number):
                    self._collected.append(write)
            self.flush()

    def extend_timeouts(self, is_on: bool) -> None:
        """While this is on, the calls that have begun since it was switched on do not time out."""
        if not is_on:
            self._extended_from = 0
        elif not self._extended_from:
            self._extended_from = next(self._numbers)

    def fail_all(self, failure: RpcError) -> None:
        """End all calls that have no outcome yet with this failure."""
        for number in list(self._open):
            self.finish(number, failure)

    # ---- calls without an outcome ------------------------------------------------------------------------------------

    def _begin(self, done: Done, size: int = 0) -> int:
        number = next(self._numbers)
        self._open[number] = done
        self._deadlines.append((time.monotonic() + self._timeout, number, size))
        return number

    def is_open(self, number: int) -> bool:
        return number in self._open

    def finish(self, number: int, outcome: object) -> None:
        done = self._open.pop(number, None)
        if done is not None:
            try:
                done(outcome)
            except Exception:
                # Do not raise: under the replica's lock, the exception would stop this node, and then each node at
                # which the client retries.
                log.exception("a call has failed for a reason that is a bug")

    def forward(self, operation: Operation, number: int, auth_revision: int) -> None:
        if self.host.refuses_writes():
            self.finish(number, failures.NOT_STORABLE)
        else:
            self._link.write(operation, partial(self._finish_forwarded, number), auth_revision, number)

    def _finish_forwarded(self, number: int, outcome: object) -> None:
        # If the leader has begun to refuse writes, it may have committed this one although no majority has stored it.
        self.finish(number, failures.TIMED_OUT if self.host.refuses_writes() else outcome)

    def read_later(
        self, read: Callable[[StateMachine], Any], number: int, keys: Sequence[bytes], is_repeated: bool = False
    ) -> None:
        """Read once this member has applied everything that the leader has applied by now."""
        deadlines = _deadlines_of(self.host.state, keys) if keys else set()
        # No nested functions here: compiled, they would form a reference cycle with their common environment.
        query = read if is_repeated else partial(_read_unless_behind, read, keys, deadlines)
        pending = _PendingRead(self, number, read, keys, True)
        self._link.read_index(partial(self._read_at_index, query, number, pending), [*deadlines])
        self.flush_soon()

    def _read_at_index(
        self, query: Callable[[StateMachine], Any], number: int, pending: _PendingRead, index: int | RpcError
    ) -> None:
        if isinstance(index, RpcError):
            self.failed_read_indexes += 1
            self.finish(number, index)
        else:
            self.host.submit(LocalQuery(query, pending, index))


def _read_unless_behind(
    read: Callable[[StateMachine], Any], keys: Sequence[bytes], deadlines: set[int], machine: StateMachine
) -> Any:
    """Ask the leader again if a key has a deadline that the request for the read index did not list. Once is enough: a
    deadline that is new at the second attempt was set during this read."""
    return read(machine) if _deadlines_of(machine, keys) <= deadlines else _ASK_AGAIN


def _deadlines_of(machine: StateMachine, keys: Sequence[bytes]) -> set[int]:
    if not (keys and machine.leases.deadlines.count):
        return set()
    return {lease_of(record) for key in keys if (record := machine.find(key)) and machine.has_deadline(record)}


def in_batches(writes: list[PendingWrite], max_bytes: int, max_operations: int) -> list[list[PendingWrite]]:
    """Group writes with the same auth revision: one entry for many costs every member less than an entry for each. A
    write whose key and value exceed `max_bytes` is a batch of its own."""
    batches: list[list[PendingWrite]] = []
    size = revision = 0
    for write in writes:
        operation, _, auth_revision = write
        grown = len(operation.key) + len(operation.value)
        if not batches or size + grown > max_bytes or len(batches[-1]) >= max_operations or auth_revision != revision:
            batches.append([])
            size = 0
            revision = auth_revision
        batches[-1].append(write)
        size += grown
    return batches


def _guarded(read: Callable[[StateMachine], T], is_unchecked: bool = False) -> Callable[[StateMachine], T | RpcError]:
    """Wrap `read` so that it returns errors instead of raising them. An exception under the replica's lock would stop
    the node, and the client would repeat its request at the next node, which would stop too."""

    def attempt(machine: StateMachine) -> T | RpcError:
        if is_unchecked and machine.auth.enabled:
            return failures.AUTH_ENABLED
        try:
            return read(machine)
        except RpcError as error:
            return error.kind
        except Exception:
            log.exception("a read has failed for a reason that is a bug")
            return failures.INTERNAL

    return attempt


class _Writers:
    """Receives the outcome of an entry that holds these writes (a `ReplicaCaller`)."""

    __slots__ = ("_proposer", "_writes")

    def __init__(self, proposer: Proposer, writes: list[PendingWrite]) -> None:
        self._proposer = proposer
        self._writes = writes

    def is_waiting(self) -> bool:
        return any(self._proposer.is_open(number) for _, number, _ in self._writes)

    def respond(self, outcome: Outcome) -> None:
        proposer = self._proposer
        if isinstance(outcome, Applied):
            assert len(outcome.results) == len(self._writes), "each write has a result"
            for position, (_, number, _) in enumerate(self._writes):
                proposer.finish(number, outcome.results[position])
        elif isinstance(outcome, NotLeader):
            for operation, number, auth_revision in self._writes:
                if proposer.is_open(number):
                    proposer.forward(operation, number, auth_revision)
            proposer.flush_soon()
        else:
            failure = failures.NOT_STORABLE if isinstance(outcome, Refused) else failures.TIMED_OUT_LEADER_LOST
            for _, number, _ in self._writes:
                proposer.finish(number, failure)


class _Proposer:
    """Receives the outcome of `Proposer.propose_in_term` (a `ReplicaCaller`)."""

    def __init__(self, proposer: Proposer, numbers: list[int], term: int) -> None:
        self._proposer = proposer
        self._numbers = numbers
        self._term = term

    def is_waiting(self) -> bool:
        return self._term == self._proposer.host.term

    def respond(self, outcome: Outcome) -> None:
        failure = failures.LEADER_CHANGED if isinstance(outcome, NotLeader) else failures.TIMED_OUT_LEADER_LOST
        for number in self._numbers:
            self._proposer.finish(number, None if isinstance(outcome, Applied) else failure)


class _PendingRead:
    """Receives the outcome of a read (a `ReplicaCaller`)."""

    __slots__ = ("_is_local", "_keys", "_number", "_proposer", "_read")

    def __init__(
        self,
        proposer: Proposer,
        number: int,
        read: Callable[[StateMachine], Any] | None = None,
        keys: Sequence[bytes] = (),
        is_local: bool = False,
    ) -> None:
        """`read` is the function that reads the state. Pass it only if the read may be repeated through a new leader.
        `is_local` marks a query of this member's own state, which fails only if this member stops, and so is not
        repeated after a failure."""
        self._proposer = proposer
        self._number = number
        self._read = read
        self._keys = keys
        self._is_local = is_local

    def is_waiting(self) -> bool:
        return self._proposer.is_open(self._number)

    def respond(self, outcome: Outcome) -> None:
        if isinstance(outcome, Served) and outcome.value is _ASK_AGAIN and self._read is not None:
            self._proposer.read_later(self._read, self._number, self._keys, is_repeated=True)
        elif isinstance(outcome, Served):
            self._proposer.finish(self._number, outcome.value)
        elif isinstance(outcome, NotLeader) and self._read is not None and not self._is_local:
            self._proposer.read_later(self._read, self._number, self._keys)
        else:
            self._proposer.finish(self._number, failures.LEADER_CHANGED)
