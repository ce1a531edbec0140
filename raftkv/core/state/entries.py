"""Chooses the kind of the log entry for a batch of writes, and decodes the writes of all kinds that logs may have.

An entry of the kind CHECKED has the revision of `Auth` under which its operations were allowed. Rights may change after
the check and before the entry is applied. If a right has been taken from any user since that revision, the state
machine refuses all operations of the entry. While authentication is enabled, it also refuses all unchecked entries.
"""

import struct
from typing import Final

from raftkv.common.protocol.guards import GUARDED_FORMAT, Guard, split_guards
from raftkv.common.protocol.operations import Code, Fields, Malformed, codes_of, decode_fields
from raftkv.core.raft.types import Entry, EntryKind, Proposal
from raftkv.core.state.text_commands import parse_text

UNCHECKED: Final = 0
"""The auth revision of writes whose rights were not checked. `Auth.revision` counts from 1."""
_REVISION: Final = struct.Struct("<Q")
_INCREMENT: Final = int(Code.INCREMENT)
"""The only operation that needs a special kind of entry, INCREMENTS. Existing logs and members of 0.1.0 expect it in
entries of that kind."""
_PART: Final = struct.Struct("<BH")
"""Begins each part of a GROUP: its kind, and the size of its payload."""
_KINDS_OF_PARTS: Final = {int(kind): kind for kind in (EntryKind.BATCH, EntryKind.CHECKED, EntryKind.INCREMENTS)}
_BATCH: Final = EntryKind.BATCH
_MAX_PART_BYTES: Final = 2048
_ACKS: Final = (Code.ACK_JOB, Code.FINISH_JOB)
_TAKES: Final = (Code.TAKE_JOB, Code.TAKE_ANY_JOB, Code.TAKE_JOB_BY_PREFIX)
_GROUPED: Final = (
    *(Code.SET, Code.DELETE, Code.SET_IF_ABSENT, Code.COMPARE_AND_SET, Code.INCREMENT, Code.INCREMENT_EXISTING),
    *(Code.SET_WITH_TTL, Code.SET_IF_ABSENT_WITH_TTL, Code.INCREMENT_WITH_TTL, Code.COUNT_IN_WINDOW, Code.LOCK),
    *(Code.UNLOCK, Code.PUT_JOB, Code.PUT_JOB_WITH_OPTIONS, Code.PUT_ORDERED_JOB, Code.START_JOB, *_ACKS, *_TAKES),
)
"""The frequent operations, which may join a GROUP. Others may depend on their place in the log, as a session's id does.
Only the leader reads this set: every release that knows groups applies any operation in them, so a change needs no new
version."""
_GROUPED_BATCHES: Final = frozenset(
    [bytes([code]) for code in _GROUPED] + [bytes([ack, take]) for ack in _ACKS for take in _TAKES]
)
"""The codes of the batches that may join a GROUP: a single operation, or a worker's acknowledgement and next take."""

Writes = tuple[int, list[Guard] | None, int, int, bytes, list[Fields]]
"""The auth revision, the guards if the batch's format has any, and the result of `decode_fields`."""


def proposal_of(batch: bytes, auth_revision: int, text: str = "") -> Proposal:
    """The entry for an encoded batch that was allowed under this auth revision. `text`: the batch's only write as a
    command, which the log then holds in place of the batch."""
    if _INCREMENT in codes_of(batch):
        return Proposal(EntryKind.INCREMENTS, _REVISION.pack(auth_revision) + batch)
    if auth_revision != UNCHECKED:
        return Proposal(EntryKind.CHECKED, _REVISION.pack(auth_revision) + batch)
    return Proposal(EntryKind.TEXT, text.encode()) if text else Proposal(EntryKind.BATCH, batch)


def operations_in_group(proposal: Proposal) -> int:
    """Return how many operations the proposal would add to a GROUP, or 0 if it may not join one."""
    kind = proposal.kind
    payload = proposal.payload
    if kind not in _KINDS_OF_PARTS or len(payload) > _MAX_PART_BYTES:
        return 0
    codes = codes_of(payload if kind is _BATCH else payload[_REVISION.size :])
    return len(codes) if codes in _GROUPED_BATCHES else 0


def group_of(parts: list[Proposal]) -> Proposal:
    payload = b"".join([_PART.pack(part.kind, len(part.payload)) + part.payload for part in parts])
    return Proposal(EntryKind.GROUP, payload)


def parts_of(entry: Entry) -> list[Entry]:
    """Return the entries within a GROUP, each with the group's index, term and time. For any other kind, return a list
    of just the entry itself. Raises Malformed."""
    if entry.kind is not EntryKind.GROUP:
        return [entry]
    parts: list[Entry] = []
    payload = entry.payload
    end = 0
    while end + _PART.size <= len(payload) and payload[end] in _KINDS_OF_PARTS:
        kind, size = _PART.unpack_from(payload, end)
        end += _PART.size + size
        parts.append(Entry(entry.index, entry.term, _KINDS_OF_PARTS[kind], payload[end - size : end], entry.time_ms))
    if end != len(payload) or not parts:
        raise Malformed("not a group of batches")
    return parts


def decode_writes(entry: Entry) -> Writes:
    """Decode an entry of the kind BATCH, CHECKED, INCREMENTS or TEXT. Raises Malformed or UnicodeDecodeError."""
    kind = entry.kind
    batch = entry.payload
    auth_revision = UNCHECKED
    if kind is EntryKind.TEXT:
        operation = parse_text(batch.decode())
        return UNCHECKED, None, 0, 0, bytes([operation.code]), [operation]
    if kind is not EntryKind.BATCH:
        if len(batch) < _REVISION.size:
            raise Malformed(f"{len(batch)} bytes are too short for the revision of a checked batch")
        auth_revision = _REVISION.unpack_from(batch)[0]
        batch = batch[_REVISION.size :]
    guards = None
    if batch[:1] == GUARDED_FORMAT:
        batch, guards = split_guards(batch)
    session, lowest_pending, codes, operations = decode_fields(batch)
    if _INCREMENT in codes and kind is not EntryKind.INCREMENTS:
        raise Malformed("an increment in an entry of another kind")
    return auth_revision, guards, session, lowest_pending, codes, operations
