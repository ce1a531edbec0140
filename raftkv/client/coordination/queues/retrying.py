"""Moves many failed jobs back into their queue, with one transaction for a group of them."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from raftkv.client.coordination.queues.cancellation import GROUP, try_group
from raftkv.client.store import RemoteStore
from raftkv.common.protocol.operations import FOR_PINGS
from raftkv.common.protocol.queue_keys import FAILED, JOBS
from raftkv.wire.etcd import rpc_pb2 as rpc

_GROUP_BYTES: Final = 64 << 10
"""The most bytes of values in a group of several jobs. A store needs space for them before it frees the old keys."""


class FailedJob(NamedTuple):
    id: bytes
    mod_revision: int
    value: bytes
    """Read no earlier than `mod_revision`."""


def in_ordered_groups(jobs: Iterable[FailedJob]) -> Iterator[list[FailedJob]]:
    """Divide the jobs into groups that keep their order. Workers take the jobs of one transaction in the order of their
    ids, so a lower id begins a new group."""
    group: list[FailedJob] = []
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


async def retry_group(store: RemoteStore, name: bytes, jobs: Sequence[FailedJob]) -> bool:
    """Move all the jobs back, as `AsyncQueue.retry` does, but leave the records of their failures. Moves none, and
    returns False, if a job has changed, its id is in the queue, or the cluster's limits are too low."""
    request = rpc.TxnRequest(reserve=FOR_PINGS)
    for id, revision, value in jobs:
        request.compare.add(key=name + FAILED + id, target=rpc.Compare.MOD, mod_revision=revision)
        request.compare.add(key=name + JOBS + id, target=rpc.Compare.VERSION)
        request.success.add(request_put=rpc.PutRequest(key=name + JOBS + id, value=value))
        request.success.add().request_delete_range.key = name + FAILED + id
    return await try_group(store, request)
