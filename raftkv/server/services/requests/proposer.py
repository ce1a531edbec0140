"""Passes requests to the replica. This serves the policy *leader only* (leader_only.py), and implements the policy *any
member*, which etcd's API and the member itself use:

* The leader collects writes into batches. A follower forwards them to the leader (forwarding.py), and responds once it
  has applied the write itself, so that its client can read its own writes there.
* For a linearizable read, a follower asks for the leader's applied index, and reads its own state once it has applied
  the entry at this index. The follower's request lists the deadlines of the keys to read, since only the leader can
  tell which deadlines have passed.
"""

import itertools
import logging
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, Protocol

from raftkv.common.protocol.operations import Operation, encode_operations
from raftkv.common.protocol.protobuf import field_head
from raftkv.common.protocol.revisions import to_etcd
from raftkv.common.rpc.errors import RpcError
from raftkv.core.raft.types import Proposal
from raftkv.core.replica.inputs import (
    Applied,
    LocalQuery,
    NotLeader,
    Outcome,
    Query,
    Refused,
    ReplicaCaller,
    Served,
    Write,
)
from raftkv.core.state.entries import proposal_of
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.record import lease_of
from raftkv.server.services import failures
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.host import Host
from raftkv.wire.etcd.rpc_pb2 import ResponseHeader

log = logging.getLogger("raftkv")

type Done = Callable[[Any], None]
"""Takes the outcome of a read or a write, or an RpcError. Called once, from any thread, and must not wait."""
type PendingWrite = tuple[Operation, int, int]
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


class Shortcut[T](Protocol):
    def __call__(self, keys: Sequence[bytes], *, confirmed_in: int = 0) -> T | None:
        """Read as in `Host.read_without_lock`. Returns None if this is not possible now."""


class Link(Protocol):
    """The connection to the leader (forwarding.LeaderLink)."""

    def write(self, operation: Operation, done: Done, auth_revision: int, call: int) -> None: ...
    def read_index(self, done: Done, deadlines: Sequence[int]) -> None: ...
    def flush(self) -> None: ...


class Proposer:
    """Passes reads and writes to the replica or to the leader, and times them out. Safe from any thread.

    The requests that an event loop reads together are passed on together, by `run_round`. Those of other threads are
    passed on at once."""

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

    # ---- to the replica, for both policies ---------------------------------------------------------------------------

    def propose(
        self, proposal: Proposal, waiter: ReplicaCaller, takes_large_jobs: bool = False, stream: int = 0
    ) -> None:
        """Queue an entry for the next round, which `run_round` begins. For the arguments see `Write`."""
        self.host.enqueue(Write(proposal, waiter, takes_large_jobs, stream))

    def linearize[T](
        self,
        read: Callable[[StateMachine], Any],
        wait: Callable[[], ReplicaCaller],
        keys: Sequence[bytes] = (),
        deadlines: Sequence[int] = (),
        shortcut: Shortcut[T] | None = None,
    ) -> T | None:
        """Begin a linearizable read at this member, which has to lead. Returns the result if `shortcut` has it at once.
        Otherwise returns None, and the waiter that `wait` creates gets the outcome. `wait` may raise RpcError.
        `shortcut` has the same result as `read`. For the other arguments see `Query`."""
        if shortcut is not None and (result := shortcut(keys)) is not None:
            return result
        waiter = wait()  # create it now, so that the read counts towards its limits while it awaits the confirmation
        # Read now, and respond after the confirmation. As with a lease read, the result then excludes the writes that
        # the client sends after the read. It is linearizable, since it is a state from between the read's arrival and
        # its response.
        term = 0 if shortcut is None else self.host.serving_term
        early = shortcut(keys, confirmed_in=term) if shortcut is not None and term else None
        go_on = partial(self._read_confirmed, read, waiter, keys, deadlines, shortcut, early, term)
        if not self.host.confirm(go_on):
            go_on(0)
        return None

    def _read_confirmed(
        self,
        read: Callable[[StateMachine], Any],
        waiter: ReplicaCaller,
        keys: Sequence[bytes],
        deadlines: Sequence[int],
        shortcut: Shortcut[Any] | None,
        early: object,
        read_in: int,
        term: int,
    ) -> None:
        """`early` is what `shortcut` has read in the term `read_in`, or None. `term` is the confirmed term, or 0."""
        if early is not None and term == read_in:
            waiter.respond(Served(early))
        elif term and shortcut is not None and (result := shortcut(keys, confirmed_in=term)) is not None:
            waiter.respond(Served(result))
        else:
            query = read if early is None else partial(self._early_or_read, early, read_in, read)
            self.host.enqueue(Query(query, waiter, keys, deadlines, term))

    def _early_or_read(
        self, early: object, read_in: int, read: Callable[[StateMachine], Any], machine: StateMachine
    ) -> object:
        """Return `early` if it was read in the current term, and otherwise read again. The replica calls this only
        after it has confirmed that term.
        """
        return early if self.host.serving_term == read_in else read(machine)

    def run_round(self) -> None:
        """Pass on the collected writes, and let the replica process all that this thread has queued. The event loops
        of api/listener.py call this when they have read all that has arrived."""
        if self._collected or self._open:  # saves a call for each native request
            self.flush()
        self.host.run_queued()

    # ---- at the leader -----------------------------------------------------------------------------------------------

    def propose_in_term(self, proposal: Proposal, term: int, waiting: list[Done]) -> None:
        """Propose an entry for this member itself, if it is the leader of `term`. The entry is never forwarded. Each of
        `waiting` gets None once it is applied, or an RpcError."""
        self.propose(proposal, _AnyMemberWaiter(self, [self._begin(done) for done in waiting], term=term))

    def read_as_leader[T](self, read: Callable[[StateMachine], T], done: Done, deadlines: Sequence[int] = ()) -> None:
        """Like `read`, but only if this member is the leader. Otherwise `done` gets LEADER_CHANGED."""
        self.linearize(partial(_guarded, read, False), partial(self._wait, done), (), deadlines)

    def read_index(self, done: Done, deadlines: Sequence[int]) -> None:
        """Like `read_as_leader`, for the index that a follower has to apply before it reads."""
        shortcut = None if deadlines else self._index_without_lock
        index = self.linearize(_applied_index, partial(self._wait, done), (), deadlines, shortcut)
        if index is not None:
            done(index)

    def _index_without_lock(self, keys: Sequence[bytes], *, confirmed_in: int = 0) -> int | None:
        host = self.host
        return None if host.read_without_lock(keys, confirmed_in=confirmed_in) is None else host.state.applied_index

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
                waiter = _AnyMemberWaiter(self, [number for _, number, _ in writes], partial(self._redirect, writes))
                self.propose(proposal_of(batch, writes[0][2]), waiter)
        else:
            self._forward(collected)

    def read[T](
        self,
        read: Callable[[StateMachine], T],
        caller: Caller | None,
        done: Done,
        serializable: bool = False,
        keys: Sequence[bytes] = (),
        shortcut: Shortcut[T] | None = None,
    ) -> None:
        """Apply the function `read` to the state, and pass its result to `done`. The state includes every write that
        was acknowledged before this call; with `serializable`, this member's current state is used instead. `read` runs
        under the replica's lock, and may raise RpcError. The read fails if the caller is unchecked and authentication
        is enabled in that state. `caller` is None if anyone may see the result. For the rest see `linearize`."""
        guarded = partial(_guarded, read, caller is not None and caller.is_unchecked)
        result: T | None = None
        if serializable:
            if shortcut is None or (result := shortcut(keys)) is None:
                self.host.enqueue(LocalQuery(guarded, self._wait(done, caller)))
        elif self.host.is_leader:
            result = self.linearize(guarded, partial(self._wait, done, caller, guarded, keys), keys, (), shortcut)
        else:
            self._read_as_follower(guarded, self._begin(done, reader=caller), keys)
        if result is not None:
            done(result)

    def read_after[T](self, index: int, read: Callable[[StateMachine], T], done: Done) -> None:
        """Read this member's own state once it has applied the entry at `index`. `done` is called before the state
        changes again."""
        self.host.enqueue(LocalQuery(partial(_guarded, read, False), self._wait(done), index))

    def run_locked(self, work: Callable[[StateMachine], None]) -> None:
        """Schedule `work` on the thread that holds the replica's lock."""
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

    def _begin(self, done: Done, size: int = 0, reader: Caller | None = None) -> int:
        number = next(self._numbers)
        self._open[number] = done
        self._deadlines.append((time.monotonic() + self._timeout, number, size))
        if reader is not None:
            self._last_read = number
        return number

    def _wait(
        self,
        done: Done,
        caller: Caller | None = None,
        read: Callable[[StateMachine], Any] | None = None,
        keys: Sequence[bytes] = (),
    ) -> ReplicaCaller:
        """Begin the call of a read, and return its waiter. With `read`, it is repeated through a new leader."""
        number = self._begin(done, reader=caller)
        redirect = None if read is None else partial(self._read_as_follower, read, number, keys)
        return _AnyMemberWaiter(self, [number], redirect)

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

    # ---- through the leader ------------------------------------------------------------------------------------------

    def _redirect(self, writes: list[PendingWrite]) -> None:
        """Forward the writes of an entry that this member could not propose, unless they have timed out."""
        self._forward([write for write in writes if self.is_open(write[1])])
        self.flush_soon()

    def _forward(self, writes: list[PendingWrite]) -> None:
        for operation, number, auth_revision in writes:
            if self.host.refuses_writes():
                self.finish(number, failures.NOT_STORABLE)
            else:
                self._link.write(operation, partial(self._finish_forwarded, number), auth_revision, number)

    def _finish_forwarded(self, number: int, outcome: object) -> None:
        # If the leader has begun to refuse writes, it may have committed this one although no majority has stored it.
        self.finish(number, failures.TIMED_OUT if self.host.refuses_writes() else outcome)

    def _read_as_follower(
        self, read: Callable[[StateMachine], Any], number: int, keys: Sequence[bytes], is_repeated: bool = False
    ) -> None:
        """Read once this member has applied everything that the leader has applied by now."""
        deadlines = _deadlines_of(self.host.state, keys) if keys else set()
        # Avoid nested functions: when compiled, they would form a reference cycle with their closure.
        query = read if is_repeated else partial(_read_unless_behind, read, keys, deadlines)
        waiter = _AnyMemberWaiter(self, [number], ask_again=partial(self._read_as_follower, read, number, keys, True))
        self._link.read_index(partial(self._read_at_index, query, number, waiter), [*deadlines])
        self.flush_soon()

    def _read_at_index(
        self, query: Callable[[StateMachine], Any], number: int, waiter: ReplicaCaller, index: int | RpcError
    ) -> None:
        if isinstance(index, RpcError):
            self.failed_read_indexes += 1
            self.finish(number, index)
        else:
            self.host.submit(LocalQuery(query, waiter, index))


def _applied_index(machine: StateMachine) -> int:
    return machine.applied_index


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


def _guarded[T](read: Callable[[StateMachine], T], is_unchecked: bool, machine: StateMachine) -> T | RpcError:
    """Call `read`, and return errors instead of raising them. An exception under the replica's lock would stop the
    node, and the client would repeat its request at the next node, which would stop too."""
    if is_unchecked and machine.auth.enabled:
        return failures.AUTH_ENABLED
    try:
        return read(machine)
    except RpcError as error:
        return error.kind
    except Exception:
        log.exception("a read has failed for a reason that is a bug")
        return failures.INTERNAL


class _AnyMemberWaiter:
    """Receives the outcome of an entry or a read, and ends the calls with these numbers (a `ReplicaCaller`)."""

    __slots__ = ("_ask_again", "_numbers", "_proposer", "_redirect", "_term")

    def __init__(
        self,
        proposer: Proposer,
        numbers: list[int],
        redirect: Callable[[], None] | None = None,
        ask_again: Callable[[], None] | None = None,
        term: int | None = None,
    ) -> None:
        """`redirect` sends the request to the leader if this member does not lead; without it the calls fail then.
        `ask_again` repeats a follower's read (`_read_unless_behind`). `term` is that of `propose_in_term`."""
        self._proposer = proposer
        self._numbers = numbers
        self._redirect = redirect
        self._ask_again = ask_again
        self._term = term

    def is_waiting(self) -> bool:
        if self._term is not None:
            return self._term == self._proposer.host.term
        return any(self._proposer.is_open(number) for number in self._numbers)

    def respond(self, outcome: Outcome) -> None:
        if isinstance(outcome, Applied) and self._term is None:
            assert len(outcome.results) == len(self._numbers), "each write has a result"
            for position, number in enumerate(self._numbers):
                self._proposer.finish(number, outcome.results[position])
        elif isinstance(outcome, NotLeader) and self._redirect is not None:
            self._redirect()
        elif isinstance(outcome, Served) and outcome.value is _ASK_AGAIN and self._ask_again is not None:
            self._ask_again()
        else:
            result = outcome.value if isinstance(outcome, Served) else self._failure_of(outcome)
            for number in self._numbers:
                self._proposer.finish(number, result)

    def _failure_of(self, outcome: Outcome) -> RpcError | None:
        if isinstance(outcome, Applied):
            return None
        if isinstance(outcome, NotLeader):
            return failures.LEADER_CHANGED
        # The lease service proposes its own entries again at the next leader after TIMED_OUT_LEADER_LOST.
        is_final = isinstance(outcome, Refused) and self._term is None
        return failures.NOT_STORABLE if is_final else failures.TIMED_OUT_LEADER_LOST
