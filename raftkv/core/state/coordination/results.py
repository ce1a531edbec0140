"""The operation that acknowledges a job and keeps its result (protocol/job_results.py).

It never fails for lack of space, since the job would run again. A value that does not fit is replaced by a short
marker, which is about as large as the two keys that the acknowledgement deletes.
"""

from typing import Final

from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.job_results import FULL, NO_VALUE, KeptResult, decode_result
from raftkv.common.protocol.operations import Result
from raftkv.common.protocol.queue_keys import JOBS, RESULT
from raftkv.common.rpc.errors import RpcError
from raftkv.core.state.coordination.queues import ack_job
from raftkv.core.state.record import version_of
from raftkv.core.state.store import MALFORMED, Store

_HEADROOM_BYTES: Final = 64 << 10
"""The part of the reserve that results leave to the guarded writes of jobs. Those wait for space, so without it, a full
reserve would stop the workers until results expire. All members must use the same number."""


def finish_job(store: Store, op: ops.FinishJob) -> Result:
    if not op.keep or decode_result(KeptResult(0, op.outcome).encode()) is None:
        return MALFORMED
    job = store.find(op.name + JOBS + op.id)
    acknowledged = ack_job(store, ops.AckJob(op.name, op.lease, op.revision, op.id))
    # A job that was deleted while it ran gets no result: another job may have its id by now.
    if job is not None and store.find(op.name + JOBS + op.id) is None:
        key = op.name + RESULT + op.id
        attempts = version_of(job) - 1
        value = KeptResult(attempts, op.outcome).encode()
        if op.outcome != NO_VALUE and not _fits(store, key, value):
            value = KeptResult(attempts, FULL).encode()
        store.put_with_ttl(key, value, op.keep, store.revision)
    return acknowledged


def _fits(store: Store, key: bytes, value: bytes) -> bool:
    try:
        return store.fits(key, len(value) + store.ttl_bytes + _HEADROOM_BYTES, reserve=1)
    except RpcError:  # the quota is full
        return False
