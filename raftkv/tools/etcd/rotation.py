"""Rotates a log file with etcd's options and names: `etcd.log` becomes `etcd-2026-01-31T08-15-30.250.log`."""

import gzip
import json
import re
import shutil
import threading
import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from io import FileIO
from pathlib import Path
from typing import NamedTuple

from raftkv.common.system.threads import new_thread
from raftkv.tools.console.arguments import WrongUsage


class Rotation(NamedTuple):
    """The keys of `--log-rotation-config-json`."""

    maxsize: int = 0
    """The size in MiB at which the file is rotated; 0 means 100."""
    maxage: int = 0
    """How many days a rotated file is kept; 0 means no limit."""
    maxbackups: int = 0
    """How many rotated files are kept; 0 means no limit."""
    localtime: bool = False
    compress: bool = False


def parse_rotation(text: str, flag: str) -> Rotation:
    """Parse the value of --log-rotation-config-json. Raises WrongUsage."""
    with suppress(ValueError, AttributeError, RecursionError):
        given = {key.lower(): value for key, value in json.loads(text or "{}").items()}
        rotation = Rotation(**{key: given[key] for key in Rotation._fields if key in given})
        if all(
            type(value) is type(default) and value >= 0 for value, default in zip(rotation, Rotation(), strict=True)
        ):
            return rotation
    raise WrongUsage(f'{flag} must be a JSON object such as {{"maxsize": 100, "maxbackups": 3, "compress": true}}')


class RotatingFile:
    """A log file. A line that can't be written is lost, for example on a full disk; the node goes on."""

    def __init__(self, path: Path, rotation: Rotation | None) -> None:
        """Open the file for appending. Without `rotation`, it only grows. Raises OSError."""
        self._path = path
        self._rotation = rotation
        self._writing = threading.RLock()
        self._pruning = threading.Lock()
        if rotation is not None:
            path.parent.mkdir(parents=True, exist_ok=True)
        self._file = FileIO(path, "a")
        self._prune_later()

    def write(self, text: str) -> None:
        data = text.encode(errors="backslashreplace")
        rotation = self._rotation
        with self._writing:
            with suppress(OSError):
                if rotation is not None and self._file.tell() + len(data) > (rotation.maxsize or 100) << 20:
                    self._rotate(rotation)
            with suppress(OSError):
                self._file.write(data)

    def flush(self) -> None:
        """Do nothing, since the file is not buffered."""

    def close(self) -> None:
        self._file.close()

    def _rotate(self, rotation: Rotation) -> None:
        now = datetime.now(None if rotation.localtime else UTC)
        while any(self._path.parent.joinpath(self._name_at(now) + end).exists() for end in ("", ".gz")):
            now += timedelta(milliseconds=1)
        with suppress(FileNotFoundError):  # somebody has deleted the file
            self._path.rename(self._path.with_name(self._name_at(now)))
        old, self._file = self._file, FileIO(self._path, "a")
        old.close()
        self._prune_later()

    def _name_at(self, when: datetime) -> str:
        return f"{self._path.stem}-{when:%Y-%m-%dT%H-%M-%S}.{when.microsecond // 1000:03}{self._path.suffix}"

    def _prune_later(self) -> None:
        """Delete and compress old files on another thread. Compressing takes seconds, which would delay the log."""
        if self._rotation is not None:
            new_thread("log-rotation", self._prune, self._rotation).start()

    def _prune(self, rotation: Rotation) -> None:
        stem, suffix = re.escape(self._path.stem), re.escape(self._path.suffix)
        pattern = re.compile(rf"({stem}-\d{{4}}-\d\d-\d\dT\d\d-\d\d-\d\d\.\d{{3}}{suffix})(\.gz)?")
        with self._pruning, suppress(OSError):
            names = {found[1] for path in self._path.parent.iterdir() if (found := pattern.fullmatch(path.name))}
            for count, name in enumerate(sorted(names, reverse=True), 1):
                plain, packed = self._path.with_name(name), self._path.with_name(f"{name}.gz")
                days = (time.time() - (plain if plain.exists() else packed).stat().st_mtime) / 86400
                if 0 < rotation.maxbackups < count or 0 < rotation.maxage < days:
                    plain.unlink(missing_ok=True)
                    packed.unlink(missing_ok=True)
                elif rotation.compress and plain.exists():
                    with plain.open("rb") as source, gzip.open(packed, "wb") as target:
                        shutil.copyfileobj(source, target)
                    shutil.copystat(plain, packed)
                    plain.unlink()
