"""Describes single jobs, for the call "Jobs". These functions run under the replica's lock."""

from itertools import chain, islice

from raftkv.common.protocol.queue_keys import FAILED, FAILED_ORDER, JOBS, ORDER, TAKEN, is_delayed, is_failed_job
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.pauses import in_pieces
from raftkv.core.state.record import lease_of, version_of
from raftkv.wire.raft_pb2 import JobsResponse


def first_jobs(machine: StateMachine, name: bytes, limit: int, time_ms: int) -> list[JobsResponse.Job]:
    """Return the running jobs, the free ones in the order of their delivery, the delayed ones, and then the others that
    their ordering keys hold up."""
    if (queue := machine.jobs.queues.get(name)) is None:
        return []
    delayed = (id for id, delays in queue.held.items() if delays)
    blocked = () if queue.order is None else (id for id in queue.order.behind() if id not in queue.held)
    ids = [*islice(chain(queue.times.running, machine.jobs.free_ids(name), delayed, blocked), limit)]
    jobs = (describe_job(machine, name, id, time_ms) for some in in_pieces(ids, machine.pause) for id in some)
    return [job for job in jobs if job is not None]


def describe_job(machine: StateMachine, name: bytes, id: bytes, time_ms: int) -> JobsResponse.Job | None:
    """Describe a job that waits, is delayed or runs. None if there is no such job."""
    record = machine.find(name + JOBS + id)
    queue = machine.jobs.queues.get(name)
    if record is None or queue is None:
        return None
    job = JobsResponse.Job(id=id, attempts=version_of(record) - 1)
    if (taken := machine.find(name + TAKEN + id)) is None:
        job.state = JobsResponse.WAITING
    elif is_delayed(version_of(record), version_of(taken)):
        job.state = JobsResponse.DELAYED
        job.due_ms = max(_left_ms(machine, taken, time_ms), 0)
    else:
        job.state = JobsResponse.RUNNING
        job.process = machine.process_of(lease_of(taken))
    if order := machine.jobs.order_of(name + ORDER + id, record):
        job.ordering_key = order.key
        job.is_blocked = queue.order is not None and queue.order.is_behind(id)
    return job


def describe_failed_job(machine: StateMachine, name: bytes, id: bytes) -> JobsResponse.Job | None:
    key = name + FAILED + id
    if not is_failed_job(name, key) or (record := machine.find(key)) is None:
        return None
    order = machine.jobs.order_of(name + FAILED_ORDER + id, record)
    return JobsResponse.Job(id=id, state=JobsResponse.FAILED, ordering_key=order.key if order else b"")


def _left_ms(machine: StateMachine, delay: bytes, time_ms: int) -> int:
    if machine.has_deadline(delay):
        return machine.left_ms(delay, time_ms)
    lease = machine.leases.get(lease_of(delay))
    return 0 if lease is None else lease.renewed_ms + 1000 * lease.ttl - time_ms
