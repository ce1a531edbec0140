"""Marks a held job as started, so that it is set aside instead of delivered again (protocol/started_marks.py).

Neither the mark nor the record of the failure is checked against a limit. Each is small, and there is at most one for
each job. A refusal would let the job run twice, or keep workers from emptying a full store.
"""

from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.operations import DONE, MAX_PROCESS_BYTES, Result
from raftkv.common.protocol.queue_keys import FAILURE_RECORD_TTL_S, FAILURE_RECORDS, TAKEN
from raftkv.common.protocol.revisions import to_etcd
from raftkv.common.protocol.started_marks import StartedMark, decode_mark
from raftkv.common.protocol.versions import STARTED_VERSION
from raftkv.core.state.coordination.holders import if_held
from raftkv.core.state.record import value_of
from raftkv.core.state.store import NOT_DONE, Store


def start_job(store: Store, op: ops.StartJob) -> Result:
    """Mark a job as started. Returns NOT_DONE unless the lease holds it."""
    key = op.name + TAKEN + op.id
    if op.lease not in store.leases or if_held(store, key, op.lease, op.revision) is None:
        return NOT_DONE
    mark = StartedMark(op.time, op.process[:MAX_PROCESS_BYTES])
    store.revision += 1
    store.put(key, mark.encode(), op.lease, store.revision, step=0)  # a higher version would stand for a delay
    return DONE


def mark_of(store: Store, taken: bytes) -> StartedMark | None:
    """Return the mark in the record of a hold, if it has one."""
    return decode_mark(value_of(taken)) if store.cluster_version >= STARTED_VERSION else None


def write_failure_record(store: Store, name: bytes, failed_id: bytes, mark: StartedMark, attempts: int) -> None:
    """Write the failure record of a started job that the current revision has set aside."""
    record = mark.failure_record(to_etcd(store.revision), attempts)
    store.put_with_ttl(name + FAILURE_RECORDS + failed_id, record, FAILURE_RECORD_TTL_S, store.revision)
