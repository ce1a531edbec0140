"""A set of ranges of keys that finds the ranges which contain a key, without looking at the others.

It is an interval tree (Cormen et al., "Introduction to Algorithms", on augmenting data structures): a search tree of
the ranges, in which each node knows the highest end in its subtree. Random priorities balance it, as in a treap.
"""

import random
from typing import Final

from raftkv.core.state.etcd.ranges import NO_END

type Range = tuple[bytes, bytes]
"""The first key and the exclusive end, which may be NO_END."""
type _Bound = tuple[bool, bytes]
"""Whether it is NO_END, and the key. So NO_END compares higher than all keys."""
_RANDOM: Final = random.Random()
"""The source of the priorities, which affect no result."""


class _Node:
    __slots__ = ("end", "highest_end", "keys", "left", "priority", "right")

    def __init__(self, keys: Range, priority: float) -> None:
        self.keys = keys
        self.priority = priority
        self.end: _Bound = keys[1] == NO_END, keys[1]
        self.highest_end = self.end
        self.left: _Node | None = None
        self.right: _Node | None = None

    def with_children(self, left: _Node | None, right: _Node | None) -> _Node:
        self.left = left
        self.right = right
        self.highest_end = max([self.end, *(child.highest_end for child in (left, right) if child is not None)])
        return self


class RangeTree:
    """Each method takes logarithmic time, and `containing` as much again for each range that it returns."""

    def __init__(self) -> None:
        self._root: _Node | None = None

    def add(self, keys: Range) -> None:
        """Add a range that is not in the set."""
        lower, higher = _split(self._root, keys)
        self._root = _join(_join(lower, _Node(keys, _RANDOM.random())), higher)

    def discard(self, keys: Range) -> None:
        self._root = _join(*_split(self._root, keys))

    def containing(self, key: bytes) -> list[Range]:
        """Return the ranges that contain the key, sorted."""
        found: list[Range] = []
        _collect(self._root, (False, key), found)
        return found


def _split(node: _Node | None, keys: Range) -> tuple[_Node | None, _Node | None]:
    """Split a tree into the ranges that sort before `keys` and those after. The range `keys` itself is dropped."""
    if node is None:
        return None, None
    if node.keys == keys:
        return node.left, node.right
    if node.keys < keys:
        lower, higher = _split(node.right, keys)
        return node.with_children(node.left, lower), higher
    lower, higher = _split(node.left, keys)
    return lower, node.with_children(higher, node.right)


def _join(lower: _Node | None, higher: _Node | None) -> _Node | None:
    """Join two trees. All ranges of `lower` sort before those of `higher`."""
    if lower is None or higher is None:
        return lower or higher
    if lower.priority > higher.priority:
        return lower.with_children(lower.left, _join(lower.right, higher))
    return higher.with_children(_join(lower, higher.left), higher.right)


def _collect(node: _Node | None, key: _Bound, found: list[Range]) -> None:
    while node is not None and key < node.highest_end:
        if key[1] < node.keys[0]:
            node = node.left
            continue
        _collect(node.left, key, found)
        if key < node.end:
            found.append(node.keys)
        node = node.right
