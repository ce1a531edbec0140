"""Finds the jobs of a queue that are overdue, blocked, held for a long time, or retried again and again.

These functions run under the replica's lock, so they examine a bounded number of jobs.
"""

import re
import sys
import time
from collections.abc import Callable
from heapq import nlargest
from itertools import islice
from typing import Final

from raftkv.common.protocol.celery_jobs import eta_of, task_of
from raftkv.common.protocol.queue_keys import JOBS, TAKEN
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.record import create_revision_of, lease_of
from raftkv.core.state.revision_times import age_ms
from raftkv.server.services.observation.hold_reports import describe_holder, report_of
from raftkv.server.services.observation.job_list import describe_job
from raftkv.wire import raft_pb2 as wire

MAX_HOLDS: Final = 100
"""The most holds that a response lists for one queue, or for all locks."""
_MAX_EXAMINED: Final = 2000
_AT_LIMIT_MS: Final = 60_000
"""A queue is reported as at its limit for this long after it last was, since even a busy queue drops below the limit
between two takes.
"""
_DJANGO_ID: Final = re.compile(rb"[0-9a-f]{32}")
_MAX_PATH_BYTES: Final = 255


def health_of(machine: StateMachine, name: bytes, time_ms: int, holds: int) -> wire.QueueHealth:
    """Describe the queue at the log time `time_ms`, and list at most `holds` of its longest holds."""
    health = wire.QueueHealth(expired=machine.jobs.recent.count_expired(name, time_ms))
    if (queue := machine.jobs.queues.get(name)) is None:
        return health
    times = queue.times
    due, in_countdown = _find_due_jobs(machine, name) if times.running else ({}, 0)
    health.reserved = in_countdown
    if due:
        _add_longest_holds(health, machine, name, due, time_ms, min(holds, MAX_HOLDS))
    # Jobs that wait for their ETA do not show that the queue is served: a worker keeps such jobs even after the worker
    # has stopped consuming the queue.
    is_paused = name in machine.jobs.paused
    if queue.free and not is_paused:
        below_limits_ms = _below_limits_ms(machine, name, time_ms)
        health.is_at_limit = below_limits_ms < _AT_LIMIT_MS
        if in_countdown == len(times.running):
            by_prefix_ms = _unserved_by_prefix_ms(machine, name, time_ms)
            health.unserved_ms = min(_unserved_ms(machine, name, time_ms), below_limits_ms, by_prefix_ms)
    _add_blockage(health, machine, name, time_ms)
    if not is_paused:
        revision = machine.jobs.oldest_never_held(name)
        since_put = age_ms(machine.revision_times, revision, time_ms) if revision else 0
        since_freed = time_ms - next(iter(times.freed.values()), time_ms)
        health.overdue_ms = max(since_put, since_freed, health.blockage.waited_ms)
    if times.retried:
        id = max(islice(reversed(times.retried), _MAX_EXAMINED), key=times.retried.__getitem__)
        health.retried = len(times.retried)
        health.retried_by = times.retried_by.get(id, b"")
        health.most_attempted = id
        health.most_attempts = times.retried[id]
    return health


def add_task_names(health: wire.QueueHealth, name: bytes, get: Callable[[bytes], bytes | None]) -> None:
    """Add the name and id of each Celery or Django task that `health` mentions. `get` returns a key's value."""
    for id, task in [(health.most_attempted, health.most_attempted_task), *((h.name, h.task) for h in health.holds)]:
        value = get(name + JOBS + id) if id else None
        if value and (found := task_of(name, value, get) or _django_task_of(name, id, value, get)):
            task.name, task.id = found


def _django_task_of(
    name: bytes, id: bytes, value: bytes, get: Callable[[bytes], bytes | None]
) -> tuple[str, str] | None:
    """Return the dotted path and the id of the task if the job comes from contrib/django; otherwise None. Such a job
    has the task's id, its value is the path, and the task has a record."""
    prefix, is_found, _ = name.partition(b"queues/")
    if not (is_found and len(value) <= _MAX_PATH_BYTES and _DJANGO_ID.fullmatch(id)):
        return None
    path = value.decode(errors="replace")
    is_path = "." in path and all(part.isidentifier() for part in path.split("."))
    return (path, id.decode()) if is_path and get(prefix + b"results/" + id) else None


def _find_due_jobs(machine: StateMachine, name: bytes) -> tuple[dict[bytes, int], int]:
    """Return the held jobs that may run now, each with the milliseconds since its ETA, and the number of those that
    still wait for their ETA. A Celery worker takes a task long before its countdown ends."""
    etas = machine.jobs.queues[name].times.running
    now = time.time()
    due: dict[bytes, int] = {}
    in_countdown = examined = 0
    for id, eta in etas.items():
        if eta is None or eta <= now:
            examined += 1
            if examined > _MAX_EXAMINED:
                break
            if not examined % 100:
                machine.pause()
        if eta is None:
            eta = etas[id] = eta_of(name, machine.get(name + JOBS + id) or b"", machine.get)
        if eta <= now:
            due[id] = int(1000 * (now - eta))
        else:
            in_countdown += 1
    return due, in_countdown


def _add_longest_holds(
    health: wire.QueueHealth, machine: StateMachine, name: bytes, due: dict[bytes, int], time_ms: int, count: int
) -> None:
    found: list[tuple[bool, int, bytes, bytes]] = []
    for id, due_ms in due.items():
        taken = machine.find(name + TAKEN + id) or b""
        held_ms = min(due_ms, age_ms(machine.revision_times, create_revision_of(taken), time_ms))
        if (report := report_of(machine, taken)) is None:
            found.append((False, held_ms, id, taken))
        elif report.state == wire.HoldReport.RESERVED:
            health.reserved += 1
        else:
            found.append((report.state == wire.HoldReport.PREFETCHED, min(held_ms, report.current_age_ms), id, taken))
    attempts = machine.jobs.queues[name].times.retried
    # A hung task and the prefetched tasks behind it have the same age, apart from the delays of their reports. So count
    # prefetched tasks as a second younger, to list the hung one first.
    for _, held_ms, id, taken in nlargest(count, found, key=lambda each: each[1] - 1000 * each[0]):
        hold = describe_holder(machine, id, taken)
        hold.held_ms = held_ms
        hold.attempts = attempts.get(id, 1)
        health.holds.append(hold)


def _add_blockage(health: wire.QueueHealth, machine: StateMachine, name: bytes, time_ms: int) -> None:
    """Describe the ordering key of the job that has waited longest behind another, if there is such a job."""
    queue = machine.jobs.queues[name]
    if queue.order is None or (blocked := machine.jobs.longest_blocked(name)) is None:
        return
    id, revision = blocked
    freed_ms = queue.times.freed.get(id)
    waited_ms = age_ms(machine.revision_times, revision, time_ms) if freed_ms is None else max(time_ms - freed_ms, 0)
    first_id, followers = queue.order.first_and_followers(id)
    first = describe_job(machine, name, first_id, time_ms)
    health.blockage.CopyFrom(wire.Blockage(first=first, followers=followers, waited_ms=waited_ms))


def _below_limits_ms(machine: StateMachine, name: bytes, time_ms: int) -> int:
    """Return how long a queue with free jobs has been below its limits, or `sys.maxsize` if it has never
    reached them."""
    if not machine.jobs.takeable(name, time_ms):
        return 0
    until_ms = machine.jobs.limits.reached_until.get(name)
    return sys.maxsize if until_ms is None else max(time_ms - until_ms, 0)


def _unserved_by_prefix_ms(machine: StateMachine, name: bytes, time_ms: int) -> int:
    """Return the time since a prefix group that covers this queue last took a job from any queue. Returns 0 if the
    group still holds that job, and `sys.maxsize` if there is no such group.
    """
    takes = machine.jobs.served_prefixes.last_takes(name)
    if any((hold := machine.find(take.hold)) and lease_of(hold) == take.lease for take in takes):
        return 0
    return min((max(time_ms - take.time_ms, 0) for take in takes), default=sys.maxsize)


def _unserved_ms(machine: StateMachine, name: bytes, time_ms: int) -> int:
    """Return for how long jobs have waited while no worker has taken or finished one."""
    times = machine.jobs.queues[name].times
    unserved_ms = max(time_ms - times.served_ms, 0)
    if times.running and (latest := machine.find(name + TAKEN + next(reversed(times.running)))):
        return min(unserved_ms, age_ms(machine.revision_times, create_revision_of(latest), time_ms))
    return unserved_ms
