"""Counts the jobs of work queues, for people and their programs, and for the budget of responses."""

from __future__ import annotations

from collections import Counter
from functools import partial
from typing import Final

from raftkv.protocol.lock_keys import bounds
from raftkv.protocol.operations import Code, codes_of, decode_fields, has_any
from raftkv.protocol.queue_keys import FAILED, split_names
from raftkv.server.access.callers import Caller
from raftkv.server.access.permissions import ReadKeys, permissions_of
from raftkv.server.backend import Backend
from raftkv.server.methods import Respond
from raftkv.server.observation.clients import ClientTable
from raftkv.server.observation.queue_health import health_of
from raftkv.state.coordination.job_index import JobIndex
from raftkv.state.coordination.queues import TAKEN_BYTES_PER_ENTRY
from raftkv.state.machine import StateMachine
from raftkv.state.pauses import in_pieces
from raftkv.state.record import create_revision_of
from raftkv.state.revision_times import age_ms
from raftkv.wire import raft_pb2 as wire

_TAKES: Final = bytes([Code.TAKE_JOB, Code.TAKE_ANY_JOB])


def bytes_to_take(jobs: JobIndex, batch: bytes) -> int:
    """Estimate the size of the large jobs in the response to a valid batch. Safe from any thread."""
    if not (jobs.large_bytes and has_any(codes_of(batch), _TAKES)):
        return 0
    size = 0
    for names, takes in Counter(each[1] for each in decode_fields(batch)[-1] if each[0] in _TAKES).items():
        queues = [queue for queue in map(jobs.queues.get, split_names(names)) if queue is not None]
        largest = max((queue.largest for queue in queues), default=0)
        size += min(takes * largest, sum(queue.large_bytes for queue in queues), TAKEN_BYTES_PER_ENTRY + largest)
    return size


class Queues:
    def __init__(self, backend: Backend, clients: ClientTable) -> None:
        self._clients = clients
        self._backend = backend

    def count(self, request: wire.QueuesRequest, caller: Caller, respond: Respond) -> None:
        """A `Method`, for the leader."""
        self._backend.read(partial(self._read, request.name, request.holds, caller, 0), caller, respond)

    def count_own_copy(self, caller: Caller, leader_time_ms: int, respond: Respond) -> None:
        """Count the jobs of all queues, also without a leader. A follower knows the log time only as of its last entry,
        so in an idle cluster the ages would stand still without `leader_time_ms`."""
        self._backend.read(partial(self._read, b"", 1, caller, leader_time_ms), caller, respond, serializable=True)

    def _read(
        self, only: bytes, holds: int, caller: Caller, time_ms: int, machine: StateMachine
    ) -> wire.QueuesResponse:
        response, queues = wire.QueuesResponse(), machine.jobs.queues
        time_ms = max(time_ms, machine.time_ms, self._backend.host.status().log_time_ms)
        user = caller.renewed()
        known = queues.keys() | machine.jobs.recent.expired if holds and not only else queues
        for names in in_pieces([only] if only else sorted(known), machine.pause):
            for name in names:
                if (holds or name in queues) and not user.denial(permissions_of(wire.QueuesRequest(name=name))):
                    queue = count_jobs(machine, name, time_ms, holds)
                    if queue.failed and user.denial([ReadKeys(*bounds(name + FAILED[:-1]))]):
                        queue.failed = 0
                    if queue.failed or queue.waiting or queue.running or queue.delayed or queue.health.expired:
                        response.queues.append(queue)
        if holds:
            self._clients.add_programs([hold for queue in response.queues for hold in queue.health.holds])
        return response


def count_jobs(machine: StateMachine, name: bytes, time_ms: int, holds: int) -> wire.QueuesResponse.Queue:
    """`holds` is as in `QueuesRequest`."""
    health = health_of(machine, name, time_ms, holds) if holds else None
    if name not in machine.jobs.queues:
        return wire.QueuesResponse.Queue(name=name, health=health)
    queue, oldest = machine.jobs.queues[name], machine.jobs.oldest(name)
    return wire.QueuesResponse.Queue(
        name=name,
        waiting=queue.free,
        running=len(queue.held) - queue.delayed,
        delayed=queue.delayed,
        failed=queue.failed,
        oldest_age_ms=age_ms(machine.revision_times, create_revision_of(oldest[1]), time_ms) if oldest else 0,
        health=health,
    )
