"""The file `diverged`, which marks the directory of a member whose state or log differs from the majority's.

No node starts in such a directory, and none repairs it: it may hold the only copy of a write.
"""

import os
from contextlib import suppress
from typing import Final

from raftkv.common.system import shell
from raftkv.core.storage.disk import OS_DISK, Disk, read_file, replace_file
from raftkv.core.storage.interface import StorageError

DIVERGED: Final = "diverged"


class DivergedDirectory(StorageError):
    """The directory is marked as diverged, so the member must not run with it."""

    def __init__(self, directory: str, reason: str) -> None:
        path = shell.quote(directory)
        copy = shell.copy_command(directory, f"{directory}.saved")
        super().__init__(
            f"{directory}: {reason}",
            f"it may hold the only copy of a write, so first save it ({copy}). To look for such writes, "
            f'run `raftkv dump {path}`, and see "A member differs from the majority" in the manual. '
            "To have the leader repair this member, then move the directory away, and start the node as usual",
        )


def mark_diverged(directory: str, reason: str, disk: Disk = OS_DISK) -> DivergedDirectory:
    """Write the file, and return the error with which the node has to stop. If the disk fails, the node stops all the
    same, and the comparison after its next start finds the difference again."""
    with suppress(StorageError, OSError):
        replace_file(disk, os.path.join(directory, DIVERGED), f"{reason}\n".encode()).close()
    return DivergedDirectory(directory, reason)


def refuse_diverged(directory: str, disk: Disk = OS_DISK) -> None:
    """Raise DivergedDirectory if the directory is marked. Changes nothing."""
    try:
        names = disk.names(directory)
    except OSError:
        return  # there is no directory yet, or opening it will report the error
    if DIVERGED in names:
        reason = read_file(disk, os.path.join(directory, DIVERGED)).decode(errors="replace")
        raise DivergedDirectory(directory, " ".join(reason.split()))
