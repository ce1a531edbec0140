"""Keeps a worker from beginning a task that it no longer holds, and tells the channel when a task begins and ends.

A task waits in the worker for its countdown, for a rate limit, or for a free place in the pool. Meanwhile the worker
may be suspended or partitioned from the cluster, so that another worker gets the task, or the queue may be paused.
Celery has no hook for dropping a task silently, so this module subclasses the request, and checks at the last moment
that the pool allows.
"""

import sys
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any

from celery.exceptions import TaskRevokedError
from celery.worker import state

from raftkv.contrib.celery.activity import TaskActivity
from raftkv.contrib.celery.transport import Channel
from raftkv.contrib.common import LOG


def guard(sender: Any, request: Any, **_: object) -> None:
    """The handler of the signal `task_received`."""
    if isinstance(request.message.channel, Channel):
        request.__class__ = _guarded(request.__class__)
        request.raftkv_consumer = sender
        activity = request.raftkv_activity = TaskActivity(sender.task_buckets.get(request.name))
        request.message.channel.note_waiting(request.message.delivery_tag, partial(activity.report, request))


@lru_cache(4096)
def _guarded(base: Any) -> type:
    class Request(base):
        raftkv_note_end: Callable[[], None] | None = None
        """A function that removes the task's job. Set while a task runs that Celery acknowledged at its start."""

        def execute_using_pool(self, pool: Any, **options: Any) -> Any:
            if _drop_if_lost(self):
                return None
            job = super().execute_using_pool(pool, **options)
            if job is not None and _is_prefork(pool) and self.raftkv_consumer.hub:
                job._accepted = _AcceptedIfLost(job, self)
            return job

        def on_accepted(self, *arguments: Any, **options: Any) -> None:
            """Drop the task if it is lost, or else record its start. A pool of threads or greenlets calls this before
            it runs the task. prefork calls it only when the task has begun, which is too late to drop it."""
            pool = self.raftkv_consumer.pool
            if not _is_prefork(pool) and _drop_if_lost(self):
                raise sys.modules["greenlet"].GreenletExit if pool.is_green else TaskRevokedError(self.id)
            self.message.channel.note_begun(self.message.delivery_tag)
            self.raftkv_activity.note_start()
            if not self.task.acks_late:
                self.raftkv_note_end = self.message.channel.acknowledge_early(self.message.delivery_tag)
            super().on_accepted(*arguments, **options)

        def on_success(self, failed__retval__runtime: Any, **options: Any) -> Any:
            # Pools other than prefork report SystemExit as a bare exception. Celery would fail on that without ending
            # the task.
            if self.raftkv_note_end and not isinstance(failed__retval__runtime, tuple):
                return self.on_failure(failed__retval__runtime)
            outcome = super().on_success(failed__retval__runtime, **options)
            has_failed, _, runtime = failed__retval__runtime
            if not has_failed:  # else Celery has called `on_failure`
                _note_end(self, has_result=runtime is not None)  # a killed greenlet has no runtime
            return outcome

        def on_timeout(self, soft: bool, timeout: float) -> None:
            super().on_timeout(soft, timeout)
            if not soft:
                _note_end(self, has_result=False)

        def _announce_revoked(self, *arguments: Any, **options: Any) -> None:
            super()._announce_revoked(*arguments, **options)
            _note_end(self, has_result=True)

        def on_failure(self, *arguments: Any, **options: Any) -> Any:
            """Record that the task has begun, so that the attempt counts. A process of the pool may die before it
            reports the task's start, for example while it unpickles the task."""
            self.message.channel.note_begun(self.message.delivery_tag)
            outcome = super().on_failure(*arguments, **options)
            # If a cold shutdown has cancelled the task, its job is set aside when the worker exits.
            if not self._already_cancelled:
                _note_end(self, has_result=options.get("return_ok", False))
            return outcome

        def _success_was_stored(self) -> Any:
            """Return False for a part of a chord, so that it runs again. Celery 5.7 acknowledges a task whose process
            has died if its result was stored. But the process may have died before it sent the chord's body."""
            runs_again = self.chord and self.task.acks_late and self.task.reject_on_worker_lost
            return not runs_again and super()._success_was_stored()

    return Request


def _note_end(request: Any, has_result: bool) -> None:
    """Remove the job of a task that was acknowledged early. Call this after Celery has stored the task's last state, so
    that a worker that dies in between loses nothing.

    During a cold shutdown, Celery stores no state for a task that has no result of its own. Its job then stays held,
    and is set aside when the worker exits.
    """
    if (note_end := request.raftkv_note_end) is not None and (has_result or not state.should_terminate):
        request.raftkv_note_end = None
        note_end()


def _is_prefork(pool: Any) -> bool:
    return bool(pool.uses_semaphore)


def _drop_if_lost(request: Any) -> bool:
    if request.message.channel.confirm(request.message.delivery_tag):
        return False
    LOG.info("raftkv: task %s stays in its queue: it is paused, or this worker's lease or right has ended", request.id)
    state.task_ready(request)
    if _is_prefork((consumer := request.raftkv_consumer).pool) and consumer.hub:
        consumer.call_soon(consumer.controller.semaphore.release)
    return True


class _AcceptedIfLost:
    """Stands in for the flag `_accepted` of a task in the prefork pool, and becomes true if the task is lost.

    Once prefork has replaced a process, tasks also wait inside the pool. The pool sends each to the next free process
    unless its flag `_accepted` is true.
    """

    def __init__(self, job: Any, request: Any) -> None:
        self._job = job
        self._request = request

    def __bool__(self) -> bool:
        if self._job._scheduled_for is not None or not _drop_if_lost(self._request):
            return False
        self._job._accepted = True
        self._job.discard()
        return True
