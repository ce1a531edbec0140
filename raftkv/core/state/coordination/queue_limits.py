"""Knows the limits of the queues, and how many more jobs they let workers take (protocol/queue_keys.py).

A rate is a token bucket that holds one second's worth of jobs, but at least one job. All amounts are integers, so that
all members compute the same ones. Times are log times in milliseconds.
"""

import sys
from collections.abc import Callable
from heapq import heappop, heappush
from typing import Final

from raftkv.common.protocol.queue_keys import LIMITS, RATE_COUNT, Limits, RateCount, decode_limits, decode_rate_count
from raftkv.core.state.record import ttl_of, value_of

_JOB: Final = 10**12
"""The cost of one job, in the units of `RateCount.used`."""
_UNUSED: Final = RateCount(0, 0)


class TokenBucket:
    """Enforces the rate limit of one queue."""

    __slots__ = ("_capacity", "_per_ms", "_time_ms", "_used")

    def __init__(self, per_second: float, count: RateCount) -> None:
        self._per_ms = round(per_second * (_JOB // 1000))
        self._capacity = max(1000 * self._per_ms, _JOB)
        self._time_ms = count.time_ms
        self._used = min(count.used, self._capacity)  # the rate may have been lowered since

    def tokens(self, time_ms: int) -> int:
        """How many jobs may begin at this time. The number never falls as time goes on."""
        return (self._capacity - self._used_at(time_ms)) // _JOB

    @property
    def refilled_ms(self) -> int:
        """The log time at which an empty bucket has a token again."""
        return self._time_ms - (self._capacity - self._used - _JOB) // self._per_ms

    def after_take(self, time_ms: int) -> tuple[RateCount, int]:
        """Return the count after a take at this time, and the seconds until the bucket is full again."""
        used = self._used_at(time_ms) + _JOB
        return RateCount(time_ms, used), used // (1000 * self._per_ms) + 1

    def _used_at(self, time_ms: int) -> int:
        return max(self._used - max(time_ms - self._time_ms, 0) * self._per_ms, 0)


class QueueLimits:
    """The limits of all queues, derived from their keys. A limited queue need not have jobs."""

    def __init__(self, find: Callable[[bytes], bytes | None]) -> None:
        self._find = find
        self.by_name: dict[bytes, Limits] = {}
        self.buckets: dict[bytes, TokenBucket] = {}
        """The buckets of the queues that have a rate."""
        self.reached_until: dict[bytes, int] = {}
        """The latest time at which each queue was, or will be, at its limit. This is only for status output and
        metrics: no operation's result may depend on it.
        """
        self._dormant: set[bytes] | None = set()
        """The queues whose limits were written before `enable` was called, and so are not enforced yet. None after
        `enable`.
        """
        self._throttled: dict[bytes, int] = {}
        """Maps each queue whose jobs wait for a token to the time at which it gets one."""
        self._refills: list[tuple[int, bytes]] = []
        """A heap of the items of `_throttled`. Stale items are dropped when they become due."""

    def __contains__(self, name: bytes) -> bool:
        return name in self.by_name

    def of(self, name: bytes) -> Limits | None:
        return self.by_name.get(name)

    def names(self) -> list[bytes]:
        return [*self.by_name]

    def enable(self) -> list[bytes]:
        """Enforce limits from now on. Returns the names of the queues whose limits were written earlier."""
        names, self._dormant = sorted(self._dormant or ()), None
        for name in names:
            self.update(name)
        return names

    def update(self, name: bytes) -> None:
        """Read a queue's limits and its count again, after one of the two keys has changed."""
        record = self._find(name + LIMITS)
        limits = None if record is None else decode_limits(value_of(record))
        self.buckets.pop(name, None)
        if limits is None:
            self.by_name.pop(name, None)
            self.reached_until.pop(name, None)
            if self._dormant is not None:
                self._dormant.discard(name)
        elif self._dormant is not None:
            self._dormant.add(name)
        else:
            self.by_name[name] = limits
            if limits.per_second is not None:
                self.buckets[name] = TokenBucket(limits.per_second, self._count_of(name))

    def _count_of(self, name: bytes) -> RateCount:
        record = self._find(name + RATE_COUNT)
        # A count that was copied from another cluster may have a time far in the future. Ignore a count without a TTL,
        # since it could block the queue for ever.
        count = decode_rate_count(value_of(record)) if record is not None and ttl_of(record) else None
        return _UNUSED if count is None else count

    def allowance(self, name: bytes, running: int, time_ms: int) -> int:
        """How many more jobs workers may take at this time, if they hold `running` jobs of the queue."""
        limits = self.by_name.get(name)
        slots = sys.maxsize if limits is None or limits.running is None else max(limits.running - running, 0)
        bucket = self.buckets.get(name)
        return slots if bucket is None else min(slots, bucket.tokens(time_ms))

    def note_if_reached(self, name: bytes, running: int, time_ms: int) -> None:
        """Update `reached_until` after a change of the queue."""
        bucket = self.buckets.get(name)
        if bucket is not None and not bucket.tokens(time_ms):
            self.reached_until[name] = bucket.refilled_ms
        elif not self.allowance(name, running, time_ms) or self.reached_until.get(name, 0) > time_ms:
            self.reached_until[name] = time_ms  # this moves the time back if the rate has been raised

    def throttle(self, name: bytes, until_ms: int) -> None:
        """Let `pop_refilled` return the queue from this time on."""
        if self._throttled.get(name) != until_ms:
            self._throttled[name] = until_ms
            heappush(self._refills, (until_ms, name))

    @property
    def next_refill_ms(self) -> int | None:
        """The earliest time at which `pop_refilled` may return a queue."""
        return self._refills[0][0] if self._refills else None

    def pop_refilled(self, time_ms: int) -> list[bytes]:
        """Remove and return the throttled queues that have a token again by this time."""
        names = []
        while self._refills and self._refills[0][0] <= time_ms:
            until_ms, name = heappop(self._refills)
            if self._throttled.get(name) == until_ms:
                del self._throttled[name]
                names.append(name)
        return names
