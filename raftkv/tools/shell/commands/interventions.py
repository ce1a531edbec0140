"""The commands CANCEL --force and RELEASE, with which an operator takes a job or a lock from its holder.

Each is one conditional transaction, which is marked as an operator's intervention so that the leader logs it.
"""

__lazy_modules__ = [
    "raftkv.client.keys.entries",
    "raftkv.client.keys.transactions",
    "raftkv.client.store",
    "raftkv.common.protocol.celery_jobs",
    "raftkv.common.protocol.requests",
    "raftkv.wire.etcd.rpc_pb2",
]

from time import monotonic
from typing import Final

from raftkv.client.client import Client
from raftkv.client.errors import NOT_DONE, NotApplied
from raftkv.client.internal import cluster_of, run_on_store
from raftkv.client.keys.entries import Entry
from raftkv.client.keys.transactions import Absent, Delete, Put
from raftkv.client.store import RemoteStore
from raftkv.common.protocol.celery_jobs import is_message, original_id
from raftkv.common.protocol.lock_keys import key_of
from raftkv.common.protocol.operations import FOR_PINGS
from raftkv.common.protocol.queue_keys import FAILED, JOBS, PRIORITY, TAKEN, with_revision
from raftkv.common.protocol.requests import CANCELLED_BY_OPERATOR, RELEASED_BY_OPERATOR
from raftkv.tools.console.words import UsageError, printable
from raftkv.tools.shell.responses import notify
from raftkv.wire.etcd.rpc_pb2 import Compare, TxnRequest

_MAY_RUN_ON: Final = (
    "the former holder may still be running beside the next one: only guarded writes and fencing tokens stop its writes"
)


def release(client: Client, name: bytes, id: bytes | None = None, lease: int = 0, token: int = 0) -> bool:
    """End one hold of a lock, or of the job `id`. Returns False if the hold with this lease and token has ended."""
    if not (lease and token):
        raise UsageError("RELEASE needs the --lease and the --token of the hold, which LOCKS and QUEUES name show")
    key = key_of(name, lease) if id is None else name + TAKEN + id
    is_same_hold = [
        Compare(key=key, target=Compare.LEASE, lease=lease),
        Compare(key=key, target=Compare.CREATE, create_revision=token),
    ]
    request = TxnRequest(compare=is_same_hold, success=[Delete(key).operation()])
    is_done = run_on_store(client, RemoteStore.intervene, request, RELEASED_BY_OPERATOR)
    notify(_MAY_RUN_ON if is_done else f"there is no such hold, or it has ended; {NOT_DONE}")
    return is_done


def cancel_by_force(client: Client, name: bytes, id: bytes) -> bool:
    """Move a job to the failed jobs, whether or not a worker holds it. Returns False if the queue has no such job."""
    client.queue(name)  # checks the name
    deadline = monotonic() + cluster_of(client).timeout
    while job := _find_job(client, name, id):
        current_id = job.key.removeprefix(name + JOBS)
        # Among the failed jobs, a Celery task gets its original id, so that its attempts count from zero after RETRY.
        failed_id = (original_id(name, id) if is_message(job.value) else None) or id
        while client.exists(name + FAILED + failed_id):
            failed_id = with_revision(failed_id, job.created_revision)
        failed_key = name + FAILED + failed_id
        # Compare the create revision. Each attempt rewrites the job, so a condition on the mod revision would never
        # hold for a job that fails quickly.
        is_same_job = Compare(key=job.key, target=Compare.CREATE, create_revision=job.created_revision)
        deletions = [Delete(name + part + current_id).operation() for part in (JOBS, TAKEN, PRIORITY)]
        request = TxnRequest(
            compare=[is_same_job, Absent(failed_key).compare()],
            success=[*deletions, Put(failed_key, job.value).operation()],
            # Use the reserve of a full store. Moving the job needs no extra space, but the limits count the put and
            # ignore the deletions.
            reserve=FOR_PINGS,
        )
        if run_on_store(client, RemoteStore.intervene, request, CANCELLED_BY_OPERATOR):
            if failed_id != id:
                notify(f"among the failed jobs, it has the id {printable(failed_id)}")
            return True
        if monotonic() >= deadline:
            raise NotApplied(f"the job was replaced before each attempt to move it: try again; {NOT_DONE}", "ABORTED")
    if client.exists(name + FAILED + id):
        notify("this job is already among the failed jobs")
    else:
        notify(f"the queue '{printable(name)}' has no waiting or running job '{printable(id)}'; see QUEUES and FAILED")
    return False


def _find_job(client: Client, name: bytes, id: bytes) -> Entry | None:
    """Return the job with this id, or the same task if a Celery worker has since moved it to a new id."""
    prefix = name + JOBS
    if (job := client.entry(prefix + id)) or not (original := original_id(name, id)):
        return job
    for job in client.range(prefix=prefix + original):
        if original_id(name, job.key.removeprefix(prefix)) == original and is_message(job.value):
            return job
    return None
