"""The metrics of work queues and locks. Only the leader has them, since only it knows the present log time."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

from raftkv.api.http.exposition import Metric, labels, metric
from raftkv.server.observation.holders import count_waiting, describe_lock, held_locks
from raftkv.server.queues import count_jobs
from raftkv.server.server import Server
from raftkv.state.machine import StateMachine
from raftkv.wire import raft_pb2 as wire

MAX_LABELS: Final = 50
BACKLOG_JOBS: Final = 100
"""A queue with this many jobs is named at once, since an autoscaler may have to start its workers."""
_STATES: Final = ("waiting", "running", "delayed", "failed")
_QUEUES_PER_STEP: Final = 200


class QueueReading(NamedTuple):
    """The figures of one queue."""

    queue: wire.QueuesResponse.Queue
    since_ms: int | None = None
    """The log time of its first use; None unless it is long-lived."""


def read_queues(server: Server) -> Iterator[QueueReading]:
    """Read the queues at the leader. Waits for the replica's lock, in steps between which other work goes on."""

    def count(some: list[bytes], machine: StateMachine) -> list[QueueReading]:
        time_ms = server.host.status().log_time_ms
        return [_read_queue(machine, name, time_ms) for name in some]

    def list_names(machine: StateMachine) -> list[bytes]:
        jobs, time_ms = machine.jobs, server.host.status().log_time_ms
        return [*jobs.queues, *[name for name in jobs.recent.emptied_lately(time_ms) if name not in jobs.queues]]

    if not server.host.status().serving or (names := server.read_locally(list_names)) is None:
        return
    yield QueueReading(wire.QueuesResponse.Queue())  # so "(others)" reports 0 between two short-lived queues
    for start in range(0, len(names), _QUEUES_PER_STEP):
        yield from server.read_locally(partial(count, names[start : start + _QUEUES_PER_STEP])) or ()


def _read_queue(machine: StateMachine, name: bytes, time_ms: int) -> QueueReading:
    index = machine.jobs.queues.get(name)
    if index is not None and (index.delayed or index.failed or index.jobs >= BACKLOG_JOBS):
        index.times.will_last = True
    since_ms = machine.jobs.recent.long_lived_since(name, index.times if index else None, time_ms)
    return QueueReading(count_jobs(machine, name, time_ms, holds=1), since_ms)


def _precedence(reading: QueueReading) -> tuple[bool, int, int]:
    """A single job may be a reply that nobody has fetched, so it does not displace an older queue that is empty."""
    jobs = sum(getattr(reading.queue, state) for state in _STATES)
    return reading.since_ms is None, -max(jobs, 1), reading.since_ms or 0


def of_queues(readings: Sequence[QueueReading], named: int) -> list[Metric]:
    """Label the `named` long-lived queues with the most jobs. All others count as one, so that alerts miss none."""
    jobs, groups = Counter[tuple[str, str]](), dict[str, list[wire.QueueHealth]]()
    for rank, (queue, since_ms) in enumerate(sorted(readings, key=_precedence)):
        name = queue.name.decode(errors="backslashreplace") if rank < named and since_ms is not None else "(others)"
        jobs.update({(name, state): getattr(queue, state) for state in _STATES})
        groups.setdefault(name, []).append(queue.health)

    def highest(figure: Callable[[wire.QueueHealth], float]) -> dict[str, float]:
        return {labels(queue=name): max(map(figure, group)) for name, group in groups.items()}

    return [
        metric("raftkv_queue_jobs", {labels(queue=name, state=state): count for (name, state), count in jobs.items()}),
        metric("raftkv_queue_oldest_age_seconds", highest(lambda health: health.overdue_ms / 1000)),
        metric(
            "raftkv_queue_longest_hold_seconds",
            highest(lambda health: health.holds[0].held_ms / 1000 if health.holds else 0),
        ),
        metric("raftkv_queue_most_attempts", highest(lambda health: health.most_attempts)),
    ]


def read_locks(server: Server) -> float | None:
    """The longest hold of a lock for which a client waits, in seconds. Waits for the replica's lock."""

    def read(machine: StateMachine) -> float:
        key = next((key for key in held_locks(machine) if count_waiting(machine, key)), None)
        return describe_lock(machine, key, server.host.status().log_time_ms).held_ms / 1000 if key else 0

    return server.read_locally(read) if server.host.status().serving else None


def of_locks(longest_s: float | None) -> Metric:
    return metric("raftkv_lock_longest_hold_seconds", {} if longest_s is None else longest_s)
