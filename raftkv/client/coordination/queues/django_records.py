"""Deletes the records of Django's tasks (contrib/django/task_backend.py) whose failed jobs are discarded.

The record of an unfinished task has the task's arguments. So it must not expire while the job can be retried.
"""

__lazy_modules__ = ["raftkv.client.store"]

import json
import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from raftkv.client.coordination.queues.job_log import LOG
from raftkv.client.errors import Error
from raftkv.client.guards import unguarded
from raftkv.client.keys.entries import entry_of
from raftkv.client.keys.transactions import Absent, Delete, Unchanged, transaction_request
from raftkv.client.store import RemoteStore
from raftkv.common.protocol.celery_jobs import application_prefixes
from raftkv.common.protocol.key_ranges import quoted
from raftkv.common.protocol.queue_keys import FAILED, JOBS
from raftkv.wire.etcd.rpc_pb2 import RangeRequest

_TASK_ID: Final = re.compile(rb"[0-9a-f]{32}")
_TASK_PATH: Final = re.compile(rb"[-.\w\x80-\xff]{1,1000}\.[<>\w\x80-\xff]{1,1000}")
"""Matches the value of a task's job: the dotted path of its function, which may end in `<lambda>`."""


async def possible_tasks(store: RemoteStore, queue: bytes, ids: Sequence[bytes]) -> list[bytes]:
    """Return the sorted ids of those failed jobs that may be tasks. Call this before the jobs are deleted.

    The first job shows whether the queue is Django's. The users of other queues may have no rights for records, and
    DOCTOR would report their reads as denied.
    """
    if not application_prefixes(queue) or not (ids := sorted(filter(_TASK_ID.fullmatch, ids))):
        return []
    with suppress(Error):  # a job that can't be read must still be discarded
        jobs = (await store.range(_first_of(queue + FAILED, ids, keys_only=False))).kvs
        if jobs and not _TASK_PATH.fullmatch(jobs[0].value):  # without a job, a repeated DISCARD has to clean up
            return []
    return ids


async def delete_task_records(store: RemoteStore, queue: bytes, ids: Sequence[bytes]) -> None:
    """Delete the record of each of these `possible_tasks` that was unfinished, and is gone. Raises no Error."""
    if not ids:
        return
    for prefix in application_prefixes(queue):
        records = prefix + b"results/"
        name = queue.removeprefix(prefix + b"queues/")
        try:
            if (await store.range(_first_of(records, ids, keys_only=True))).kvs:  # may save a read for each job
                await store.gather(_delete_record(store, queue, id, records + id, name) for id in ids)
        except Error as error:
            if error.code != "PERMISSION_DENIED":  # the user may have rights only for the queue
                LOG.warning("raftkv: the records of tasks may be left behind under %s: %s", quoted(records), error)


def _first_of(prefix: bytes, ids: Sequence[bytes], keys_only: bool) -> RangeRequest:
    """Return a request for the first key with the prefix in the range that the sorted ids span."""
    return RangeRequest(key=prefix + ids[0], range_end=prefix + ids[-1] + b"\0", keys_only=keys_only, limit=1)


async def _delete_record(store: RemoteStore, queue: bytes, id: bytes, key: bytes, name: bytes) -> None:
    for record in (await store.range(RangeRequest(key=key))).kvs:
        if _is_unfinished_task(record.value, id, name):
            # RETRY may have put the job back meanwhile.
            is_abandoned = Unchanged(entry_of(record)), Absent(queue + JOBS + id), Absent(queue + FAILED + id)
            request, _ = transaction_request(is_abandoned, Delete(key), ())
            with unguarded():
                await store.transact(request)


def _is_unfinished_task(value: bytes, id: bytes, name: bytes) -> bool:
    """Whether the value is the record of an unfinished task with this id, in the queue that Django calls `name`.
    Another program may use the same names for its keys."""
    with suppress(ValueError, LookupError, TypeError, RecursionError):
        record = json.loads(value)
        is_task = "task" in record and "worker_ids" in record
        return is_task and (record["id"], record["queue"], record["finished_at"]) == (id.decode(), name.decode(), None)
    return False
