"""Returns freed memory to the system: after the state has shrunk, and while the process nears its limit.

Python keeps small objects apart from glibc's heap, so the memory of large values that were freed does not serve for
small keys. A store whose contents change would take the memory of both. And Python returns an arena only when it
is empty, so a few remaining small keys can keep the memory of many deleted ones. What no release returns is the
process's *overhead*, which lowers its budget.
"""

__lazy_modules__ = ["ctypes"]

import ctypes
import math
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from raftkv.core.state.machine import StateMachine
from raftkv.core.storage.interface import LogStorage
from raftkv.server.node.sizing.memory import anonymous_memory, resident_memory

_LEAST_BYTES: Final = 16 << 20
_DELAYS_S: Final = (1.0, 5.0, 30.0)
"""Memory is released after each of these delays, counted from when the state has shrunk. Other threads free the dropped
history and the index of the deleted keys meanwhile, which takes longer on a busy node."""
_NEAR_LIMIT: Final = 2 / 3
"""Below this share of its usable memory, a process has space for a save, so its resident memory does not matter."""
_GROWTH: Final = 1 / 30
"""Above `_NEAR_LIMIT`, the process releases memory whenever it has grown by this share of its usable memory. A release
blocks all allocations for a moment, so it is not done at every tick."""
_LASTING_S: Final = 0.5
"""Overhead counts once it has lasted this long. The copies of a large request or response are freed sooner."""
_RETRY_S: Final = 30.0
"""While there is overhead, the process tries this often to release it."""
_pool_anchors: Final[list[object]] = []
"""One object in each pool that `reserve_pools` has made."""


def reserve_pools() -> None:
    """Give Python's allocator 2 MiB of almost empty pools for objects of 32, 64 and 80 bytes. Call it at the start.

    Without them, the numbers and small objects that a node makes during a large deletion get pools in the arenas that
    the deleted keys have just left. A few of these objects live on, and each keeps its arena of 1 MiB from being freed.
    """
    objects: list[object] = [float(number) for number in range(25_000)]
    objects += [bytes(24) for _ in range(12_000)]
    objects += [bytes(40) for _ in range(6_000)]
    _pool_anchors.extend(objects[::100])  # a pool has 16 KiB, so it holds more than a hundred of them


class MemoryRelease:
    """Decides when to release memory, and does so. One thread calls `tick`, without the replica's lock."""

    def __init__(
        self,
        machine: StateMachine,
        storage: LogStorage,
        with_lock: Callable[[Callable[[StateMachine], None]], None],
    ) -> None:
        """`with_lock` lets another thread call a function soon, with the replica's lock held."""
        self._machine = machine
        self._storage = storage
        self._with_lock = with_lock
        self._due_times: list[float] = []
        self._least_resident = 0
        """The lowest resident memory since the process last released memory because it was near its limit."""
        self.overhead = 0
        """The memory that the process has kept after a release, beyond what its state explains. 0 unless the process is
        near its limit."""
        self._measure_at = math.inf
        """When to release memory and take what remains for the overhead."""
        self._has_risen = False
        self._largest_expected = 0.0
        """The most memory that the state has explained since it last shrank by a step."""

    def tick(self, now: float, limit: float) -> None:
        """Release memory if that is due. `limit` is the memory that the process may allocate; 0: not known."""
        self._release_after_shrinking(now)
        resident = resident_memory()
        self._least_resident = min(self._least_resident, resident)
        if limit and resident > max(_NEAR_LIMIT * limit, self._least_resident + _GROWTH * limit):
            _trim_heap()
            self._least_resident = resident_memory()

    def measure_overhead(self, now: float, limit: float, expected: float, second_state: float) -> None:
        """Update `overhead`. It falls at once, but rises only after a release.

        `limit` is as for `tick`, and `expected` is the memory that the state explains. `second_state` is the most that
        a frozen state or a snapshot from the leader takes besides.
        """
        self.overhead = min(self.overhead, _excess(limit, expected))
        at_most = expected + second_state
        step = _GROWTH * limit
        has_risen = _excess(limit, at_most) > self.overhead + step
        if has_risen != self._has_risen:
            self._has_risen = has_risen
            self._measure_at = now + (_LASTING_S if has_risen else _RETRY_S)
        # After a deletion there is no time to wait: large values can fill the store within a second. A deletion of many
        # keys shrinks the state only a little in each tick.
        has_shrunk = at_most < self._largest_expected - step
        self._largest_expected = at_most if has_shrunk else max(self._largest_expected, at_most)
        if (has_shrunk and has_risen) or (now >= self._measure_at and (has_risen or self.overhead)):
            _trim_heap()
            self.overhead = max(min(self.overhead, _excess(limit, expected)), _excess(limit, at_most))
            self._has_risen = False
            self._measure_at = now + _RETRY_S

    def _release_after_shrinking(self, now: float) -> None:
        machine = self._machine
        if not machine.can_freeze:
            return  # a frozen state still has the deleted values
        largest = machine.largest_bytes
        size = machine.total_bytes
        # The threshold is a quarter, since trimming the history to its limit never shrinks the state by that much.
        if largest - size > max(_LEAST_BYTES, largest // 4):
            machine.largest_bytes = size
            self._due_times = [now + delay for delay in _DELAYS_S]
        elif self._due_times and now >= self._due_times[0]:
            del self._due_times[0]
            self._with_lock(self._shrink)
            _trim_heap()

    def _shrink(self, machine: StateMachine) -> None:
        # The entries of a deletion were allocated in the gaps that the deleted keys left, so they keep many arenas.
        # The last applied entry and the later ones stay, since the member needs them even if their file is damaged.
        self._storage.drop_cache(before=machine.applied_index)
        machine.shrink_tables()


def _excess(limit: float, expected: float) -> int:
    anonymous = anonymous_memory()
    return int(max(anonymous - expected, 0)) if limit and anonymous > _NEAR_LIMIT * limit else 0


def _trim_heap() -> None:
    """Return the free pages of glibc's heap. By itself, glibc returns only those at the heap's end."""
    if sys.platform == "linux":
        with suppress(AttributeError, ImportError, OSError):  # another C library, or a Python without ctypes
            ctypes.CDLL(None).malloc_trim(0)
