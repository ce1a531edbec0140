"""Writes a backup of a running cluster to a file.

The client writes the leader's data (raftkv/api/native/backup.py) to `<path>.part`. When all data has arrived, it syncs
the file, and reads it again to check that it can be restored. Only then does it rename the file to `<path>`. So a file
with this name is always complete, even if the client or its machine has crashed. The next backup overwrites a remaining
`.part`.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable
from contextlib import nullcontext
from dataclasses import dataclass
from typing import BinaryIO, Final, cast

import google_crc32c

from raftkv.client.access.refusals import REFUSALS
from raftkv.client.cluster import CallFailed, Cluster
from raftkv.client.errors import NotApplied, OutcomeUnknown, WrongType, WrongValue
from raftkv.client.search import Backoff
from raftkv.client.windows_disk import WindowsDisk
from raftkv.rpc import StatusCode
from raftkv.state.snapshot_format import check
from raftkv.storage.disk import OS_DISK, Disk, disk_errors
from raftkv.storage.interface import StorageError
from raftkv.storage.snapshot_file import SnapshotFile
from raftkv.wire.raft_pb2 import BackupReply, BackupRequest

PART_SUFFIX: Final = ".part"
_NO_BACKUP: Final = "no backup was made"
_MIN_SILENCE_S: Final = 3.0
"""The shortest time to wait for a message, even if the client's timeout is shorter. While the leader saves its state,
it sends a message only once a second."""

Progress = Callable[[int, int], None]
"""Called with the number of bytes received and the total; both are 0 while the leader saves its state."""


@dataclass(frozen=True, slots=True)
class BackupInfo:
    """The contents of a backup."""

    last_index: int
    """The index of the last log entry that the backup includes."""
    last_term: int
    keys: int
    size: int
    """The size of the file in bytes."""
    cluster_id: bytes


def make_backup(cluster: Cluster, path: str | os.PathLike[str], progress: Progress, saving: Progress) -> BackupInfo:
    """Ask the leader for a backup, and write it to `path`, which must not exist yet. Raises NotApplied, or
    OutcomeUnknown if the file is complete, but its name may not be durable."""
    if not isinstance(path, str | os.PathLike):
        raise WrongType(f"path must be str or a path, not {type(path).__name__}", "INVALID_ARGUMENT")
    cluster.check("nothing was done")
    path = os.path.abspath(os.fspath(path))
    directory = os.path.dirname(path)
    if not os.path.isdir(directory):
        raise WrongValue(
            f"{directory} is no directory: make it, or name a file in another one; nothing was done", "INVALID_ARGUMENT"
        )
    try:
        return _write(cluster, path, progress, saving)
    except StorageError as error:
        # An OSError as the cause means a problem with the local disk, such as a lack of space. Without one, the error
        # says that the received data can't be restored.
        code = "FAILED_PRECONDITION" if isinstance(error.__cause__, OSError) else "DATA_LOSS"
        raise NotApplied(f"{str(error).partition('; ')[0]}; {_NO_BACKUP}", code) from None


def _write(cluster: Cluster, path: str, progress: Progress, saving: Progress) -> BackupInfo:
    is_posix = hasattr(os, "pwrite")
    with _locked(path + PART_SUFFIX) if is_posix else nullcontext():
        disk = OS_DISK if is_posix else cast(Disk, WindowsDisk())
        file = SnapshotFile.create(disk, path + PART_SUFFIX, at_disks_pace=False)
        try:
            _refuse_existing(path)
            _receive(cluster, file, progress, saving)
            file.finish()
            contents = check(file)
            _move(file, path)
        except BaseException:
            file.discard()
            raise
    last = contents.meta.last
    return BackupInfo(last.index, last.term, contents.keys, contents.size, contents.cluster_id)


def _refuse_existing(path: str) -> None:
    if os.path.lexists(path):
        text = f"{path} exists already: name another file, or remove it; {_NO_BACKUP}"
        raise WrongValue(text, "INVALID_ARGUMENT")


def _move(file: SnapshotFile, path: str) -> None:
    _refuse_existing(path)  # another program may have created it during the backup
    try:
        file.move_to(path)
    except StorageError as error:
        if not os.path.lexists(path):
            raise
        text = f"{str(error).partition('; ')[0]}; the backup is complete, but a crash of this machine may delete it"
        raise OutcomeUnknown(text, "FAILED_PRECONDITION") from None


def _locked(path: str) -> BinaryIO:
    """Open the file and lock it until it is closed. Without the lock, a second client could write to the same
    file, even after the first client has completed and renamed it. Raises NotApplied or StorageError."""
    import fcntl  # here, because Windows lacks it

    with disk_errors(path):
        file = open(path, "ab", opener=lambda name, flags: os.open(name, flags, 0o600))  # noqa: SIM115
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            file.close()
            text = f"{path}: another client is writing this backup; {_NO_BACKUP}"
            raise NotApplied(text, "FAILED_PRECONDITION") from None
        except OSError:
            pass  # the file system has no locks
    return file


def _receive(cluster: Cluster, file: SnapshotFile, progress: Progress, saving: Progress) -> None:
    """Receive a backup from the leader. After a failure, this tries again only if no data has arrived yet."""
    deadline, backoff = time.monotonic() + cluster.timeout, Backoff()
    silence_s = max(cluster.timeout, _MIN_SILENCE_S)
    while True:
        leader = cluster.leader(deadline, _NO_BACKUP)
        try:
            _take(cluster.listen(leader, "Backup", BackupRequest(), silence_s), file, progress, saving)
            return
        except CallFailed as error:
            cluster.check(_NO_BACKUP)
            if error.code is StatusCode.DEADLINE_EXCEEDED:
                text = f"nothing has come for {silence_s:g} s; {_NO_BACKUP}"
                raise NotApplied(text, "DEADLINE_EXCEEDED") from None
            cluster.suspect(leader)
            if file.size or error.code in REFUSALS or not cluster.pause(backoff, deadline):
                raise NotApplied(f"{leader.address}: {error.details}; {_NO_BACKUP}", error.code.name) from None


def _take(messages: Iterable[bytes], file: SnapshotFile, progress: Progress, saving: Progress) -> None:
    size = 0
    for message in messages:
        reply = BackupReply.FromString(message)
        size = size or reply.size
        if reply.data:
            if reply.offset != file.size or google_crc32c.value(reply.data) != reply.data_checksum:
                raise NotApplied(f"what came at byte {file.size} is damaged; {_NO_BACKUP}", "DATA_LOSS")
            file.write(reply.data)
        progress(file.size, size)
        if reply.expected_bytes:
            saving(reply.saved_bytes, reply.expected_bytes)
    if not size:
        raise NotApplied(f"the leader has not sent the size of the backup; {_NO_BACKUP}", "DATA_LOSS")
    if file.size != size:
        raise NotApplied(f"only {file.size} of {size} bytes have come; {_NO_BACKUP}", "DATA_LOSS")
