"""Moves many failed jobs back into their queue, in a given order.

One transaction moves a group of jobs, and several transactions are sent at once. Each transaction is conditional on the
success of the previous one, so no group overtakes one that has failed. The jobs of a failed group are then retried one
by one.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import batched
from typing import Final, NamedTuple

from raftkv.client.coordination.queues.cancellation import GROUP
from raftkv.client.coordination.queues.failure_records import delete_records
from raftkv.client.errors import Error, NotApplied, OutcomeUnknown, partly_done
from raftkv.client.keys.many_keys import read_step
from raftkv.client.keys.scan import KeyScan
from raftkv.client.keys.transactions import Absent, Exists
from raftkv.client.store import RemoteStore
from raftkv.common.protocol.celery_jobs import original_id
from raftkv.common.protocol.operations import FOR_PINGS, FOUND
from raftkv.common.protocol.queue_keys import FAILED, FAILED_ORDER, JOBS, decode_order, is_failed_job
from raftkv.common.system.unpatched_clock import monotonic
from raftkv.wire.etcd import rpc_pb2 as rpc

_SCANNED_AT_ONCE: Final = 1000
_RETRIED_AT_ONCE: Final = 200
_GROUP_BYTES: Final = 64 << 10
"""The most bytes of values in a group of several jobs. The store needs space for the copies before it deletes the old
keys.
"""
_REFUSALS: Final = ("INVALID_ARGUMENT", "RESOURCE_EXHAUSTED")
"""The codes with which the cluster refuses a transaction for its size."""

type Progress = Callable[[int], None]
"""A callback that receives the number of jobs that are back in the queue so far."""


class _Listed(NamedTuple):
    mod_revision: int
    id: bytes


class _FailedJob(NamedTuple):
    id: bytes
    mod_revision: int
    value: bytes
    """The job's value, read at `mod_revision` or later."""


type _Group = list[_FailedJob]


async def retry_all(store: RemoteStore, name: bytes, progress: Progress = lambda _: None) -> int:
    """Retry all failed jobs in the order in which they failed, and return how many are back in the queue."""
    scan = KeyScan(name + FAILED, _SCANNED_AT_ONCE)
    jobs: list[_Listed] = []
    while page := await scan.next_page(store):  # list all first, since a retried job may fail again
        own = [each for each in page if is_failed_job(name, each.key)]
        jobs += [_Listed(each.mod_revision, each.key.removeprefix(name + FAILED)) for each in own]
    return await _Retry(store, name).run(sorted(jobs), progress)


async def retry_named(store: RemoteStore, name: bytes, ids: Sequence[bytes], progress: Progress) -> int:
    """Retry these failed jobs in this order, and return how many are back in the queue."""

    async def find(id: bytes) -> _Listed | None:
        # A Celery task that has moved to another id fails under its original one.
        for candidate in filter(None, (id, original_id(name, id))):
            if is_failed_job(name, key := name + FAILED + candidate):
                for job in (await store.range(rpc.RangeRequest(key=key, keys_only=True))).kvs:
                    return _Listed(job.mod_revision, candidate)
        return None

    jobs: list[_Listed] = []
    for some in batched(ids, _RETRIED_AT_ONCE):
        jobs += filter(None, await store.gather(map(find, some)))
    return await _Retry(store, name).run([*dict.fromkeys(jobs)], progress)


class _Retry:
    """One call of `retry_all` or `retry_named`. It skips a job that has changed, or whose id is in the queue."""

    def __init__(self, store: RemoteStore, name: bytes) -> None:
        self._store = store
        self._name = name
        self._moved: list[bytes] = []
        self._refusal: Error | None = None
        """The first error with which the cluster refused a single job."""
        self._stopped_keys: set[bytes] = set()
        """The ordering keys of the refused jobs."""

    async def run(self, jobs: Sequence[_Listed], progress: Progress) -> int:
        try:
            for page in batched(jobs, _RETRIED_AT_ONCE):
                before = len(self._moved)
                await self._move_page(page)
                moved = batched(self._moved[before:], GROUP)
                await self._store.gather(delete_records(self._store, self._name, ids) for ids in moved)
                progress(len(self._moved))
            if self._refusal is not None:
                raise self._refusal
        except Error as error:
            if not self._moved and isinstance(error, NotApplied):
                raise
            done = f"at least {len(self._moved)} of {len(jobs)} jobs are back in the queue: run it again for the others"
            raise partly_done(error, done) from None
        return len(self._moved)

    async def _move_page(self, page: Sequence[_Listed]) -> None:
        values = await self._read(FAILED, [job.id for job in page])
        jobs = [_FailedJob(job.id, job.mod_revision, values[job.id]) for job in page if job.id in values]
        groups = await self._in_groups(jobs)
        window = len(groups)
        while groups:
            sent = [groups.popleft() for _ in range(min(window, len(groups)))]
            unmoved = await self._move_groups(sent)
            window = 1 if unmoved else 2 * window
            groups.extendleft(group for group, _ in reversed(unmoved))
            # Only the first group has really failed. A later one is resent as it is, since its condition also fails if
            # a worker has already finished the previous group's last job.
            if unmoved and unmoved[0][0] is sent[0]:
                first, outcome = groups.popleft(), unmoved[0][1]
                if len(first) > 1:
                    groups.extendleft([job] for job in reversed(first))
                elif isinstance(outcome, Error):
                    self._refusal = self._refusal or outcome
                    self._stopped_keys.update((await self._ordering_keys(first)).values())
                    groups = await self._in_groups([job for group in groups for job in group])

    async def _move_groups(self, groups: list[_Group]) -> list[tuple[_Group, bool | Error]]:
        """Send the groups together. Returns those that were not moved, each with False or with its refusal."""
        requests = map(self._request, [None, *groups], groups, strict=False)
        outcomes = await self._store.gather(map(self._transact, requests))
        results = [*zip(groups, outcomes, strict=True)]
        self._moved += [job.id for group, outcome in results if outcome is True for job in group]
        errors = [each for each in outcomes if isinstance(each, Error) and not _is_refusal(each)]
        if errors:
            raise max(errors, key=lambda error: isinstance(error, OutcomeUnknown))
        return [(group, outcome) for group, outcome in results if outcome is not True]

    def _request(self, previous: _Group | None, group: _Group) -> rpc.TxnRequest:
        name = self._name
        request = rpc.TxnRequest(reserve=FOR_PINGS)  # a move frees space, but the size check sees only its put
        if previous is not None:
            last = previous[-1].id
            request.compare.extend([Absent(name + FAILED + last).compare(), Exists(name + JOBS + last).compare()])
        for id, revision, value in group:
            request.compare.add(key=name + FAILED + id, target=rpc.Compare.MOD, mod_revision=revision)
            request.compare.add(key=name + JOBS + id, target=rpc.Compare.VERSION)
            request.success.add(request_put=rpc.PutRequest(key=name + JOBS + id, value=value))
            request.success.add().request_delete_range.key = name + FAILED + id
        return request

    async def _transact(self, request: rpc.TxnRequest) -> bool | Error:
        try:
            return (await self._store.transact(request)).succeeded
        except Error as error:
            return error

    async def _in_groups(self, jobs: list[_FailedJob]) -> deque[_Group]:
        """Group the jobs, except for those that must stay behind a refused job of their ordering key."""
        keys = await self._ordering_keys(jobs) if self._stopped_keys else {}
        return deque(_ordered_groups(job for job in jobs if keys.get(job.id) not in self._stopped_keys))

    async def _ordering_keys(self, jobs: list[_FailedJob]) -> dict[bytes, bytes]:
        values = await self._read(FAILED_ORDER, [job.id for job in jobs])
        return {id: order.key for id, value in values.items() if (order := decode_order(value))}

    async def _read(self, part: bytes, ids: list[bytes]) -> dict[bytes, bytes]:
        """Return the value for each id that has a key in this part of the queue."""
        values: dict[bytes, bytes] = {}
        while ids:
            keys = [self._name + part + id for id in ids]
            response = await read_step(self._store, keys, 0, monotonic() + self._store.timeout)
            existing = [id for id, found in zip(ids, response.found, strict=False) if found == FOUND]
            values.update(zip(existing, response.values, strict=True))
            ids = ids[len(response.found) :]
        return values


def _is_refusal(error: Error) -> bool:
    return isinstance(error, NotApplied) and error.code in _REFUSALS


def _ordered_groups(jobs: Iterable[_FailedJob]) -> Iterator[_Group]:
    """Divide the jobs into groups that keep their order. Workers take the jobs of one transaction in the order of their
    ids, so a lower id begins a new group."""
    group: _Group = []
    size = 0
    for job in jobs:
        if group and (job.id < group[-1].id or len(group) == GROUP or size + len(job.value) > _GROUP_BYTES):
            yield group
            group = []
            size = 0
        group.append(job)
        size += len(job.value)
    if group:
        yield group
