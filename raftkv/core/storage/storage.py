"""`Storage`, the durable state of one member: log, term and vote, and snapshot, in a data directory.

The order of the writes makes a crash at any moment harmless:

* A starting node reads and checks everything before it changes anything, so a directory that it refuses stays as it
  was. Before it sends its first message, it writes again, and syncs, what a crash may have left only in the page cache.
* `persist` writes the hard state before the entries, so no entry has a later term than the hard state.
* A new snapshot is durable before the metadata name it, and the files that it replaces are removed after that. So there
  is always one valid snapshot with all of the log after it.

All files are reached through the directory that was opened and locked, never by their paths alone (open_directory.py).

Nothing is repaired here except the unfinished end of the log: all other damage raises Damaged.
"""

import os
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from itertools import count
from typing import Final, Self

from raftkv.compiling import mypyc_attr
from raftkv.core.raft.log import Compacted, limit_size
from raftkv.core.raft.types import Entry, HardState, LogPosition, SnapshotMeta
from raftkv.core.storage.commit_mark import CommitMark
from raftkv.core.storage.damage import DamagedFiles, StoredFile
from raftkv.core.storage.data_directory import COMMITTED, DataDirectory, refuse_moved
from raftkv.core.storage.disk import OS_DISK, READ_BYTES, TEMPORARY_SUFFIX, Disk, disk_errors
from raftkv.core.storage.diverged import mark_diverged
from raftkv.core.storage.durations import Durations
from raftkv.core.storage.entry_cache import EntryCache
from raftkv.core.storage.file_remover import FileRemover
from raftkv.core.storage.interface import (
    DiskUsage,
    FileSystem,
    Identity,
    SnapshotReader,
    SnapshotWriter,
    StorageError,
    assert_can_adopt,
    assert_can_install,
    assert_can_persist,
)
from raftkv.core.storage.metadata import Metadata
from raftkv.core.storage.segmented_log import FILLS_PER_PADDING, segment_name, segment_numbers
from raftkv.core.storage.snapshot_file import (
    SnapshotFile,
    check_snapshot,
    is_snapshot,
    new_snapshot_name,
    snapshot_name,
)
from raftkv.core.storage.superseded import mark_superseded

SEGMENT_BYTES: Final = 12 * 2**20
FILL_BYTES: Final = 2**18
"""A file of the log grows by this many zeros at a time, because a sync takes longer if the file's length has changed.
Twice as many would hardly save time, but would make the write that adds them noticeably slower."""
CACHE_BYTES: Final = 16 * 2**20
PIECE_BYTES: Final = 4 * 2**20
"""Obsolete files are deleted in steps of this many bytes, which take about a millisecond each."""


@mypyc_attr(allow_interpreted_subclasses=True)
class Storage:
    """Implements `LogStorage` with files. The interface says which methods raise StorageError. The end of a `with`
    block closes it."""

    def __init__(
        self,
        path: str | os.PathLike[str],
        *,
        member_id: int,
        members: Mapping[int, str] | None,
        disk: Disk = OS_DISK,
        segment_bytes: int = SEGMENT_BYTES,
        fill_bytes: int | None = None,
        cache_bytes: int = CACHE_BYTES,
        piece_bytes: int = PIECE_BYTES,
        incarnation: bytes | None = None,
        cluster_id: bytes = b"",
        address: str = "",
        joined: int = 0,
        check: Callable[[Disk], None] | None = None,
    ) -> None:
        """Open the directory of member `member_id`, or create it.

        `members` are the addresses of the founding members. None: the member joins the running cluster `cluster_id`;
        `address` is its own address, and `joined` the index of the entry that added it. `incarnation` identifies the
        directory, and is random by default. `joined` and `incarnation` are used only for a new directory.

        A segment ends when it has `segment_bytes`. Its file is preallocated in steps of `fill_bytes`, whose default is
        small enough that a step of the padding (segmented_log.py) does not exceed a segment. The last `cache_bytes` of
        the log are kept in memory. Files are removed in steps of `piece_bytes`.

        `check` gets the disk of the locked directory before any file is changed, and may raise.

        Raises StorageError, and changes nothing, if the directory is in use, belongs to another member, or is damaged.
        """
        self._segment_bytes = segment_bytes
        self._cache = EntryCache(cache_bytes)
        self._unusable = ""
        """Why reads and writes of the files are refused; empty while they are not."""
        self._writing = _Writing(self)
        self.notes: list[str] = []
        """Messages about data that recovery has removed. The node prints them."""
        self.hard_state = HardState()
        self.snapshot: SnapshotMeta | None = None
        self.snapshot_bytes = 0
        self._snapshot_checksum = 0
        self._snapshot_numbers = count(1)
        self._marked_index = 0
        """The index in the file `committed` when the storage was opened."""
        member = Identity(member_id, dict(members or {}), incarnation or os.urandom(16), cluster_id, address, joined)
        with ExitStack() as opened:
            self._lock = DataDirectory(os.path.abspath(path), disk).lock()
            opened.callback(self._lock.release)
            self._disk = self._lock.disk
            if check is not None:
                check(self._disk)
            self._directory = DataDirectory(self._lock.path, self._disk)
            self._file_remover = FileRemover(self._disk, piece_bytes)
            self.identity = self._directory.open(member, joins=members is None)
            if fill_bytes is None:
                fill_bytes = min(FILL_BYTES, max(segment_bytes // FILLS_PER_PADDING, 1))
            self._log = self._directory.open_log(self.identity, min(fill_bytes, segment_bytes))
            opened.callback(self._log.close)
            self._recover()
            path = self._directory.path_of(COMMITTED)
            committed = self.commit_index
            self._commit_mark = CommitMark(self._disk, path, self.identity.incarnation, committed, self.term(committed))
            opened.callback(self._commit_mark.close)
            self.damage = DamagedFiles(
                self._directory,
                self._lock,
                self._log,
                self._commit_mark,
                self._snapshot_file,
                self._start_segment,
                self._writing,
            )
            self._opened = opened.pop_all()

    @property
    def sync_times(self) -> Durations:
        return self._log.sync_times

    @property
    def current_write(self) -> int:
        return self._writing.current

    def space(self) -> tuple[int, int]:
        return self._disk.space(self._directory.path)

    def file_system(self) -> FileSystem:
        return self._disk.file_system(self._directory.path)

    def disk_usage(self) -> DiskUsage:
        # The free space is measured before and after the sizes, so that a file that is deleted meanwhile is not missing
        # from both.
        free = self.space()[0]
        obsolete = self._file_remover.paths
        sizes: dict[str, int] = {}
        for name in self._disk.names(self._directory.path):
            path = self._directory.path_of(name)
            with suppress(FileNotFoundError):
                sizes[path] = self._disk.allocated(path)
        return DiskUsage(
            free=max(free, self.space()[0]),
            used=sum(sizes.values()),
            obsolete=sum([sizes.get(path, 0) for path in obsolete]),
            unfinished=sum([size for path, size in sizes.items() if path.endswith(TEMPORARY_SUFFIX)]),
        )

    # Recovery

    def _recover(self) -> None:
        metadata = self._directory.read_metadata()
        self._check(metadata)
        # No file is changed before this point. Unfinished ones are removed first: a snapshot may have filled the disk,
        # so that nothing could be written.
        self._remove([name for name in self._directory.names() if name.endswith(TEMPORARY_SUFFIX)])
        # The small files are written before the log: if the directory is not writable, this raises, and the log stays
        # as it was.
        self._directory.write_identity(self.identity)
        # If the last segment is empty, its name may not be durable: the last run may have ended before it synced the
        # directory. So the metadata must not require the segment until `repair` has written it again.
        required = self._log.last_segment - self._log.is_last_empty
        self._log.padded_segment = metadata.padded_segment
        self._write_metadata(metadata.hard_state, required)
        if self._log.torn_tail:
            self.notes.append(f"cut off: {self._log.torn_tail}")
        self._remove_obsolete_files()
        if self._log.segment_count:
            self._log.repair()
            if required < self._log.last_segment or metadata.padded_segment != self._log.padded_segment:
                self._write_metadata(self.hard_state)
        else:  # a crash came between the installation of a snapshot and the first segment after it
            self._start_segment()

    def _check(self, metadata: Metadata) -> None:
        """Read the snapshot and the log, and raise StorageError unless they fit together."""
        self.snapshot = metadata.snapshot
        self.snapshot_bytes = metadata.snapshot_bytes
        self._snapshot_checksum = metadata.snapshot_checksum
        if self.snapshot is not None:
            check_snapshot(self._disk, self._snapshot_path(self.snapshot), self.snapshot_bytes, self._snapshot_checksum)
        self._log.recover(metadata.segments, metadata.first_segment, metadata.previous, metadata.padded_segment)
        mark = self._directory.read_commit_mark(self.identity)
        self._directory.check_log(self._log, metadata, mark)
        self._marked_index = mark.index

    def _remove_obsolete_files(self) -> None:
        """Remove the segments that the valid snapshot has replaced, and all other snapshots."""
        snapshot = snapshot_name(self.snapshot.last.index) if self.snapshot else ""
        names = self._directory.names()
        old = [segment_name(n) for n in segment_numbers(names) if n < self._log.first_segment]
        self._remove([name for name in names if name in old or (is_snapshot(name) and name != snapshot)])

    def _remove(self, names: Sequence[str]) -> None:
        with disk_errors(self._directory.path):
            for name in names:
                self._disk.remove(self._directory.path_of(name))

    # The log

    def previous(self) -> LogPosition:
        return self._log.index.previous

    def first_index(self) -> int:
        return self._log.index.previous.index + 1

    def last_index(self) -> int:
        return self._log.index.last_index

    def term(self, index: int) -> int:
        return self._log.index.term(index)

    @property
    def commit_index(self) -> int:
        return max(self._log.commit_index, self._marked_index, self.snapshot.last.index if self.snapshot else 0)

    def entries(self, first: int, last: int, max_bytes: int) -> list[Entry]:
        self._refuse_if_unusable()
        index = self._log.index
        if first <= index.previous.index:
            raise Compacted(f"entry {first} of a log that begins with {self.first_index()}")
        assert 1 <= first <= last <= index.last_index, f"entries {first}..{last} of a log of {index.last_index}"
        cached = self._cache.read(first, last)
        if cached is None:
            try:
                return limit_size(self._log.read(first, last, min(max_bytes, READ_BYTES)), max_bytes)
            except StorageError as error:
                self.damage.report_segment(self._log.last_read, error)
                raise
        return cached if first == last else limit_size(cached, max_bytes)

    def configurations(self) -> list[Entry]:
        self._refuse_if_unusable()
        return [entry for i in self._log.index.configurations for entry in self._log.read(i, i)]

    def replay(self) -> Iterator[Entry]:
        self._refuse_if_unusable()
        first = self.snapshot.last.index + 1 if self.snapshot else 1
        return self._log.read(first, self.commit_index)

    def log_bytes(self, first: int) -> int:
        return self._log.index.bytes_from(first)

    def tail(self, max_bytes: int) -> int:
        return self._log.index.tail(max_bytes)

    def drop_cache(self, before: int) -> None:
        self._cache.drop_before(before)

    def persist(self, hard_state: HardState | None, entries: Sequence[Entry], commit_index: int) -> None:
        assert_can_persist(self, hard_state, entries, commit_index)
        with self._writing:
            self._file_remover.make_space_for(entries)
            if hard_state is not None:
                self._write_metadata(hard_state)
            if entries:
                self._append(entries, min(commit_index, entries[-1].index))

    def _append(self, entries: Sequence[Entry], commit_index: int) -> None:
        if self._log.needs_segment(entries, self._segment_bytes) and not self._must_keep_segment():
            self._start_segment(entries)
        self._cache.append(entries)
        self._log.append(entries, commit_index)

    def _must_keep_segment(self) -> bool:
        """Whether to go on in the last segment, since no file can be made in a deleted directory. The attempt would
        stop the member, whose memory may be the last copy of the data. Once writes are refused, the log hardly grows.
        If it does, the other members store it."""
        return not self._log.needs_segment((), 2 * self._segment_bytes) and self._lock.is_deleted()

    def mark_committed(self, index: int) -> None:
        if index > self._log.commit_index:
            with self._writing:
                self._commit_mark.write(index, self.term(index))

    def _start_segment(self, entries: Sequence[Entry] = ()) -> None:
        self._log.start_segment(entries)
        self._write_metadata(self.hard_state)

    def _write_metadata(self, hard_state: HardState, required: int | None = None) -> None:
        """Write the metadata with this hard state. If a segment up to the number `required` is missing later, the node
        refuses to start. Default: the last segment of the log."""
        log = self._log
        required = log.last_segment if required is None else required
        snapshot = self.snapshot, self.snapshot_bytes, self._snapshot_checksum
        metadata = Metadata(hard_state, required, log.first_segment, log.index.previous, *snapshot, log.padded_segment)
        self._directory.write_metadata(metadata)
        self.hard_state = hard_state

    def change_identity(self, identity: Identity) -> None:
        is_same = self.identity.cluster_id in (b"", identity.cluster_id)
        assert is_same or not self.last_index(), "a directory with entries never changes its cluster"
        if identity != self.identity:
            with self._writing:
                self._directory.write_identity(identity)
                self.identity = identity

    # Snapshots

    def begin_snapshot(self, at_disks_pace: bool = False) -> SnapshotWriter:
        self._refuse_if_unusable()
        path = self._directory.path_of(new_snapshot_name(next(self._snapshot_numbers)))
        return SnapshotFile.create(self._disk, path, at_disks_pace)

    def open_snapshot(self) -> SnapshotReader:
        self._refuse_if_unusable()
        return self.damage.open_snapshot(self._file_remover.open_snapshot)

    @property
    def held_bytes(self) -> int:
        return self._file_remover.held_bytes

    def revoke_held_snapshots(self) -> None:
        self._file_remover.revoke_held()

    def adopt_snapshot(self, meta: SnapshotMeta, writer: SnapshotWriter, keep_from: int) -> None:
        assert_can_adopt(self, meta, keep_from)
        with self._writing:
            if 0 < self.damage.needed_index <= meta.last.index:
                keep_from = max(keep_from, self.damage.needed_index + 1)
                if keep_from > self.last_index():  # `drop_before` would keep the segment with the last entry
                    self._replace_snapshot(meta, writer, self._log.restart_after(meta.last))
                    self._start_segment()
                    return
            self._replace_snapshot(meta, writer, self._log.drop_before(keep_from))

    def install_snapshot(self, meta: SnapshotMeta, writer: SnapshotWriter) -> None:
        assert_can_install(self, meta)
        with self._writing:
            old_segments = self._log.restart_after(meta.last)
            self._cache.clear()
            # Write the metadata before the new segment: with the old metadata, a starting node would refuse a segment
            # that does not continue the old log.
            self._replace_snapshot(meta, writer, old_segments)
            self._start_segment()

    def _replace_snapshot(self, meta: SnapshotMeta, writer: SnapshotWriter, old_segments: list[str]) -> None:
        """Make every restart load this snapshot and the segments that the log still has. `old_segments`: the files of
        the segments that it has dropped."""
        assert isinstance(writer, SnapshotFile)
        path = self._snapshot_path(meta)
        old = [] if self.snapshot is None else [self._snapshot_path(self.snapshot)]
        if old == [path]:  # a damaged snapshot is replaced by one of the same entry
            self.damage.release([old.pop()])
        writer.move_to(path)
        self.snapshot = meta
        self.snapshot_bytes = writer.size
        self._snapshot_checksum = writer.checksum
        self._write_metadata(self.hard_state)
        self._file_remover.add(self.damage.release(old + old_segments))

    def remove_leftovers(self) -> Generator[None]:
        for _ in self._file_remover.remove():
            yield
            if self._unusable:
                return

    def _snapshot_path(self, snapshot: SnapshotMeta) -> str:
        return self._directory.path_of(snapshot_name(snapshot.last.index))

    # Damage while the member runs

    @property
    def has_damage(self) -> bool:
        return self.damage.is_pending

    def _snapshot_file(self) -> StoredFile | None:
        if self.snapshot is None:
            return None
        return StoredFile(self._snapshot_path(self.snapshot), self.snapshot_bytes, self._snapshot_checksum)

    def is_deleted(self) -> bool:
        return self._lock.is_deleted()

    def refuse_moved(self) -> None:
        refuse_moved(self._lock)

    def mark_diverged(self, reason: str) -> StorageError:
        return mark_diverged(self._directory.path, reason, self._disk)

    def mark_superseded(self, reason: str) -> StorageError:
        return mark_superseded(self._directory.path, reason, self._disk)

    # Closing

    def close(self) -> None:
        """Close the files and release the lock. Later reads and writes of the files raise StorageError."""
        self._unusable = self._unusable or "closed"
        self._opened.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _refuse_if_unusable(self) -> None:
        if self._unusable:
            raise StorageError(f"{self._directory.path}: {self._unusable}; start the node again")


class _Writing:
    """A `with` block for writes. If an exception leaves it, the storage becomes unusable. It is a class because a
    generator would be slower, and every write uses it."""

    __slots__ = ("_count", "_storage", "current")

    def __init__(self, storage: Storage) -> None:
        self._storage = storage
        self._count = 0
        self.current = 0

    def __enter__(self) -> None:
        if self._storage._unusable:
            self._storage._refuse_if_unusable()
        self._count += 1
        self.current = self._count

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self.current = 0
        if kind is not None:
            self._storage._unusable = "an earlier write failed"
