"""Stores the log in segment files, `log-1`, `log-2`, ... Their format is in segment_format.py.

A full segment is never changed again. The order of the writes allows a crash to leave at most one unfinished batch, at
the end of the last segment:

* A batch is one write and one sync, and the next one is written only after that.
* A new segment is written and synced under a temporary name, then renamed, then the directory is synced. Its first
  batch follows.

`recover` reads everything, distinguishes an unfinished batch from damage, and changes nothing. `repair` cuts the
unfinished batch off. It also writes the last batch again and syncs it: the previous process may have failed to sync it,
and the kernel does not write a page again after a failed sync. All earlier batches have been synced.

A sync takes nearly twice as long if the length of the file has changed. So files are preallocated with zeros, which
later batches overwrite. Zeros after the last batch are normal, not an unfinished batch. The last segment is also
*padded*: its length is durable before a batch is written, and leaves zeros after that batch. So a crash never leaves a
file that ends within or right after a batch, and such a file has lost its end.

After a snapshot, whole segments at the front are dropped. The log then begins with segment `first_segment`, after the
entry `previous`.
"""

import os
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import replace
from time import perf_counter
from typing import Final

from raftkv.core.raft.types import ORIGIN, Entry, EntryKind, LogPosition
from raftkv.core.storage.disk import (
    READ_BYTES,
    Disk,
    File,
    disk_error,
    disk_errors,
    has_lost_name,
    read_file,
    replace_file,
)
from raftkv.core.storage.durations import Durations
from raftkv.core.storage.interface import Damaged, StorageError
from raftkv.core.storage.log_index import EntryLocation, LogIndex
from raftkv.core.storage.segment_format import (
    FRAME_BYTES,
    HEADER_BYTES,
    FrameHeader,
    SegmentHeader,
    configurations_of,
    damaged,
    decode_entries,
    decode_frame,
    decode_frame_header,
    decode_segment_header,
    encode_frame,
    find_later_batch,
    has_valid_entries,
    terms_of,
    version_for,
)
from raftkv.core.storage.torn_write import is_torn

_MAX_PREALLOCATING_BATCH: Final = 1 << 14
"""The largest batch, in bytes, for which the file is preallocated. For larger ones, preallocation would save little
time, but double the bytes that a busy log writes. With 1,000 writes in flight, the throughput would fall by a third."""

FILLS_PER_PADDING: Final = 16
"""A step of the padding is this many times as large as a step of the preallocation. Padding takes a sync of its own but
no space, so large steps are cheaper."""

_NAME: Final = re.compile(r"log-([1-9][0-9]*)")


def segment_name(number: int) -> str:
    return f"log-{number}"


def segment_numbers(names: Iterable[str]) -> list[int]:
    """The numbers of the segments among these file names, ascending."""
    return sorted(int(match[1]) for name in names if (match := _NAME.fullmatch(name)))


class SegmentedLog:
    """The log of one directory. Every method raises StorageError if the disk fails or a file is damaged."""

    def __init__(self, disk: Disk, directory: str, incarnation: bytes, fill_bytes: int = 0) -> None:
        """Files are preallocated in steps of `fill_bytes`; 0: they are neither preallocated nor padded."""
        self._disk = disk
        self._directory = directory
        self._incarnation = incarnation
        self._fill_bytes = fill_bytes
        self.index = LogIndex()
        self.first_segment = 1
        self.commit_index = 0
        """Entries up to here are known to be committed. Each batch stores the commit index of its time."""
        self.torn_tail = ""
        """After `recover`: a text that describes the unfinished batch; empty if there is none."""
        self.sync_times = Durations()
        self._segments: list[SegmentHeader] = []
        self._last_batch = 0
        self._end = 0
        """Offset of the next batch in the last segment."""
        self._filled = 0
        """Zeros have been written from `_end` up to here."""
        self._file_size = 0
        self._torn_bytes = 0
        self.padded_segment = 0
        """The number of the last segment, once that is padded."""
        self._last_frame = b""
        """The encoded last batch of the last segment. Set only from `recover` until `repair`."""
        self._writer: File | None = None
        self._reader: tuple[int, File] | None = None
        self._partly_read: tuple[tuple[int, int], list[Entry]] | None = None
        """The large batch that is being read in parts: its segment and offset, which identify it for good, and its
        entries."""
        self.last_read = 0
        """The segment that `read` has used last."""

    @property
    def segment_count(self) -> int:
        return len(self._segments)

    @property
    def last_segment(self) -> int:
        """The number of the last segment; first_segment - 1 if there is none."""
        return self.first_segment + len(self._segments) - 1

    @property
    def is_last_empty(self) -> bool:
        """Between `recover` and `repair`: whether there is a last segment without a batch."""
        return bool(self._segments) and not self._last_frame

    def segments(self) -> list[tuple[SegmentHeader, int]]:
        """The header of each segment, and the number of its batches."""
        ends = [*[segment.first_batch for segment in self._segments[1:]], self._last_batch + 1]
        return [(segment, end - segment.first_batch) for segment, end in zip(self._segments, ends, strict=False)]

    def path(self, number: int) -> str:
        return os.path.join(self._directory, segment_name(number))

    # Recovery

    def recover(self, required: int, first_segment: int = 1, previous: LogPosition = ORIGIN, padded: int = 0) -> None:
        """Read the segments from number `first_segment` on. All up to number `required` must exist. The log begins
        after the entry `previous`. `padded` is the number of a padded segment. Changes no file.

        If it raises, the index has the entries before the damage.
        """
        self.first_segment = first_segment
        self._begin_after(previous)
        with disk_errors(self._directory):
            numbers = segment_numbers(self._disk.names(self._directory))
        try:
            for number in range(first_segment, max([required, *numbers]) + 1):
                if number not in numbers:
                    raise Damaged(self.path(number), "missing")
                self._recover_segment(number, is_last=number == numbers[-1], is_padded=number == padded)
            # The oldest segment may begin after the first entry, but only if later batches have replaced the entries
            # before it (`_add_replaced_entries`).
            if self.index.batches and not self.index.first_segment:
                what = f"entry {previous.index + 1} is missing"
                raise damaged(self.path(first_segment), HEADER_BYTES, what)
        except StorageError:
            if not self.index.first_segment:
                self._begin_after(previous)  # remove placeholders, which have no file
            raise

    def _begin_after(self, previous: LogPosition) -> None:
        self.index = LogIndex(previous)
        self.commit_index = previous.index  # only committed entries are ever dropped

    def _recover_segment(self, number: int, is_last: bool, is_padded: bool) -> None:
        path = self.path(number)
        data = read_file(self._disk, path)
        segment = decode_segment_header(data, path)
        if segment.incarnation != self._incarnation:
            raise damaged(path, 0, "a segment of another directory's log")
        if not self._segments:
            self._last_batch = segment.first_batch - 1
            self._add_replaced_entries(segment.previous)
        if segment != self._next_segment():
            raise damaged(path, 0, "it does not continue the segment before it")
        self._segments.append(segment)
        self._end = HEADER_BYTES
        self._last_frame = b""
        last_offset = self._end
        while (frame := decode_frame(data, segment, self._end, self._end)) is not None:
            last_offset = self._end
            self._recover_frame(path, *frame)
        self._last_frame = data[last_offset : self._end]
        self._filled = self._end
        self._file_size = len(data)
        if is_padded and len(data) < self._end + FRAME_BYTES + _announced_bytes(data, segment, self._end):
            raise damaged(path, self._end, f"the file has lost its end, and has only {len(data)} bytes")
        ends_with_zeros = data.endswith(bytes(len(data) - self._end))  # for megabytes, 20 times as fast as `rstrip`
        self._torn_bytes = 0 if ends_with_zeros else len(data[self._end :].rstrip(b"\0"))
        if self._torn_bytes:
            self._refuse_damage(path, data, is_last)
            self.torn_tail = f"{self._torn_bytes} bytes of an unfinished batch at byte {self._end} of {path}"

    def _add_replaced_entries(self, previous: LogPosition) -> None:
        """Add placeholders, with segment 0, for missing entries up to `previous`, the entry before the oldest segment.

        For example, segment 1 had the entries 1..9, and a batch in segment 2 replaced 5..9. Without segment 1, the log
        begins with entry 5, but the header of segment 2 still names entry 9 as the one before it. Reading that batch
        replaces the placeholders for 5..9.
        """
        first, last = self.index.last_index + 1, previous.index
        if first <= last:
            self.index.append(EntryLocation(0, 0, 0, first, last), [previous.term] * (last - first + 1))

    def _recover_frame(self, path: str, header: FrameHeader, body: bytes) -> None:
        if header.batch != self._last_batch + 1:
            raise damaged(path, self._end, f"batch {header.batch} where {self._last_batch + 1} belongs")
        if not self.commit_index < header.first_index <= self.index.last_index + 1:
            raise damaged(path, self._end, f"entry {header.first_index} does not follow {self.index.last_index}")
        if not has_valid_entries(header, body):
            raise damaged(path, self._end, f"the entries of batch {header.batch} can't be decoded")
        self._add_to_index(header, terms_of(header, body), configurations_of(header, body))

    def _refuse_damage(self, path: str, data: bytes, is_last: bool) -> None:
        """Raise unless the bytes after the last valid batch can be an unfinished one."""
        batch = self._last_batch + 1
        if not is_last:
            raise damaged(path, self._end, f"batch {batch} can't be read, and another segment follows")
        later = find_later_batch(data, self._segments[-1], self._end, batch)
        if later is not None:
            what = f"batch {batch} can't be read, and batch {later[0]} follows at byte {later[1]}"
            raise damaged(path, self._end, what)
        if not is_torn(data, self._segments[-1], self._end):
            raise damaged(path, self._end, f"batch {batch} was written whole, and can't be read any more")

    def repair(self) -> None:
        """After `recover`: cut off an unfinished batch, and make the rest durable."""
        path = self.path(self.last_segment)
        if not self._last_frame:
            # No batch yet: the previous process may have ended before it synced the directory. `_create` syncs it.
            self._writer = self._create(self._segments[-1])
            return
        with disk_errors(path):
            self._writer = self._disk.open(path, writable=True)
            # Overwrite the unfinished batch: if the file were shortened, it would seem to have lost its end.
            self._writer.write(self._end - len(self._last_frame), self._last_frame + bytes(self._torn_bytes))
            self._pad(self._writer, self.last_segment, self._end)
            self._disk.sync_directory(self._directory)
        self._last_frame = b""

    def _create(self, segment: SegmentHeader) -> File:
        self._filled = self._file_size = HEADER_BYTES
        path = self.path(segment.number)
        padding = bytes(FRAME_BYTES if self._fill_bytes else 0)
        writer = replace_file(self._disk, path, segment.encode() + padding)
        self._file_size += len(padding)
        self.padded_segment = segment.number if padding else 0
        return writer

    def _pad(self, writer: File, number: int, end: int) -> None:
        """Sync the file, with space for a frame's header after `end`. Raises OSError."""
        if self._fill_bytes:
            step = self._fill_bytes * FILLS_PER_PADDING
            self._file_size = max(self._file_size, end + FRAME_BYTES + -(end + FRAME_BYTES) % step)
            # Set the length even if the file seems long enough: after a failed sync, its length may not be durable.
            writer.truncate(self._file_size)
            self.padded_segment = number
        writer.sync()

    # Writing

    def needs_segment(self, entries: Sequence[Entry], segment_bytes: int) -> bool:
        """Whether these entries need a new segment: the last one is full, or its format is too old for them."""
        return self._end >= segment_bytes or self._segments[-1].version < version_for(entries)

    def start_segment(self, entries: Sequence[Entry] = ()) -> None:
        """Start a new segment, in which these entries can be written."""
        version = max([version_for(entries), *[segment.version for segment in self._segments[-1:]]])
        segment = replace(self._next_segment(), version=version)
        writer = self._create(segment)
        self.close()
        self._writer = writer
        self._segments.append(segment)
        self._end = HEADER_BYTES

    def append(self, entries: Sequence[Entry], commit_index: int) -> None:
        """Make a batch of consecutive entries durable. It replaces all entries from the first one's index on."""
        assert self._writer is not None, "the log is not open"
        segment = self._segments[-1]
        header, frame = encode_frame(segment, self._end, self._last_batch + 1, commit_index, entries)
        end = self._end + len(frame)
        filled = max(self._filled, end)
        if filled > self._filled and self._fill_bytes and len(frame) <= _MAX_PREALLOCATING_BATCH:
            filled += -filled % self._fill_bytes
            frame += bytes(filled - end)
        configurations = [entry.index for entry in entries if entry.kind is EntryKind.CONFIGURATION]
        try:
            if self._fill_bytes and end + FRAME_BYTES > self._file_size:
                self._pad(self._writer, segment.number, end)
            self._writer.write(self._end, frame)
            # It is safe that the index gets these entries before they are durable: after a failed sync, the storage
            # refuses all reads and writes.
            self._filled = filled
            self._add_to_index(header, [entry.term for entry in entries], configurations)
            began = perf_counter()
            self._writer.sync()
            self.sync_times.add(perf_counter() - began)
        except OSError as error:
            raise disk_error(error, self.path(segment.number)) from error

    def _add_to_index(self, header: FrameHeader, terms: list[int], configurations: Iterable[int]) -> None:
        frame_bytes = header.frame_bytes
        commit_index = header.commit_index
        first = header.first_index
        place = EntryLocation(self.last_segment, self._end, frame_bytes, first, first + header.entries - 1)
        self.index.append(place, terms, configurations)
        if commit_index > self.commit_index:
            self.commit_index = commit_index
        self._last_batch = header.batch
        self._end += frame_bytes

    def _next_segment(self) -> SegmentHeader:
        previous = LogPosition(self.index.last_term, self.index.last_index)
        return SegmentHeader(self.last_segment + 1, self._incarnation, self._last_batch + 1, previous)

    def has_lost_last_segment(self) -> bool:
        """Whether the file to which the log appends was deleted or replaced."""
        writer = self._writer
        return writer is not None and has_lost_name(self._disk, self.path(self.last_segment), writer.inode)

    def restore_last_segment(self) -> None:
        """Write the lost last segment again. It can still be read, since it is open."""
        assert self._writer is not None, "the log is not open"
        path = self.path(self.last_segment)
        # The disk may be full. So the copy has only the least padding, and the lost file's space is freed first.
        with disk_errors(path), closing(self._writer) as lost:
            self._writer = None
            data = lost.read(0, self._end + FRAME_BYTES)
        self._writer = replace_file(self._disk, path, data)
        self._filled = self._end
        self._file_size = len(data)

    # Dropping segments

    def drop_before(self, keep_from: int) -> list[str]:
        """Drop the segments whose entries all come before `keep_from`, but never the last segment. Returns their files,
        which the caller deletes after it has stored the new `first_segment`: until then, a restart needs them."""
        self.index.drop_before(keep_from)
        return self._drop_segments_before(self.index.first_segment or self.last_segment)

    def restart_after(self, previous: LogPosition) -> list[str]:
        """Drop all segments; the next one begins after `previous`. Returns their files like `drop_before`."""
        self._begin_after(previous)
        return self._drop_segments_before(self.last_segment + 1)

    def _drop_segments_before(self, number: int) -> list[str]:
        dropped = [self.path(old) for old in range(self.first_segment, number)]
        del self._segments[: len(dropped)]
        self.first_segment = number
        if self._reader is not None and self._reader[0] < number:
            self._close_reader()
        self._partly_read = None
        return dropped

    # Reading

    def read(self, first: int, last: int, chunk_bytes: int = READ_BYTES) -> Iterator[Entry]:
        """The entries first..last, read in chunks of about `chunk_bytes`. The log must not change meanwhile."""
        for chunk in _chunks(self.index.places(first, last), chunk_bytes):
            if chunk[0].frame_bytes > chunk_bytes:
                yield from self._read_large_batch(chunk[0])
            else:
                for place, entries in zip(chunk, self._read_batches(chunk), strict=True):
                    yield from _part_of(entries, place)

    def _read_large_batch(self, place: EntryLocation) -> Iterator[Entry]:
        """Yield some entries of a large batch, and keep the decoded batch in memory until its last entry has been read.

        A follower that catches up writes batches of many megabytes, and applies them in small parts. The checksum
        covers a whole batch, so each part would otherwise need a read of all of it.
        """
        where = place.segment, place.offset
        if self._partly_read is None or self._partly_read[0] != where:
            self._partly_read = where, next(self._read_batches([place]))
        entries = self._partly_read[1]
        yield from _part_of(entries, place)
        if place.last == entries[-1].index:
            self._partly_read = None

    def _read_batches(self, chunk: list[EntryLocation]) -> Iterator[list[Entry]]:
        number = chunk[0].segment
        start = chunk[0].offset
        with disk_errors(self.path(number)):
            data = self._open(number).read(start, chunk[-1].end - start)
        segment = self._segments[number - self.first_segment]
        for place in chunk:
            frame = decode_frame(data, segment, place.offset, place.offset - start)
            if frame is None:
                raise damaged(self.path(number), place.offset, f"entry {place.first} can't be read any more")
            yield decode_entries(*frame)

    def _open(self, number: int) -> File:
        self.last_read = number
        if number == self.last_segment and self._writer is not None:
            return self._writer
        if self._reader is None or self._reader[0] != number:
            reader = self._disk.open(self.path(number))
            self._close_reader()
            self._reader = number, reader
        return self._reader[1]

    def _close_reader(self) -> None:
        if self._reader is not None:
            self._reader[1].close()
            self._reader = None

    def close(self) -> None:
        self._partly_read = None
        self._close_reader()
        if self._writer is not None:
            self._writer.close()
            self._writer = None


def _announced_bytes(data: bytes, segment: SegmentHeader, offset: int) -> int:
    """The size of the frame at this offset, according to its header; 0 if there is no valid header."""
    header = decode_frame_header(data, segment, offset, offset)
    return 0 if header is None else header.frame_bytes


def _part_of(batch: list[Entry], place: EntryLocation) -> list[Entry]:
    first = batch[0].index
    return batch[place.first - first : place.last - first + 1]


def _chunks(places: Iterable[EntryLocation], chunk_bytes: int) -> Iterator[list[EntryLocation]]:
    """Group the places of batches that are adjacent in a file, so that each group needs only one read. A group has up
    to `chunk_bytes`, or a single batch that is larger."""
    chunk: list[EntryLocation] = []
    segment = start = end = 0
    """The extent of the chunk."""
    for place in places:
        adjoins = place.offset == end and place.segment == segment
        end = place.offset + place.frame_bytes
        if not adjoins or end - start > chunk_bytes:
            if chunk:
                yield chunk
            chunk = []
            segment = place.segment
            start = place.offset
        chunk.append(place)
    if chunk:
        yield chunk
