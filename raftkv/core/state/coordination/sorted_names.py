"""A sorted set of names, whose operations take about as long for a million names as for ten."""

from bisect import bisect_left, bisect_right
from typing import Final

_CHUNK_NAMES: Final = 500
"""A chunk is split when it has twice this many names."""


class SortedNames:
    def __init__(self, names: list[bytes]) -> None:
        """`names` must be sorted and distinct."""
        self._chunks = [names[begin : begin + _CHUNK_NAMES] for begin in range(0, len(names), _CHUNK_NAMES)] or [[]]
        """A chunk may be empty only if it is the only one."""
        self._bounds = [chunk[0] for chunk in self._chunks[1:]]
        """The lower bound of the names in each chunk but the first."""

    def add(self, name: bytes) -> None:
        number = bisect_right(self._bounds, name)
        chunk = self._chunks[number]
        position = bisect_left(chunk, name)
        if position < len(chunk) and chunk[position] == name:
            return
        chunk.insert(position, name)
        if len(chunk) == 2 * _CHUNK_NAMES:
            self._chunks[number : number + 1] = [chunk[:_CHUNK_NAMES], chunk[_CHUNK_NAMES:]]
            self._bounds.insert(number, chunk[_CHUNK_NAMES])

    def discard(self, name: bytes) -> None:
        number = bisect_right(self._bounds, name)
        chunk = self._chunks[number]
        position = bisect_left(chunk, name)
        if position == len(chunk) or chunk[position] != name:
            return
        del chunk[position]
        if not chunk and self._bounds:
            del self._chunks[number]
            del self._bounds[max(number - 1, 0)]

    def first_from(self, start: bytes) -> bytes | None:
        """Return the first name that is not before `start`, if there is one."""
        number = bisect_right(self._bounds, start)
        chunk = self._chunks[number]
        position = bisect_left(chunk, start)
        if position < len(chunk):
            return chunk[position]
        return self._chunks[number + 1][0] if number < len(self._bounds) else None
