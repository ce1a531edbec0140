"""The operations of work queues. protocol/queue_keys.py describes their keys.

Only a new job needs space. What workers add is at most one short key for each job, and a limit on that could keep them
from emptying a full store.
"""

from __future__ import annotations

from collections.abc import Iterator

from raftkv.protocol import signatures as ops
from raftkv.protocol.operations import DONE, Result, Status
from raftkv.protocol.queue_keys import FAILED, JOBS, TAKEN, TakenJob, with_revision
from raftkv.state.coordination.holders import check_lease, if_held, use_lease
from raftkv.state.record import create_revision_of, lease_of, value_of, version_of
from raftkv.state.store import KEY_OVERHEAD_BYTES, MALFORMED, NO_SPACE, NOT_DONE, Store


def put_job(store: Store, op: ops.PutJob) -> Result:
    """Returns NOT_DONE if the queue has a job with this id."""
    key, taken = op.name + JOBS + op.id, op.name + TAKEN + op.id
    if not op.id:
        return MALFORMED
    if store.find(key) is not None:
        return NOT_DONE
    if not store.fits(key, len(op.value) + (len(taken) + store.ttl_bytes + KEY_OVERHEAD_BYTES if op.delay else 0)):
        return NO_SPACE
    if op.delay:
        store.put_with_ttl(taken, b"", op.delay, store.revision + 1)
    store.revision += 1
    store.put(key, op.value, 0, store.revision)
    return DONE


def take_job(store: Store, op: ops.TakeJob) -> Result:
    """Give the oldest free job to the lease. If that job has had all its attempts, because its last worker has died,
    set it aside instead, and return it with NOT_DONE. Without a free job, the revision is 0."""
    check_lease(store, op.lease, op.ttl)
    if (oldest := store.jobs.oldest(op.name)) is None:
        return NOT_DONE
    id, job = oldest
    store.revision += 1
    if 0 < op.max_attempts < version_of(job):
        _set_aside(store, op.name, id, job)
        return Result(Status.NOT_DONE, store.revision + 1, TakenJob(id, b"", version_of(job) - 1, True).encode())
    use_lease(store, op.lease, op.ttl, op.process)
    store.put(op.name + TAKEN + id, b"", op.lease, store.revision)
    store.put(op.name + JOBS + id, value_of(job), 0, store.revision)
    return Result(Status.DONE, store.revision + 1, _encode_job(store, op.name, id) if store.needs_responses else None)


def recall_job(store: Store, op: ops.TakeJob, revision: int) -> bytes | None:
    """Find the job that a lease has taken at this revision, if it still holds it."""
    held = _jobs_of(store, op.name, op.lease)
    return next((_encode_job(store, op.name, id) for id, at in held if at == revision), None)


def ack_job(store: Store, op: ops.AckJob) -> Result:
    if (taken := if_held(store, op.name + TAKEN + op.id, op.lease, op.revision)) is None:
        return NOT_DONE
    store.revision += 1
    if (job := _job_of(store, op.name + JOBS + op.id, taken)) is not None:
        store.delete(op.name + JOBS + op.id, job, store.revision)
    store.delete(op.name + TAKEN + op.id, taken, store.revision)
    return DONE


def return_job(store: Store, op: ops.ReturnJob) -> Result:
    """Give a job up. Unless `counts`, it gets the attempt back. A worker that has stopped waiting for the result of
    `take_job` names no job, only its lease."""
    id, revision = op.id, op.revision
    if not id:
        id, revision = next(_jobs_of(store, op.name, op.lease), (id, revision))
    key, taken_key = op.name + JOBS + id, op.name + TAKEN + id
    if (taken := if_held(store, taken_key, op.lease, revision)) is None:
        return NOT_DONE
    job = _job_of(store, key, taken)
    store.revision += 1
    if job and op.sets_aside:
        _set_aside(store, op.name, id, job)
    elif job and not op.counts and version_of(job) > 1:
        store.put(key, value_of(job), lease_of(job), store.revision, step=-1)
    if job and op.delay and not op.sets_aside:
        store.put_with_ttl(taken_key, b"", op.delay, store.revision)
    else:
        store.delete(taken_key, taken, store.revision)
    return DONE


def _job_of(store: Store, key: bytes, taken: bytes) -> bytes | None:
    """The record of the job that a key in `.taken` holds. Somebody may have deleted it, and put another with its id."""
    job = store.find(key)
    return job if job and create_revision_of(job) <= create_revision_of(taken) else None


def _jobs_of(store: Store, name: bytes, lease: int) -> Iterator[tuple[bytes, int]]:
    """The ids of the jobs that a lease holds, each with the revision at which it was taken."""
    for key in sorted(store.leases[lease].keys) if lease in store.leases else ():
        if key.startswith(name + TAKEN):
            yield key.removeprefix(name + TAKEN), create_revision_of(store.find(key) or b"") + 1


def _set_aside(store: Store, name: bytes, id: bytes, job: bytes) -> None:
    failed = name + FAILED + id
    while store.find(failed) is not None:
        failed = with_revision(failed, create_revision_of(job) + 1)
    store.put(failed, value_of(job), 0, store.revision)
    store.delete(name + JOBS + id, job, store.revision)


def _encode_job(store: Store, name: bytes, id: bytes) -> bytes | None:
    job = store.find(name + JOBS + id)
    return job and TakenJob(id, value_of(job), version_of(job) - 1, store.jobs.free(name) > 0).encode()
