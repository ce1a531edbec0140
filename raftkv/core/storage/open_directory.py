"""Reaches the files of one directory through its descriptor, on systems that have `dir_fd`.

A path is looked up anew by each call. After a mount, a `mv` or the change of a symbolic link, it leads to another
directory, whose files may be the only copy of other data. A check before each write would leave a gap.
"""

import errno
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import PurePath


class OpenDirectory:
    """An open directory. The methods take paths that begin with the one under which it was opened, and name them in
    their errors. They raise OSError, and are safe from any thread."""

    def __init__(self, path: str, descriptor: int) -> None:
        self._path = path
        self._descriptor = descriptor
        self._lock = threading.Lock()
        self._is_closed = False
        self._users = 0
        """The calls in progress. The descriptor stays open for them, since another directory could get its number."""

    def call[Result](self, function: Callable[..., Result], path: str, *arguments: int) -> Result:
        """Call a function of `os` that takes a path and `dir_fd`."""
        with self._using(path) as descriptor:
            return function(self._relative(path), *arguments, dir_fd=descriptor)

    def replace(self, source: str, target: str) -> None:
        with self._using(source) as descriptor:
            os.replace(self._relative(source), self._relative(target), src_dir_fd=descriptor, dst_dir_fd=descriptor)

    def names(self, directory: str) -> list[str]:
        with self._using(directory) as descriptor:
            # A listing moves its descriptor's position, so two threads can't share one.
            own = os.open(self._relative(directory), os.O_RDONLY, dir_fd=descriptor)
            try:
                return os.listdir(own)
            finally:
                os.close(own)

    def close(self) -> None:
        """Make later calls fail. Does not wait for those in progress, which may hang."""
        with self._lock:
            if not self._is_closed:
                self._is_closed = True
                self._close_if_unused()

    def _relative(self, path: str) -> str:
        return str(PurePath(path).relative_to(self._path))

    @contextmanager
    def _using(self, path: str) -> Iterator[int]:
        with self._lock:
            if self._is_closed:
                raise OSError(errno.EBADF, os.strerror(errno.EBADF), path)
            self._users += 1
        try:
            yield self._descriptor
        except OSError as error:
            error.filename = path
            raise
        finally:
            with self._lock:
                self._users -= 1
                self._close_if_unused()

    def _close_if_unused(self) -> None:
        if self._is_closed and not self._users:
            os.close(self._descriptor)
