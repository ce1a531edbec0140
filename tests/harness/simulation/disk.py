"""The simulated disk of a member.

`tests.support.memory_disk` models the page cache, the durable content, and what survives a crash of the process or a
power loss. `SimulatedDisk` adds boundaries, at which the member may crash (in a write also in its middle), the time
that a sync takes, and disk errors.
"""

import errno
import os
import random
from collections.abc import Callable
from contextlib import suppress
from enum import StrEnum

from raftkv.core.storage.metadata import decode_metadata
from raftkv.core.storage.quarantine import is_quarantine
from raftkv.core.storage.segment_format import decode_frame, decode_segment_header
from raftkv.core.storage.segmented_log import segment_numbers
from raftkv.core.storage.snapshot_file import snapshot_name
from tests.support.memory_disk import SECTOR_BYTES, MemoryDisk, _Directory, _MemoryFile


class Boundary(StrEnum):
    """Where a member can crash: just before each of these."""

    CREATE = "create"
    WRITE = "write"
    TRUNCATE = "truncate"
    SYNC = "fsync"
    RENAME = "rename"
    SYNC_DIRECTORY = "fsync of a directory"
    REMOVE = "remove"
    MESSAGE = "message sent"
    RESPONSE = "reply sent"
    APPLY = "entry applied"


_BOUNDARIES = {
    "create": Boundary.CREATE,
    "make_directory": Boundary.CREATE,
    "truncate": Boundary.TRUNCATE,
    "sync": Boundary.SYNC,
    "replace": Boundary.RENAME,
    "sync_directory": Boundary.SYNC_DIRECTORY,
    "remove": Boundary.REMOVE,
}
"""By the disk's name of an operation; the others change nothing."""


class Crashed(BaseException):
    """The process has ended. Not an Exception, so that the code under test can't catch it."""

    def __init__(self, where: str, power_lost: bool, in_the_middle: bool) -> None:
        super().__init__(where)
        self.power_lost = power_lost
        """The whole machine is down, not only the process."""
        self.in_the_middle = in_the_middle
        """In the middle of a write, a part of which is done."""


class SimulatedDisk(MemoryDisk):
    def __init__(
        self, rng: random.Random, cross: Callable[[Boundary, str], None], spend: Callable[[float], None]
    ) -> None:
        """`cross` is called before each change of a path, and may raise `Crashed`; `spend` takes the duration of a
        sync."""
        super().__init__()
        self.before = self._before
        self._rng = rng
        self.cross = cross
        self._spend = spend
        self.least_sync_time = 0.0
        self.sync_time = 0.0
        """The longest duration of a sync, seconds."""
        self.has_failed = False
        """Whether an operation has failed since the process started, so that it may stop."""
        self._failing: str | None = None
        self._stall = 0.0
        self._flips: list[tuple[str, int, int]] = []

    # ---- faults ------------------------------------------------------------------------------------------------------

    def fail_next(self, operation: str) -> None:
        """Make the next operation of this kind, by the disk's name of it, an I/O error."""
        self._failing = operation

    def stall_next_sync(self, seconds: float) -> None:
        self._stall = seconds

    def fill_up(self, free_bytes: int) -> None:
        """Leave space for only so many bytes."""
        files = {} if self.is_empty else self.files(self.directory)
        self.capacity_bytes = sum(map(len, files.values())) + free_bytes

    def free_space(self) -> None:
        self.capacity_bytes = None

    def end_faults(self) -> None:
        """Free the space, and cancel errors that have not happened yet."""
        self.free_space()
        self._failing = None
        self._stall = 0.0

    def exchange(self, content: _Directory | None = None) -> _Directory:
        """Put in another disk without faults, by default an empty one. Returns the content of the old one."""
        self.restore()
        self.end_faults()
        self.has_failed = False
        return super().exchange(content)

    def restore(self) -> None:
        """Replace damaged data by the intact data."""
        for path, offset, mask in reversed(self._flips):
            self._flip(path, offset, mask)
        self._flips.clear()

    @property
    def directory(self) -> str:
        return "/data"

    @property
    def is_damaged(self) -> bool:
        """Whether a bit is flipped, so that the member must refuse to start."""
        return bool(self._flips)

    def flip_a_bit(self) -> str | None:
        """Flip a bit that the next start must notice. That excludes the last batch, and bytes that hold no
        data. Returns the place; None if there is no such bit."""
        places = self._damageable()
        if not places:
            return None
        name, length = self._rng.choice(places)
        path, offset, mask = (
            os.path.join(self.directory, name),
            self._rng.randrange(length),
            1 << self._rng.randrange(8),
        )
        self._flips.append((path, offset, mask))
        self._flip(path, offset, mask)
        return f"{path} at byte {offset}"

    def data_files(self) -> dict[str, bytes]:
        """The files of the data directory; none if it does not exist."""
        return self.files(self.directory) if self.directory[1:] in self._root.names else {}

    def copy(self) -> _Directory:
        """The whole content, for `exchange`."""
        return self.fork()._root

    def move_quarantine_away(self) -> None:
        """Remove the folders that repairs have made."""
        directory = self._directory(self.directory)
        directory.sync()
        for names in (directory.names, directory.durable):
            for name in [name for name in names if is_quarantine(name)]:
                del names[name]

    def _damageable(self) -> list[tuple[str, int]]:
        """(file, how many bytes from its beginning may be damaged)."""
        files = {} if self.is_empty else self.files(self.directory)
        if "identity" not in files or self.unsynced():
            return []  # the very first start has not ended, or a crash may have lost some of it
        metadata = decode_metadata(files["metadata"], "metadata")
        numbers = [number for number in segment_numbers(files) if number >= metadata.first_segment]
        whole = ["identity", "metadata"]
        if metadata.snapshot is not None:
            whole.append(snapshot_name(metadata.snapshot.last.index))
        places = [(name, len(files[name])) for name in whole]
        for number in numbers:
            name = f"log-{number}"
            places.append((name, len(files[name]) if number < numbers[-1] else _before_last_batch(files[name], name)))
        return [(name, length) for name, length in places if length]

    def _flip(self, path: str, offset: int, mask: int) -> None:
        data = bytearray(self.content(path))
        data[offset] ^= mask
        self.overwrite(path, bytes(data))

    # ---- Disk --------------------------------------------------------------------------------------------------------

    def create(self, path: str) -> _MemoryFile:
        super().create(path)
        return _TearingFile(self, path, self._inode(path), writable=True)

    def open(self, path: str, *, writable: bool = False) -> _MemoryFile:
        with suppress(OSError):
            self._inode(path).path = path  # a power loss in a move between directories may leave both names
        super().open(path, writable=writable)
        return _TearingFile(self, path, self._inode(path), writable)

    def _before(self, operation: str, path: str) -> None:
        self.operations.clear()  # nobody reads the list
        boundary = _BOUNDARIES.get(operation)
        if boundary is not None:
            self.cross(boundary, path)
        if operation == self._failing:
            self._failing = None
            self.has_failed = True
            if operation == "sync":
                self._sync_in_part(path)
            raise OSError(errno.EIO, os.strerror(errno.EIO), path)
        if operation in ("sync", "sync_directory"):
            self._spend(self.least_sync_time + self.sync_time * self._rng.random() + self._stall)
            self._stall = 0.0

    def free_bytes(self) -> int:
        """How many more bytes fit."""
        return self.space(self.directory)[0]

    def random_part(self, length: int) -> int:
        """How many of `length` bytes are written before a crash."""
        return self._rng.randrange(length + 1)

    def _sync_in_part(self, path: str) -> None:
        """Any part of what a failing sync should write may have reached the disk."""
        inode = self._inode(path)
        for change in inode.unsynced:
            for survivor in change.survivors(self._rng):
                survivor.apply(inode.durable)


class _TearingFile(_MemoryFile):
    _disk: SimulatedDisk

    def write(self, offset: int, data: bytes) -> None:
        try:
            self._disk.cross(Boundary.WRITE, self._inode.path)
        except Crashed as crash:
            if crash.in_the_middle:
                with suppress(OSError):
                    self._write_what_fits(offset, _whole_sectors(offset, data, self._disk.random_part(len(data))))
            raise
        try:
            self._write_what_fits(offset, data)
        except OSError:
            self._disk.has_failed = True
            raise

    def _write_what_fits(self, offset: int, data: bytes) -> None:
        free_bytes = max(0, len(self._inode.content) - offset) + self._disk.free_bytes()
        super().write(offset, _whole_sectors(offset, data, free_bytes))
        if free_bytes < len(data):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), self._inode.path)


def _whole_sectors(offset: int, data: bytes, length: int) -> bytes:
    """What is done of a write that stops after `length` bytes: a disk writes a sector whole, or not at all."""
    return data if length >= len(data) else data[: max(0, length - (offset + length) % SECTOR_BYTES)]


def _before_last_batch(data: bytes, name: str) -> int:
    """The offset of a segment's last whole batch."""
    segment = decode_segment_header(data, name)
    start = offset = len(segment.encode())
    while (frame := decode_frame(data, segment, offset, offset)) is not None:
        start, offset = offset, offset + frame[0].frame_bytes
    return start
