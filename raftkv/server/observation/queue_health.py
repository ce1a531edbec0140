"""Tells whether the jobs of a queue are late, hung or returning. It needs the replica's lock, so it looks at a bounded
number of jobs."""

from __future__ import annotations

import time
from itertools import islice
from typing import Final

from raftkv.protocol.celery_jobs import eta_of
from raftkv.protocol.queue_keys import JOBS, TAKEN
from raftkv.state.machine import StateMachine
from raftkv.state.record import create_revision_of, lease_of
from raftkv.state.revision_times import age_ms
from raftkv.wire import raft_pb2 as wire

MAX_HOLDS: Final = 100
_MAX_EXAMINED: Final = 2000


def health_of(machine: StateMachine, name: bytes, time_ms: int, holds: int) -> wire.QueueHealth:
    health = wire.QueueHealth(expired=machine.jobs.recent.count_expired(name, time_ms))
    if (queue := machine.jobs.queues.get(name)) is None:
        return health
    times = queue.times
    if times.running:
        health.holds.extend(_longest_holds(machine, name, time_ms, min(holds, MAX_HOLDS)))
    elif queue.free:
        health.unserved_ms = max(time_ms - times.served_ms, 0)
    revision = machine.jobs.oldest_never_held(name)
    since_put = age_ms(machine.revision_times, revision, time_ms) if revision else 0
    health.overdue_ms = max(since_put, time_ms - next(iter(times.freed.values()), time_ms))
    if times.retried:
        id = max(islice(reversed(times.retried), _MAX_EXAMINED), key=times.retried.__getitem__)
        health.retried, health.retried_by = len(times.retried), times.retried_by.get(id, b"")
        health.most_attempted, health.most_attempts = id, times.retried[id]
    return health


def _longest_holds(machine: StateMachine, name: bytes, time_ms: int, count: int) -> list[wire.Hold]:
    """A Celery worker takes a task long before its countdown ends. Only the time after that counts."""
    times, now = machine.jobs.queues[name].times, time.time()
    found: list[tuple[int, bytes, int]] = []
    missing = count
    may_be_due = ((id, eta) for id, eta in times.running.items() if eta is None or eta <= now)
    for number, (id, eta) in enumerate(islice(may_be_due, _MAX_EXAMINED), 1):
        if eta is None:
            eta = times.running[id] = eta_of(name, machine.get(name + JOBS + id) or b"", machine.get)
        if eta <= now and (taken := machine.find(name + TAKEN + id)):
            since_take = age_ms(machine.revision_times, create_revision_of(taken), time_ms)
            held_ms = min(since_take, int(1000 * (now - eta)))
            found.append((held_ms, id, lease_of(taken)))
            missing -= held_ms == since_take
        if not missing:  # all further jobs were taken later
            break
        if not number % 100:
            machine.pause()
    return [
        wire.Hold(name=id, process=machine.process_of(lease), held_ms=held_ms, attempts=times.retried.get(id, 1))
        for held_ms, id, lease in sorted(found, key=lambda each: -each[0])[:count]
    ]
