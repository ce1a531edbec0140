"""Finds damage in the files of a running member, and keeps track of it until the files are replaced.

Any thread may read a file and report it. But the file may have become obsolete meanwhile, and be half deleted. So a
report counts only if, with the replica's lock held, the storage still needs a file with that name and content.

`identity` and `metadata` are written again at once, from memory. A snapshot or a segment stays until a new snapshot has
made it unnecessary (replica/snapshots.py). Damaged files are moved aside, never deleted.

A deleted file is replaced in the same way, unless it is still open: `committed` and the last segment are copied from
their descriptors. So the entries that are not committed yet, which no snapshot may include, are saved too.
"""

import errno
import os
from collections import deque
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager, closing
from dataclasses import dataclass, field
from typing import Final

from raftkv.common.protocol.checksum import crc32c
from raftkv.core.storage.commit_mark import CommitMark
from raftkv.core.storage.data_directory import IDENTITY, DataDirectory, read_identity
from raftkv.core.storage.directory_lock import LOCK, DirectoryLock
from raftkv.core.storage.disk import READ_BYTES, File, disk_errors, has_lost_name, replace_file
from raftkv.core.storage.interface import Damaged, SnapshotReader, StorageError
from raftkv.core.storage.metadata import decode_identity
from raftkv.core.storage.quarantine import is_quarantine, set_aside
from raftkv.core.storage.segment_format import HEADER_BYTES, SegmentHeader, damaged, decode_frame, decode_frame_header
from raftkv.core.storage.segmented_log import SegmentedLog

_DAMAGE: Final = {errno.ENOENT, errno.EIO, errno.EBADMSG, getattr(errno, "EUCLEAN", errno.EIO)}
"""The error numbers that show damage. Others, such as a lack of file descriptors, say nothing about the file."""
_STEP_BATCHES: Final = 200
"""The number of batches that one step checks. For small batches, this takes about a millisecond."""
_LOOK_AHEAD: Final = 1 << 16
_WRITTEN_AGAIN: Final = "has written it again from memory"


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
        lock: DirectoryLock,
        log: SegmentedLog,
        commit_mark: CommitMark,
        snapshot: Callable[[], StoredFile | None],
        start_segment: Callable[[], None],
        writing: AbstractContextManager[None],
    ) -> None:
        """`snapshot` returns the file of the valid snapshot. `start_segment` ends the log's last segment. `writing`
        encloses the writes after whose failure the storage must not be used."""
        self._directory = directory
        self._lock = lock
        self._disk = lock.disk
        self._log = log
        self._commit_mark = commit_mark
        self._writing = writing
        self._snapshot = snapshot
        self._start_segment = start_segment
        self._reports: deque[tuple[StoredFile, str]] = deque()
        self._files: dict[str, StoredFile] = {}
        """Path -> a snapshot or segment that is known to be damaged."""
        self._may_have_lost_files = False
        self.is_pending = False
        self.count = 0

    def count_folders(self) -> int:
        try:
            return sum(map(is_quarantine, self._directory.names()))
        except StorageError:
            return 0  # the checks of the files will report the error

    def _stored_files(self) -> list[StoredFile]:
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

    def check_files(self) -> Generator[None]:
        return self._check([file for file in self._stored_files() if file.path not in self._files])

    def _check(self, files: list[StoredFile]) -> Generator[None]:
        if self._lock.is_deleted():
            return  # a repair would fail and stop the member, whose memory may be the last copy of the data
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

    def has_lost_files(self) -> bool:
        has_lost_open_file = self._lock.has_lost_file() or self._commit_mark.has_lost_file()
        return has_lost_open_file or self._log.has_lost_last_segment() or bool(self._missing_files())

    def _missing_files(self) -> list[StoredFile]:
        files = [file for file in self._stored_files() if file.path not in self._files]
        return [file for file in files if has_lost_name(self._disk, file.path)]

    def report_lost_files(self) -> None:
        self._may_have_lost_files = True
        self.is_pending = True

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
        self.is_pending = False  # before the reports are taken, so that none is missed
        reports = [self._reports.popleft() for _ in range(len(self._reports))]
        lines: dict[str, str] = {}
        if reports or self._may_have_lost_files:
            self._may_have_lost_files = False
            for path, repair in self._save_lost_files():
                lines[path] = f"{path}: deleted or replaced; {repair}; find out what does that, or check the disk"
        for file, problem in reports:
            if file.path not in lines and file.path not in self._files and file in self._stored_files():
                lines[file.path] = f"{problem}; {self._replace(file)}; check the disk"
        self.count += len(lines)
        if self._files:
            self.is_pending = True
        return [*lines.values()]

    def _save_lost_files(self) -> Iterator[tuple[str, str]]:
        """Replace the files that were deleted, and yield the path of each with a text as that of `_replace`."""
        if self._lock.has_lost_file():
            self._lock.renew()  # first, since nothing else keeps a second node out
            if self._lock.has_lost_file():
                return  # the directory is deleted, or a later check tries again. A stop would lose the open files
            yield self._directory.path_of(LOCK), "has made and locked it again"
        self._refuse_other_identity()
        if self._log.has_lost_last_segment():
            path = self._log.path(self._log.last_segment)
            with self._writing:
                self._write_again(path, self._log.restore_last_segment)
            yield path, _WRITTEN_AGAIN
        if self._commit_mark.has_lost_file():
            self._commit_mark.restore_file()
            yield self._commit_mark.path, _WRITTEN_AGAIN
        for file in self._missing_files():
            yield file.path, self._replace(file)

    def _refuse_other_identity(self) -> None:
        own = decode_identity(self._directory.written[IDENTITY], IDENTITY)
        found = read_identity(self._directory.path, self._disk)
        if found is not None and found.incarnation != own.incarnation:
            what = "its files have been replaced by another data directory's while its node was running"
            raise StorageError(f"{self._directory.path}: {what}; put the right ones back, and start the node again")

    def _replace(self, file: StoredFile) -> str:
        """Replace a damaged or missing file, or leave that to a new snapshot. Returns which, as a text for the log."""
        if data := self._directory.written.get(os.path.basename(file.path)):
            self._write_again(file.path, lambda: replace_file(self._disk, file.path, data).close())
            return _WRITTEN_AGAIN
        self._files[file.path] = file
        if file.segment and file.segment.number == self._log.last_segment:
            with self._writing:
                self._start_segment()
        return "replaces it by a new snapshot of the state in memory"

    def _write_again(self, path: str, write: Callable[[], None]) -> None:
        try:
            self._set_aside([path])
        finally:  # even if the node has to stop: its vote or its last entries may exist nowhere else
            write()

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
        # A listing would fail for lack of descriptors, and stop the member before it has saved all deleted files.
        names = [os.path.basename(path) for path in paths if not has_lost_name(self._disk, path)]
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
