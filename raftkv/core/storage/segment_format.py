"""Encodes and decodes the log's segments. docs/maintaining/formats.md has the format.

After its header, a segment consists of frames. Each frame holds a batch: the entries of one call of `persist`. Batches
are numbered through the whole log, so a missing one is noticed. The checksum of a frame's header also covers the place
of the frame, that is, its segment and offset. So a frame is valid only where it was written: a copy in another member's
file or inside a client's value is not.

A batch is written only after the one before it is durable. So if the header of a *later* batch follows an unreadable
frame, that frame had been durable and is damaged now. Otherwise a crash may have interrupted its write
(torn_write.py). Headers have a checksum of their own so that one can be recognised even if its body is missing.
"""

import struct
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from raftkv.common.protocol.checksum import crc32c
from raftkv.core.raft.types import Entry, EntryKind, LogPosition
from raftkv.core.storage.interface import Damaged, OtherVersion, StorageError

FORMAT_VERSION: Final = 7
"""Each new kind of entry needs a new version: 2 added EntryKind.CONFIGURATION, 3 EntryKind.SETTINGS,
4 EntryKind.CHECKED, 5 EntryKind.INCREMENTS, 6 EntryKind.RENEWALS, 7 EntryKind.GROUP."""
READABLE_VERSIONS: Final = (1, 2, 3, 4, 5, 6, 7)
_USUAL_VERSION: Final = 2
_VERSION_OF_KIND: Final = {
    EntryKind.SETTINGS: 3,
    EntryKind.CHECKED: 4,
    EntryKind.INCREMENTS: 5,
    EntryKind.RENEWALS: 6,
    EntryKind.GROUP: 7,
}
_SEGMENT_MAGIC: Final = b"RAFTLOG\n"
_SEGMENT: Final = struct.Struct("<8sIQ16sQQQ")
_CHECKSUM: Final = struct.Struct("<I")
HEADER_BYTES: Final = _SEGMENT.size + _CHECKSUM.size

_FRAME_MAGIC: Final = b"\xf5RKV"
_FRAME_START: Final = struct.Struct("<4sI")
_FRAME: Final = struct.Struct("<IIIQQQ")
_START_BYTES: Final = _FRAME_START.size
FRAME_BYTES: Final = _START_BYTES + _FRAME.size
_ENTRY: Final = struct.Struct("<QQIB")
_ENTRY_BYTES: Final = _ENTRY.size
_KIND_AT: Final = _ENTRY_BYTES - 1
_PLACE: Final = struct.Struct("<Q16sQ")
_CONFIGURATION: Final = int(EntryKind.CONFIGURATION)
_KINDS: Final = {int(kind): kind for kind in EntryKind}


def damaged(path: str, offset: int, what: str) -> StorageError:
    return Damaged(path, f"damaged at byte {offset}: {what}")


@dataclass(frozen=True, slots=True)
class SegmentHeader:
    number: int
    """The segment's number, counted from 1."""
    incarnation: bytes
    """The random id of the directory that the segment belongs to."""
    first_batch: int
    previous: LogPosition
    """The last entry before this segment."""
    version: int = field(default=_USUAL_VERSION, compare=False)
    """The format of the file."""

    def encode(self) -> bytes:
        header = _SEGMENT.pack(
            _SEGMENT_MAGIC,
            self.version,
            self.number,
            self.incarnation,
            self.first_batch,
            self.previous.index,
            self.previous.term,
        )
        return header + _CHECKSUM.pack(crc32c(header))


def version_for(entries: Sequence[Entry]) -> int:
    """The lowest format version, from 2 on, that can store these entries. As long as no entry needs a newer version, an
    older program can read the log, so a member's upgrade can be reverted."""
    version = _USUAL_VERSION
    for entry in entries:
        if entry.kind in _VERSION_OF_KIND:
            version = max(version, _VERSION_OF_KIND[entry.kind])
    return version


def decode_segment_header(data: bytes, path: str) -> SegmentHeader:
    """Decode the header at the start of a segment. Raises StorageError, which names the file."""
    header = data[: _SEGMENT.size]
    checksum = data[_SEGMENT.size : HEADER_BYTES]
    if checksum != _CHECKSUM.pack(crc32c(header)):
        raise damaged(path, 0, "this is not the header of a segment")
    magic, version, number, incarnation, first_batch, index, term = _SEGMENT.unpack(header)
    if magic != _SEGMENT_MAGIC or version not in READABLE_VERSIONS:
        raise OtherVersion(path, f"format {version}, known here are formats 1 to {FORMAT_VERSION}")
    return SegmentHeader(number, incarnation, first_batch, LogPosition(term, index), version)


@dataclass(frozen=True, slots=True)
class FrameHeader:
    """The header of a frame, without its own checksum."""

    body_checksum: int
    body_bytes: int
    entries: int
    """The number of entries, at least 1."""
    batch: int
    commit_index: int
    first_index: int

    @property
    def last_index(self) -> int:
        return self.first_index + self.entries - 1

    @property
    def frame_bytes(self) -> int:
        return FRAME_BYTES + self.body_bytes


def _header_checksum(segment: SegmentHeader, offset: int, fields: bytes) -> int:
    return crc32c(_PLACE.pack(segment.number, segment.incarnation, offset) + fields)


def encode_frame(
    segment: SegmentHeader, offset: int, batch: int, commit_index: int, entries: Sequence[Entry]
) -> tuple[FrameHeader, bytes]:
    """Encode a batch of consecutive entries for `offset` of that segment."""
    table = [_ENTRY.pack(entry.term, entry.time_ms, len(entry.payload), entry.kind) for entry in entries]
    body = [b"".join(table), *[entry.payload for entry in entries]]
    body_checksum = 0
    size = sum(map(len, body))
    for part in body:
        body_checksum = crc32c(part, body_checksum)
    header = FrameHeader(body_checksum, size, len(entries), batch, commit_index, entries[0].index)
    fields = _FRAME.pack(body_checksum, size, len(entries), batch, commit_index, header.first_index)
    checksum = _header_checksum(segment, offset, fields)
    return header, b"".join([_FRAME_START.pack(_FRAME_MAGIC, checksum), fields, *body])


def decode_frame_header(data: bytes, segment: SegmentHeader, offset: int, at: int) -> FrameHeader | None:
    """Decode the header at `data[at:]`, which was read from `offset` of that segment. None if it is not valid."""
    fields_at = at + _START_BYTES
    start = data[at:fields_at]
    fields = data[fields_at : at + FRAME_BYTES]
    checksum = _header_checksum(segment, offset, fields)
    if start != _FRAME_START.pack(_FRAME_MAGIC, checksum) or len(fields) < _FRAME.size:
        return None
    return FrameHeader(*_FRAME.unpack(fields))


def decode_frame(data: bytes, segment: SegmentHeader, offset: int, at: int) -> tuple[FrameHeader, bytes] | None:
    """Decode the frame at `data[at:]`, which was read from `offset` of that segment: header and body. None if it is not
    valid."""
    header = decode_frame_header(data, segment, offset, at)
    if header is None:
        return None
    body = data[(body_at := at + FRAME_BYTES) : body_at + header.body_bytes]
    if len(body) != header.body_bytes or crc32c(body) != header.body_checksum:
        return None
    return header, body


def find_later_batch(data: bytes, segment: SegmentHeader, after: int, batch: int) -> tuple[int, int] | None:
    """Search a whole segment's `data`, after the offset `after`, for the header of a batch later than `batch`. Returns
    that batch's number and its offset, or None."""
    offset = data.find(_FRAME_MAGIC, after + 1)
    while offset != -1:
        header = decode_frame_header(data, segment, offset, offset)
        if header is not None and header.batch > batch:
            return header.batch, offset
        offset = data.find(_FRAME_MAGIC, offset + 1)
    return None


def has_valid_entries(header: FrameHeader, body: bytes) -> bool:
    """Whether the table at the start of the body has entries of known kinds, whose payloads are the rest of it."""
    end = header.entries * _ENTRY_BYTES
    if not 0 < end <= len(body):
        return False
    for _, _, length, kind in _ENTRY.iter_unpack(body[:end]):
        if kind not in _KINDS:
            return False
        end += length
    return end == len(body)


def terms_of(header: FrameHeader, body: bytes) -> list[int]:
    return [term for term, _, _, _ in _ENTRY.iter_unpack(body[: header.entries * _ENTRY_BYTES])]


def configurations_of(header: FrameHeader, body: bytes) -> list[int]:
    """The indexes of a frame's entries of the kind CONFIGURATION."""
    kinds = body[_KIND_AT : header.entries * _ENTRY_BYTES : _ENTRY_BYTES]
    if _CONFIGURATION not in kinds:
        return []
    return [index for index, kind in enumerate(kinds, header.first_index) if kind == _CONFIGURATION]


def decode_entries(header: FrameHeader, body: bytes) -> list[Entry]:
    end = header.entries * _ENTRY_BYTES
    table = _ENTRY.iter_unpack(body[:end])
    return [
        Entry(index, term, _KINDS[kind], body[end : (end := end + length)], time_ms)
        for index, (term, time_ms, length, kind) in enumerate(table, header.first_index)
    ]
