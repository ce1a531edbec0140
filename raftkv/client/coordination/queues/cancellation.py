"""Removes jobs that no worker holds: one, all of a queue, or failed ones.

A transaction deletes a job only if its key and its key in `.taken` are still as they were read, so it never deletes a
job that a worker has taken meanwhile. To clear a queue, one transaction covers a group of jobs. If one of them has
changed, each job of the group is read again and cancelled separately.
"""

__lazy_modules__ = ["raftkv.client.store"]

from collections.abc import Callable, Coroutine, Mapping, Sequence
from functools import partial
from itertools import batched
from typing import Any, Final

from raftkv.client.coordination.queues.celery_pieces import deleting_pieces
from raftkv.client.coordination.queues.django_records import delete_task_records, possible_tasks
from raftkv.client.coordination.queues.failure_records import delete_records
from raftkv.client.errors import NotApplied
from raftkv.client.keys.scan import KeyScan
from raftkv.client.keys.transactions import Exists
from raftkv.client.store import RemoteStore
from raftkv.common.protocol.operations import Code
from raftkv.common.protocol.queue_keys import FAILED, JOBS, PRIORITY, TAKEN, is_delayed, is_failed_job
from raftkv.common.system.unpatched_clock import monotonic
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.etcd.kv_pb2 import KeyValue

GROUP: Final = 32
"""The jobs in one transaction. With three keys each, they stay below the default MAX_TXN_OPS, and below the size of a
deletion that the leader logs."""
_PAGE: Final = 12 * GROUP
"""The jobs that are read and deleted together. Other clients wait while a member applies their transactions."""

type _KeysById = Mapping[bytes, KeyValue]


async def cancel_job(store: RemoteStore, name: bytes, id: bytes) -> bool:
    """Remove a job that waits or is delayed. Returns False if there is none with this id, or a worker holds it."""
    async with deleting_pieces(store, name, JOBS, [id]):
        return await _cancel_job(store, name, id)


async def _cancel_job(store: RemoteStore, name: bytes, id: bytes) -> bool:
    deadline = monotonic() + store.timeout
    reads = [rpc.RangeRequest(key=name + part + id, keys_only=True) for part in (JOBS, TAKEN)]
    while True:
        job, taken = [next(iter((await store.range(read, deadline)).kvs), None) for read in reads]
        if job is None or _is_held(job, taken):
            return False
        request = rpc.TxnRequest()
        _add_cancellation(request, name, id, job, taken)
        _add_deletion(request, name + PRIORITY + id)
        if (await store.transact(request, deadline)).succeeded:
            return True


async def cancel_all(store: RemoteStore, name: bytes, progress: Callable[[int], None] = lambda _: None) -> int:
    """Cancel all jobs that wait or are delayed, and return their number. `progress` gets the number so far."""
    async with deleting_pieces(store, name, JOBS):
        return await _remove_pages(store, name + JOBS, partial(_cancel_page, store, name), progress)


async def discard_failed(store: RemoteStore, name: bytes, progress: Callable[[int], None] = lambda _: None) -> int:
    """Delete all failed jobs, and return their number. `progress` gets the number so far."""
    async with deleting_pieces(store, name, FAILED):
        return await _remove_pages(store, name + FAILED, lambda jobs: _discard_jobs(store, name, [*jobs]), progress)


async def discard_jobs(store: RemoteStore, name: bytes, ids: Sequence[bytes]) -> int:
    """Delete the failed jobs with these ids, and return how many existed. The prefix of the failed jobs may also cover
    keys of other queues, which are left alone."""
    async with deleting_pieces(store, name, FAILED, ids):
        return await _discard_jobs(store, name, ids)


async def _discard_jobs(store: RemoteStore, name: bytes, ids: Sequence[bytes]) -> int:
    async def discard(ids: Sequence[bytes]) -> int:
        tasks = await possible_tasks(store, name, ids)
        count = await delete_jobs(ids)
        await clean_up_discarded(store, name, ids, tasks)
        return count

    async def delete_jobs(ids: Sequence[bytes]) -> int:
        if len(ids) > 1:
            request = rpc.TxnRequest()
            for id in ids:
                request.compare.append(Exists(name + FAILED + id).compare())
                _add_deletion(request, name + FAILED + id)
            if await try_group(store, request):
                return len(ids)
        return sum(await store.gather(map(delete_job, ids)))

    async def delete_job(id: bytes) -> bool:
        return bool(await store.apply(Code.DELETE, name + FAILED + id, b"", b""))

    own = [id for id in dict.fromkeys(ids) if is_failed_job(name, name + FAILED + id)]
    return sum(await store.gather(map(discard, batched(own, GROUP))))


async def clean_up_discarded(store: RemoteStore, name: bytes, ids: Sequence[bytes], tasks: Sequence[bytes]) -> None:
    """Delete the records of a few discarded jobs, of which `tasks` are the `possible_tasks`. Raises no Error."""
    await delete_records(store, name, ids)
    await delete_task_records(store, name, tasks)


async def _remove_pages(
    store: RemoteStore,
    prefix: bytes,
    remove: Callable[[_KeysById], Coroutine[Any, Any, int]],
    progress: Callable[[int], None],
) -> int:
    """Call `remove` with each page of the keys that have the prefix, and add up its results."""
    scan = KeyScan(prefix, _PAGE)
    count = 0
    while page := await scan.next_page(store):
        count += await remove(_by_id(prefix, page))
        progress(count)
    return count


async def _cancel_page(store: RemoteStore, name: bytes, jobs: _KeysById) -> int:
    async def cancel_each(ids: Sequence[bytes]) -> int:
        return sum(await store.gather(_cancel_job(store, name, id) for id in ids))

    async def cancel_group(ids: Sequence[bytes]) -> int:
        request = rpc.TxnRequest()
        for id in ids:
            _add_cancellation(request, name, id, jobs[id], taken.get(id))
            if id in priorities:
                _add_deletion(request, name + PRIORITY + id)
        return len(ids) if await try_group(store, request) else await cancel_each(ids)

    reads = [_read_between(store, name + part, min(jobs), max(jobs)) for part in (TAKEN, PRIORITY)]
    taken, priorities = await store.gather(reads)
    if taken is None or priorities is None:
        return await cancel_each([*jobs])
    unheld = [id for id, job in jobs.items() if not _is_held(job, taken.get(id))]
    return sum(await store.gather(map(cancel_group, batched(unheld, GROUP))))


async def _read_between(store: RemoteStore, prefix: bytes, first_id: bytes, last_id: bytes) -> _KeysById | None:
    """Return the keys with the prefix whose ids are in this range, or None if there are too many. There can be too many
    under `.taken`, where the keys that store the priorities of all jobs may sort between two ids."""
    end = prefix + last_id + b"\0"
    found = await store.range(rpc.RangeRequest(key=prefix + first_id, range_end=end, keys_only=True, limit=2 * _PAGE))
    return None if found.more else _by_id(prefix, found.kvs)


async def try_group(store: RemoteStore, request: rpc.TxnRequest) -> bool:
    """Apply a group's transaction. Returns False if a condition fails, or the cluster's limits are too low for it."""
    try:
        return (await store.transact(request)).succeeded
    except NotApplied as error:
        if error.code not in ("INVALID_ARGUMENT", "RESOURCE_EXHAUSTED"):
            raise
        return False


def _is_held(job: KeyValue, taken: KeyValue | None) -> bool:
    return taken is not None and not is_delayed(job.version, taken.version)


def _add_cancellation(request: rpc.TxnRequest, name: bytes, id: bytes, job: KeyValue, taken: KeyValue | None) -> None:
    """Let the transaction delete a job and its delay, provided that neither has changed."""
    taken_revision = 0 if taken is None else taken.mod_revision
    request.compare.add(key=job.key, target=rpc.Compare.MOD, mod_revision=job.mod_revision)
    request.compare.add(key=name + TAKEN + id, target=rpc.Compare.MOD, mod_revision=taken_revision)
    _add_deletion(request, job.key)
    if taken is not None:
        _add_deletion(request, taken.key)


def _add_deletion(request: rpc.TxnRequest, key: bytes) -> None:
    request.success.add().request_delete_range.key = key


def _by_id(prefix: bytes, keys: Sequence[KeyValue]) -> _KeysById:
    return {each.key.removeprefix(prefix): each for each in keys}
