"""Remembers where a default data directory is, since its path depends on the working directory.

Without this, the same command in another working directory would begin an empty store, and all keys would seem lost.
Each installation, default path and list of addresses has its own record: a file in the user's state folder, which
contains the directory's absolute path.
"""

import hashlib
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import raftkv
from raftkv.common.protocol.addresses import canonical
from raftkv.common.system import shell
from raftkv.core.storage.data_directory import files_of, has_data
from raftkv.core.storage.disk import OS_DISK, replace_file
from raftkv.core.storage.interface import StorageError
from raftkv.tools.console.state_folder import state_folder


class DefaultDirectory:
    """The data directory that a command uses because the user has named none."""

    def __init__(self, path: Path, members: Mapping[int, str], subfolders: Sequence[str] = (".",)) -> None:
        """`path` is relative to the working directory, and names the node's id or the cluster's size. `members` are the
        addresses of the command line, and `subfolders` are where the nodes keep their files within `path`."""
        self._path = path
        self._subfolders = subfolders
        installation = os.path.dirname(os.path.realpath(raftkv.__file__))
        addresses = sorted((id, canonical(address)) for id, address in members.items())
        self._name = hashlib.sha256(ascii((installation, path.as_posix(), addresses)).encode()).hexdigest()[:32]

    def check(self) -> None:
        """Raise StorageError if this directory has no data, but the remembered one has."""
        former = self._remembered()
        if former is not None and not self._has_data(self._path) and self._has_data(former):
            raise StorageError(
                f"{self._path} has no data in this working directory, but this command has data in {former}",
                f"to use that data, add --data-dir {shell.quote(str(former))}; "
                f"to abandon it and begin an empty directory here, add --data-dir {shell.quote(str(self._path))}",
            )

    def remember(self, used: str | Path) -> None:
        """Record this directory if it is the one in use, whether by default or through --data-dir. Write errors are
        ignored. Call this once the node runs, so that a failed start replaces no record.
        """
        if Path(used) != self._path:
            return
        with suppress(OSError, RuntimeError, StorageError):
            if (path := self._path.absolute()) != self._remembered():
                record = self._record()
                state_folder().mkdir(mode=0o700, parents=True, exist_ok=True)
                record.parent.mkdir(mode=0o700, exist_ok=True)
                replace_file(OS_DISK, str(record), os.fsencode(path)).close()

    def _record(self) -> Path:
        return state_folder() / "data-directories" / self._name

    def _remembered(self) -> Path | None:
        with suppress(OSError, RuntimeError, UnicodeError):
            path = Path(os.fsdecode(self._record().read_bytes()))
            if path.is_absolute() and os.path.isdir(path):
                return path
        return None

    def _has_data(self, path: Path) -> bool:
        return any(has_data(files_of(str(path / name))) for name in self._subfolders)
