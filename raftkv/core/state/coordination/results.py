"""The operation that acknowledges a job and keeps its result (protocol/job_results.py).

It never fails for lack of space, since the job would run again. A value that does not fit is replaced by a short
marker, which is at most a few dozen bytes larger than the job that the acknowledgement deletes.
"""

from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.job_results import FULL, NO_VALUE, KeptResult, decode_result
from raftkv.common.protocol.operations import Result
from raftkv.common.protocol.queue_keys import JOBS, RESULT
from raftkv.core.state.coordination.queues import ack_job
from raftkv.core.state.record import version_of
from raftkv.core.state.store import MALFORMED, Store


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
        if op.outcome != NO_VALUE and not store.fits_result(key, len(value) + store.ttl_bytes):
            value = KeptResult(attempts, FULL).encode()
        store.put_with_ttl(key, value, op.keep, store.revision)
    return acknowledged
