"""The operations of work queues. protocol/queue_keys.py describes their keys.

Only a new job needs space. What workers add is at most one short key for each job, and a limit on that could keep them
from emptying a full store.
"""

from collections.abc import Iterator
from typing import Final

from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.job_results import decode_result
from raftkv.common.protocol.operations import DONE, FOR_PINGS, Result, Status
from raftkv.common.protocol.queue_keys import (
    FAILED,
    FAILED_ORDER,
    JOBS,
    LIMITS,
    MAX_ORDERING_KEY_BYTES,
    MAX_PRIORITY,
    ORDER,
    PAUSE,
    PAUSED,
    PRIORITY,
    RATE_COUNT,
    RESULT,
    TAKEN,
    Order,
    TakenJob,
    decode_limits,
    decode_order,
    split_key,
    split_names,
    with_revision,
)
from raftkv.common.protocol.revisions import from_etcd, to_etcd
from raftkv.common.protocol.versions import DEADLINES_VERSION, RESULTS_VERSION
from raftkv.core.state.coordination.holders import check_lease, if_held, use_lease
from raftkv.core.state.coordination.job_index import Orphan
from raftkv.core.state.coordination.job_times import PrefixTake
from raftkv.core.state.coordination.started_jobs import mark_of, write_failure_record
from raftkv.core.state.pauses import in_pieces
from raftkv.core.state.record import (
    KEY_OVERHEAD_BYTES,
    create_revision_of,
    lease_of,
    mod_revision_of,
    value_of,
    version_of,
)
from raftkv.core.state.store import MALFORMED, NO_SPACE, NOT_DONE, Store

TAKEN_BYTES_PER_ENTRY: Final = 4 << 20
"""The most bytes of jobs that one entry hands out. Once it is reached, the entry's remaining takes have to be sent
again. This bounds the time to apply the entry and the size of its response. All members must use the same number."""
_BYTES_PER_EXPIRED_JOB: Final = 8 << 10
"""Each expired job that a take deletes counts as this many bytes towards TAKEN_BYTES_PER_ENTRY."""
_FREE_PAUSES: Final = 1024
"""This many queues can always be paused, even if the store's limit was lowered or its reserve is exhausted."""
_FREE_LIMITS: Final = 1024
"""This many queues can always have limits, even in a full store."""
_MANY_ORPHANS: Final = 20
"""With at least this many orphans, it is faster to delete their orders in bulk."""

_Next = tuple[bytes, bytes, bytes]
"""A queue's name, and the id and the record of its next job."""
_Take = ops.TakeJob | ops.TakeAnyJob | ops.TakeJobByPrefix


def put_job(store: Store, op: ops.PutJob) -> Result:
    return _put(store, op, 0, 0)


def put_job_with_options(store: Store, op: ops.PutJobWithOptions) -> Result:
    return _put(store, op, op.priority, op.expires)


def put_ordered_job(store: Store, op: ops.PutOrderedJob) -> Result:
    if op.id_bytes < 0 or not 0 < len(op.id_and_key) - op.id_bytes <= MAX_ORDERING_KEY_BYTES:
        return MALFORMED
    job = ops.PutJob(op.name, op.value, op.delay, op.id_and_key[: op.id_bytes])
    return _put(store, job, op.priority, op.expires, op.id_and_key[op.id_bytes :])


def _put(
    store: Store, op: ops.PutJob | ops.PutJobWithOptions, priority: int, expires: int, ordering_key: bytes = b""
) -> Result:
    """Add a job to its queue. Returns NOT_DONE if the queue already has a job with this id."""
    key = op.name + JOBS + op.id
    if not op.id or abs(priority) > MAX_PRIORITY:
        return MALFORMED
    store.reap(key)
    if store.find(key) is not None:
        return NOT_DONE
    others = [(op.name + TAKEN + op.id, b"", op.delay)] if op.delay else []
    if priority:
        others.append((op.name + PRIORITY + op.id, b"%d" % priority, expires))
    if ordering_key:
        others.append((op.name + ORDER + op.id, Order(ordering_key).encode(), 0))
    size = len(op.value) + (store.ttl_bytes if expires else 0)
    if ordering_key and store.quotas.all:  # unlike the older operations, this one obeys a quota on a part of the queue
        sizes = [(other, len(value) + (store.ttl_bytes if ttl else 0)) for other, value, ttl in others]
        has_space = store.fits_all([(key, size), *sizes])
    else:
        for other, value, ttl in others:
            size += len(other) + len(value) + KEY_OVERHEAD_BYTES + (store.ttl_bytes if ttl else 0)
        has_space = store.fits(key, size)
    if not has_space:
        return NO_SPACE
    for other, value, ttl in others:
        store.put_with_ttl(other, value, ttl, store.revision + 1)
    store.put_with_ttl(key, op.value, expires, store.revision + 1)
    store.revision += 1
    return DONE


def pause_queue(store: Store, op: ops.PauseQueue) -> Result:
    """Pause or resume a queue. Returns NOT_DONE if it is in that state already."""
    key = op.name + PAUSE
    if split_key(key)[0] != op.name:
        return MALFORMED
    store.reap(key)
    if (op.name in store.jobs.paused) == bool(op.pauses):
        return NOT_DONE
    if not op.pauses:
        store.delete(key, store.find(key) or b"", store.revision + 1)
    elif len(store.jobs.paused) < _FREE_PAUSES or store.fits(key, len(PAUSED), FOR_PINGS):
        store.put(key, PAUSED, 0, store.revision + 1)
    else:
        return NO_SPACE
    store.revision += 1
    return DONE


def set_queue_limits(store: Store, op: ops.SetQueueLimits) -> Result:
    """Replace or remove the limits of a queue. Returns NOT_DONE if it has these limits already.

    The queue's `RateCount` is kept. Otherwise a program that sets the limits at each start would reset it, and exceed
    the rate.
    """
    key = op.name + LIMITS
    if split_key(key)[0] != op.name or (op.limits and decode_limits(op.limits) is None):
        return MALFORMED
    store.reap(key)
    limits = store.jobs.limits
    if limits.of(op.name) == decode_limits(op.limits):
        return NOT_DONE
    if not op.limits:
        store.delete(key, store.find(key) or b"", store.revision + 1)
    elif len(limits.by_name) < _FREE_LIMITS or op.name in limits or store.fits(key, len(op.limits), FOR_PINGS):
        store.put(key, op.limits, 0, store.revision + 1)
    else:
        return NO_SPACE
    store.revision += 1
    return DONE


def take_job(store: Store, op: ops.TakeJob) -> Result:
    return _take(store, op, [op.name], 0)


def take_any_job(store: Store, op: ops.TakeAnyJob) -> Result:
    return _take(store, op, split_names(op.name), op.turn)


def take_job_by_prefix(store: Store, op: ops.TakeJobByPrefix) -> Result:
    return _take(store, op, [], 0)


def _take(store: Store, op: _Take, names: list[bytes], turn: int) -> Result:
    """Give the next free job to the lease. If that job has had all its attempts, because its last worker has died, set
    it aside instead, and return it with NOT_DONE. Without a free job, the revision is 0. After NOT_DONE with another
    revision, the worker sends the operation again."""
    check_lease(store, op.lease, op.ttl)
    while True:
        store.pause()
        found = _choose_by_prefix(store, op) if isinstance(op, ops.TakeJobByPrefix) else _choose(store, names, turn)
        if found is None:
            return NOT_DONE
        if store.jobs.handed_out >= TAKEN_BYTES_PER_ENTRY and store.cluster_version >= DEADLINES_VERSION:
            return Result(Status.NOT_DONE, to_etcd(store.revision))
        name, id, job = found
        if not store.is_overdue(job):
            break
        store.reap(name + JOBS + id)
        store.jobs.handed_out += _BYTES_PER_EXPIRED_JOB
    store.jobs.handed_out += len(job)
    if isinstance(op, ops.TakeJobByPrefix):
        store.jobs.turns[op.prefix, op.after] = name
        store.jobs.served_prefixes.note_take(op.prefix, PrefixTake(store.time_ms, name + TAKEN + id, op.lease))
    store.revision += 1
    if 0 < op.max_attempts < version_of(job):
        _set_aside(store, name, id, job)
        failed = TakenJob(_label(op, name, id), b"", version_of(job) - 1, True)
        return Result(Status.NOT_DONE, to_etcd(store.revision), failed.encode())
    use_lease(store, op.lease, op.ttl, op.process)
    store.put(name + TAKEN + id, b"", op.lease, store.revision)
    store.put(name + JOBS + id, value_of(job), 0, store.revision)
    # A job that is taken no longer expires, so the key with its priority must not expire either.
    if lease_of(job) and (priority := _priority_record(store, name, id, job)):
        store.put(name + PRIORITY + id, value_of(priority), 0, store.revision)
    if name in store.jobs.limits.buckets:
        count, ttl = store.jobs.limits.buckets[name].after_take(store.time_ms)
        store.put_with_ttl(name + RATE_COUNT, count.encode(), ttl, store.revision)
    response = _encode_job(store, op, names, name, id, store.revision) if store.needs_responses else None
    return Result(Status.DONE, to_etcd(store.revision), response)


def _choose(store: Store, names: list[bytes], turn: int) -> _Next | None:
    jobs = store.jobs
    by_priority: dict[int, list[_Next]] = {}
    for name in names:
        if name in jobs.limits.by_name and not jobs.takeable(name, store.time_ms):
            continue
        if found := jobs.most_urgent(name) if store.cluster_version >= DEADLINES_VERSION else jobs.oldest(name):
            id, job = found
            if not turn:
                return name, id, job
            by_priority.setdefault(jobs.priority(name, id, job), []).append((name, id, job))
    if not by_priority:
        return None
    highest = by_priority[max(by_priority)]
    return highest[(turn - 1) % len(highest)]


def _choose_by_prefix(store: Store, op: ops.TakeJobByPrefix) -> _Next | None:
    jobs = store.jobs
    after = jobs.turns.get((op.prefix, op.after), op.after)
    for name in jobs.ready_queues(op.prefix, after, store.time_ms):
        if found := jobs.most_urgent(name):
            id, job = found
            return name, id, job
    return None


def recall_job_by_prefix(store: Store, op: ops.TakeJobByPrefix, revision: int) -> bytes | None:
    """Like `recall_job`."""
    for name in _queues_of(store, op.prefix, op.lease):
        for id, taken_at in _jobs_of(store, name, op.lease):
            if taken_at == revision:
                return _encode_job(store, op, [], name, id, from_etcd(revision))
    return None


def recall_job(store: Store, op: ops.TakeJob | ops.TakeAnyJob, revision: int) -> bytes | None:
    """Find the job that a lease has taken at this revision, if it still holds it."""
    names = split_names(op.name) if isinstance(op, ops.TakeAnyJob) else [op.name]
    held = ((name, id) for name in names for id, at in _jobs_of(store, name, op.lease) if at == revision)
    return next((_encode_job(store, op, names, name, id, from_etcd(revision)) for name, id in held), None)


def ack_job(store: Store, op: ops.AckJob) -> Result:
    if (taken := if_held(store, op.name + TAKEN + op.id, op.lease, op.revision)) is None:
        return NOT_DONE
    store.revision += 1
    if (job := _job_of(store, op.name + JOBS + op.id, taken)) is not None:
        _delete_job(store, op.name, op.id, job)
    store.delete(op.name + TAKEN + op.id, taken, store.revision)
    return DONE


def return_job(store: Store, op: ops.ReturnJob) -> Result:
    """Give back a job that a worker holds. Unless `op.counts` is set, the attempt is not counted. A job that is marked
    as started can only be set aside.

    A worker that has stopped waiting for the result of `take_job` does not know the job's id, and names only its lease.
    """
    id, revision = op.id, op.revision
    if not id:
        id, revision = next(_jobs_of(store, op.name, op.lease), (id, revision))
    key = op.name + JOBS + id
    taken_key = op.name + TAKEN + id
    if (taken := if_held(store, taken_key, op.lease, revision)) is None:
        return NOT_DONE
    if not op.sets_aside and mark_of(store, taken):
        return NOT_DONE
    job = _job_of(store, key, taken)
    store.pause()  # an entry may copy hundreds of large jobs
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


def set_aside_abandoned(store: Store) -> None:
    """Set aside the started jobs whose holds have just been deleted, at the revision that has just been written. So
    such a job is never free at any revision.
    """
    abandoned, store.jobs.abandoned = store.jobs.abandoned, []
    for name, id, taken in sorted(abandoned):
        if (mark := mark_of(store, taken)) and (job := _job_of(store, name + JOBS + id, taken)):
            store.pause()  # a lease may hold hundreds of large jobs
            failed = _set_aside(store, name, id, job)
            write_failure_record(store, name, failed.removeprefix(name + FAILED), mark, version_of(job) - 1)


def return_job_by_prefix(store: Store, op: ops.ReturnJobByPrefix) -> Result:
    """Give back the job that a lease holds in a queue under the prefix, without counting the attempt."""
    names = _queues_of(store, op.prefix, op.lease)
    return return_job(store, ops.ReturnJob(names[0], op.lease)) if names else NOT_DONE


def _queues_of(store: Store, prefix: bytes, lease: int) -> list[bytes]:
    """The queues under the prefix in which a lease holds jobs."""
    keys = map(split_key, store.leases[lease].keys if lease in store.leases else ())
    return sorted({name for name, part, _ in keys if part == TAKEN and name.startswith(prefix)})


def _job_of(store: Store, key: bytes, taken: bytes) -> bytes | None:
    """Return the record of the job that a key in `.taken` holds. Returns None if that job was deleted, even if another
    job has its id now."""
    job = store.find(key)
    return job if job and create_revision_of(job) <= create_revision_of(taken) else None


def _jobs_of(store: Store, name: bytes, lease: int) -> Iterator[tuple[bytes, int]]:
    """The ids of the jobs that a lease holds, each with the revision at which it was taken."""
    for key in sorted(store.leases[lease].keys) if lease in store.leases else ():
        if key.startswith(name + TAKEN):
            yield key.removeprefix(name + TAKEN), to_etcd(create_revision_of(store.find(key) or b""))


def _set_aside(store: Store, name: bytes, id: bytes, job: bytes) -> bytes:
    """Move the job to the failed jobs, and return its key there."""
    failed = name + FAILED + id
    while store.find(failed) is not None:
        failed = with_revision(failed, to_etcd(create_revision_of(job)))
    store.put(failed, value_of(job), 0, store.revision)
    _delete_job(store, name, id, job)
    return failed


def _delete_job(store: Store, name: bytes, id: bytes, job: bytes) -> None:
    store.delete(name + JOBS + id, job, store.revision)
    if priority := _priority_record(store, name, id, job):
        store.delete(name + PRIORITY + id, priority, store.revision)


def settle_orders(store: Store) -> None:
    """Delete the orders of the jobs that have just been deleted, at the revision that has just been written. If a job
    has moved to or from the failed jobs in this revision, its order moves too. The result of an earlier job with the
    same id is deleted as well."""
    orphans, store.jobs.orphans = store.jobs.orphans, []
    for some in in_pieces(sorted(orphans), store.pause):
        if len(some) >= _MANY_ORPHANS and _delete_orders_at_once(store, some):
            continue
        for orphan in some:
            name, part, id, _ = orphan
            if part == RESULT:
                _delete_earlier_result(store, name + RESULT + id)
                continue
            key = name + (ORDER if part == JOBS else FAILED_ORDER) + id
            record = store.find(key)
            if record is None or store.jobs.order_of(key, store.find(name + part + id)) is not None:
                continue  # the operation has deleted the order too, or has put another job with this id
            store.delete(key, record, store.revision)
            if (order := decode_order(value_of(record))) and (moved := _moved_order(store, orphan)):
                store.put(moved, Order(order.key).encode(), 0, store.revision)


def _delete_orders_at_once(store: Store, orphans: list[Orphan]) -> bool:
    """A faster `settle_orders` for sorted orphans. Returns False, and does nothing, unless they are jobs of one queue
    that have neither failed nor been put again."""
    name = orphans[0].name
    if any(orphan.name != name or orphan.part != JOBS for orphan in (orphans[0], orphans[-1])):
        return False
    ids = dict.fromkeys([orphan.id for orphan in orphans])
    if any(map(store.find, [prefix + id for prefix in (name + JOBS, name + FAILED) for id in ids])):
        return False
    prefix = name + ORDER
    store.delete_all([*filter(store.find, [prefix + id for id in ids])], store.revision, emptied=(b"", b""))
    return True


def _delete_earlier_result(store: Store, key: bytes) -> None:
    """Delete a result, unless the current revision has just written it for the deleted job."""
    record = store.find(key) if store.cluster_version >= RESULTS_VERSION else None
    if record is not None and mod_revision_of(record) < store.revision and decode_result(value_of(record)):
        store.delete(key, record, store.revision)


def _moved_order(store: Store, orphan: Orphan) -> bytes | None:
    """If the current revision has moved a deleted job to or from the failed jobs, return the new key for its order."""
    name, part, id, created = orphan
    new_part, of_order = (FAILED, FAILED_ORDER) if part == JOBS else (JOBS, ORDER)
    while (successor := store.find(name + new_part + id)) is not None:
        if create_revision_of(successor) == store.revision:
            key = name + of_order + id
            return key if store.jobs.order_of(key, successor) is None else None
        if part == FAILED:
            break
        id = with_revision(id, to_etcd(created))
    return None


def _priority_record(store: Store, name: bytes, id: bytes, job: bytes) -> bytes | None:
    has_priority = store.cluster_version >= DEADLINES_VERSION and store.jobs.priority(name, id, job) != 0
    return store.find(name + PRIORITY + id) if has_priority else None


def _label(op: _Take, name: bytes, id: bytes) -> bytes:
    return id if isinstance(op, ops.TakeJob) else name + JOBS + id


def _has_more(store: Store, op: _Take, names: list[bytes], name: bytes, id: bytes) -> bool:
    """Whether the worker is likely to get another job once it has finished this one. Finishing it frees a slot under
    the limit `running`, so only the rate limit is checked.
    """
    jobs = store.jobs
    has_token = name not in jobs.limits.buckets or jobs.limits.buckets[name].tokens(store.time_ms) > 0
    if has_token and (jobs.free(name) or jobs.has_followers(name, id)):
        return True
    if isinstance(op, ops.TakeJobByPrefix):
        return any(jobs.ready_queues(op.prefix, name, store.time_ms))
    return any(jobs.takeable(other, store.time_ms) for other in names if other != name)


def _encode_job(store: Store, op: _Take, names: list[bytes], name: bytes, id: bytes, taken_at: int) -> bytes | None:
    job = store.find(name + JOBS + id)
    has_more = _has_more(store, op, names, name, id)
    if job and taken_at >= store.history.compacted:  # the job may have been overwritten since it was taken
        job = store.history.record_at(name + JOBS + id, taken_at, store.find)
    return job and TakenJob(_label(op, name, id), value_of(job), version_of(job) - 1, has_more).encode()
