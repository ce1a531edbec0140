"""The conditions and operations of a transaction, and its result.

client.transaction(
    when=[Equals("anna", "100"), Exists("ben")],
    then=[Put("anna", "90"), Put("ben", "10")],
    otherwise=[Get("anna")],
)
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import chain
from typing import Any, Final, Protocol

from raftkv.client.arguments import NO_END, Seconds, as_bytes, prefix_to_delete, range_of_prefix
from raftkv.client.errors import NOT_DONE, NotHeld, WrongType, WrongValue
from raftkv.client.keys.entries import Entry, entry_of
from raftkv.common.protocol.queue_keys import JOBS, ORDER, PRIORITY, TAKEN, Order
from raftkv.wire.etcd.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
    TxnResponse,
)

type Text = str | bytes


class HasId(Protocol):
    """A lease."""

    @property
    def id(self) -> int: ...


class Condition(Protocol):
    def compare(self) -> Compare:
        """Return the condition as a message of etcd's API."""


class Operation(Protocol):
    def operation(self) -> RequestOp:
        """Return the operation as a message of etcd's API."""


# ---- conditions ------------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Equals:
    """The key exists, and has this value."""

    key: Text
    value: Text

    def compare(self) -> Compare:
        return Compare(key=as_bytes("key", self.key), target=Compare.VALUE, value=as_bytes("value", self.value))


@dataclass(frozen=True)
class Exists:
    """The key exists."""

    key: Text

    def compare(self) -> Compare:
        return Compare(key=as_bytes("key", self.key), target=Compare.VERSION, result=Compare.GREATER)


@dataclass(frozen=True)
class Absent:
    """The key does not exist."""

    key: Text

    def compare(self) -> Compare:
        return Compare(key=as_bytes("key", self.key), target=Compare.VERSION)


@dataclass(frozen=True)
class Unchanged:
    """The key has not been written or deleted since this entry was read (`client.entry`)."""

    entry: Entry

    def compare(self) -> Compare:
        if not isinstance(self.entry, Entry):
            raise WrongType("Unchanged needs an entry, as client.entry gives it")
        return Compare(key=self.entry.key, target=Compare.MOD, mod_revision=self.entry.revision)


# ---- operations ------------------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Put:
    """Set the key to this value. With a lease, the key is deleted when the lease ends; with `ttl`, after that many
    seconds."""

    key: Text
    value: Text
    lease: HasId | int | None = None
    ttl: Seconds | None = None

    def operation(self) -> RequestOp:
        return RequestOp(request_put=put_request(self.key, self.value, self.lease))


@dataclass(frozen=True)
class PutJob:
    """Add a job to a queue, unless the queue has one with this id. `Queue.putting` creates it."""

    name: bytes
    id: str
    value: bytes
    delay: int | None
    priority: int = 0
    expires: int | None = None
    order: Order | None = None

    def puts(self) -> list[Put]:
        id = as_bytes("id", self.id)
        puts = [Put(self.name + JOBS + id, self.value, ttl=self.expires)]
        if self.delay:
            puts.append(Put(self.name + TAKEN + id, b"", ttl=self.delay))
        if self.priority:
            puts.append(Put(self.name + PRIORITY + id, b"%d" % self.priority, ttl=self.expires))
        if self.order is not None:
            puts.append(Put(self.name + ORDER + id, self.order.encode()))
        return puts

    def operation(self) -> RequestOp:
        puts = self.puts()
        request = TxnRequest(compare=[Absent(puts[0].key).compare()], success=[put.operation() for put in puts])
        return RequestOp(request_txn=request)


@dataclass(frozen=True)
class Guarded:
    """Carry out the operations if all comparisons hold."""

    comparisons: Sequence[Compare]
    operations: Sequence[Operation]

    def operation(self) -> RequestOp:
        operations = [each.operation() for each in self.operations]
        return RequestOp(request_txn=TxnRequest(compare=self.comparisons, success=operations))


@dataclass(frozen=True)
class Delete:
    """Delete a key, or all keys with a prefix: `Delete(prefix="jobs/")`. The prefix must not be empty."""

    key: Text | None = None
    prefix: Text | None = None

    def operation(self) -> RequestOp:
        start, end = _bounds(self.key, self.prefix)
        if self.prefix is not None:
            prefix_to_delete(self.prefix)
        return RequestOp(request_delete_range=DeleteRangeRequest(key=start, range_end=end))


@dataclass(frozen=True)
class Get:
    """Read a key, or all keys with a prefix. It sees the writes of earlier operations in the transaction."""

    key: Text | None = None
    prefix: Text | None = None

    def operation(self) -> RequestOp:
        start, end = _bounds(self.key, self.prefix)
        return RequestOp(request_range=RangeRequest(key=start, range_end=end))


def _bounds(key: Text | None, prefix: Text | None) -> tuple[bytes, bytes]:
    if (key is None) == (prefix is None):
        raise WrongType("give either a key or a prefix")
    return (as_bytes("key", key or b""), b"") if prefix is None else range_of_prefix(prefix)


def put_request(key: Text, value: Text, lease: HasId | int | None) -> PutRequest:
    request = PutRequest(key=as_bytes("key", key), value=as_bytes("value", value))
    if lease is not None:
        request.lease = _lease_id(lease)
    return request


def _lease_id(lease: HasId | int) -> int:
    id = getattr(lease, "id", lease)
    if getattr(lease, "_is_inherited", False):
        raise NotHeld(f"the lease was granted before a fork, and stays with the parent process; {NOT_DONE}")
    if not isinstance(id, int):
        raise WrongType(f"lease must be a lease or its id, not {type(lease).__name__}")
    if not id:
        raise WrongValue("the lease has not been granted yet: use `with client.lease(...) as lease`")
    if not abs(id) < 1 << 63:
        raise WrongValue(f"{id} is not the id of a lease")
    return id


# ---- the whole transaction -------------------------------------------------------------------------------------------


def transaction_request(
    when: Condition | Iterable[Condition],
    then: Operation | Iterable[Operation],
    otherwise: Operation | Iterable[Operation],
) -> tuple[TxnRequest, list[tuple[PutRequest, Seconds]]]:
    """Return the request, and those of its puts that still need a lease, each with its time to live."""
    success, failure = as_operations("then", then), as_operations("otherwise", otherwise)
    request = TxnRequest(
        compare=[each for part in _each("when", when, "compare") for each in _comparisons(part)],
        success=[part.operation() for part in success],
        failure=[part.operation() for part in failure],
    )
    parts = zip([*request.success, *request.failure], success + failure, strict=True)
    puts = (pair for op, part in parts for pair in zip(puts_in([op]), _puts_of(part), strict=False))
    return request, [(encoded, put.ttl) for encoded, put in puts if put.ttl is not None]


def as_operations(name: str, parts: Operation | Iterable[Operation]) -> list[Operation]:
    """Check the operations of a branch, and return them as a list. Each job with an ordering key gets its position in
    the branch.
    """
    operations = _each(name, parts, "operation")
    for position, part in enumerate(operations):
        if isinstance(part, PutJob) and part.order is not None:
            operations[position] = replace(part, order=Order(part.order.key, position))
    return operations


def _comparisons(part: Any) -> list[Compare]:
    return part._as_condition().conditions() if hasattr(part, "_as_condition") else [part.compare()]


def with_holds(when: Condition | Iterable[Condition]) -> tuple[list[Condition], list[Any]]:
    """Return the conditions as a list, and the tickets of the locks and jobs among them. A lock or job that is lost
    already is left out: it just makes its condition false."""
    conditions = _each("when", when, "compare")
    tickets = [part._as_condition() for part in conditions if hasattr(part, "_as_condition")]
    return conditions, [ticket for ticket in tickets if not ticket.is_invalid()]


def _puts_of(part: Operation) -> list[Put]:
    if isinstance(part, Guarded):
        return [put for each in part.operations for put in _puts_of(each)]
    return [part] if isinstance(part, Put) else part.puts() if hasattr(part, "puts") else []


def puts_in(operations: Iterable[RequestOp]) -> Iterator[PutRequest]:
    """Yield the puts among the operations, including those in the nested transaction of a `PutJob`."""
    for op in operations:
        yield from [op.request_put] if op.HasField("request_put") else puts_in(op.request_txn.success)


def has_writes(encoded: bytes) -> bool:
    """Whether a branch of an encoded transaction puts or deletes keys."""
    pending = [TxnRequest.FromString(encoded)]
    for request in pending:
        for op in (*request.success, *request.failure):
            if op.HasField("request_txn"):
                pending.append(op.request_txn)
            elif not op.HasField("request_range"):
                return True
    return False


_ADVICE: Final = {
    "compare": "use Equals, Exists, Absent or Unchanged, and pass operations as `then`",
    "operation": "use Put, Delete, Get, `queue.putting(...)` or `job.acking()`",
}


def _each(name: str, parts: Any, method: str) -> list[Any]:
    """Check one condition or operation, or several, and return them as a list."""
    if hasattr(parts, method):
        parts = [parts]
    if not isinstance(parts, Iterable):
        raise WrongType(f"{name} must be a list, not {type(parts).__name__}: {_ADVICE[method]}")
    parts = [*parts]
    for part in parts:
        if not hasattr(part, method):
            raise WrongType(f"{name} has a part of type {type(part).__name__}: {_ADVICE[method]}")
    return [*parts]


class Outcome:
    """The result of a transaction. It is true if all conditions held."""

    def __init__(self, request: TxnRequest, response: TxnResponse) -> None:
        self.succeeded = response.succeeded
        """Whether all conditions held, so that the operations in `then` were carried out, and not `otherwise`."""
        self.revision = response.header.revision
        """The cluster's revision after the transaction."""
        carried_out = request.success if response.succeeded else request.failure
        self._ranges = [each.request_range for each in carried_out if each.HasField("request_range")]
        found = [each.response_range.kvs for each in response.responses if each.HasField("response_range")]
        self.reads = [[*map(entry_of, each)] for each in found]
        """For each `Get`, in order, the entries that it has read."""
        self.entries = [*chain.from_iterable(self.reads)]
        """The same entries in one list."""

    def __bool__(self) -> bool:
        return self.succeeded

    def __repr__(self) -> str:
        return f"Outcome(succeeded={self.succeeded}, revision={self.revision}, entries={self.entries})"

    def entry(self, key: Text) -> Entry | None:
        """Return the key's entry from the first `Get` that found the key; None if no `Get` found it. Raises WrongValue
        if no `Get` that was carried out includes the key."""
        wanted = as_bytes("key", key)
        if wanted not in self._by_key and not any(_includes(each, wanted) for each in self._wide_ranges):
            raise WrongValue(f"the transaction has not read {wanted!r}")
        return self._by_key.get(wanted)

    def get(self, key: Text) -> bytes | None:
        """As `entry`, but return only the value."""
        entry = self.entry(key)
        return None if entry is None else entry.value

    @cached_property
    def _by_key(self) -> dict[bytes, Entry | None]:
        """The entries that were found, by key. The start key of each range maps to None if it was not found."""
        missing = dict.fromkeys(each.key for each in self._ranges)
        return missing | {entry.key: entry for entry in reversed(self.entries)}

    @cached_property
    def _wide_ranges(self) -> list[RangeRequest]:
        return [each for each in self._ranges if each.range_end]


def _includes(range: RangeRequest, key: bytes) -> bool:
    return range.key <= key and (key < range.range_end or range.range_end == NO_END)
