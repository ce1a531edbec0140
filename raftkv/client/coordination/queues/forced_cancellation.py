"""Sets a job aside whether or not a worker holds it (`Queue.cancel` with `force`, and CANCEL --force).

This is one conditional transaction, which is marked as an operator's intervention so that the leader logs it.
"""

from raftkv.client.errors import NOT_DONE, NotApplied
from raftkv.client.keys.transactions import Absent, Delete, Put
from raftkv.client.store import RemoteStore
from raftkv.common.protocol.celery_jobs import is_message, original_id
from raftkv.common.protocol.key_ranges import prefix_range
from raftkv.common.protocol.operations import FOR_PINGS
from raftkv.common.protocol.queue_keys import FAILED, JOBS, PRIORITY, TAKEN, with_revision
from raftkv.common.protocol.requests import CANCELLED_BY_OPERATOR
from raftkv.common.system.unpatched_clock import monotonic
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.etcd.kv_pb2 import KeyValue


async def set_aside(store: RemoteStore, name: bytes, id: bytes) -> bytes | None:
    """Move a job to the failed jobs, and return its id there. Returns None if the queue has no such job."""
    deadline = monotonic() + store.timeout
    while job := await _find_job(store, name, id):
        current_id = job.key.removeprefix(name + JOBS)
        # Among the failed jobs, a Celery task gets its original id, so that its attempts count from zero after RETRY.
        failed_id = (original_id(name, id) if is_message(job.value) else None) or id
        while (await store.range(rpc.RangeRequest(key=name + FAILED + failed_id, keys_only=True))).kvs:
            failed_id = with_revision(failed_id, job.create_revision)
        failed_key = name + FAILED + failed_id
        # Compare the create revision. Each attempt rewrites the job, so a condition on the mod revision would never
        # hold for a job that fails quickly.
        is_same_job = rpc.Compare(key=job.key, target=rpc.Compare.CREATE, create_revision=job.create_revision)
        deletions = [Delete(name + part + current_id).operation() for part in (JOBS, TAKEN, PRIORITY)]
        request = rpc.TxnRequest(
            compare=[is_same_job, Absent(failed_key).compare()],
            success=[*deletions, Put(failed_key, job.value).operation()],
            # Use the reserve of a full store. Moving the job needs no extra space, but the limits count the put and
            # ignore the deletions.
            reserve=FOR_PINGS,
        )
        if await store.intervene(request, CANCELLED_BY_OPERATOR):
            return failed_id
        if monotonic() >= deadline:
            raise NotApplied(f"the job was replaced before each attempt to move it: try again; {NOT_DONE}", "ABORTED")
    return None


async def _find_job(store: RemoteStore, name: bytes, id: bytes) -> KeyValue | None:
    """Return the job with this id, or the same task if a Celery worker has since moved it to a new id."""
    prefix = name + JOBS
    for job in (await store.range(rpc.RangeRequest(key=prefix + id))).kvs:
        return job
    if original := original_id(name, id):
        start, end = prefix_range(prefix + original)
        for job in (await store.range(rpc.RangeRequest(key=start, range_end=end))).kvs:
            if original_id(name, job.key.removeprefix(prefix)) == original and is_message(job.value):
                return job
    return None
