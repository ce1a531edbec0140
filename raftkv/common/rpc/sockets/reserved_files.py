"""Reserved file descriptors, with which a server that has run out of them can still accept a client, and tell it why
it is refused."""

import os
import threading
from typing import Final

_COUNT: Final = 4


class ReservedFiles:
    """A few open files that are closed when their descriptors are needed. Safe from any thread."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._descriptors: list[int] = []
        self.are_released = False

    def reserve(self) -> bool:
        """Open all the files, or none. Returns whether they are open."""
        with self._lock:
            try:
                while len(self._descriptors) < _COUNT:
                    self._descriptors.append(os.open(os.devnull, os.O_RDONLY))
                self.are_released = False
            except OSError:
                self.release()
            return not self.are_released

    def release(self) -> None:
        with self._lock:
            self.are_released = True
            while self._descriptors:
                os.close(self._descriptors.pop())
