"""Counts the finished and the failed jobs of each queue, for metrics. The counts are not part of the replicated state.

A job can be acknowledged by several operations, and by any transaction. So the counts are derived from the keys that an
operation changes: a job is finished if it is deleted while a worker holds it, and does not move to another key.
"""

from collections import OrderedDict
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, NamedTuple

from raftkv.common.protocol.celery_jobs import all_attempts
from raftkv.common.protocol.queue_keys import FAILED, JOBS, TAKEN

MAX_UNNAMED: Final = 10_000
"""The most queues for which counts are kept besides those that the last `report` listed."""

type Change = tuple[bytes, bytes, bytes, bool, bool]
"""The three parts of a key (`split_key`), whether the change created the key (True) or deleted it, and whether a worker
held the job with this id until then.
"""


class Outcomes(NamedTuple):
    finished: int = 0
    failed: int = 0


@dataclass(slots=True)
class _Count:
    finished: int = 0
    failed: int = 0
    interval: int = 0
    """The number of reports before the last change of this count."""
    finished_earlier: int = 0
    failed_earlier: int = 0
    """The two counts at the beginning of that interval."""


class JobOutcomes:
    """The counts of all queues. Only the thread that holds the replica's lock may use this."""

    def __init__(self) -> None:
        self.changes: list[Change] = []
        """What the current operation has changed. `JobIndex` appends to this, and `settle` empties it."""
        self._finished = 0
        self._failed = 0
        self._named: dict[bytes, _Count] = {}
        """The queues of the last report. Queues that come and go can't displace them."""
        self._unnamed: OrderedDict[bytes, _Count] = OrderedDict()
        """The other queues, with the least recently used first."""
        self._reports = 0
        self._finished_under_names = 0
        self._failed_under_names = 0

    @property
    def total(self) -> Outcomes:
        return Outcomes(self._finished, self._failed)

    def settle(self) -> None:
        """Count the jobs that the last operation has finished or set aside. `changes` must not be empty."""
        if len(self.changes) > 1:
            self._settle_several()
            return
        name, part, _, is_created, was_held = self.changes.pop()  # the fast path, for a plain acknowledgement
        if was_held and part == JOBS and not is_created:
            self._add(name, 1, 0)

    def _settle_several(self) -> None:
        changes, self.changes = self.changes, []
        released: set[tuple[bytes, bytes]] = set()
        finished: dict[bytes, int] = {}  # has an item for each queue from which a job was deleted
        moved: dict[bytes, int] = {}
        failed: dict[bytes, int] = {}
        for name, part, id, is_created, was_held in changes:
            if part == TAKEN:
                released.add((name, id))
            elif part == FAILED:
                failed[name] = failed.get(name, 0) + 1
            elif not is_created:
                finished[name] = finished.get(name, 0) + (was_held or (name, id) in released)
            elif all_attempts(name, id, 0):  # a Celery worker has moved its task to the end of the queue
                moved[name] = moved.get(name, 0) + 1
        for name, count in finished.items():
            set_aside = failed.get(name, 0)
            count -= set_aside + moved.get(name, 0)
            if count > 0 or set_aside:
                self._add(name, max(count, 0), set_aside)

    def _add(self, name: bytes, finished: int, failed: int) -> None:
        if name in self._named:
            count = self._named[name]
        elif name in self._unnamed:
            count = self._unnamed[name]
            self._unnamed.move_to_end(name)
        else:
            count = _Count()
            self._keep_unnamed(name, count)
        if count.interval != self._reports:
            count.interval = self._reports
            count.finished_earlier = count.finished
            count.failed_earlier = count.failed
        count.finished += finished
        count.failed += failed
        self._finished += finished
        self._failed += failed

    def _keep_unnamed(self, name: bytes, count: _Count) -> None:
        self._unnamed[name] = count
        if len(self._unnamed) > MAX_UNNAMED:
            self._unnamed.popitem(last=False)

    def report(self, names: Iterable[bytes]) -> tuple[dict[bytes, Outcomes], Outcomes]:
        """Return the counts of these queues, and the count of all others.

        A job counts towards the others if the first report after its end does not list its queue. So that count neither
        falls when a queue enters `names`, nor jumps when one leaves it. Prometheus would interpret either change as new
        jobs.
        """
        previous, self._named = self._named, {}
        for name in names:
            count = previous.pop(name) if name in previous else self._unnamed.pop(name, _Count())
            self._named[name] = count
            if count.interval == self._reports:
                self._finished_under_names += count.finished - count.finished_earlier
                self._failed_under_names += count.failed - count.failed_earlier
        for name, count in previous.items():
            self._keep_unnamed(name, count)
        self._reports += 1
        others = Outcomes(self._finished - self._finished_under_names, self._failed - self._failed_under_names)
        return {name: Outcomes(count.finished, count.failed) for name, count in self._named.items()}, others
