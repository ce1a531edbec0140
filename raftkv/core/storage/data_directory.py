"""The data directory of a member: its files, its lock, and which member may open it.

    lock        locked while a node runs, so that no two nodes share a directory (directory_lock.py)
    identity    the member and the cluster of the directory, and the founding members (metadata.py)
    metadata    term and vote, and which snapshot and log segments are current (metadata.py)
    snapshot-<index>    the state up to that entry (snapshot_file.py)
    log-<n>     the log in segments (segmented_log.py)
    committed   the last entry that is known to be committed (commit_mark.py)
    damaged-<n>/        files that a repair has moved aside (quarantine.py)
    replaced-<n>/       files that a recovery has moved aside (replacement.py)

The first start writes the identity last. So a missing identity usually means that the first start was interrupted, and
the next start writes all files again. But if another file shows that the member has run, the identity was lost, and the
directory is damaged.
"""

import dataclasses
import errno
import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import Final

from raftkv.core.raft.types import ORIGIN, HardState, LogPosition, SnapshotMeta
from raftkv.core.storage.commit_mark import read_commit_mark
from raftkv.core.storage.directory_lock import LOCK, DirectoryLock
from raftkv.core.storage.disk import OS_DISK, TEMPORARY_SUFFIX, Disk, disk_errors, read_file, replace_file
from raftkv.core.storage.interface import Damaged, DirectoryMoved, Identity, StorageError
from raftkv.core.storage.metadata import Metadata, decode_identity, decode_metadata, encode_identity, encode_metadata
from raftkv.core.storage.quarantine import is_quarantine, move_into, newest_folder, set_aside
from raftkv.core.storage.segment_format import HEADER_BYTES, decode_segment_header
from raftkv.core.storage.segmented_log import SegmentedLog, segment_name, segment_numbers
from raftkv.core.storage.snapshot_file import SnapshotFile, is_snapshot, snapshot_name

IDENTITY: Final = "identity"
METADATA: Final = "metadata"
COMMITTED: Final = "committed"
RECOVERY: Final = "decided-recovery"
NESTED: Final = "member/raftkv"
"""Where `raftkv-etcd` keeps these files, within the directory that its user names."""
_OF_VOLUMES: Final = ("lost+found", "@eaDir", "#recycle", "#snapshot", "$RECYCLE.BIN", "System Volume Information")
_OF_DESKTOPS: Final = ("desktop.ini", "Thumbs.db")
_BEFORE_IDENTITY: Final = {LOCK, METADATA, IDENTITY, segment_name(1)}
"""What a directory without an identity may contain: the files of an interrupted first start, with or without
TEMPORARY_SUFFIX."""

_OWN_DIRECTORY: Final = "give this node a directory of its own, or start the node to which it belongs"


class DataDirectory:
    """One data directory. Every method raises StorageError if the disk fails or holds something unexpected."""

    def __init__(self, path: str, disk: Disk = OS_DISK) -> None:
        """Does not access the disk yet."""
        self.path = path
        self._disk = disk
        self.written: dict[str, bytes] = {}
        """Maps IDENTITY and METADATA to the content that this object last wrote to that file."""

    def path_of(self, name: str) -> str:
        return os.path.join(self.path, name)

    def read_identity(self) -> Identity:
        path = self.path_of(IDENTITY)
        return decode_identity(read_file(self._disk, path), path)

    def write_identity(self, identity: Identity) -> None:
        """Replace the file `identity`, atomically and durably."""
        self._write(IDENTITY, encode_identity(identity))

    def read_metadata(self) -> Metadata:
        path = self.path_of(METADATA)
        return decode_metadata(read_file(self._disk, path), path)

    def write_metadata(self, metadata: Metadata) -> None:
        """Replace the file `metadata`, atomically and durably."""
        self._write(METADATA, encode_metadata(metadata))

    def _write(self, name: str, data: bytes) -> None:
        replace_file(self._disk, self.path_of(name), data).close()
        self.written[name] = data

    def read_commit_mark(self, identity: Identity) -> LogPosition:
        """The last entry that the member knew to be committed; ORIGIN: not known."""
        if COMMITTED not in self.names():
            return ORIGIN
        return read_commit_mark(self._disk, self.path_of(COMMITTED), identity.incarnation)

    def open_snapshot(self, snapshot: SnapshotMeta) -> SnapshotFile:
        return SnapshotFile.open(self._disk, self.path_of(snapshot_name(snapshot.last.index)))

    def open_log(self, identity: Identity, fill_bytes: int = 0) -> SegmentedLog:
        """Create the object for the log. Its method `recover` must be called to read an existing log. Files are
        preallocated in steps of `fill_bytes`; 0: not at all."""
        return SegmentedLog(self._disk, self.path, identity.incarnation, fill_bytes)

    def check_log(self, log: SegmentedLog, metadata: Metadata, mark: LogPosition) -> None:
        """Raise Damaged unless a recovered log fits the snapshot, the commit mark and the term."""
        index = log.index
        snapshot = metadata.snapshot
        term = metadata.hard_state.term

        def contains(entry: LogPosition) -> bool:
            return index.previous.index <= entry.index <= index.last_index and index.term(entry.index) == entry.term

        if snapshot is not None and not contains(snapshot.last):
            raise Damaged(self.path, f"the snapshot ends with entry {snapshot.last.index}, which {index} does not hold")
        if mark.index > index.previous.index and not contains(mark):
            what = f"the log has lost entry {mark.index} of term {mark.term}, which was committed"
            raise Damaged(log.path(log.last_segment), what)
        if index.last_term > term:
            what = f"says term {term}, though the log has entries of term {index.last_term}"
            raise Damaged(self.path_of(METADATA), what)

    def names(self) -> list[str]:
        with disk_errors(self.path):
            return self._disk.names(self.path)

    def is_empty(self) -> bool:
        """Whether the directory is intact, and has never had an entry or a snapshot. It need not be locked."""
        with suppress(StorageError), disk_errors(self.path):
            metadata = self.read_metadata()
            names = self.names()
            if metadata.snapshot is None and segment_numbers(names) == [1]:
                is_blank = not read_file(self._disk, self.path_of(segment_name(1)))[HEADER_BYTES:].strip(b"\0")
                return is_blank and not self.read_commit_mark(self.read_identity()).index
        return False

    # Opening, by a node that starts

    def lock(self) -> DirectoryLock:
        """Open and lock the directory. Create it first if it does not exist. The lock's `disk` reaches its files."""
        with disk_errors(self.path):
            try:
                names = self._disk.names(self.path)
            except FileNotFoundError:
                names = []
            if IDENTITY not in names:
                self.refuse_foreign_files(names)
                make_directories(self._disk, self.path)
            try:
                return DirectoryLock(self._disk, self.path)
            except BlockingIOError:
                advice = "stop that one first, or give this node a directory of its own"
                raise StorageError(f"{self.path}: in use by another process", advice) from None

    def refuse_foreign_files(self, names: Sequence[str]) -> None:
        """Raise if a directory without an identity has a file that an interrupted first start does not leave. Such a
        file belongs to another program, or to a member that has lost its identity."""
        found = [n for n in names if n.removesuffix(TEMPORARY_SUFFIX) not in _BEFORE_IDENTITY and not is_quarantine(n)]
        found = [name for name in without_system_files(found) if not is_replaced(name)]
        for name in found:
            if not is_data(name):
                raise StorageError(f"{self.path}: holds {name!r}, but no identity of a node", "name an empty directory")
        if found:
            raise Damaged(self.path, f"holds {found[0]!r}, but no identity of a node")

    def open(self, member: Identity, joins: bool) -> Identity:
        """Check that the directory belongs to `member`, or write its files if it is new. Returns its identity. `joins`:
        `member` joins a running cluster, and so lists no founding members to compare. The caller holds the lock."""
        names = self.names()
        _refuse_interrupted_recovery(self.path, names)
        if IDENTITY not in names:
            self._create(member, names)
        identity = self.read_identity()
        check_owner(self.path, identity, member.member_id)
        if member.cluster_id and identity.cluster_id not in (b"", member.cluster_id):
            what = "belongs to another cluster"
        elif joins or identity.members == member.members:
            cluster_id = identity.cluster_id or member.cluster_id
            address = member.address or identity.address
            return dataclasses.replace(identity, cluster_id=cluster_id, address=address)
        elif not identity.members:
            raise StorageError(f"{self.path}: belongs to a node that joined a running cluster", "start it with --join")
        else:
            what = f"belongs to a cluster with other addresses ({_show_members(identity.members)})"
        raise StorageError(f"{self.path}: {what}", _OWN_DIRECTORY)

    def _create(self, identity: Identity, names: Sequence[str]) -> None:
        """Write the files of a new member. An interrupted first start may have left some of them."""
        self._refuse_used(names)
        log = self.open_log(identity)
        log.start_segment()
        log.close()
        self.write_metadata(Metadata(HardState(), segments=1))
        self.write_identity(identity)

    def _refuse_used(self, names: Sequence[str]) -> None:
        """Raise if the member has run and its identity is lost: it may have voted, or acknowledged entries."""
        used = None
        if METADATA in names and self.read_metadata() != Metadata(HardState(), segments=1):
            used = METADATA
        if segment_name(1) in names and len(read_file(self._disk, self.path_of(segment_name(1)))) > HEADER_BYTES:
            used = segment_name(1)
        if used:
            raise Damaged(self.path_of(IDENTITY), f"missing, though {used} shows that a node ran")

    # Repair

    def incarnations(self) -> set[bytes]:
        """Return the incarnations in the headers of the readable segments. They show whose directory this is if the
        file `identity` is lost. The result is empty if the log has never had an entry: such a directory may not be
        known to any leader yet, and has no data to lose."""
        found = set()
        for number in segment_numbers(self.names()):
            with suppress(StorageError):
                path = self.path_of(segment_name(number))
                data = read_file(self._disk, path)
                header = decode_segment_header(data, path)
                if header.previous.index or data[HEADER_BYTES:].strip(b"\0"):
                    found.add(header.incarnation)
        return found

    def clear(self, check: Callable[[Disk], None] = lambda disk: None) -> str:
        """Move the member's files aside, so that the next start makes a new incarnation. Returns their folder. A crash
        leaves a directory that is still damaged or already empty, since the metadata are moved first. `check` is as for
        `Storage`."""
        with disk_errors(self.path):
            lock = DirectoryLock(self._disk, self.path)
        try:
            check(lock.disk)
            locked = DataDirectory(self.path, lock.disk)
            names = sorted(filter(is_data, locked.names()), key=lambda name: (name != METADATA, name == IDENTITY, name))
            folder = locked._unfinished_folder(names)
            return move_into(lock.disk, folder, names) if folder else set_aside(lock.disk, self.path, names)
        finally:
            lock.release()

    def _unfinished_folder(self, names: Sequence[str]) -> str:
        """Return the folder into which `clear` was moving files when a crash interrupted it; empty if there is none.
        `names` are the files that remain to be moved. If each attempt made a new folder, repeated power cuts could
        reach the limit on the number of folders."""
        folder = newest_folder(self._disk, self.path)
        if not folder:
            return ""
        moved = set(DataDirectory(folder, self._disk).names())
        return "" if moved and (METADATA in names or not moved.isdisjoint(names)) else folder


def is_data(name: str) -> bool:
    """Whether a running node writes a file of this name, other than the lock."""
    name = name.removesuffix(TEMPORARY_SUFFIX).removeprefix("new-")
    return name in (IDENTITY, METADATA, COMMITTED) or is_snapshot(name) or bool(segment_numbers([name]))


def is_replaced(name: str) -> bool:
    return re.fullmatch(r"replaced-[1-9][0-9]*", name) is not None


def _refuse_interrupted_recovery(path: str, names: Sequence[str]) -> None:
    if RECOVERY in names:
        raise NoStoppedNode(f"{path}: a recovery was interrupted; start the node, which completes it")


def without_system_files(names: Iterable[str]) -> list[str]:
    """Leave out what file systems, file servers and desktops put into an empty volume, such as .snapshot or .DS_Store.
    No file of a node or of etcd has a name that begins with a dot."""
    return [name for name in names if not name.startswith(".") and name not in _OF_VOLUMES + _OF_DESKTOPS]


def enclosing_data_directory(path: str) -> str | None:
    """Return the data directory of a node within which this path lies, if there is one."""
    outer = os.path.dirname(os.path.abspath(path))
    while outer != os.path.dirname(outer):
        if all(os.path.lexists(os.path.join(outer, name)) for name in (IDENTITY, METADATA)):
            return outer
        outer = os.path.dirname(outer)
    return None


def files_of(directory: str) -> str:
    """The directory with the node's files: this one, or the one in it that `raftkv-etcd` uses."""
    nested = os.path.join(directory, NESTED)
    return nested if os.path.isdir(nested) and read_identity(directory) is None else directory


def moved(path: str) -> DirectoryMoved:
    """Return the error for a path that leads to another directory than before."""
    return DirectoryMoved(path, os.path.exists(os.path.join(files_of(path), IDENTITY)))


def refuse_moved(lock: DirectoryLock) -> None:
    """Raise DirectoryMoved if the path of a locked directory no longer leads to it."""
    if lock.has_moved():
        raise moved(lock.path)


def check_owner(path: str, identity: Identity | None, member_id: int) -> None:
    """Raise StorageError if the directory with this identity is another member's."""
    if identity is not None and identity.member_id != member_id:
        raise StorageError(f"{path}: belongs to node {identity.member_id}, not to node {member_id}", _OWN_DIRECTORY)


def read_identity(path: str | os.PathLike[str], disk: Disk = OS_DISK) -> Identity | None:
    """The identity of a directory, which may be in use; None if it can't be read."""
    try:
        return DataDirectory(os.path.abspath(path), disk).read_identity()
    except StorageError:
        return None


def has_data(path: str | os.PathLike[str]) -> bool:
    """Whether the directory has a member's entries, or damaged files of a member. False if it can't be listed."""
    directory = DataDirectory(os.path.abspath(path))
    try:
        names = directory.names()
    except StorageError:
        return False
    return RECOVERY in names or (any(map(is_data, names)) and not directory.is_empty())


class NoStoppedNode(StorageError):
    """The path is not the data directory of a stopped node. This does not mean that its files are damaged."""


@contextmanager
def stopped_node(directory: str) -> Iterator[DataDirectory]:
    """Open the data directory of a stopped node for reading. No node can start there during the block.

    Raises NoStoppedNode if there is no data directory, or its node is running, and StorageError if the disk fails.
    """
    node = existing_directory(directory)
    directory = node.path
    with ExitStack() as held:
        if LOCK in node.names():  # a copy may lack this file; then nothing is locked
            with disk_errors(directory):
                try:
                    held.callback(OS_DISK.lock(os.path.join(directory, LOCK), shared=True).release)
                except BlockingIOError:
                    raise NoStoppedNode(f"{directory}: its node is running; stop it first") from None
        yield node


def existing_directory(directory: str) -> DataDirectory:
    """Like `stopped_node`, but it takes no lock: a node may change the files at any time."""
    directory = files_of(directory)
    with disk_errors(directory):
        try:
            names = OS_DISK.names(directory)
        except FileNotFoundError:
            raise NoStoppedNode(f"{directory}: there is no such directory; name a node's data directory") from None
    _refuse_interrupted_recovery(directory, names)
    if IDENTITY not in names:
        raise NoStoppedNode(f"{directory}: holds no identity of a node; name a node's data directory")
    return DataDirectory(directory)


def make_directories(disk: Disk, path: str) -> None:
    """Make `path` and its missing parents, durably. The parent is synced even if `path` exists: an earlier start may
    have made `path` and crashed before the sync."""
    parent = os.path.dirname(path)
    if parent == path:
        return
    make_directories(disk, parent)
    try:
        disk.make_directory(path)
        is_new = True
    except FileExistsError:
        is_new = False
    except (FileNotFoundError, PermissionError) as error:  # mkdir in /proc, for example, raises FileNotFoundError
        advice = "let the user who runs the node make directories there, or name another one with --data-dir"
        raise StorageError(f"{path}: {error.strerror}", advice) from error
    try:
        # PermissionError: the node can't read the parent. Usually it can't write to it either. Then it has not made
        # `path`, and there is nothing to sync.
        with suppress(PermissionError):
            disk.sync_directory(parent)
    except OSError as error:
        if not is_new and error.errno == errno.EINVAL:  # squashfs, for example, is read-only and has no fsync
            return
        # Remove the new directory. If it stayed, the next start would repeat the failed sync, for which the kernel may
        # wrongly report success.
        if is_new:
            with suppress(OSError):
                disk.remove_directory(path)
        raise


def _show_members(members: Mapping[int, str]) -> str:
    return " ".join(f"{member}={address}" for member, address in sorted(members.items()))
