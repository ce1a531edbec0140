"""The file `superseded`, which marks the directory of a member whose cluster has given way to another one.

No node starts in such a directory until the operator deletes the file. Otherwise a service manager would start it
again and again, until it once fails to reach the other cluster, and serves.
"""

import os
from contextlib import suppress
from typing import Final

from raftkv.common.system import shell
from raftkv.core.storage.disk import OS_DISK, Disk, read_file, replace_file
from raftkv.core.storage.interface import StorageError

SUPERSEDED: Final = "superseded"


class SupersededDirectory(StorageError):
    """The directory is marked as superseded, so the member must not run with it."""

    def __init__(self, directory: str, reason: str) -> None:
        super().__init__(
            f"{directory}: {reason}",
            "keep this directory, since it may have writes that the other cluster lacks. To join the other cluster, "
            "move the directory aside (or use `raftkv recover --set-aside`), add this member (MEMBER ADD) unless "
            "MEMBER LIST shows it, and start it with --join (or --initial-cluster-state=existing). "
            "To use this directory's cluster instead, stop the other one for good, "
            f"and delete {shell.quote(os.path.join(directory, SUPERSEDED))}",
        )


def mark_superseded(directory: str, reason: str, disk: Disk = OS_DISK) -> SupersededDirectory:
    """Write the file, and return the error with which the node has to stop, even if the disk fails."""
    path = os.path.join(directory, SUPERSEDED)
    with suppress(StorageError, OSError):
        disk.create(path).close()  # a full disk still takes an empty file
        disk.sync_directory(directory)
        replace_file(disk, path, f"{reason}\n".encode()).close()
    return SupersededDirectory(directory, reason)


def refuse_superseded(directory: str, disk: Disk = OS_DISK) -> None:
    """Raise SupersededDirectory if the directory is marked. Changes nothing."""
    try:
        reason = read_file(disk, os.path.join(directory, SUPERSEDED)).decode(errors="replace") or "it gives way"
    except StorageError, OSError:
        return  # there is no such file, or opening the directory will report the error
    raise SupersededDirectory(
        directory, f"is blocked since an earlier start, which reported: {' '.join(reason.split())}"
    )
