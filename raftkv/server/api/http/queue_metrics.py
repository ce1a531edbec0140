"""The metrics of work queues and locks. Only the leader reports them, since only it knows the present log time."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from heapq import heappop, heappush
from itertools import batched
from typing import Final, NamedTuple

from raftkv.common.protocol.lock_keys import bounds
from raftkv.core.state.auth.rights import ALL_KEYS, KeyRange
from raftkv.core.state.coordination.job_outcomes import Outcomes
from raftkv.core.state.machine import StateMachine
from raftkv.server.api.http.exposition import Metric, labels, metric
from raftkv.server.services.coordination.queues import count_jobs, known_queues
from raftkv.server.services.observation.holders import longest_hold_ms
from raftkv.server.services.server import Server
from raftkv.wire import raft_pb2 as wire

MAX_LABELS: Final = 50
BACKLOG_JOBS: Final = 100
"""A queue with this many jobs gets a label of its own at once, since an autoscaler may have to start its workers."""
_STATES: Final = ("waiting", "running", "delayed", "failed")
OTHERS: Final = "(others)"
_QUEUES_PER_STEP: Final = 200

type ReadOutcomes = Callable[[list[bytes]], tuple[dict[bytes, Outcomes], Outcomes] | None]
"""Like `JobOutcomes.report`. It returns None if the counts can't be read."""


class QueueReading(NamedTuple):
    """The figures of one queue."""

    queue: wire.QueuesResponse.Queue
    since_ms: int | None = None
    """The log time of the queue's first use; None unless the queue is long-lived."""


def read_queues(server: Server) -> Iterator[QueueReading]:
    """Read the queues at the leader. Takes the replica's lock for a few queues at a time, so that other work can run in
    between.
    """

    def count(some: Iterable[bytes], machine: StateMachine) -> list[QueueReading]:
        time_ms = server.host.status().log_time_ms
        return [_read_queue(machine, name, time_ms) for name in some]

    def list_names(machine: StateMachine) -> list[bytes]:
        return known_queues(machine, machine.jobs.recent.emptied_lately(server.host.status().log_time_ms))

    if not server.host.status().serving or (names := server.read_locally(list_names)) is None:
        return
    yield QueueReading(wire.QueuesResponse.Queue())  # so "(others)" reports 0 between two short-lived queues
    for some in batched(names, _QUEUES_PER_STEP):
        yield from server.read_locally(partial(count, some)) or ()


def _read_queue(machine: StateMachine, name: bytes, time_ms: int) -> QueueReading:
    index = machine.jobs.queues.get(name)
    if index is not None and (index.delayed or index.failed or index.jobs >= BACKLOG_JOBS):
        index.times.will_last = True
    since_ms = machine.jobs.recent.long_lived_since(name, index.times if index else None, time_ms)
    if since_ms is None and (name in machine.jobs.paused or name in machine.jobs.limits):
        since_ms = time_ms
    return QueueReading(count_jobs(machine, name, time_ms, holds=1), since_ms)


def read_outcomes(server: Server, named: int, names: list[bytes]) -> tuple[dict[bytes, Outcomes], Outcomes] | None:
    """Return the counts of these queues, and that of all others. Waits for the replica's lock. `named` is as in
    `of_queues`: if it is 0, this only reads the totals, so that a scrape without queue labels does not disturb the
    counts of one with labels.
    """

    def read(machine: StateMachine) -> tuple[dict[bytes, Outcomes], Outcomes]:
        outcomes = machine.activity.job_outcomes
        return outcomes.report(names) if named else ({}, outcomes.total)

    return server.read_locally(read)


@dataclass(slots=True)
class _Figures:
    """The values of one label, which may stand for many queues."""

    key_ranges: list[KeyRange] = field(default_factory=list)
    """The keys of these queues."""
    names: list[bytes] = field(default_factory=list)
    """The queues that are named by this label."""
    jobs: dict[str, int] = field(default_factory=lambda: dict.fromkeys(_STATES, 0))
    ready: int = 0
    overdue_ms: int = 0
    held_ms: int = 0
    attempts: int = 0
    paused: int = 0
    at_limit: int = 0
    running_limit: int = 0
    rate_limit: float = 0

    def add_named(self, queue: wire.QueuesResponse.Queue) -> None:
        self._add(queue)
        self.names.append(queue.name)
        self.key_ranges.append(bounds(queue.name))
        self.overdue_ms = max(self.overdue_ms, queue.health.overdue_ms)
        self.running_limit += queue.running_limit
        self.rate_limit += queue.rate_limit

    def add_unnamed(self, queue: wire.QueuesResponse.Queue) -> None:
        self._add(queue)
        if not queue.health.is_at_limit:  # an alert could not tell this queue from one that lacks workers
            self.overdue_ms = max(self.overdue_ms, queue.health.overdue_ms)

    def _add(self, queue: wire.QueuesResponse.Queue) -> None:
        for state in _STATES:
            self.jobs[state] += getattr(queue, state)
        self.ready += queue.ready
        self.paused += queue.is_paused
        health = queue.health
        self.at_limit += health.is_at_limit
        self.held_ms = max(self.held_ms, health.holds[0].held_ms if health.holds else 0)
        self.attempts = max(self.attempts, health.most_attempts)


def _figures_by_label(readings: Iterable[QueueReading], named: int) -> dict[str, _Figures]:
    """Return the figures of each label. Only the `named` best candidates for a label are kept in memory, and the other
    queues are added up as they arrive."""
    figures = defaultdict[str, _Figures](_Figures)
    candidates: list[tuple[int, int, int, wire.QueuesResponse.Queue]] = []
    for position, (queue, since_ms) in enumerate(readings):
        if since_ms is None:
            figures[OTHERS].add_unnamed(queue)
            continue
        # A single job may be a reply that nobody has fetched, so it does not displace an older queue that is empty.
        jobs = max(queue.waiting + queue.running + queue.delayed + queue.failed, 1)
        heappush(candidates, (jobs, -since_ms, -position, queue))
        if len(candidates) > named:
            figures[OTHERS].add_unnamed(heappop(candidates)[-1])
    for *_, queue in sorted(candidates, reverse=True):
        figures[queue.name.decode(errors="backslashreplace")].add_named(queue)
    if OTHERS in figures:
        figures[OTHERS].key_ranges = [ALL_KEYS]
    return figures


def _outcomes_by_label(figures: dict[str, _Figures], read: ReadOutcomes) -> dict[str, Outcomes]:
    """Return the finished and failed jobs for each label. The keys of the result are formatted by `labels`."""
    names = [name for label, each in figures.items() if label != OTHERS for name in each.names]
    if not figures or (report := read(names)) is None:
        return {}
    by_name, others = report
    outcomes = {}
    for label, each in figures.items():
        counts = [others] if label == OTHERS else [by_name[name] for name in each.names]
        finished = sum(count.finished for count in counts)
        outcomes[labels(queue=label)] = Outcomes(finished, sum(count.failed for count in counts))
    return outcomes


def of_queues(readings: Iterable[QueueReading], named: int, read: ReadOutcomes) -> list[Metric]:
    """Return the metrics of the queues. The `named` long-lived queues with the most jobs get labels of their own. All
    other queues share one label, so that alerts miss no queue."""
    figures = _figures_by_label(readings, named)
    key_ranges = {labels(queue=name): each.key_ranges for name, each in figures.items()}
    key_ranges |= {
        labels(queue=name, state=state): each.key_ranges for name, each in figures.items() for state in _STATES
    }

    def by_queue(metric_name: str, figure: Callable[[_Figures], float]) -> Metric:
        return metric(metric_name, {labels(queue=name): figure(each) for name, each in figures.items()}, key_ranges)

    def where_set(metric_name: str, figure: Callable[[_Figures], float]) -> Metric:
        series = {labels(queue=name): value for name, each in figures.items() if (value := figure(each))}
        return metric(metric_name, series, key_ranges)

    outcomes = _outcomes_by_label(figures, read)
    jobs = {labels(queue=name, state=state): each.jobs[state] for name, each in figures.items() for state in _STATES}
    return [
        metric("raftkv_queue_jobs", jobs, key_ranges),
        by_queue("raftkv_queue_ready_jobs", lambda each: each.ready),
        metric("raftkv_queue_finished_jobs_total", {key: each.finished for key, each in outcomes.items()}, key_ranges),
        metric("raftkv_queue_failed_jobs_total", {key: each.failed for key, each in outcomes.items()}, key_ranges),
        by_queue("raftkv_queue_oldest_age_seconds", lambda each: each.overdue_ms / 1000),
        by_queue("raftkv_queue_longest_hold_seconds", lambda each: each.held_ms / 1000),
        by_queue("raftkv_queue_most_attempts", lambda each: each.attempts),
        by_queue("raftkv_queue_paused", lambda each: each.paused),
        where_set("raftkv_queue_running_limit", lambda each: each.running_limit),
        where_set("raftkv_queue_rate_limit", lambda each: each.rate_limit),
        by_queue("raftkv_queue_at_limit", lambda each: each.at_limit),
    ]


def read_locks(server: Server) -> float | None:
    """The longest hold of a lock that alerts should see, in seconds. Waits for the replica's lock."""

    def read(machine: StateMachine) -> float:
        return longest_hold_ms(machine, server.host.status().log_time_ms) / 1000

    return server.read_locally(read) if server.host.status().serving else None


def of_locks(longest_s: float | None) -> Metric:
    return metric("raftkv_lock_longest_hold_seconds", {} if longest_s is None else longest_s)
