"""The metrics of work queues. Only the leader has them, since only it knows the present log time."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

from raftkv.api.http.exposition import Metric, gauge, labels
from raftkv.server.queues import count_jobs
from raftkv.server.server import Server
from raftkv.state.machine import StateMachine
from raftkv.wire import raft_pb2 as wire

MAX_LABELS: Final = 50
_STATES: Final = ("waiting", "running", "delayed", "failed")
_QUEUES_PER_STEP: Final = 500


def read_queues(server: Server) -> Iterator[wire.QueuesResponse.Queue]:
    """Waits for the replica's lock, in steps between which other work goes on."""

    def count(some: list[bytes], machine: StateMachine) -> list[wire.QueuesResponse.Queue]:
        time_ms = server.host.status().log_time_ms
        return [count_jobs(machine, name, time_ms) for name in some if name in machine.jobs.queues]

    names = [*server.host.state.jobs.queues] if server.host.status().serving else []
    for start in range(0, len(names), _QUEUES_PER_STEP):
        yield from server.read_locally(partial(count, names[start : start + _QUEUES_PER_STEP])) or ()


def of_queues(queues: Sequence[wire.QueuesResponse.Queue], named: int) -> list[Metric]:
    """The `named` queues with the most jobs get labels. All others count as one, so that alerts miss none of them."""
    jobs, ages = Counter[tuple[str, str]](), dict[str, float]()
    for rank, queue in enumerate(sorted(queues, key=lambda each: -sum(getattr(each, state) for state in _STATES))):
        name = queue.name.decode(errors="backslashreplace") if rank < named else "(others)"
        jobs.update({(name, state): getattr(queue, state) for state in _STATES})
        ages[name] = max(ages.get(name, 0), queue.oldest_age_ms / 1000)
    return [
        gauge(
            "raftkv_queue_jobs",
            {labels(queue=name, state=state): count for (name, state), count in jobs.items()},
            "On the leader, the jobs of each queue that has any.",
        ),
        gauge(
            "raftkv_queue_oldest_age_seconds",
            {labels(queue=name): age for name, age in ages.items()},
            "On the leader, how long ago the oldest waiting job of each queue was put.",
        ),
    ]
