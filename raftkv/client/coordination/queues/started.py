"""Marks a held job as started (protocol/started_marks.py), and removes it once it has finished.

Celery's workers use this for a task that must not run twice. Such a task goes on if its worker loses the lease or
replaces its client, so a `StartedJob` refers to neither.
"""

__lazy_modules__ = ["raftkv.client.store"]

import re
import time
from typing import Final, NamedTuple

from raftkv.client.coordination.queues.cancellation import discard_jobs
from raftkv.client.coordination.queues.celery_pieces import deleting_pieces
from raftkv.client.store import RemoteStore, this_process
from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.celery_jobs import original_id
from raftkv.common.protocol.key_ranges import prefix_range
from raftkv.common.protocol.operations import MAX_PROCESS_BYTES, encode_arguments
from raftkv.common.protocol.queue_keys import FAILED, JOBS
from raftkv.common.protocol.versions import STARTED_VERSION
from raftkv.wire.etcd.rpc_pb2 import RangeRequest

_SUFFIXES: Final = re.compile(rb"(\+[0-9]+)?(~[0-9]+)*")
"""The suffixes that a failed job's id may have: `+<attempts>` after a move (rotation.py), and `~<revision>` from
`with_revision`.
"""


class StartedJob(NamedTuple):
    queue: bytes
    id: bytes
    lease: int
    token: int
    cluster_id: bytes | None


def can_mark(store: RemoteStore) -> bool:
    """Whether the cluster is known to support started marks. In an older cluster, a mark would block later writes."""
    return store.state_version >= STARTED_VERSION


def cluster_id_of(store: RemoteStore) -> bytes | None:
    identity = store.cluster.search.identity
    return identity.cluster_id if identity else None


async def mark_started(store: RemoteStore, job: StartedJob) -> bool:
    """Let the cluster set the job aside if its hold ends without an acknowledgement. Returns False if the hold has
    ended already. Idempotent."""
    process = this_process()[:MAX_PROCESS_BYTES]
    operation = ops.StartJob(job.queue, process, job.lease, job.token, int(time.time()), job.id)
    return bool(await store.apply(*encode_arguments(operation)))


async def remove_finished(store: RemoteStore, job: StartedJob) -> None:
    """Remove a finished job whose hold may have ended, from its queue or from the failed jobs. Idempotent.

    The job is not removed from a restored cluster, since it may lack what the job has written.
    """

    def is_restored() -> bool:
        return cluster_id_of(store) != job.cluster_id

    async with deleting_pieces(store, job.queue, JOBS, [job.id]):
        ack = encode_arguments(ops.AckJob(job.queue, job.lease, job.token, job.id))
        if is_restored() or await store.apply(*ack, None, is_restored):
            return
    prefix = job.queue + FAILED
    start, end = prefix_range(prefix + (original_id(job.queue, job.id) or job.id))
    request = RangeRequest(key=start, range_end=end, keys_only=True, min_create_revision=job.token)
    keys = [each.key for each in (await store.range(request)).kvs if _SUFFIXES.fullmatch(each.key, len(start))]
    if keys and not is_restored():
        await discard_jobs(store, job.queue, [key.removeprefix(prefix) for key in keys])
