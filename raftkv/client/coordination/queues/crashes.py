"""Counts how often in a row a job's worker has died, so that `work` can isolate the job (isolation.py).

The cluster counts a job's attempts, but does not say how they have ended. So `work` keeps a marker for a job that it
retries: the number of the first attempt that no worker is known to have survived. It deletes the marker when the
handler has returned or failed. A first attempt gets no marker, which would double the cost of every job. It is instead
presumed to have ended in a crash.

A marker is only advisory, so no error about one fails a job.
"""

from contextlib import suppress
from typing import Any, Final

from raftkv.client.coordination.queues.jobs import AsyncJob
from raftkv.client.errors import Error
from raftkv.client.keys.transactions import Put, transaction_request
from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.operations import Code, encode_arguments
from raftkv.common.protocol.queue_keys import CRASH_MARKERS
from raftkv.common.system.unpatched_clock import monotonic
from raftkv.wire.etcd import rpc_pb2 as rpc

_TTL_S: Final = 7 * 24 * 3600
"""A marker outlives its job if the job is cancelled, or is set aside after a crash."""


async def count_crashes(job: AsyncJob[Any]) -> int:
    """Return how many attempts just before this one have ended in a crash, and make sure that this one will count too.
    The job must be on a later attempt."""
    store = job._renewer.store
    key = _key(job)
    deadline = _deadline(job)
    first = 1 if job.attempts == 2 else job.attempts
    with suppress(Error):
        for marker in (await store.range(rpc.RangeRequest(key=key), deadline)).kvs:
            with suppress(ValueError):
                if 0 < (marked := int(marker.value)) <= job.attempts:  # else it is that of an earlier job with this id
                    return job.attempts - marked
        request, timed = transaction_request((), Put(key, b"%d" % first, ttl=_TTL_S), ())
        request.reserve = 1  # the backlog behind a crashing worker may have filled the store
        await store.transact_with_ttls(request, timed, deadline)
    return job.attempts - first


async def note_survival(job: AsyncJob[Any], next_attempt: int | None) -> None:
    """Record that the worker has survived this attempt. `next_attempt` is None if the job is not being returned."""
    store = job._renewer.store
    with suppress(Error):
        if next_attempt == job._jobs.max_attempts == 2:
            # One presumed crash is enough to isolate a job's last attempt, so the next worker has to know better.
            await store.apply(*encode_arguments(ops.SetWithTtl(_key(job), b"2", _TTL_S)), _deadline(job))
        elif job.attempts > 1:
            await store.apply(Code.DELETE, _key(job), b"", b"", _deadline(job))


def _key(job: AsyncJob[Any]) -> bytes:
    return job.queue + CRASH_MARKERS + job._job.id


def _deadline(job: AsyncJob[Any]) -> float:
    """Leave the job's lease enough time for the write that follows, even if the client has no timeout."""
    renewer = job._renewer
    return monotonic() + renewer.release_timeout(min(renewer.store.timeout, job._ticket.lease.ttl / 2))
