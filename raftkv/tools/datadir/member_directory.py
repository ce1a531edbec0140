"""The data directory of `raftkv-etcd`. As with etcd, all that belongs to the member is in `DIR/member`:

    raftkv/         the node's files (storage/data_directory.py)
    snap/db, wal/   a placeholder and an empty folder; or what `etcdutl snapshot restore` has written, until a start
    next/           new files for raftkv/, while they replace the present ones
    replaced-<n>/   what an import or --force-new-cluster has replaced; never deleted
    forced          exists if the previous start had --force-new-cluster

New files are written to `next.tmp`. Renaming that folder to `next` commits the replacement: after a crash from then on,
the next start completes the replacement.
"""

import errno
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Final

from raftkv.core.storage.data_directory import IDENTITY, NESTED, is_data, make_directories, moved, without_system_files
from raftkv.core.storage.directory_lock import LOCK
from raftkv.core.storage.disk import OS_DISK, Disk, disk_errors, has_moved, locked_directory, replace_file
from raftkv.core.storage.diverged import DIVERGED
from raftkv.core.storage.interface import StorageError
from raftkv.core.storage.quarantine import is_quarantine
from raftkv.core.storage.superseded import SUPERSEDED
from raftkv.tools.datadir.restore import UNFINISHED

_PLACEHOLDER: Final = (
    b"This is no database and no backup: the data are in member/raftkv. Use `etcdctl snapshot save`.\n"
)
_MARKS: Final = (DIVERGED, SUPERSEDED)
_README: Final = "README"
_TITLES: Final = (b"raftkv identity ", b"raftkv metadata ", b"RAFTLOG\n", b"RAFTSNAP")


class MemberDirectory:
    """The files of one member within etcd's data directory. Call `replace` only within `locked`."""

    def __init__(self, path: Path, disk: Disk = OS_DISK) -> None:
        self.path = path
        self.files = path / NESTED
        self.member = self.files.parent
        self.database = self.member / "snap/db"
        self.wal = self.member / "wal"
        self.forced = self.member / "forced"
        self._next = self.member / "next"
        self._disk = disk
        self._opened: Disk | None = None
        """The directory that `locked` has found at the path, if any."""

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Lock the directory against other starts, and complete any change that a crash has interrupted.

        An OSError becomes a StorageError.
        """
        with disk_errors(str(self.path)), ExitStack() as held:
            with suppress(FileNotFoundError, PermissionError):
                held.enter_context(locked_directory(self.path))
                self._opened = held.enter_context(closing(self._disk.open_directory(str(self.path))))
            self._refuse_unfinished_restore()
            self._migrate()
            if self._next.exists():
                self._complete_replacement()
            yield

    def refuse_moved(self) -> None:
        """Raise DirectoryMoved if the path no longer leads to the directory that is locked."""
        if self._opened is not None and has_moved(self._disk, str(self.path), self._opened):
            raise moved(str(self.path))

    @property
    def has_own_data(self) -> bool:
        return any(map(is_data, _names(self.files)))

    @property
    def has_etcds_data(self) -> bool:
        is_ours = self.files.exists() or self._has_placeholder()
        return bool(self._etcds_files()) or (not is_ours and self.database.parent.exists())

    @property
    def is_empty(self) -> bool:
        return not (self._earlier_files() or self.has_own_data or self.has_etcds_data or self._next.exists())

    def _etcds_files(self) -> list[Path]:
        found = [folder / name for folder in (self.database.parent, self.wal) for name in _names(folder)]
        ours = [self.database] if self._has_placeholder() else []
        return [path for path in found if path not in ours and path.name != "db.tmp"]

    def mark(self, is_forced: bool) -> None:
        """Create the files by which etcd's launchers recognize a member, and record whether this start is forced.

        Without these files, launchers wipe the directory or add the member again. The placeholder also keeps etcd from
        starting an empty cluster here.
        """
        with disk_errors(str(self.path)), self._stopped(self.files):
            for folder in self.files, self.database.parent, self.wal:
                if not os.path.lexists(folder):
                    make_directories(self._disk, os.path.abspath(folder))
            self._guard_against_etcdbrctl()
            if not self.database.exists():
                self._write_placeholder()
            if is_forced and not self.forced.exists():
                replace_file(self._disk, str(self.forced), b"").close()
            elif self.forced.exists() and not is_forced:
                self._disk.remove(str(self.forced))
                self._disk.sync_directory(str(self.member))

    def _guard_against_etcdbrctl(self) -> None:
        """Keep Gardener's `etcdbrctl initialize` from deleting the directory.

        That tool deletes a directory in which etcd's files are missing or invalid, but stops if it can't examine them.
        So `wal` becomes a symbolic link to itself if the directory is Gardener's: if it is named `new.etcd`, or has the
        file `safe_guard` beside it. Elsewhere `wal` has to stay a folder, since RKE2 requires one.
        """
        path = self.path.absolute()
        if (path.name == "new.etcd" or os.path.exists(path.parent / "safe_guard")) and not self.wal.is_symlink():
            with suppress(OSError):  # the file system has no links
                self.wal.rmdir()
                self.wal.symlink_to(self.wal.name)
                self._disk.sync_directory(str(self.member))

    def _write_placeholder(self) -> None:
        """Create the placeholder for etcd's database, `member/snap/db`.

        It is a folder, so that `cp member/snap/db` fails: runbooks take that copy for a backup, and then wipe the
        member. Only k0s requires a file, and it makes its backups through the API.
        """
        path = self.database
        if "k0s" not in self.path.absolute().parts:
            make_directories(self._disk, os.path.abspath(path))
            path /= _README
        replace_file(self._disk, str(path), _PLACEHOLDER).close()

    def _has_placeholder(self) -> bool:
        if self.database.is_dir():
            return all(name.startswith(_README) for name in _names(self.database))
        return _begins_with(self.database, _PLACEHOLDER)

    def replace(self, write: Callable[[str], None]) -> Path:
        """Replace the member's data by what `write` creates at the given path. Returns the folder of the old files."""
        unfinished = self._next.with_suffix(".tmp")
        self.refuse_moved()
        with self._stopped(self.files):
            shutil.rmtree(unfinished, ignore_errors=True)
        write(str(unfinished))
        self.refuse_moved()
        with self._stopped(self.files):
            self._move(unfinished, self._next)
        return self._complete_replacement()

    def _complete_replacement(self) -> Path:
        replaced = next(path for number in count(1) if not (path := self.member / f"replaced-{number}").exists())
        with self._stopped(self.files):
            for path in [*self._etcds_files(), *filter(Path.exists, (self.forced, self.files))]:
                self._move(path, replaced / path.relative_to(self.member))
        self._move(self._next, self.files)
        return replaced

    def _refuse_unfinished_restore(self) -> None:
        """Raise StorageError if an interrupted restore has left its folder here.

        If that folder were ignored like an installer's files, the member would start an empty cluster in place of the
        backup.
        """
        left = self.path / UNFINISHED
        if left.exists() and not any((folder / IDENTITY).exists() for folder in (self.path, self.files)):
            raise StorageError(f"{left}: is left from an interrupted restore; empty {self.path}, and restore again")

    def _earlier_files(self) -> list[str]:
        """Return the files that release 9add7d6282dd kept in the directory itself, in the order in which to move them.

        An installer's files may have any name, so only a file's content proves that a node wrote it. A file with such
        content is moved last, so that an interrupted move is still recognized.
        """
        names = [name for name in _names(self.path) if is_data(name) or is_quarantine(name) or name in _MARKS]
        certain = {name for name in names if _begins_with(self.path / name, *_TITLES)}
        return sorted(names, key=lambda name: (name in certain, name == IDENTITY)) if certain else []

    def _migrate(self) -> None:
        if not (names := self._earlier_files()):
            return
        if any((self.files / name).exists() for name in (IDENTITY, *names)):
            raise StorageError(
                f"{self.path}: holds the files of a node, and {self.files} those of another; move those away that "
                "this member shall not use"
            )
        with self._stopped(self.path):
            for name in names:
                self._move(self.path / name, self.files / name)
            self._disk.remove(str(self.path / LOCK))

    @contextmanager
    def _stopped(self, directory: Path) -> Iterator[None]:
        """Hold the lock of the node whose files are in this directory."""
        with ExitStack() as held:
            try:
                if directory.exists():
                    held.callback(self._disk.lock(str(directory / LOCK)).release)
            except BlockingIOError:
                advice = "stop that one first, or give this node a directory of its own"
                raise StorageError(f"{self.path}: in use by another process; {advice}") from None
            yield

    def _move(self, source: Path, target: Path) -> None:
        make_directories(self._disk, os.path.abspath(target.parent))
        self._disk.replace(str(source), str(target))
        for folder in target.parent, source.parent:
            self._disk.sync_directory(str(folder))


def _names(directory: Path) -> list[str]:
    try:
        return without_system_files(os.listdir(directory))
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.ELOOP):
            return []
        raise


def _begins_with(path: Path, *beginnings: bytes) -> bool:
    if not path.is_file():
        return False
    with path.open("rb") as file:
        return file.read(max(map(len, beginnings))).startswith(beginnings)
