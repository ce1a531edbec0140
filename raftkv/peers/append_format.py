"""Encodes and decodes AppendEntries and its reply as protobuf does (raft.proto), but without protobuf's library.

Each write needs both messages, at the leader and at a follower. The library looks up each field by its name, which
takes several times as long. Only the usual forms are decoded here, and the library decodes all others (conversion.py).

Before each field stands its tag: the field's number in raft.proto times 8, plus 2 for a string, bytes or a message.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from raftkv.raft.messages import AppendEntries, AppendEntriesReply
from raftkv.raft.types import Entry, EntryKind, LogPosition

OPERATIONS: Final = {
    EntryKind.NO_OP: "NO-OP",
    EntryKind.CONFIGURATION: "CONFIGURATION",
    EntryKind.SETTINGS: "SETTINGS",
    EntryKind.CHECKED: "CHECKED",
    EntryKind.INCREMENTS: "INCREMENTS",
    EntryKind.BATCH: "",
}
"""Kind of an entry -> the value of `LogEntry.operation`. In a TEXT entry, this field has the command, which is never
one of these names."""
_TEXT: Final = EntryKind.TEXT  # constants, because reading a member of an Enum calls a function
_BATCH: Final = EntryKind.BATCH
_CHECKED: Final = EntryKind.CHECKED
_INCREMENTS: Final = EntryKind.INCREMENTS
_BATCH_KINDS: Final = {OPERATIONS[kind].encode(): kind for kind in (EntryKind.CHECKED, EntryKind.INCREMENTS)}


@dataclass(frozen=True, slots=True)
class Identities:
    """The encoded field `identity` of a leader's requests to one follower."""

    usual: bytes
    strict: bytes
    """Claims at least protocol version CHECKED_PROTOCOL, so that followers with an earlier one refuse the request."""
    with_increments: bytes
    """Claims at least INCREMENTS_PROTOCOL."""


@dataclass(frozen=True, slots=True)
class KnownLeader:
    """The leader at the other end of a stream, once this member has accepted a request from it."""

    id: int
    identity: bytes
    """The encoded field `identity` of its requests."""
    disk: bytes
    joined: int
    membership: Any
    """The `Membership` with which the request was accepted. Once it is replaced, the leader is checked again."""


def encode_request(request: AppendEntries, identities: Identities, is_strict: bool = False) -> bytes:
    """`is_strict`: followers of an earlier version have to refuse the request. This always holds for entries of the
    kinds CHECKED and INCREMENTS, which they would take for invalid text commands."""
    has_increments = False
    fields: list[int] = []
    parts: list[bytes] = []
    _add(fields, 0x08, request.term)
    _add(fields, 0x10, request.sender)
    _add(fields, 0x18, request.prev.index)
    _add(fields, 0x20, request.prev.term)
    for entry in request.entries:
        payload, begin, end = entry.payload, list[int](), list[int]()
        _add(begin, 0x08, entry.term)
        if entry.kind is not _BATCH:
            is_strict = is_strict or entry.kind is _CHECKED
            has_increments = has_increments or entry.kind is _INCREMENTS
            operation = OPERATIONS[entry.kind].encode() if entry.kind is not _TEXT else payload
            _add(begin, 0x12, len(operation))
            begin.extend(operation)
            if entry.kind is _TEXT:
                payload = b""
        _add(begin, 0x1A, len(payload))
        _add(end, 0x20, entry.time_ms)
        fields.append(0x2A)
        _add_number(fields, len(begin) + len(payload) + len(end))
        fields.extend(begin)
        parts.append(bytes(fields))
        parts.append(payload)
        fields = end
    _add(fields, 0x30, request.leader_commit)
    _add(fields, 0x38, request.lease_duration_ms)
    _add(fields, 0x40, request.round)
    parts.append(bytes(fields))
    parts.append(identities.with_increments if has_increments else identities.strict if is_strict else identities.usual)
    return b"".join(parts)


def decode_request(data: bytes, me: int, call: int, leader: KnownLeader) -> AppendEntries | None:
    """Decode a request of this leader whose entries are all batches, of any kind. Returns None for all others, and
    for malformed data. The caller still has to call `check_append_entries`."""
    end = len(data) - len(leader.identity)
    if end < 0 or data[end:] != leader.identity:
        return None
    sender = term = prev_index = prev_term = leader_commit = lease_duration_ms = round = position = 0
    entries: list[Entry] = []
    try:
        while position < end:
            tag = data[position]
            number, position = _number(data, position + 1)
            if tag == 0x2A:
                entry = _decode_entry(data, position, position + number, prev_index + 1 + len(entries))
                if entry is None:
                    return None
                entries.append(entry)
                position += number
            elif tag == 0x08:
                term = number
            elif tag == 0x10:
                sender = number
            elif tag == 0x18 and not entries:  # the entries' indexes depend on it
                prev_index = number
            elif tag == 0x20:
                prev_term = number
            elif tag == 0x30:
                leader_commit = number
            elif tag == 0x38:
                lease_duration_ms = number
            elif tag == 0x40:
                round = number
            else:
                return None
    except IndexError:
        return None
    if position != end or sender != leader.id:
        return None
    prev = LogPosition(prev_term, prev_index)
    return AppendEntries(
        sender,
        me,
        term,
        prev,
        tuple(entries),
        leader_commit,
        lease_duration_ms,
        round,
        call=call,
        disk=leader.disk,
        joined=leader.joined,
    )


def _decode_entry(data: bytes, position: int, end: int, index: int) -> Entry | None:
    term = time_ms = 0
    kind, payload = _BATCH, b""
    while position < end:
        tag = data[position]
        number, position = _number(data, position + 1)
        if tag == 0x08:
            term = number
        elif tag == 0x12 and data[position : position + number] in _BATCH_KINDS:
            kind = _BATCH_KINDS[data[position : position + number]]
            position += number
        elif tag == 0x1A:
            payload = data[position : position + number]
            position += number
        elif tag == 0x20:
            time_ms = number
        else:
            return None
    return Entry(index, term, kind, payload, time_ms) if position == end else None


def encode_reply(
    reply: AppendEntriesReply, incarnation: bytes, joined: int, state_version: int, wants_commits: bool
) -> bytes:
    begin: list[int] = []
    end: list[int] = []
    _add(begin, 0x08, reply.term)
    _add(begin, 0x10, int(reply.success))
    _add(begin, 0x18, reply.conflicting_term)
    _add(begin, 0x20, reply.conflicting_index)
    _add(begin, 0x28, reply.match_index)
    _add(begin, 0x30, reply.rejected_index)
    _add(begin, 0x38, reply.round)
    _add(begin, 0x42, len(incarnation))
    _add(end, 0x48, joined)
    _add(end, 0x50, state_version)
    _add(end, 0x58, int(wants_commits))
    return b"".join((bytes(begin), incarnation, bytes(end)))


def decode_reply(data: bytes, sender: int, me: int) -> tuple[AppendEntriesReply, int] | None:
    """Return the reply and its `state_version`; None if it has unknown fields or is malformed."""
    term = conflicting_term = conflicting_index = match_index = rejected_index = round = joined = state_version = 0
    success = wants_commits = False
    disk, position = b"", 0
    try:
        while position < len(data):
            tag = data[position]
            number, position = _number(data, position + 1)
            if tag == 0x08:
                term = number
            elif tag == 0x10:
                success = number != 0
            elif tag == 0x18:
                conflicting_term = number
            elif tag == 0x20:
                conflicting_index = number
            elif tag == 0x28:
                match_index = number
            elif tag == 0x30:
                rejected_index = number
            elif tag == 0x38:
                round = number
            elif tag == 0x42:
                disk = data[position : position + number]
                position += number
            elif tag == 0x48:
                joined = number
            elif tag == 0x50:
                state_version = number & 0xFFFFFFFF  # a uint32
            elif tag == 0x58:
                wants_commits = number != 0
            else:
                return None
    except IndexError:
        return None
    if position != len(data):
        return None
    reply = AppendEntriesReply(
        sender,
        me,
        term,
        success,
        round,
        match_index,
        rejected_index,
        conflicting_term,
        conflicting_index,
        wants_commits,
        disk=disk,
        joined=joined,
    )
    return reply, state_version


def _add(fields: list[int], tag: int, number: int) -> None:
    """Add a field. Protobuf leaves out the default, 0."""
    if number:
        fields.append(tag)
        _add_number(fields, number)


def _add_number(fields: list[int], number: int) -> None:
    while number > 0x7F:
        fields.append(number & 0x7F | 0x80)
        number >>= 7
    fields.append(number)


def _number(data: bytes, position: int) -> tuple[int, int]:
    """Return the number at this position, and the position after it. Raises IndexError."""
    byte = data[position]
    number, shift = byte & 0x7F, 0
    while byte > 0x7F:
        shift += 7
        if shift > 56:
            raise IndexError("left to protobuf's library: a number that may not fit into 63 bits")
        position += 1
        byte = data[position]
        number |= (byte & 0x7F) << shift
    return number, position + 1
