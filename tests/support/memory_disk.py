"""A disk in memory that can lose what was not synced. `MemoryDisk` is a `raftkv.core.storage.disk.Disk`.

Every file and directory has its present content, as in the page cache, and its durable content. A change applies to the
first, and a sync applies it to the second. There are two ways to crash:

* `crash_process()` ends locks and open files, and keeps the present content.
* `lose_power(rng)` keeps the durable content. Of the unsynced changes none survives; with an `rng`, a random part does:
  each 512-byte sector of a write, each truncation, and each created, renamed or deleted name, independently.

Every operation first calls `before(operation, path)`, which may raise. An OSError is an error of the disk, and any
other exception a crash before this operation. `operations` lists the operations that were done.

After a failed sync, the unsynced changes count as written, as on Linux: they are visible, not durable, and the next
sync does not write them.

`capacity_bytes` limits the disk: a write that does not fit is done in part, and raises ENOSPC. The zeros that
`truncate` adds take no space, and a write to them stops only at the end of a sector.
"""

import copy
import errno
import os
import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from raftkv.core.storage.interface import FileSystem

SECTOR_BYTES = 512


def _nothing(operation: str, path: str) -> None:
    """Let every operation pass."""


@dataclass(frozen=True)
class _Write:
    offset: int
    data: bytes

    def apply(self, content: bytearray) -> None:
        content.extend(bytes(max(0, self.offset - len(content))))
        content[self.offset : self.offset + len(self.data)] = self.data

    def survivors(self, rng: random.Random) -> Iterator[_Write | _Truncate]:
        start = self.offset
        while start < self.offset + len(self.data):
            end = min((start // SECTOR_BYTES + 1) * SECTOR_BYTES, self.offset + len(self.data))
            if rng.random() < 0.5:
                yield _Write(start, self.data[start - self.offset : end - self.offset])
            start = end


@dataclass(frozen=True)
class _Truncate:
    length: int

    def apply(self, content: bytearray) -> None:
        del content[self.length :]
        content.extend(bytes(self.length - len(content)))

    def survivors(self, rng: random.Random) -> Iterator[_Write | _Truncate]:
        if rng.random() < 0.5:
            yield self


@dataclass(eq=False)
class _Inode:
    content: bytearray = field(default_factory=bytearray)
    durable: bytearray = field(default_factory=bytearray)
    unsynced: list[_Write | _Truncate] = field(default_factory=list)
    path: str = ""
    """Its present path, also if it was opened under another one."""
    hole_at: int | None = None
    """From here on, the file has only zeros that `truncate` has added."""

    @property
    def used_bytes(self) -> int:
        return len(self.content) if self.hole_at is None else min(self.hole_at, len(self.content))

    def change(self, change: _Write | _Truncate) -> None:
        written = change.offset + len(change.data) if isinstance(change, _Write) else 0
        self.hole_at = max(self.used_bytes, written)
        change.apply(self.content)
        self.unsynced.append(change)

    def sync(self) -> None:
        for change in self.unsynced:
            change.apply(self.durable)
        self.unsynced.clear()

    def lose_power(self, rng: random.Random | None) -> None:
        for change in self.unsynced if rng else ():
            assert rng is not None
            for survivor in change.survivors(rng):
                survivor.apply(self.durable)
        self.unsynced.clear()
        self.content = bytearray(self.durable)


@dataclass(frozen=True)
class _Names:
    """An atomic change of a directory."""

    added: dict[str, _Inode | _Directory]
    removed: tuple[str, ...] = ()

    def apply(self, names: dict[str, _Inode | _Directory]) -> None:
        for name in self.removed:
            names.pop(name, None)
        names.update(self.added)


@dataclass(frozen=True)
class _Move:
    """The durable half of a rename into another directory. It is atomic, so a crash leaves exactly one name."""

    old: str
    target: _Directory
    new: str
    inode: _Inode

    def apply(self, names: dict[str, _Inode | _Directory]) -> None:
        names.pop(self.old, None)
        self.target.durable[self.new] = self.inode


@dataclass(eq=False)
class _Directory:
    names: dict[str, _Inode | _Directory] = field(default_factory=dict)
    durable: dict[str, _Inode | _Directory] = field(default_factory=dict)
    unsynced: list[_Names | _Move] = field(default_factory=list)

    def change(self, change: _Names) -> None:
        change.apply(self.names)
        self.unsynced.append(change)

    def sync(self) -> None:
        for change in self.unsynced:
            change.apply(self.durable)
        self.unsynced.clear()

    def lose_power(self, rng: random.Random | None) -> None:
        for change in self.unsynced:
            if rng is not None and rng.random() < 0.5:
                change.apply(self.durable)
        self.unsynced.clear()
        self.names = dict(self.durable)
        for node in self.names.values():
            node.lose_power(rng)


class MemoryDisk:
    def __init__(self, capacity_bytes: int | None = None) -> None:
        self.capacity_bytes = capacity_bytes
        """Of all files together; None: unlimited."""
        self.before: Callable[[str, str], None] = _nothing
        self.operations: list[tuple[str, str]] = []
        """(operation, path), in order."""
        self._root = _Directory()
        self._locks: dict[_Inode, list[_MemoryLock]] = {}
        self._boots = 0
        """The number of crashes. Files that were opened before the last one can't be used."""

    # For tests

    def crash_process(self) -> None:
        """End the process that uses the disk, with its locks and open files."""
        self._locks.clear()
        self._boots += 1

    def lose_power(self, rng: random.Random | None = None) -> None:
        """End the whole machine: see the module's docstring."""
        self.crash_process()
        self._root.lose_power(rng)
        for path, node in self._walk("/", self._root):
            if isinstance(node, _Inode):
                node.path = path

    def fork(self) -> MemoryDisk:
        """An independent copy, unsynced changes included, without the process that uses this one."""
        other = MemoryDisk(self.capacity_bytes)
        other._root = copy.deepcopy(self._root)
        return other

    def content(self, path: str) -> bytes:
        """The present content of a file."""
        return bytes(self._inode(path).content)

    def used_bytes(self, path: str) -> int:
        """The space that a file takes."""
        return self._inode(path).used_bytes

    def overwrite(self, path: str, data: bytes) -> None:
        """Replace a file, durably. Open files keep the old one."""
        parent, name = self._parent(path)
        inode = _Inode(bytearray(data), bytearray(data), path=path)
        parent.names[name] = parent.durable[name] = inode

    def corrupt(self, path: str, data: bytes) -> None:
        """Change the content of a file, durably, also for those who have it open."""
        inode = self._inode(path)
        inode.content, inode.durable = bytearray(data), bytearray(data)

    def delete(self, path: str) -> None:
        """Delete a file, durably."""
        parent, name = self._parent(path)
        parent.names.pop(name)
        parent.durable.pop(name, None)

    def files(self, directory: str) -> dict[str, bytes]:
        """The present content of all files of a directory."""
        nodes = self._directory(directory).names
        return {name: bytes(node.content) for name, node in nodes.items() if isinstance(node, _Inode)}

    @property
    def is_empty(self) -> bool:
        """Whether nothing has ever been written."""
        return not self._root.names

    def exchange(self, content: _Directory | None = None) -> _Directory:
        """Replace the whole content, by nothing if none is given, and return the old one."""
        self.crash_process()
        before, self._root = self._root, content or _Directory()
        return before

    def unsynced(self) -> list[str]:
        """The paths of all files and directories with unsynced changes."""
        return [path for path, node in self._walk("/", self._root) if node.unsynced]

    # Disk

    def open_directory(self, directory: str) -> MemoryDisk:
        """No path can come to lead to another directory here."""
        self._directory(directory)
        return self

    def close(self) -> None:
        pass

    def inode(self, path: str) -> object:
        return self._node(path)

    def names(self, directory: str) -> list[str]:
        self._begin("names", directory)
        return list(self._directory(directory).names)

    def make_directory(self, directory: str) -> None:
        self._begin("make_directory", directory)
        parent, name = self._parent(directory)
        if name in parent.names or directory == "/":
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), directory)
        parent.change(_Names({name: _Directory()}))

    def remove_directory(self, directory: str) -> None:
        self._begin("remove_directory", directory)
        if self._directory(directory).names:
            raise OSError(errno.ENOTEMPTY, os.strerror(errno.ENOTEMPTY), directory)
        parent, name = self._parent(directory)
        parent.change(_Names({}, (name,)))

    def sync_directory(self, directory: str) -> None:
        try:
            self._begin("sync_directory", directory)
        except OSError:
            self._directory(directory).unsynced.clear()
            raise
        self._directory(directory).sync()

    def create(self, path: str) -> _MemoryFile:
        self._begin("create", path)
        parent, name = self._parent(path)
        if name in parent.names:
            self._inode(path).change(_Truncate(0))
        else:
            parent.change(_Names({name: _Inode(path=path)}))
        return _MemoryFile(self, path, self._inode(path), writable=True)

    def open(self, path: str, *, writable: bool = False) -> _MemoryFile:
        self._begin("open", path)
        return _MemoryFile(self, path, self._inode(path), writable)

    def replace(self, source: str, target: str) -> None:
        self._begin("replace", target)
        parent, old = self._parent(source)
        target_parent, new = self._parent(target)
        inode = self._inode(source)
        if parent is target_parent:
            parent.change(_Names({new: inode}, (old,)))
        else:
            target_parent.names[new] = parent.names.pop(old)
            parent.unsynced.append(_Move(old, target_parent, new, inode))
        inode.path = target

    def remove(self, path: str) -> None:
        self._begin("remove", path)
        self._inode(path)
        parent, name = self._parent(path)
        parent.change(_Names({}, (name,)))

    def shorten(self, path: str, count: int) -> int:
        self._begin("truncate", path)
        inode = self._inode(path)
        left = max(0, len(inode.content) - count)
        inode.change(_Truncate(left))
        return left

    def allocated(self, path: str) -> int:
        return len(self._inode(path).content)

    def file_system(self, directory: str) -> FileSystem:
        return FileSystem()

    def space(self, directory: str) -> tuple[int, int]:
        free = self._free_bytes()
        return (1 << 40, 1 << 40) if free is None else (free, self.capacity_bytes or 0)

    def lock(self, path: str, *, shared: bool = False) -> _MemoryLock:
        self._begin("lock", path)
        parent, name = self._parent(path)
        if name not in parent.names and not shared:
            parent.change(_Names({name: _Inode(path=path)}))
        inode = self._inode(path)
        holders = self._locks.setdefault(inode, [])
        if any(not (shared and holder.shared) for holder in holders):
            raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN), path)
        holders.append(_MemoryLock(inode, holders, shared))
        return holders[-1]

    # Internal

    def _begin(self, operation: str, path: str) -> None:
        self.before(operation, path)
        self.operations.append((operation, path))

    def _free_bytes(self) -> int | None:
        if self.capacity_bytes is None:
            return None
        used = sum(node.used_bytes for _, node in self._walk("/", self._root) if isinstance(node, _Inode))
        return max(0, self.capacity_bytes - used)

    def _walk(self, path: str, node: _Inode | _Directory) -> Iterator[tuple[str, _Inode | _Directory]]:
        yield path, node
        if isinstance(node, _Directory):
            for name, child in node.names.items():
                yield from self._walk(os.path.join(path, name), child)

    def _node(self, path: str) -> _Inode | _Directory:
        node: _Inode | _Directory = self._root
        for name in path.strip("/").split("/") if path != "/" else ():
            if not isinstance(node, _Directory):
                raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), path)
            if name not in node.names:
                raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
            node = node.names[name]
        return node

    def _directory(self, path: str) -> _Directory:
        node = self._node(path)
        if not isinstance(node, _Directory):
            raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), path)
        return node

    def _inode(self, path: str) -> _Inode:
        node = self._node(path)
        if not isinstance(node, _Inode):
            raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), path)
        return node

    def _parent(self, path: str) -> tuple[_Directory, str]:
        return self._directory(os.path.dirname(path)), os.path.basename(path)


class _MemoryLock:
    def __init__(self, inode: _Inode, holders: list[_MemoryLock], shared: bool) -> None:
        self._inode = inode
        self._holders = holders
        self.shared = shared

    def inode(self) -> object:
        return self._inode

    def release(self) -> None:
        if self in self._holders:
            self._holders.remove(self)


class _MemoryFile:
    def __init__(self, disk: MemoryDisk, path: str, inode: _Inode, writable: bool) -> None:
        assert inode.path == path
        self._disk = disk
        self._inode = inode
        self._writable = writable
        self._boot = disk._boots
        self._is_open = True

    def inode(self) -> object:
        return self._inode

    def size(self) -> int:
        self._begin("size")
        return len(self._inode.content)

    def read(self, offset: int, length: int) -> bytes:
        self._begin("read")
        return bytes(self._inode.content[offset : offset + length])

    def write(self, offset: int, data: bytes) -> None:
        self._begin("write")
        assert self._writable
        free = self._disk._free_bytes()
        fits = len(data) if free is None else min(len(data), max(0, self._inode.used_bytes - offset) + free)
        if fits < len(data) and offset + fits < len(self._inode.content):
            fits = max(0, fits - (offset + fits) % SECTOR_BYTES)
        if fits:
            self._inode.change(_Write(offset, data[:fits]))
        if fits < len(data):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), self._inode.path)

    def truncate(self, length: int) -> None:
        self._begin("truncate")
        assert self._writable
        self._inode.change(_Truncate(length))

    def sync(self) -> None:
        try:
            self._begin("sync")
        except OSError:
            self._inode.unsynced.clear()
            raise
        self._inode.sync()

    def begin_sync(self) -> None:
        pass  # unsynced changes may survive in any case

    def drop_cache(self) -> None:
        pass

    def close(self) -> None:
        if self._boot == self._disk._boots:
            self._begin("close")
        self._is_open = False

    def _begin(self, operation: str) -> None:
        assert self._is_open, f"{operation} on {self._inode.path}, which is closed"
        assert self._boot == self._disk._boots, f"{operation} on {self._inode.path}, opened before the crash"
        self._disk._begin(operation, self._inode.path)
