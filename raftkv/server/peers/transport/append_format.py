"""Encodes and decodes AppendEntries, which the leader and a follower do for each write.

The compiled form uses protocol/protobuf.py. In plain Python, protobuf's library is faster, except for large entries, of
which it makes three more copies.
"""

from dataclasses import dataclass
from typing import Any, Final

from google.protobuf.message import DecodeError

from raftkv.common.protocol import protobuf
from raftkv.compiling import IS_COMPILED
from raftkv.core.raft.messages import AppendEntries, Durability, Stall
from raftkv.core.raft.types import Entry, EntryKind, LogPosition
from raftkv.wire import raft_pb2 as wire

OPERATIONS: Final = {
    EntryKind.NO_OP: "NO-OP",
    EntryKind.CONFIGURATION: "CONFIGURATION",
    EntryKind.SETTINGS: "SETTINGS",
    EntryKind.CHECKED: "CHECKED",
    EntryKind.INCREMENTS: "INCREMENTS",
    EntryKind.RENEWALS: "RENEWALS",
    EntryKind.GROUP: "GROUP",
    EntryKind.BATCH: "",
}
"""Kind of an entry -> the value of `LogEntry.operation`. In a TEXT entry, this field has the command, which is never
one of these names."""
_LARGE_BYTES: Final = 1 << 15
_TEXT: Final = EntryKind.TEXT  # a constant, because reading a member of an Enum calls a function
_NO_STALL: Final = Stall.NONE
_STALLS: Final = {stall.value: stall for stall in Stall}
_FULL: Final = Durability.FULL
_DURABILITIES: Final = {durability.value: durability for durability in Durability}
_KINDS: Final = {operation: kind for kind, operation in OPERATIONS.items()}
_ENCODED_KINDS: Final = {operation.encode(): kind for operation, kind in _KINDS.items()}
_ENCODED_OPERATIONS: Final = {kind: operation for operation, kind in _ENCODED_KINDS.items()}


@dataclass(frozen=True, slots=True)
class KnownLeader:
    """The leader at the other end of a stream, once this member has accepted a request from it."""

    id: int
    identity: bytes
    """The encoded field `identity` of its requests."""
    incarnation: bytes
    joined: int
    membership: Any
    """The `Membership` with which the request was accepted. Once it is replaced, the leader is checked again."""


def encode_request(request: AppendEntries, identity: bytes) -> bytes:
    """Encode an AppendEntries request. `identity` is the request's field `identity`, already encoded."""
    entries: list[protobuf.LogEntry] = []
    for entry in request.entries:
        if entry.kind is _TEXT:
            entries.append((entry.term, entry.payload, b"", entry.time_ms))
        else:
            entries.append((entry.term, _ENCODED_OPERATIONS[entry.kind], entry.payload, entry.time_ms))
    if (IS_COMPILED or (entries and len(entries[0][2]) >= _LARGE_BYTES)) and not (request.stall or request.durability):
        prev = request.prev
        commit = request.leader_commit
        lease_ms = request.lease_duration_ms
        round = request.round
        rank = request.rank
        numbers = [0, request.term, request.sender, prev.index, prev.term, 0, commit, lease_ms, round, 0, rank]
        return protobuf.encode_append_request(numbers, entries, identity)
    message = wire.AppendEntriesRequest(
        term=request.term,
        leader_id=request.sender,
        prev_log_index=request.prev.index,
        prev_log_term=request.prev.term,
        leader_commit=request.leader_commit,
        lease_duration=request.lease_duration_ms,
        round=request.round,
        rank=request.rank,
        stall=request.stall,
        durability=request.durability,
    )
    for term, operation, payload, time_ms in entries:
        message.entries.add(term=term, operation=operation.decode(), payload=payload, time_ms=time_ms)
    return message.SerializeToString() + identity


def decode_request(data: bytes, me: int, call: int, leader: KnownLeader) -> AppendEntries | None:
    """Decode a request of this leader. Returns None for another sender's request, for malformed data, and possibly for
    a valid but unusual encoding. The caller still has to call `check_append_entries`."""
    end = len(data) - len(leader.identity)
    if end < 0 or data[end:] != leader.identity:
        return None
    if not IS_COMPILED and end < _LARGE_BYTES:
        try:
            message = wire.AppendEntriesRequest.FromString(data[:end])
        except DecodeError:
            return None
        if message.leader_id != leader.id or message.HasField("identity"):
            return None
        return append_request_from_wire(message, me, call, leader.incarnation, leader.joined)
    decoded = protobuf.decode_append_request(data, end)
    if decoded is None:
        return None
    _, term, sender, prev_index, prev_term, _, commit, lease_ms, round, _, rank = decoded[0]
    if sender != leader.id:
        return None
    entries: list[Entry] = []
    for entry_term, operation, payload, time_ms in decoded[1]:
        kind = _ENCODED_KINDS.get(operation)
        if kind is None:
            return None
        entries.append(Entry(prev_index + 1 + len(entries), entry_term, kind, payload, time_ms))
    prev = LogPosition(prev_term, prev_index)
    incarnation = leader.incarnation
    joined = leader.joined
    return AppendEntries(
        sender,
        me,
        term,
        prev,
        tuple(entries),
        commit,
        lease_ms,
        round,
        rank=rank,
        call=call,
        incarnation=incarnation,
        joined=joined,
    )


def append_request_from_wire(
    request: wire.AppendEntriesRequest, me: int, call: int, incarnation: bytes, joined: int
) -> AppendEntries:
    """Convert a request from protobuf. `incarnation` and `joined` are from the sender's identity. The caller still has
    to call `check_append_entries`."""
    prev = LogPosition(request.prev_log_term, request.prev_log_index)
    return AppendEntries(
        sender=request.leader_id,
        recipient=me,
        term=request.term,
        prev=prev,
        entries=tuple([entry_from_wire(entry, index) for index, entry in enumerate(request.entries, prev.index + 1)]),
        leader_commit=request.leader_commit,
        lease_duration_ms=request.lease_duration,
        round=request.round,
        rank=request.rank,
        stall=_STALLS.get(request.stall, _NO_STALL),
        durability=_DURABILITIES.get(request.durability, _FULL),
        call=call,
        incarnation=incarnation,
        joined=joined,
    )


def entry_from_wire(entry: wire.LogEntry, index: int) -> Entry:
    kind = _KINDS.get(entry.operation)
    if kind is None:
        return Entry(index, entry.term, EntryKind.TEXT, entry.operation.encode(), entry.time_ms)
    return Entry(index, entry.term, kind, entry.payload, entry.time_ms)
