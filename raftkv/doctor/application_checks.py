"""Checks the applications: their queues and locks. Findings are notices, since a long task is legitimate."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from raftkv.client.errors import Error
from raftkv.doctor.applications import longest_locks, read_queues, show_age, show_hold, show_process
from raftkv.doctor.report import Finding, first_few
from raftkv.doctor.view import ExaminedCluster
from raftkv.protocol.celery_jobs import is_control_queue
from raftkv.protocol.key_ranges import quoted
from raftkv.protocol.lock_keys import name_of
from raftkv.wire import raft_pb2 as wire

_LONG_MS: Final = 60_000
_MANY_ATTEMPTS: Final = 5
_IF_HUNG: Final = "If that is unusual, look at this process, and restart it if it hangs"

_Queues = Sequence[wire.QueuesResponse.Queue]


def check_applications(view: ExaminedCluster) -> Iterator[Finding]:
    if view.client is not None and view.leader is not None and view.leader.reply.HasField("load"):
        with suppress(Error):  # other checks report a cluster that does not serve
            queues = [queue for queue in read_queues(view.client) if not is_control_queue(queue.name)]
            for check in _without_worker, _expired, _returning, _held_jobs:
                yield from first_few(check(queues))
            yield from first_few(_held_locks(longest_locks(view.client)))


def _without_worker(queues: _Queues) -> Iterator[Finding]:
    for queue in sorted(queues, key=lambda each: -each.waiting):
        if queue.waiting and queue.health.unserved_ms >= _LONG_MS:
            yield Finding.of(
                "no_worker",
                f"no worker has taken a job of the queue {quoted(queue.name)} for "
                f"{show_age(queue.health.unserved_ms / 1000)}, with {queue.waiting} waiting",
                "Start a worker for this queue, or correct the queue's name where the jobs are put.",
            )


def _expired(queues: _Queues) -> Iterator[Finding]:
    for queue in sorted(queues, key=lambda each: -each.health.expired):
        if queue.health.expired:
            yield Finding.of(
                "jobs_expired",
                f"{queue.health.expired} of the jobs in the queue {quoted(queue.name)} expired before a worker came",
                "Start more workers for this queue, or let its jobs expire later.",
            )


def _returning(queues: _Queues) -> Iterator[Finding]:
    for queue in sorted(queues, key=lambda each: -each.health.most_attempts):
        if (health := queue.health).most_attempts >= _MANY_ATTEMPTS:
            worker = f"; the last retry was by {show_process(health.retried_by)}" if health.retried_by else ""
            yield Finding.of(
                "job_returns",
                f"the job {quoted(health.most_attempted)} keeps returning to the queue {quoted(queue.name)}, and has "
                f"had {health.most_attempts} attempts{worker}",
                "The worker's log should say why it fails. With max_attempts, such a job is set aside.",
            )


def _held_jobs(queues: _Queues) -> Iterator[Finding]:
    holds = [(hold, queue) for queue in queues for hold in queue.health.holds if hold.held_ms >= _LONG_MS]
    for hold, queue in sorted(holds, key=lambda each: -each[0].held_ms):
        yield Finding.of(
            "long_hold",
            f"the job {quoted(hold.name)} of the queue {quoted(queue.name)} {_held(hold, queue.waiting)}",
            f"{_IF_HUNG}: another worker then gets the job. QUEUES with the queue's name lists further holders.",
        )


def _held_locks(holds: Sequence[wire.Hold]) -> Iterator[Finding]:
    for hold in sorted(holds, key=lambda each: not each.waiting):
        if hold.held_ms >= _LONG_MS:
            problem = f"the lock {quoted(name_of(hold.name))} {_held(hold, hold.waiting)}"
            yield Finding.of("long_hold", problem, f"{_IF_HUNG}: that frees the lock.")


def _held(hold: wire.Hold, waiting: int) -> str:
    held = show_hold(show_process(hold.process, hold.program), hold.held_ms / 1000, hold.is_at_least)
    return f"has been {held}, with {waiting} waiting"
