"""The table of the clients' operations, and the binary format in which the log holds them.

The state machine, the authorization, the version gate, the client and the dump all read `OPERATIONS`.
docs/maintaining/extending.md shows how to add one.

Writes travel as a batch. The client library encodes it, the leader checks it and appends it as one log entry, and every
member decodes it when it applies the entry. The format is the project's own, so that all members decode the same
operations, whatever versions of libraries they run. Only the values of `Code.REQUEST` are protobuf messages.

docs/maintaining/formats.md has the format. The headers of all operations are together, so the leader can check a batch
without reading the data.
"""

import struct
from collections.abc import Callable, Container, Iterator, Sequence
from dataclasses import dataclass, field
from enum import Enum, IntEnum
from typing import Any, Final, NamedTuple, Protocol

from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.layout import Layout

FORMAT_VERSION: Final = 1
_BATCH: Final = struct.Struct("<BQQI")
_HEADER: Final = struct.Struct("<BQIII")
_BATCH_BYTES: Final = _BATCH.size
_HEADER_BYTES: Final = _HEADER.size


class Malformed(ValueError):
    """The bytes, or the text of a command (text_commands.py), are not valid."""


class Code(IntEnum):
    """The type of an operation. The numbers are part of the log's format."""

    SET = 1
    DELETE = 2
    SET_IF_ABSENT = 3
    COMPARE_AND_SET = 4
    OPEN_SESSION = 5
    CLOSE_SESSION = 6
    PUT = 7
    REQUEST = 8
    INCREMENT = 9
    SET_WITH_TTL = 10
    PUT_WITH_TTL = 11
    SET_IF_ABSENT_WITH_TTL = 12
    INCREMENT_WITH_TTL = 13
    EXPIRE = 14
    LOCK = 15
    UNLOCK = 16
    LOCK_SHARED = 17
    UNLOCK_SHARED = 18
    MARK = 19
    PUT_JOB = 20
    TAKE_JOB = 21
    ACK_JOB = 22
    RETURN_JOB = 23
    INCREMENT_EXISTING = 24
    COUNT_IN_WINDOW = 25
    SET_QUOTA = 30
    PUT_JOB_WITH_OPTIONS = 40
    TAKE_ANY_JOB = 41
    PUT_ORDERED_JOB = 42
    PAUSE_QUEUE = 43
    START_JOB = 44
    SET_QUEUE_LIMITS = 46
    TAKE_JOB_BY_PREFIX = 47
    RETURN_JOB_BY_PREFIX = 48
    FINISH_JOB = 50


class Returns(Enum):
    """What the client gets if the operation is applied."""

    NOTHING = 0
    CONDITION = 1
    """Whether the status is DONE, and not NOT_DONE."""
    NUMBER = 2
    """`Result.value`, a signed number in two's complement; None if the status is NOT_DONE."""
    SESSION = 3
    """The id of the new session, in `Result.value`."""
    RESPONSE = 4
    """The response of etcd's API, and the revision in `Result.value`."""
    REVISION = 5
    """Like CONDITION, plus a revision in `Result.value`: as etcd counts revisions, or 0."""
    VALUE = 6
    """Like REVISION, plus bytes in `Result.response`, which are never empty. A session does not store them: for a
    repeated operation, a function in state/operations.py finds them again."""


class Needs(Enum):
    """The rights to the key that a user must have."""

    NOTHING = 0
    WRITE = 1
    READ_WRITE = 2
    """For an operation that reveals something about a key's value, in its result or in another key."""


@dataclass(frozen=True, slots=True)
class Row:
    """The definition of an operation. Its effect is a function in `EFFECTS` (state/operations.py)."""

    name: str
    """As a dump shows it."""
    signature: type[Any]
    """The class of its arguments, in signatures.py."""
    returns: Returns
    needs: Needs
    version: int
    """The first version of the state machine that has it (versions.py)."""
    limits_key: bool = True
    """Whether MAX_KEY_BYTES applies. Clients of etcd's API may have written longer keys."""
    has_reserve: bool = False
    """Whether the operation works in a full store, and during the alarm NOSPACE. Workers need such operations to empty
    the store."""

    @property
    def layout(self) -> Layout:
        return _BY_SIGNATURE[self.signature][1]


def _of_worker(name: str, signature: type[Any], returns: Returns, version: int) -> Row:
    """Return the row of an operation that acquires, uses or releases a lock or a job."""
    return Row(name, signature, returns, Needs.READ_WRITE, version, limits_key=False, has_reserve=True)


OPERATIONS: Final[dict[int, Row]] = {
    Code.SET: Row("SET", ops.Set, Returns.NOTHING, Needs.WRITE, version=1),
    Code.DELETE: Row("DEL", ops.Delete, Returns.CONDITION, Needs.WRITE, version=1, limits_key=False),
    Code.SET_IF_ABSENT: Row("SETNX", ops.SetIfAbsent, Returns.CONDITION, Needs.READ_WRITE, version=1),
    Code.COMPARE_AND_SET: Row("CAS", ops.CompareAndSet, Returns.CONDITION, Needs.READ_WRITE, version=1),
    Code.OPEN_SESSION: Row("OPEN-SESSION", ops.OpenSession, Returns.SESSION, Needs.NOTHING, version=1),
    Code.CLOSE_SESSION: Row("CLOSE-SESSION", ops.CloseSession, Returns.NOTHING, Needs.NOTHING, version=1),
    Code.PUT: Row("PUT", ops.Put, Returns.RESPONSE, Needs.WRITE, version=3),
    Code.REQUEST: Row("REQUEST", ops.Request, Returns.RESPONSE, Needs.NOTHING, version=3),
    Code.INCREMENT: Row("INCR", ops.Increment, Returns.NUMBER, Needs.READ_WRITE, version=5),
    Code.SET_WITH_TTL: Row("SET", ops.SetWithTtl, Returns.NOTHING, Needs.WRITE, version=8),
    Code.PUT_WITH_TTL: Row("PUT", ops.PutWithTtl, Returns.NUMBER, Needs.WRITE, version=8),
    Code.SET_IF_ABSENT_WITH_TTL: Row(
        "SETNX", ops.SetIfAbsentWithTtl, Returns.CONDITION, Needs.READ_WRITE, version=8, limits_key=False
    ),
    Code.INCREMENT_WITH_TTL: Row(
        "INCR", ops.IncrementWithTtl, Returns.NUMBER, Needs.READ_WRITE, version=8, limits_key=False
    ),
    Code.EXPIRE: Row("EXPIRE", ops.Expire, Returns.CONDITION, Needs.READ_WRITE, version=8, limits_key=False),
    Code.SET_QUOTA: Row("QUOTA", ops.SetQuota, Returns.CONDITION, Needs.READ_WRITE, version=9, has_reserve=True),
    Code.LOCK: _of_worker("LOCK", ops.Lock, Returns.REVISION, version=8),
    Code.UNLOCK: _of_worker("UNLOCK", ops.Unlock, Returns.CONDITION, version=8),
    Code.LOCK_SHARED: _of_worker("LOCK-SHARED", ops.LockShared, Returns.REVISION, version=8),
    Code.UNLOCK_SHARED: _of_worker("UNLOCK-SHARED", ops.UnlockShared, Returns.CONDITION, version=8),
    Code.MARK: _of_worker("MARK", ops.Mark, Returns.CONDITION, version=8),
    Code.PUT_JOB: Row("PUT-JOB", ops.PutJob, Returns.CONDITION, Needs.WRITE, version=8),
    Code.TAKE_JOB: _of_worker("TAKE-JOB", ops.TakeJob, Returns.VALUE, version=8),
    Code.PUT_JOB_WITH_OPTIONS: Row("PUT-JOB", ops.PutJobWithOptions, Returns.CONDITION, Needs.WRITE, version=9),
    Code.TAKE_ANY_JOB: _of_worker("TAKE-ANY-JOB", ops.TakeAnyJob, Returns.VALUE, version=9),
    Code.PUT_ORDERED_JOB: Row("PUT-JOB", ops.PutOrderedJob, Returns.CONDITION, Needs.WRITE, version=11),
    Code.PAUSE_QUEUE: Row(
        "PAUSE-QUEUE", ops.PauseQueue, Returns.CONDITION, Needs.READ_WRITE, version=11, has_reserve=True
    ),
    Code.SET_QUEUE_LIMITS: Row(
        "SET-QUEUE-LIMITS", ops.SetQueueLimits, Returns.CONDITION, Needs.READ_WRITE, version=12, has_reserve=True
    ),
    Code.TAKE_JOB_BY_PREFIX: _of_worker("TAKE-JOB-BY-PREFIX", ops.TakeJobByPrefix, Returns.VALUE, version=12),
    Code.RETURN_JOB_BY_PREFIX: _of_worker("RETURN-JOB-BY-PREFIX", ops.ReturnJobByPrefix, Returns.CONDITION, version=12),
    Code.ACK_JOB: _of_worker("ACK-JOB", ops.AckJob, Returns.CONDITION, version=8),
    Code.FINISH_JOB: _of_worker("FINISH-JOB", ops.FinishJob, Returns.CONDITION, version=12),
    Code.RETURN_JOB: _of_worker("RETURN-JOB", ops.ReturnJob, Returns.CONDITION, version=8),
    Code.START_JOB: _of_worker("START-JOB", ops.StartJob, Returns.CONDITION, version=12),
    Code.INCREMENT_EXISTING: Row(
        "INCRX", ops.IncrementExisting, Returns.NUMBER, Needs.READ_WRITE, version=9, limits_key=False
    ),
    Code.COUNT_IN_WINDOW: Row("COUNT-IN-WINDOW", ops.CountInWindow, Returns.NUMBER, Needs.READ_WRITE, version=9),
}
_BY_SIGNATURE: Final = {row.signature: (Code(code), Layout(row.signature)) for code, row in OPERATIONS.items()}
_HAS_OTHER_KEY: Final = {int(code): bool(row.layout.names("other")) for code, row in OPERATIONS.items()}


def encode_arguments(arguments: tuple[Any, ...]) -> tuple[Code, bytes, bytes, bytes]:
    """The first fields of the `Operation` for an instance of a class in signatures.py."""
    code, layout = _BY_SIGNATURE[type(arguments)]
    key, value, expected = layout.encode(arguments)
    return code, key, value, expected


def arguments_of(operation: OperationLike) -> Any:
    """The reverse of `encode_arguments`. Raises Malformed."""
    row = OPERATIONS[operation.code]
    try:
        return row.layout.decode(operation.key, operation.value, operation.expected)
    except struct.error:
        raise Malformed(f"{row.name} needs {len(row.layout.numbers)} numbers") from None


def codes_where(condition: Callable[[Row], bool]) -> bytes:
    return bytes([code for code, row in OPERATIONS.items() if condition(row)])


def has_any(codes: bytes, wanted: bytes) -> bool:
    """Whether one of a batch's `codes` is among the `wanted` ones."""
    return len(codes.translate(None, wanted)) != len(codes)


ETCD_WRITES: Final = codes_where(lambda row: row.returns is Returns.RESPONSE)
GUARDED: Final = codes_where(lambda row: row.version >= 8)
"""The codes of the operations from version 8 on. The state machine refuses them during an alarm, and with an empty key.
It can't refuse older operations for these reasons, since existing logs have some that were applied."""
NEED_HISTORY: Final = ETCD_WRITES + GUARDED
"""The codes of the operations that are valid only once the store has begun to keep a history of revisions. Before that,
snapshots do not include leases."""


class Status(IntEnum):
    """How an operation ended. If the status is not DONE, this attempt has changed no key (an earlier one may have). The
    exceptions are NOT_DONE for a transaction of etcd's API, and NOT_DONE with a revision."""

    DONE = 0
    """Applied. `Returns` says what `Result.value` is."""
    NOT_DONE = 1
    """The condition did not hold: DELETE found no such key, SET_IF_ABSENT found one, or COMPARE_AND_SET did not find
    the expected value. A transaction of etcd's API has then carried out the operations in `failure`."""
    MALFORMED = 2
    """Could not be decoded, or is not allowed here (such as CLOSE_SESSION outside of a session)."""
    SESSION_UNKNOWN = 3
    """The session was never opened, was closed, has expired, or was dropped because there were too many."""
    SEQUENCE_STALE = 4
    """The sequence number is below the lowest one that the client waits for, so its result is forgotten."""
    TOO_MANY_UNANSWERED = 5
    """The sequence number is too far above the lowest pending one: the session would keep too many results."""
    NO_SPACE = 6
    """The state would exceed its limit, TermSettings.max_state_bytes. Or a prefix would exceed its quota: then
    `Result.value` is as for FAILED."""
    FAILED = 7
    """The operation has failed. Or it was refused, because authentication was enabled, or a user lost a right, just
    before it was applied. `Result.value` is the number of the error (errors.py)."""


CHANGED: Final = 1 << 63
"""This bit is set in `Result.value` if a transaction of etcd's API has changed a key. If the response is lost, a retry
gets only `Result.value`. The client library then reconstructs the response: it reads the transaction's keys again from
the history. If the bit is set, the transaction has increased the revision, so the values before it are those of the
previous revision."""

MAX_TTL_S: Final = 9_000_000_000
MAX_PROCESS_BYTES: Final = 100
"""The most bytes that a lease keeps of the name of the process that has asked for it."""
MAX_NAME_BYTES: Final = 16 << 10
"""The longest name of a lock or an election, and the longest key of a watch or a permission, by default."""

FOR_PINGS: Final = 2
FOR_LOCKS: Final = 3
"""Levels of the reserve, the space that certain writes may use beyond a full store or quota. A transaction may ask for
a level up to FOR_PINGS."""

NO_SPACE_TEXT: Final = "the store is full (MAX_STATE_BYTES): delete some keys, or raise the limit"
"""The error message for NO_SPACE."""

MISSING, FOUND, ASK_AGAIN = 0, 1, 2
"""Values of `ClientReply.found`, one for each key. ASK_AGAIN: the key was not read, because the values before it have
reached MAX_READ_BYTES, because the node has too many unsent responses, or because rights have changed meanwhile."""

TRY_NOW: Final = -1
"""Sent in place of the revision of a `Wakeup`. It tells the waiting client to send the operation that takes the job or
the lock."""

_REQUEST_BYTES: Final = 1 << 16
"""A transaction may be this many bytes larger than the largest value."""

DENIED: Final = "permission denied"
"""The beginning of the reason if an operation is REFUSED because the user has no right to it."""

OUTDATED: Final = "a member of the cluster is of an earlier release, and lacks this operation: upgrade it"
"""The reason if an operation is REFUSED because not all members can apply it."""

REFUSED: Final = 255
"""In a response, instead of a Status or of FOUND: the leader has refused to propose the operation or to return the
key's value, because a limit is exceeded, or because the user has no right to it."""


class Operation(NamedTuple):
    """One operation of a client. A tuple, since creating a frozen dataclass takes three times as long."""

    code: Code
    key: bytes = b""
    value: bytes = b""
    expected: bytes = b""
    """For COMPARE_AND_SET, the value that the key must have. For other operations see layout.py."""
    sequence: int = 0
    """Counts the operations of a session from 1; 0 outside sessions."""


@dataclass(frozen=True, slots=True)
class Batch:
    operations: Sequence[Operation]
    session: int = 0
    """The id of the session. If it is 0, there is none, and a batch that the client sends twice is applied twice."""
    lowest_pending: int = 0
    """The client has the results of all lower sequence numbers, so the session can forget them."""


# Treat this as immutable. It is not frozen, since that would slow down each put of etcd's API on each member.
@dataclass(slots=True, unsafe_hash=True)
class Result:
    status: Status
    value: int = 0
    """After a PUT or REQUEST that is DONE or NOT_DONE, the store's revision, plus CHANGED if a transaction has changed
    a key. Otherwise see `Status`."""
    response: Any = field(default=None, compare=False)
    """The response to a REQUEST, without the header, the bytes of `Returns.VALUE`, or the details of an error.
    Sessions do not store it."""

    @property
    def revision(self) -> int:
        return self.value & ~CHANGED

    def without_response(self) -> Result:
        return self if self.response is None else Result(self.status, self.value)


DONE: Final = Result(Status.DONE)
"""The plain success. It is shared, since nearly every write has this result."""


class OperationLike(Protocol):
    """An `Operation`, or any object with the same attributes."""

    @property
    def code(self) -> Code: ...
    @property
    def key(self) -> bytes: ...
    @property
    def value(self) -> bytes: ...
    @property
    def expected(self) -> bytes: ...
    @property
    def sequence(self) -> int: ...


def encode_batch(batch: Batch) -> bytes:
    return encode_operations(batch.operations, batch.session, batch.lowest_pending)


def encode_operations(operations: Sequence[OperationLike], session: int, lowest_pending: int) -> bytes:
    """Encode a batch, as `encode_batch` does, without a `Batch` object."""
    pack = _HEADER.pack
    parts = [_BATCH.pack(FORMAT_VERSION, session, lowest_pending, len(operations))]
    parts += [pack(op.code, op.sequence, len(op.key), len(op.value), len(op.expected)) for op in operations]
    for op in operations:
        parts += (op.key, op.value, op.expected)
    return b"".join(parts)


def encode_only_pending(code: int, key: bytes, value: bytes, expected: bytes, session: int, sequence: int) -> bytes:
    """Encode a batch of one operation, which is the only pending one of its session."""
    header = _HEADER.pack(code, sequence, len(key), len(value), len(expected))
    return b"".join((_BATCH.pack(FORMAT_VERSION, session, sequence, 1), header, key, value, expected))


def session_of(batch: bytes) -> int:
    return int.from_bytes(batch[1:9], "little")


def with_session(batch: bytes, session: int) -> bytes:
    """Return the encoded batch with `session` in place of its session id."""
    return batch[:1] + session.to_bytes(8, "little") + batch[9:]


def count_operations(batch: bytes) -> int:
    """Return the number of operations that the head of an encoded batch states, without decoding them."""
    return int.from_bytes(batch[17:21], "little")


def codes_of(batch: bytes) -> bytes:
    """Return the codes of the operations in a valid encoded batch."""
    count = int.from_bytes(batch[17:21], "little")
    return batch[_BATCH_BYTES : _BATCH_BYTES + count * _HEADER_BYTES : _HEADER_BYTES]


def decode_batch(data: bytes) -> Batch:
    """Decode a batch. Raises Malformed if `data` is not exactly one valid batch."""
    session, lowest_pending, _, operations = decode_fields(data)
    named = (Operation(Code(code), key, value, expected, number) for code, key, value, expected, number in operations)
    return Batch(tuple(named), session, lowest_pending)


def without_operations(batch: bytes, positions: Container[int]) -> bytes:
    """Return a valid encoded batch without the operations at these positions; empty if none is left."""
    decoded = decode_batch(batch)
    rest = [operation for position, operation in enumerate(decoded.operations) if position not in positions]
    return encode_operations(rest, decoded.session, decoded.lowest_pending) if rest else b""


Fields = tuple[int, bytes, bytes, bytes, int]
"""An `Operation` as a plain tuple, its code an int."""


def decode_fields(data: bytes) -> tuple[int, int, bytes, list[Fields]]:
    """Decode a batch faster than `decode_batch`, for the state machine: session, lowest pending number, the codes of
    all operations, and the operations as plain tuples. Raises Malformed."""
    session, lowest_pending, codes, headers, end = _decode_headers(data)
    operations = [
        (
            code,
            data[end : (end := end + key_length)],
            data[end : (end := end + value_length)],
            data[end : (end := end + expected_length)] if expected_length else b"",
            sequence,
        )
        for code, sequence, key_length, value_length, expected_length in headers
    ]
    if end != len(data):
        raise _wrong_end(data, end)
    return session, lowest_pending, codes, operations


@dataclass(frozen=True, slots=True)
class SizeLimits:
    """The limits on keys and values, in bytes."""

    max_key_bytes: int
    """The limit for writing a key. Clients of etcd's API may have written longer keys, which can be read and
    deleted."""
    max_value_bytes: int

    @property
    def max_name_bytes(self) -> int:
        """The limit for acquiring a lock, and for watching a key. A lock with a longer name can be released."""
        return max(self.max_key_bytes, MAX_NAME_BYTES)


def find_refused(data: bytes, limits: SizeLimits, is_forwarded: bool = False) -> tuple[bytes, dict[int, str]]:
    """Check a batch before it is proposed, reading only its headers. Returns the codes of all operations, and position
    -> reason for each operation that exceeds a limit. Raises Malformed. `is_forwarded`: the batch comes from another
    member, which has already checked each PUT and REQUEST by the limits of etcd's API."""
    _, _, codes, headers, end = _decode_headers(data)
    refused: dict[int, str] = {}
    max_key, max_value = limits.max_key_bytes, limits.max_value_bytes
    for position, (code, _, key_length, value_length, expected_length) in enumerate(headers):
        is_usual = 0 < key_length <= max_key and value_length <= max_value and expected_length <= max_value
        if not is_usual or _HAS_OTHER_KEY[code]:
            is_checked = is_forwarded and code in ETCD_WRITES
            reason = "" if is_checked else _reason_to_refuse(code, key_length, value_length, expected_length, limits)
            if reason:
                refused[position] = reason
        end += key_length + value_length + expected_length
    if end != len(data):
        raise _wrong_end(data, end)
    return codes, refused


def _reason_to_refuse(code: int, key_length: int, value_length: int, expected_length: int, limits: SizeLimits) -> str:
    row = OPERATIONS[code]
    if code == Code.REQUEST and key_length:
        longest = limits.max_value_bytes + _REQUEST_BYTES
        is_too_long = value_length > longest
        return f"the transaction has {value_length} bytes; at most {longest} are allowed" if is_too_long else ""
    shortest_key = key_length
    if _HAS_OTHER_KEY[code]:
        shortest_key, key_length, value_length = min(key_length, value_length), max(key_length, value_length), 0
    # The third field of these operations has numbers and a tail, which do not count as a value.
    if code not in GUARDED or expected_length > _REQUEST_BYTES:
        value_length = max(value_length, expected_length)
    if value_length > limits.max_value_bytes:
        return f"the value has {value_length} bytes; at most {limits.max_value_bytes} are allowed"
    if not row.layout.kinds:
        return ""
    if not shortest_key:
        return "a key must not be empty"
    if code in (Code.LOCK, Code.LOCK_SHARED) and key_length > limits.max_name_bytes:
        return f"the name has {key_length} bytes; at most {limits.max_name_bytes} are allowed"
    is_too_long = row.limits_key and key_length > limits.max_key_bytes
    return f"the key has {key_length} bytes; at most {limits.max_key_bytes} are allowed" if is_too_long else ""


_CODES: Final = bytes(OPERATIONS)


def _decode_headers(data: bytes) -> tuple[int, int, bytes, Iterator[tuple[int, int, int, int, int]], int]:
    """Session, lowest pending number, the codes of all operations, the headers, and the offset of the data."""
    try:
        version, session, lowest_pending, count = _BATCH.unpack_from(data)
    except struct.error:
        raise Malformed(f"a batch of {len(data)} bytes is too short") from None
    if version != FORMAT_VERSION:
        raise Malformed(f"batch format {version} is not known here, only {FORMAT_VERSION}")
    end = _BATCH_BYTES + count * _HEADER_BYTES
    if end > len(data):
        raise Malformed(f"a batch of {len(data)} bytes is too short for {count} operations")
    headers = data[_BATCH_BYTES:end]
    codes = headers[::_HEADER_BYTES]
    unknown = codes.translate(None, _CODES)
    if unknown:
        raise Malformed(f"the code of operation {codes.index(unknown[0])} of the batch is unknown")
    return session, lowest_pending, codes, _HEADER.iter_unpack(headers), end


def _wrong_end(data: bytes, end: int) -> Malformed:
    return Malformed(f"a batch of {len(data)} bytes whose operations end at byte {end}")
