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


async def delete_task_records(store: RemoteStore, queue: bytes, ids: Sequence[bytes]) -> None:
    """Delete the record of each of these jobs that was an unfinished task, and is gone. Raises no Error."""
    if not (ids := sorted(filter(_TASK_ID.fullmatch, ids))):
        return
    for prefix in application_prefixes(queue):
        records = prefix + b"results/"
        # Celery's queues and ids look the same. One read saves their jobs a read each.
        any_record = RangeRequest(key=records + ids[0], range_end=records + ids[-1] + b"\0", keys_only=True, limit=1)
        name = queue.removeprefix(prefix + b"queues/")
        try:
            if (await store.range(any_record)).kvs:
                await store.gather(_delete_record(store, queue, id, records + id, name) for id in ids)
        except Error as error:
            if error.code != "PERMISSION_DENIED":  # the user may have rights only for the queue
                LOG.warning("raftkv: the records of tasks may be left behind under %s: %s", quoted(records), error)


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
