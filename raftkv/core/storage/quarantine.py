"""Moves damaged files into folders of the data directory, `damaged-1`, `damaged-2`, ...

Nothing deletes them, since they may hold the last copy of a write. So that they can't fill the disk, a node refuses to
make more than MAX_FOLDERS.
"""

import os
import re
from collections.abc import Iterable
from typing import Final

from raftkv.core.storage.disk import Disk, disk_errors
from raftkv.core.storage.interface import StorageError

MAX_FOLDERS: Final = 3
_NAME: Final = re.compile(r"damaged-([1-9][0-9]*)")


def is_quarantine(name: str) -> bool:
    return _NAME.fullmatch(name) is not None


def _numbers(disk: Disk, directory: str) -> list[int]:
    with disk_errors(directory):
        return [int(match[1]) for name in disk.names(directory) if (match := _NAME.fullmatch(name))]


def newest_folder(disk: Disk, directory: str) -> str:
    """The path of the folder that was made last; empty if there is none. Raises StorageError."""
    numbers = _numbers(disk, directory)
    return os.path.join(directory, f"damaged-{max(numbers)}") if numbers else ""


def set_aside(disk: Disk, directory: str, names: Iterable[str]) -> str:
    """Move these files of `directory` into a new folder, durably and in this order. Returns the folder's path. Raises
    StorageError; if there are too many folders, nothing has been moved."""
    numbers = _numbers(disk, directory)
    if len(numbers) >= MAX_FOLDERS:
        advice = "save a copy of the directory; then replace the disk, or move the folders damaged-* out of it"
        raise StorageError(f"{directory}: damaged again, after {len(numbers)} repairs; {advice}")
    folder = os.path.join(directory, f"damaged-{max(numbers, default=0) + 1}")
    with disk_errors(directory):
        disk.make_directory(folder)
    return move_into(disk, folder, names)


def move_into(disk: Disk, folder: str, names: Iterable[str]) -> str:
    """Like `set_aside`, into a folder that exists."""
    directory = os.path.dirname(folder)
    with disk_errors(directory):
        disk.sync_directory(directory)
        for name in names:
            disk.replace(os.path.join(directory, name), os.path.join(folder, name))
            disk.sync_directory(folder)
            disk.sync_directory(directory)
    return folder
