"""A backend for Django's tasks.

A task is a record in JSON at `django/tasks/results/<id>`, and a job with the same id in `django/tasks/queues/<name>`.
One transaction creates both. A worker stores the result before it acknowledges the job, so the next worker finds out
whether the task has finished. The record expires only after that.
"""

import json
import math
import os
import time
from collections.abc import Callable
from contextlib import suppress
from copy import deepcopy
from datetime import datetime
from functools import partial
from traceback import format_exception
from typing import Any, Final, Protocol
from uuid import uuid4

from django.db import DEFAULT_DB_ALIAS, close_old_connections, connections
from django.tasks import base, exceptions, signals
from django.tasks.backends.base import BaseTaskBackend
from django.utils import timezone
from django.utils.json import normalize_json
from django.utils.module_loading import import_string

from raftkv import Client, Error, Job, Put, Queue, Unchanged
from raftkv.client import internal
from raftkv.contrib.common import (
    LOG,
    PAUSE_S,
    REFUSED_PAUSE_S,
    ClusterReplaced,
    TaskClient,
    fitting,
    has_test_ended,
    is_outage,
    is_refusal,
    note_refusal,
    retry_while_refused,
    storable,
)
from raftkv.contrib.eviction import warn_of_eviction

type Record = dict[str, Any]
type Run = Callable[[Record, bool], str | None]
"""A function that has the effect of `TaskBackend.run`, for example in another process."""
_TIMES: Final = ("enqueued_at", "started_at", "last_attempted_at", "finished_at")
_LONGEST_DELAY_S: Final = 3600
"""The longest delay of a job, after which a worker checks `run_after` again. A delay alone could end too late, since
the cluster may not count the whole time of an outage."""
_PADDING: Final = " " * 512
"""Padding after a new record. The final record can then replace it without more space, which works even in a full
store.
"""


class Stop(Protocol):
    def is_set(self) -> bool: ...


class TaskResult(base.TaskResult):
    @property
    def return_value(self) -> Any:
        if self.status == "SUCCESSFUL" and self.errors:
            raise ValueError(f"Task succeeded, but {self.errors[0].traceback}")
        return super().return_value


class TaskBackend(BaseTaskBackend):
    supports_defer = supports_async_task = supports_get_result = supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        """`OPTIONS` other than those below are arguments of `Client`."""
        super().__init__(alias, params)
        options = {name.lower(): value for name, value in self.options.items()}
        self._prefix = options.pop("key_prefix", "django/tasks/")
        self._ttl = storable(options.pop("ttl", 10))
        self._result_ttl = storable(options.pop("result_ttl", 24 * 3600))
        self._max_attempts = options.pop("max_attempts", 5)
        on_commit = options.pop("enqueue_on_commit", params.get("ENQUEUE_ON_COMMIT"))
        self._awaited_database = on_commit if isinstance(on_commit, str) else on_commit and DEFAULT_DB_ALIAS
        self._shared = TaskClient(params.get("LOCATION"), options)

    @property
    def _client(self) -> Client:
        return self._shared.get()

    def _queue(self, name: str) -> Queue[str]:
        return self._client.queue(f"{self._prefix}queues/{name}", "text", self._ttl)

    def _key(self, id: str) -> bytes:
        return fitting(f"{self._prefix}results/{id}")

    def _warn_of_eviction(self) -> None:
        warn_of_eviction(self._client, self._prefix, "queues/", "results/")

    def enqueue(self, task: Any, args: Any, kwargs: Any) -> Any:
        self.validate_task(task)
        id = uuid4().hex
        record: Record = {
            **dict.fromkeys(_TIMES),
            "id": id,
            "task": task.module_path,
            "queue": task.queue_name,
            "priority": int(task.priority),
            "run_after": task.run_after and task.run_after.isoformat(),
            "args": normalize_json(args),
            "kwargs": normalize_json(kwargs),
            "status": "READY",
            "enqueued_at": timezone.now().isoformat(),
            "errors": [],
            "worker_ids": [],
        }
        job = self._queue(task.queue_name).putting(task.module_path, _delay(record), id=id, priority=record["priority"])
        put = Put(self._key(id), json.dumps(record) + _PADDING)
        result = self._result(record, task)
        # Get the client now. If the database's transaction outlives a test's cluster, a later client would use the real
        # cluster.
        client = self._client

        def store() -> None:
            client.transaction(then=[put, job])
            self._warn_of_eviction()
            signals.task_enqueued.send(type(self), task_result=result)

        if self._awaited_database and connections[self._awaited_database].in_atomic_block:
            connections[self._awaited_database].on_commit(store)
        else:
            store()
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
            task = task.using(
                queue_name=record["queue"],
                run_after=_time(record["run_after"]),
                backend=self.alias,
                priority=record.get("priority", 0),
            )
        result = TaskResult(
            task=task,
            backend=self.alias,
            status=base.TaskResultStatus(record["status"]),
            errors=[base.TaskError(**error) for error in record["errors"]],
            **{name: deepcopy(record[name]) for name in ("id", "args", "kwargs", "worker_ids")},
            **{name: _time(record[name]) for name in _TIMES},
        )
        object.__setattr__(result, "_return_value", record.get("return_value"))  # as Django's own backends do
        return result

    def work(
        self, queue_name: str, stop: Stop, after_task: Callable[[], None] = lambda: None, run: Run | None = None
    ) -> None:
        """Run the tasks of a queue, one after the other, until `stop` is set. `run` lets another process run them."""
        worker_id = uuid4().hex

        def on_refusal(error: Error) -> bool:
            if not internal.cluster_of(self._client).search.origin:
                return False  # the cluster has never accepted this worker, so its settings are probably wrong
            note_refusal(error)
            return not stop.is_set()

        def handle(job: Job[str]) -> None:
            try:
                self._do(job, worker_id, run or self._run)
            except Exception as error:
                if not (isinstance(error, Error) and (is_outage(error) or is_refusal(error) or has_test_ended(error))):
                    raise internal.Crash(error) from None
                LOG.warning("raftkv: task %s returns to its queue: %s", job.id, error)
                with suppress(Error):
                    internal.retry_later(job)
                time.sleep(REFUSED_PAUSE_S if is_refusal(error) else PAUSE_S)
            after_task()

        while not stop.is_set():
            try:
                internal.work(self._queue(queue_name), handle, stop, on_refusal, self._max_attempts)
            except Error as error:
                if not has_test_ended(error):
                    raise
        connections.close_all()

    def leave_former_tests(self) -> None:
        """Under `raftkv_isolated`, make `work` move to the current test's cluster. Raises RuntimeError after the end of
        the session."""
        self._shared.close_former()

    def _do(self, job: Job[str], worker_id: str, run: Run) -> None:
        entry = self._client.entry(self._key(job.id))
        if entry is None:
            LOG.warning("raftkv: task %s is dropped: its record in %sresults/ is gone", job.id, self._prefix)
            return
        if (record := json.loads(entry.value))["finished_at"]:
            return
        self._warn_of_eviction()
        if delay := _delay(record):
            job.release(delay, count_attempt=False)
            return
        has_attempts = len(record["worker_ids"]) < self._max_attempts
        if has_attempts:
            now = timezone.now().isoformat()
            record.update(status="RUNNING", started_at=record["started_at"] or now, last_attempted_at=now)
            record["worker_ids"].append(worker_id)
            running = Put(entry.key, json.dumps(record).ljust(len(entry.value)))
            try:
                if not self._client.transaction([job, Unchanged(entry)], running):
                    job.release(count_attempt=False)  # an earlier worker may just have finished the task
                    return
            except Error as error:
                # If the store refuses the updated record, run the task anyway, since a full store has to drain.
                if error.code not in ("RESOURCE_EXHAUSTED", "INVALID_ARGUMENT"):
                    raise
        if reason := run(record, has_attempts):
            # A worker with other code may be able to run the task, so restore the task's status and attempts.
            if (current := self._client.entry(entry.key)) and not json.loads(current.value)["finished_at"]:
                self._client.transaction([job, Unchanged(current)], Put(entry.key, entry.value), reserve=1)
            job.fail(reason)

    def run(self, record: Record, has_attempts: bool) -> str | None:
        """Run a task whose job another process holds, and store its result. If this process cannot load the task, this
        only returns the reason."""
        # Let this process's client find the cluster first. After a restore, the task's own first call would fail.
        retry_while_refused(lambda: self._client.exists(self._key(record["id"])))
        return self._run(record, has_attempts)

    def _run(self, record: Record, has_attempts: bool) -> str | None:
        name = f"{record['task']}[{record['id']}]"
        began = time.monotonic()
        process = os.getpid()
        result = None
        close_old_connections()
        try:
            result = self._result(record)
            if not has_attempts:
                raise RuntimeError(f"{self._max_attempts} workers have died or lost the task while they ran it")
            LOG.info("task %s started, attempt %d", name, len(record["worker_ids"]))
            signals.task_started.send_robust(type(self), task_result=result)
            context = [base.TaskContext(task_result=result)] if result.task.takes_context else []
            value = normalize_json(result.task.call(*context, *result.args, **result.kwargs))
            json.dumps(value)
        except BaseException as error:
            if os.getpid() != process:  # the task has forked, and its child exits
                raise
            if result is None:
                return f"this worker cannot load the task {record['task']} ({type(error).__name__}: {error})"
            LOG.exception("task %s failed after %.3f s", name, time.monotonic() - began)
            failure = {"status": "FAILED", "errors": [_error(error, "".join(format_exception(error)))]}
            # Call this within the `except` block, so that Django's log can show the current exception.
            self._finish(record | failure, result)
        else:
            LOG.info("task %s succeeded in %.3f s", name, time.monotonic() - began)
            self._finish(record | {"status": "SUCCESSFUL", "return_value": value}, result)
        close_old_connections()
        return None

    def _finish(self, record: Record, result: Any) -> None:
        record["finished_at"] = timezone.now().isoformat()
        try:
            retry_while_refused(partial(self._store_end, record))
        except ClusterReplaced:
            raise
        except Error as error:  # the result is too large, or the store is full
            LOG.error("raftkv: only the status of task %s can be stored: %s", record["id"], error)
            self._store_status(record, error)
        signals.task_finished.send_robust(type(self), task_result=self._result(record, result.task))

    def _store_end(self, record: Record) -> None:
        """Store the record of a finished task. A failure never replaces another worker's result: a worker that has lost
        the job may finish the task too."""
        put = Put(self._key(record["id"]), json.dumps(record), ttl=self._result_ttl)
        if record["status"] == "SUCCESSFUL":
            try:
                self._client.set(put.key, put.value, put.ttl)
            except Error as error:
                if error.code != "RESOURCE_EXHAUSTED":
                    raise
                self._client.transaction(then=put, reserve=1)
            return
        while (entry := self._client.entry(put.key)) and not json.loads(entry.value)["finished_at"]:
            if self._client.transaction(Unchanged(entry), put, reserve=1):
                return

    def _store_status(self, record: Record, refusal: Error) -> None:
        if record["errors"]:
            record["errors"][0]["traceback"] = "the traceback could not be stored: see the worker's log"
        elif record.pop("return_value") is not None:
            record["errors"] = [_error(refusal, "the return value could not be stored: see the worker's log")]
        try:
            retry_while_refused(partial(self._store_end, record))
        except Error:  # a record of raftkv 1.1.0 has no padding
            key = self._key(record["id"])
            retry_while_refused(lambda: self._client.delete(key))
            with suppress(Error):
                self._client.set(key, json.dumps(record | {"args": [], "kwargs": {}}), self._result_ttl)


def _time(text: str | None) -> datetime | None:
    return datetime.fromisoformat(text) if text else None


def _delay(record: Record) -> int:
    run_after = _time(record["run_after"])
    return min(max(math.ceil(run_after.timestamp() - time.time()), 0), _LONGEST_DELAY_S) if run_after else 0


def _error(error: BaseException, traceback: str) -> Record:
    return {"exception_class_path": f"{type(error).__module__}.{type(error).__qualname__}", "traceback": traceback}
