"""Keeps the names of the schedules that have a record (protocol/schedule_records.py).

The index is derived from the keys, and no result of an operation depends on it.
"""

from collections.abc import Callable

from raftkv.core.state.key_index import sorted_in_pieces


class ScheduleIndex:
    """Only the thread that holds the replica's lock may use it."""

    def __init__(self) -> None:
        self._names: set[bytes] = set()
        self._sorted: list[bytes] | None = None

    def update(self, name: bytes, has_record: bool) -> None:
        if has_record == (name in self._names):
            return
        self._sorted = None
        if has_record:
            self._names.add(name)
        else:
            self._names.remove(name)

    def names(self, pause: Callable[[], None]) -> list[bytes]:
        """Return the sorted names. The caller must not change the list."""
        if self._sorted is None:
            self._sorted = sorted_in_pieces(self._names, pause)
        return self._sorted
