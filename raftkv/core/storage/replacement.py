"""Replaces a member's files within its directory, which may be the root of a volume, and keeps the old ones.

    .unfinished-recovery/   the new files while they are written. A node ignores this folder
    decided-recovery/       the same folder once it is complete. Its renaming decides the replacement
    decided-recovery/old/   the old files while they are collected. Only then the new ones move up
    replaced-<n>/           the same folder once it is complete: a data directory, which nothing deletes

After the decision, files are only renamed. If that is interrupted, the next start completes it.
"""

import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Final

from raftkv.core.storage.data_directory import IDENTITY, RECOVERY, NoStoppedNode, is_data, is_replaced, refuse_moved
from raftkv.core.storage.directory_lock import LOCK, DirectoryLock
from raftkv.core.storage.disk import OS_DISK, Disk, disk_errors, share_access
from raftkv.core.storage.diverged import DIVERGED
from raftkv.core.storage.superseded import SUPERSEDED

_UNFINISHED: Final = ".unfinished-recovery"
_OLD: Final = "old"


@contextmanager
def locked(directory: Path) -> Iterator[DirectoryLock]:
    """Lock the directory against nodes, and complete a replacement that a crash has interrupted. Raises
    StorageError."""
    with disk_errors(str(directory)):
        try:
            lock = DirectoryLock(OS_DISK, str(directory))
        except BlockingIOError:
            raise NoStoppedNode(f"{directory}: in use by another process; stop its node first") from None
        try:
            share_access(_model(directory), directory / LOCK)
            if RECOVERY in lock.disk.names(lock.path):
                _complete(lock.disk, directory)
            yield lock
        finally:
            lock.release()


def complete_replacement(directory: Path) -> None:
    """Complete an interrupted replacement, if there is one. A starting node calls this before it reads its identity.
    Raises StorageError."""
    if os.path.isdir(directory / RECOVERY):
        with locked(directory):
            pass


def was_replaced(directory: str | os.PathLike[str]) -> bool:
    with suppress(OSError):
        return any(map(is_replaced, os.listdir(directory)))
    return False


def member_files(directory: Path, disk: Disk = OS_DISK) -> list[str]:
    """Return the names of the member's files. The identity comes first, so that it is moved away first: no release
    starts on the other files without it."""
    marks = DIVERGED, SUPERSEDED
    names = [name for name in disk.names(str(directory)) if is_data(name) or name.removesuffix(".tmp") in marks]
    return sorted(names, key=lambda name: (name != IDENTITY, name))


def replace_files(lock: DirectoryLock, write: Callable[[str], None]) -> Path:
    """Replace the member's files by those that `write` creates at the given path, if any. Returns the folder of the old
    files. `lock` is the result of `locked`."""
    refuse_moved(lock)  # the caller has read the files by their paths
    directory = Path(lock.path)
    unfinished = directory / _UNFINISHED
    model = _model(directory)
    shutil.rmtree(unfinished, ignore_errors=True)
    try:
        lock.disk.make_directory(str(unfinished))
        share_access(model, unfinished)
        write(str(unfinished))
        refuse_moved(lock)
        (unfinished / LOCK).unlink(missing_ok=True)
        lock.disk.make_directory(str(unfinished / _OLD))
        for path in unfinished.iterdir():
            share_access(model, path)
        lock.disk.sync_directory(str(unfinished))
        _move(lock.disk, unfinished, directory / RECOVERY)
    finally:
        shutil.rmtree(unfinished, ignore_errors=True)
    return _complete(lock.disk, directory)


def _complete(disk: Disk, directory: Path) -> Path:
    new = directory / RECOVERY
    names = disk.names(str(directory))
    kept = directory / next(name for number in count(1) if (name := f"replaced-{number}") not in names)
    for folder in directory, new:  # the process that has renamed last may have ended before its sync
        disk.sync_directory(str(folder))
    if _OLD in disk.names(str(new)):
        for name in member_files(directory, disk):
            _move(disk, directory / name, new / _OLD / name)
        _move(disk, new / _OLD, kept)
    for name in reversed(member_files(new, disk)):
        _move(disk, new / name, directory / name)
    disk.remove_directory(str(new))
    disk.sync_directory(str(directory))
    return kept


def _move(disk: Disk, source: Path, target: Path) -> None:
    disk.replace(str(source), str(target))
    for folder in target.parent, source.parent:
        disk.sync_directory(str(folder))


def _model(directory: Path) -> os.stat_result:
    """Return the status of the file whose owner and group new files should get.

    A file that the node has written shows the node's user. The directory, if it is the root of a volume, may show only
    its group.
    """
    paths = [*(directory / name for name in member_files(directory)), directory / LOCK, directory]
    return next((found for found in map(os.stat, paths) if found.st_uid), os.stat(directory))
