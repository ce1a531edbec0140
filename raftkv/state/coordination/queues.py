"""The operations of work queues. protocol/queue_keys.py describes their keys. The tail of an operation is the job's id.

Only a new job needs space. What workers add is at most one short key for each job, and a limit on that could keep them
from emptying a full store.
"""

from __future__ import annotations

from collections.abc import Iterator

from raftkv.protocol.operations import DONE, Result, Status
from raftkv.protocol.queue_keys import FAILED, JOBS, TAKEN, TakenJob, with_revision
from raftkv.state.coordination.holders import check_lease, if_held, use_lease
from raftkv.state.record import create_revision_of, lease_of, value_of, version_of
from raftkv.state.store import KEY_OVERHEAD_BYTES, LEASE_BYTES, MALFORMED, NO_SPACE, NOT_DONE, Store


def put_job(store: Store, name: bytes, value: bytes, id: bytes, delay: int) -> Result:
    """Returns NOT_DONE if the queue has a job with this id."""
    key, taken = name + JOBS + id, name + TAKEN + id
    if not id:
        return MALFORMED
    if store.find(key) is not None:
        return NOT_DONE
    if not store.fits(key, len(value) + (len(taken) + LEASE_BYTES + KEY_OVERHEAD_BYTES if delay else 0)):
        return NO_SPACE
    if delay:
        store.put(taken, b"", store.lease_for_key(delay), store.revision + 1)
    store.revision += 1
    store.put(key, value, 0, store.revision)
    return DONE


def take_job(store: Store, name: bytes, _: bytes, process: bytes, lease: int, ttl: int, max_attempts: int) -> Result:
    """Give the oldest free job to the lease. If that job has had all its attempts, because its last worker has died,
    set it aside instead, and return it with NOT_DONE. Without a free job, the revision is 0."""
    check_lease(store, lease, ttl)
    if (oldest := store.jobs.oldest(name)) is None:
        return NOT_DONE
    id, job = oldest
    store.revision += 1
    if 0 < max_attempts < version_of(job):
        _set_aside(store, name, id, job)
        return Result(Status.NOT_DONE, store.revision + 1, TakenJob(id, b"", version_of(job) - 1, True).encode())
    use_lease(store, lease, ttl, process)
    store.put(name + TAKEN + id, b"", lease, store.revision)
    store.put(name + JOBS + id, value_of(job), 0, store.revision)
    return Result(Status.DONE, store.revision + 1, _encode_job(store, name, id) if store.needs_responses else None)


def recall_job(store: Store, name: bytes, revision: int, lease: int, *_: int) -> bytes | None:
    """Find the job that a lease has taken at this revision, if it still holds it."""
    return next((_encode_job(store, name, id) for id, at in _jobs_of(store, name, lease) if at == revision), None)


def ack_job(store: Store, name: bytes, _: bytes, id: bytes, lease: int, revision: int) -> Result:
    if (taken := if_held(store, name + TAKEN + id, lease, revision)) is None:
        return NOT_DONE
    store.revision += 1
    if (job := _job_of(store, name + JOBS + id, taken)) is not None:
        store.delete(name + JOBS + id, job, store.revision)
    store.delete(name + TAKEN + id, taken, store.revision)
    return DONE


def return_job(
    store: Store, name: bytes, _: bytes, id: bytes, lease: int, revision: int, delay: int, counts: int, sets_aside: int
) -> Result:
    """Give a job up. Unless `counts`, it gets the attempt back. A worker that has stopped waiting for the result of
    `take_job` names no job, only its lease."""
    if not id:
        id, revision = next(_jobs_of(store, name, lease), (id, revision))
    key, taken_key = name + JOBS + id, name + TAKEN + id
    if (taken := if_held(store, taken_key, lease, revision)) is None:
        return NOT_DONE
    job = _job_of(store, key, taken)
    timer = store.lease_for_key(delay if job and not sets_aside else 0)
    store.revision += 1
    if job and sets_aside:
        _set_aside(store, name, id, job)
    elif job and not counts and version_of(job) > 1:
        store.put(key, value_of(job), lease_of(job), store.revision, step=-1)
    if timer:
        store.put(taken_key, b"", timer, store.revision)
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
