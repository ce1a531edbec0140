"""A backend for Django's tasks.

A task is a record in JSON at `django/tasks/results/<id>`, and a job with the same id in `django/tasks/queues/<name>`.
One transaction creates both. A worker stores the result before it acknowledges the job, so the next worker finds out
whether the task has finished. The record expires only after that.
"""

from __future__ import annotations

import json
import math
import time
from contextlib import suppress
from datetime import datetime
from threading import Event
from traceback import format_exception
from typing import Any, Final
from uuid import uuid4

import django
from django.db import close_old_connections, connections
from django.utils import timezone
from django.utils.module_loading import import_string

from raftkv import Client, Error, Job, Put, Queue
from raftkv.contrib.common import LOG, PAUSE_S, fitting, is_outage, outlast, shared_client

if django.VERSION >= (6,):
    from django.tasks import base, exceptions, signals, task_backends
    from django.tasks.backends.base import BaseTaskBackend
    from django.utils.json import normalize_json
else:
    from django_tasks import base, exceptions, signals, task_backends
    from django_tasks.backends.base import BaseTaskBackend
    from django_tasks.utils import normalize_json

__all__ = ["TaskBackend", "task_backends"]

Record = dict[str, Any]
_TIMES: Final = ("enqueued_at", "started_at", "last_attempted_at", "finished_at")
_LONGEST_DELAY_S: Final = 3600
"""A queue's delay does not run while the cluster is down. So a worker checks `run_after` this often."""


class TaskBackend(BaseTaskBackend):
    supports_defer = supports_async_task = supports_get_result = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        """`OPTIONS` other than those below are arguments of `Client`."""
        super().__init__(alias, params)
        location, options = params.get("LOCATION", ""), dict(self.options)
        self._location = (location if isinstance(location, str) else ",".join(location)) or None
        self._prefix = options.pop("key_prefix", "django/tasks/")
        self._ttl = options.pop("ttl", 10)
        self._result_ttl = options.pop("result_ttl", 24 * 3600)
        self._max_attempts = options.pop("max_attempts", 5)
        self._client_options = options

    @property
    def _client(self) -> Client:
        return shared_client(self._location, **self._client_options)

    def _queue(self, name: str) -> Queue[str]:
        return self._client.queue(f"{self._prefix}queues/{name}", "text", self._ttl)

    def _key(self, id: str) -> bytes:
        return fitting(f"{self._prefix}results/{id}")

    def enqueue(self, task: Any, args: Any, kwargs: Any) -> Any:
        self.validate_task(task)
        id = uuid4().hex
        record: Record = {
            **dict.fromkeys(_TIMES),
            "id": id,
            "task": task.module_path,
            "queue": task.queue_name,
            "run_after": task.run_after and task.run_after.isoformat(),
            "args": normalize_json(args),
            "kwargs": normalize_json(kwargs),
            "status": "READY",
            "enqueued_at": timezone.now().isoformat(),
            "errors": [],
            "worker_ids": [],
        }
        job = self._queue(task.queue_name).putting(task.module_path, _delay(record), id=id)
        self._client.transaction(then=[Put(self._key(id), json.dumps(record)), job])
        result = self._result(record, task)
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> Any:
        data = self._client.get(self._key(result_id))
        if data is None:
            raise exceptions.TaskResultDoesNotExist(result_id)
        return self._result(json.loads(data))

    def _result(self, record: Record, task: Any = None) -> Any:
        if task is None:
            task = import_string(record["task"])
            if not isinstance(task, base.Task):
                raise TypeError(f"{record['task']} is not a task")
            task = task.using(queue_name=record["queue"], run_after=_time(record["run_after"]), backend=self.alias)
        result = base.TaskResult(
            task=task,
            backend=self.alias,
            status=base.TaskResultStatus(record["status"]),
            errors=[base.TaskError(**error) for error in record["errors"]],
            **{name: record[name] for name in ("id", "args", "kwargs", "worker_ids")},
            **{name: _time(record[name]) for name in _TIMES},
        )
        object.__setattr__(result, "_return_value", record.get("return_value"))  # as Django's own backends do
        return result

    def work(self, queue_name: str, stop: Event) -> None:
        """Run the tasks of a queue, one after the other, until `stop` is set."""
        queue, worker_id = self._queue(queue_name), uuid4().hex
        while job := queue.take(stop=stop, through_outages=True):
            try:
                with job:
                    self._do(job, worker_id)
            except Error as error:
                if not is_outage(error):
                    raise
                LOG.warning("raftkv: task %s returns to its queue: %s", job.id, error)
                stop.wait(PAUSE_S)
        connections.close_all()

    def _do(self, job: Job[str], worker_id: str) -> None:
        data = self._client.get(self._key(job.id))
        if data is None or (record := json.loads(data))["finished_at"]:
            return
        if delay := _delay(record):
            job.release(delay, count_attempt=False)
            return
        has_attempts = len(record["worker_ids"]) < self._max_attempts
        if has_attempts:
            now = timezone.now().isoformat()
            record.update(status="RUNNING", started_at=record["started_at"] or now, last_attempted_at=now)
            record["worker_ids"].append(worker_id)
            try:
                job.set(self._key(job.id), json.dumps(record))
            except Error as error:
                if error.code not in ("RESOURCE_EXHAUSTED", "INVALID_ARGUMENT"):  # a full store has to drain
                    raise
        result = None
        close_old_connections()
        try:
            result = self._result(record)
            if not has_attempts:
                raise RuntimeError(f"{self._max_attempts} workers have died or lost the task while they ran it")
            signals.task_started.send_robust(type(self), task_result=result)
            context = [base.TaskContext(task_result=result)] if result.task.takes_context else []
            value = normalize_json(result.task.call(*context, *result.args, **result.kwargs))
            json.dumps(value)
        except BaseException as error:
            self._finish(record | _failure(error), result)  # in this block, since Django's log shows the exception
        else:
            self._finish(record | {"status": "SUCCESSFUL", "return_value": value}, result)
        close_old_connections()

    def _finish(self, record: Record, result: Any) -> None:
        record["finished_at"] = timezone.now().isoformat()
        key = self._key(record["id"])
        try:
            outlast(lambda: self._client.set(key, json.dumps(record), self._result_ttl))
        except Error as error:  # the result is too large, or the store is full
            LOG.error("raftkv: the result of task %s can't be stored: %s", record["id"], error)
            record |= _failure(error) | {"args": [], "kwargs": {}, "return_value": None}
            outlast(lambda: self._client.delete(key))
            with suppress(Error):
                self._client.set(key, json.dumps(record), self._result_ttl)
        if result is None:
            LOG.error("raftkv: task %s can't be loaded: %s", record["id"], record["errors"][0]["traceback"])
        else:
            signals.task_finished.send_robust(type(self), task_result=self._result(record, result.task))


def _time(text: str | None) -> datetime | None:
    return datetime.fromisoformat(text) if text else None


def _delay(record: Record) -> int:
    run_after = _time(record["run_after"])
    return min(max(math.ceil(run_after.timestamp() - time.time()), 0), _LONGEST_DELAY_S) if run_after else 0


def _failure(error: BaseException) -> Record:
    path = f"{type(error).__module__}.{type(error).__qualname__}"
    errors = [{"exception_class_path": path, "traceback": "".join(format_exception(error))}]
    return {"status": "FAILED", "errors": errors}
