"""Tracks what a queue's keys do not record: when jobs became due, and which ones were retried or have expired.

This is soft state, for status output and metrics (services/observation/queue_health.py). No operation's result depends
on it. Snapshots do not contain it, so after a snapshot is loaded, a waiting job counts as due since it was put. Times
are log times in milliseconds.
"""

from collections import OrderedDict
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from raftkv.common.protocol.celery_jobs import all_attempts, is_control_queue
from raftkv.common.protocol.queue_keys import JOBS, split_key

EMPTIED_MS: Final = 3_600_000
EXPIRED_MS: Final = 900_000
"""How long an emptied queue (EMPTIED_MS) and expired jobs (EXPIRED_MS) are reported."""
LONG_LIVED_MS: Final = 60_000
"""A queue is long-lived once it has had jobs at two times that are this far apart. Only then do metrics name it: some
programs have a reply queue for each request, and Prometheus keeps every series that it has seen."""
_MAX_QUEUES: Final = 1000
_MAX_SHORT_LIVED: Final = 10_000
_MAX_PREFIXES: Final = 1000


@dataclass(slots=True)
class JobTimes:
    """The times and attempts of one queue's jobs. The dicts are keyed by job id, with the oldest item first."""

    running: dict[bytes, float | None] = field(default_factory=dict)
    """The ids of the jobs that workers hold. The server uses each value to cache the time at which the task's countdown
    ends."""
    freed: dict[bytes, int] = field(default_factory=dict)
    """For each waiting job that was delayed or taken before: when its delay or its last attempt ended."""
    retried: dict[bytes, int] = field(default_factory=dict)
    """The number of attempts of each job that has had more than one."""
    retried_by: dict[bytes, bytes] = field(default_factory=dict)
    """For each job in `retried`, the process that took it last."""
    last_retrier: bytes = b""
    """The process that last took a retried job. Celery moves a failing task to a new id just after taking it, so the
    new job inherits this process."""
    served_ms: int = 0
    """The last time at which a worker held a job, or the queue had no free job."""
    created_ms: int = 0
    """When the queue last changed from empty to having a job."""
    will_last: bool = False
    """Whether the queue counts as long-lived even before LONG_LIVED_MS have passed. The metrics set this."""

    def update(
        self, name: bytes, id: bytes, takes: int, was_delayed: bool | None, is_delayed: bool | None, time_ms: int
    ) -> None:
        """Record a change of one job.

        `takes` is how often the job has been taken, or negative if the job is gone. `was_delayed` and `is_delayed` are
        its values in `QueueIndex.held` before and after the change, or None if it has none.
        """
        if is_delayed is False:
            self.running.setdefault(id)
        elif was_delayed is False:
            del self.running[id]
            self.served_ms = time_ms
        if takes < 0 or is_delayed is not None:
            self.freed.pop(id, None)
        elif was_delayed is not None:
            self.freed[id] = time_ms
        self.retried.pop(id, None)
        attempts = all_attempts(name, id, takes) if takes >= 0 and id.find(b"+") > 0 else takes
        if attempts > 1:
            self.retried[id] = attempts
            if not takes:
                self.retried_by.setdefault(id, self.last_retrier)
        elif id in self.retried_by:
            del self.retried_by[id]


class RecentQueues:
    """Remembers the queues that were emptied or lost jobs to expiry. A queue's own index is removed with its last
    job."""

    def __init__(self) -> None:
        self._long_lived: OrderedDict[bytes, tuple[int, int]] = OrderedDict()
        """Name -> when the queue was first used, and when it was last emptied."""
        self._short_lived: OrderedDict[bytes, tuple[int, int]] = OrderedDict()
        """Like `_long_lived`, for the other queues. They are kept apart so that they can't displace the long-lived
        ones."""
        self.expired: OrderedDict[bytes, tuple[int, int]] = OrderedDict()
        """Name -> how many jobs have expired, and when the last one did. The count restarts after EXPIRED_MS without an
        expiry."""

    def note_emptied(self, name: bytes, times: JobTimes, time_ms: int) -> None:
        """Remember a queue whose last job is gone."""
        if is_control_queue(name):  # each `celery inspect` has its own queue, which would displace the others
            return
        known = self._long_lived.pop(name, None)
        first_ms, _ = known or self._short_lived.pop(name, (times.created_ms, 0))
        if known or times.will_last or time_ms >= first_ms + LONG_LIVED_MS:
            queues, limit = self._long_lived, _MAX_QUEUES
        else:
            queues, limit = self._short_lived, _MAX_SHORT_LIVED
        queues[name] = first_ms, time_ms
        if len(queues) > limit:
            queues.popitem(last=False)

    def long_lived_since(self, name: bytes, times: JobTimes | None, time_ms: int) -> int | None:
        """Return when a long-lived queue was first used, and None for other queues. `times` is None if the queue is
        empty."""
        if name in self._long_lived:
            return self._long_lived[name][0]
        if times is None:
            return None
        first_ms, _ = self._short_lived.get(name, (times.created_ms, 0))
        return first_ms if times.will_last or time_ms >= first_ms + LONG_LIVED_MS else None

    def note_expired(self, key: bytes, time_ms: int) -> None:
        name, part, _ = split_key(key)
        if part == JOBS and not is_control_queue(name):
            self.expired[name] = self.count_expired(name, time_ms) + 1, time_ms
            self.expired.move_to_end(name)
            if len(self.expired) > _MAX_QUEUES:
                self.expired.popitem(last=False)

    def count_expired(self, name: bytes, time_ms: int) -> int:
        count, last_ms = self.expired.get(name, (0, 0))
        return count if time_ms < last_ms + EXPIRED_MS else 0

    def emptied_lately(self, time_ms: int) -> list[bytes]:
        """Return the long-lived queues that were emptied recently. Some may have received new jobs since."""
        return [name for name, (_, at) in self._long_lived.items() if time_ms < at + EMPTIED_MS]


class PrefixTake(NamedTuple):
    """A take by a group that serves all queues under a prefix."""

    time_ms: int
    hold: bytes
    """The job's key in `.taken`."""
    lease: int


class ServedPrefixes:
    """Remembers the last take of each prefix group. A queue counts as served while such a group is active, even if it
    waits long for its turn.
    """

    def __init__(self) -> None:
        self._takes: OrderedDict[bytes, PrefixTake] = OrderedDict()
        self._lengths: set[int] = set()
        """The lengths of the prefixes."""

    def note_take(self, prefix: bytes, take: PrefixTake) -> None:
        is_new = self._takes.pop(prefix, None) is None
        self._takes[prefix] = take
        if is_new:
            if len(self._takes) > _MAX_PREFIXES:
                self._takes.popitem(last=False)
            self._lengths = {*map(len, self._takes)}

    def last_takes(self, name: bytes) -> list[PrefixTake]:
        """Return the last take of each prefix that covers this queue."""
        return [take for length in self._lengths if (take := self._takes.get(name[:length]))]
