"""Finds damage in the files of a running member, and keeps track of it until the files are replaced.

Any thread may read a file and report it. But the file may have become obsolete meanwhile, and be half deleted. So a
report counts only if, with the replica's lock held, the storage still needs a file with that name and content.

`identity` and `metadata` are written again at once, from memory. A snapshot or a segment stays until a new snapshot has
made it unnecessary (replica/snapshots.py). Damaged files are moved aside, never deleted.
"""

from __future__ import annotations

import errno
import os
from collections import deque
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Final

from raftkv.protocol.checksum import crc32c
from raftkv.storage.data_directory import IDENTITY, DataDirectory
from raftkv.storage.disk import READ_BYTES, Disk, File, disk_errors, replace_file
from raftkv.storage.interface import Damaged, SnapshotReader, StorageError
from raftkv.storage.metadata import decode_identity
from raftkv.storage.quarantine import is_quarantine, set_aside
from raftkv.storage.segment_format import HEADER_BYTES, SegmentHeader, damaged, decode_frame, decode_frame_header
from raftkv.storage.segmented_log import SegmentedLog

_DAMAGE: Final = {errno.ENOENT, errno.EIO, errno.EBADMSG, getattr(errno, "EUCLEAN", errno.EIO)}
"""The error numbers that show damage. Others, such as a lack of file descriptors, say nothing about the file."""
_STEP_BATCHES: Final = 200
"""The number of batches that one step checks. For small batches, this takes about a millisecond."""
_LOOK_AHEAD: Final = 1 << 16


def is_damage(error: StorageError) -> bool:
    """Whether a failed read shows that the file is damaged. A bad sector, or a file system with checksums, reports
    damage as an I/O error."""
    return isinstance(error, Damaged) or (isinstance(error.__cause__, OSError) and error.__cause__.errno in _DAMAGE)


@dataclass(frozen=True, slots=True)
class StoredFile:
    """A file that the storage needs: a segment with `batches` batches, or another file with this size and CRC32C."""

    path: str
    size: int = 0
    checksum: int = 0
    segment: SegmentHeader | None = None
    batches: int = field(default=0, compare=False)
    is_growing: bool = field(default=False, compare=False)


class DamagedFiles:
    """Implements `Damage`."""

    def __init__(
        self,
        directory: DataDirectory,
        disk: Disk,
        log: SegmentedLog,
        snapshot: Callable[[], StoredFile | None],
        start_segment: Callable[[], None],
    ) -> None:
        """`snapshot` returns the file of the valid snapshot. `start_segment` ends the log's last segment."""
        self._directory = directory
        self._disk = disk
        self._log = log
        self._snapshot = snapshot
        self._start_segment = start_segment
        self._reports: deque[tuple[StoredFile, str]] = deque()
        self._files: dict[str, StoredFile] = {}
        """Path -> a snapshot or segment that is known to be damaged."""
        self.is_pending = False
        self.count = 0

    def count_folders(self) -> int:
        try:
            return sum(map(is_quarantine, self._directory.names()))
        except StorageError:
            return 0  # the checks of the files will report the error

    def _stored_files(self) -> list[StoredFile]:
        # Sorting puts the identity before the metadata, so that `_rewrite` notices a replaced data directory before it
        # overwrites any file there.
        written = sorted(self._directory.written.items())
        small = [StoredFile(self._directory.path_of(name), len(data), crc32c(data)) for name, data in written]
        log = self._log
        snapshot = self._snapshot()
        segments = [
            StoredFile(log.path(header.number), 0, 0, header, batches, header.number == log.last_segment)
            for header, batches in log.segments()
        ]
        return [*small, *([snapshot] if snapshot else []), *segments]

    # ---- finding damage ----------------------------------------------------------------------------------------------

    def check_files(self) -> Generator[None, None, None]:
        return self._check([file for file in self._stored_files() if file.path not in self._files])

    def _check(self, files: list[StoredFile]) -> Generator[None, None, None]:
        for stored in files:
            try:
                with disk_errors(stored.path), closing(self._disk.open(stored.path)) as file:
                    file.drop_cache()
                    yield from _check_segment(file, stored) if stored.segment else _check_whole(file, stored)
            except StorageError as error:
                self.report(stored, error)
            yield

    def report(self, file: StoredFile, error: StorageError) -> None:
        """Report a failed read of a file, for `confirm` to process. Safe from any thread."""
        if not isinstance(error.__cause__, OSError) or error.__cause__.errno in _DAMAGE:
            self._reports.append((file, str(error).partition("; ")[0]))
            self.is_pending = True

    def report_segment(self, number: int, error: StorageError) -> None:
        self.report(next(file for file in self._stored_files() if file.path == self._log.path(number)), error)

    def open_snapshot(self, open_file: Callable[[str], SnapshotReader]) -> SnapshotReader:
        """Open the valid snapshot. Damage that is found while it is opened or read is passed to `report`. Raises
        StorageError."""
        stored = self._snapshot()
        assert stored is not None, "there is no snapshot"
        if self.affects_snapshot:
            raise StorageError(f"{stored.path}: damaged; try again when a new snapshot has been saved")
        try:
            return _CheckedSnapshot(open_file(stored.path), stored, self.report)
        except StorageError as error:
            self.report(stored, error)
            raise

    # ---- replacing damaged files -------------------------------------------------------------------------------------

    def confirm(self) -> list[str]:
        lines = []
        self.is_pending = False  # before the reports are taken, so that none is missed
        while self._reports:
            file, problem = self._reports.popleft()
            if file.path in self._files or file not in self._stored_files():
                continue
            self.count += 1
            name = os.path.basename(file.path)
            if name in self._directory.written:
                self._rewrite(name)
                lines.append(f"{problem}; has written it again from memory; check the disk")
                continue
            self._files[file.path] = file
            if file.segment and file.segment.number == self._log.last_segment:
                self._start_segment()
            lines.append(f"{problem}; replaces it by a new snapshot of the state in memory; check the disk")
        if self._files:
            self.is_pending = True
        return lines

    def _rewrite(self, name: str) -> None:
        path = self._directory.path_of(name)
        data = self._directory.written[name]
        if name == IDENTITY and self._incarnation_on_disk() not in (None, decode_identity(data, path).incarnation):
            what = "has been replaced by another data directory while its node was running"
            raise StorageError(f"{self._directory.path}: {what}; put the right one back, and start the node again")
        try:
            self._set_aside([path])
        finally:  # even if the node has to stop: its vote may exist only in memory
            replace_file(self._disk, path, data).close()

    def _incarnation_on_disk(self) -> bytes | None:
        with suppress(StorageError):
            return self._directory.read_identity().incarnation
        return None

    @property
    def needs_snapshot(self) -> bool:
        return bool(self._files)

    @property
    def affects_snapshot(self) -> bool:
        return self._snapshot() in [*self._files.values(), *[file for file, _ in self._reports.copy()]]

    @property
    def needed_index(self) -> int:
        numbers = [file.segment.number for file in self._files.values() if file.segment]
        return max(self._log.index.last_index_in(max(numbers)), 1) if numbers else 0

    def release(self, paths: list[str]) -> list[str]:
        """The storage no longer needs these files. Move the damaged ones aside, and return the others."""
        intact = [path for path in paths if path not in self._files]
        self._set_aside([path for path in paths if self._files.pop(path, None)])
        return intact

    def _set_aside(self, paths: list[str]) -> None:
        names = [name for name in map(os.path.basename, paths) if name in self._directory.names()]
        if names:
            set_aside(self._disk, self._directory.path, names)


class _CheckedSnapshot:
    """A `SnapshotReader`. If it is read in order from its start, the read of its last byte raises StorageError unless
    the checksum is right. So a damaged snapshot is never sent completely."""

    def __init__(
        self, reader: SnapshotReader, stored: StoredFile, report: Callable[[StoredFile, StorageError], None]
    ) -> None:
        self.name = reader.name
        self.size = stored.size
        self.close = reader.close
        self._reader = reader
        self._stored = stored
        self._report = report
        self._checked = self._checksum = 0
        if reader.size != stored.size:
            reader.close()
            raise _wrong_size(stored, reader.size)

    def read(self, offset: int, length: int) -> bytes:
        try:
            return self._read(offset, length)
        except StorageError as error:
            self._report(self._stored, error)
            raise

    def _read(self, offset: int, length: int) -> bytes:
        data = self._reader.read(offset, length)
        if len(data) < min(length, self.size - offset):
            raise _wrong_size(self._stored, offset + len(data))
        if offset in (0, self._checked):
            self._checked = offset + len(data)
            self._checksum = crc32c(data, offset and self._checksum)
            if self._checked == self.size and self._checksum != self._stored.checksum:
                raise _wrong_checksum(self._stored)
        return data


def _wrong_size(stored: StoredFile, size: int) -> StorageError:
    return StorageError(f"{stored.path}: damaged: it has {size} bytes and should have {stored.size}")


def _wrong_checksum(stored: StoredFile) -> StorageError:
    return StorageError(f"{stored.path}: damaged (its checksum does not fit its {stored.size} bytes)")


def _check_whole(file: File, stored: StoredFile) -> Iterator[None]:
    if (size := file.size()) != stored.size:
        raise _wrong_size(stored, size)
    checksum = 0
    for offset in range(0, size, READ_BYTES):
        # Pause only between pieces. The metadata must not stay open during a pause, since an open file cannot be
        # replaced on Windows, and this thread may meanwhile wait for the one that stores a vote.
        if offset:
            yield
        checksum = crc32c(file.read(offset, READ_BYTES), checksum)
    if checksum != stored.checksum:
        raise _wrong_checksum(stored)


def _check_segment(file: File, stored: StoredFile) -> Iterator[None]:
    segment = stored.segment
    offset = HEADER_BYTES
    assert segment is not None
    data, start = file.read(0, _LOOK_AHEAD), 0
    if not data.startswith(segment.encode()):
        raise damaged(stored.path, 0, "this is not the header of the segment")
    for batch in range(segment.first_batch, segment.first_batch + stored.batches):
        frame = decode_frame(data, segment, offset, offset - start)
        if frame is None:  # `data` may end within the batch
            yield
            data, start = file.read(offset, _LOOK_AHEAD), offset
            header = decode_frame_header(data, segment, offset, 0)
            if header is not None and header.frame_bytes > len(data):
                data = file.read(offset, header.frame_bytes)
            frame = decode_frame(data, segment, offset, 0)
        elif batch % _STEP_BATCHES == 0:
            yield
        if frame is None or frame[0].batch != batch:
            raise damaged(stored.path, offset, f"batch {batch} can't be read")
        offset += frame[0].frame_bytes
    while not stored.is_growing and (rest := file.read(offset, READ_BYTES)):  # a starting node allows only zeros here
        if rest != bytes(len(rest)):
            raise damaged(stored.path, offset, "other bytes than zeros follow the last batch")
        offset += len(rest)
        yield
