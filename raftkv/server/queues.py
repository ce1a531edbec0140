"""Counts the jobs of work queues, for people and their programs."""

from __future__ import annotations

from functools import partial

from raftkv.protocol.lock_keys import bounds
from raftkv.protocol.queue_keys import FAILED
from raftkv.server.access.callers import Caller
from raftkv.server.access.permissions import ReadKeys, permissions_of
from raftkv.server.backend import Backend
from raftkv.server.methods import Respond
from raftkv.state.machine import StateMachine
from raftkv.state.pauses import in_pieces
from raftkv.state.record import create_revision_of
from raftkv.state.revision_times import age_ms
from raftkv.wire import raft_pb2 as wire


class Queues:
    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    def count(self, request: wire.QueuesRequest, caller: Caller, respond: Respond) -> None:
        """A `Method`, for the leader."""
        self._backend.read(partial(self._read, request.name, caller, 0), caller, respond)

    def count_own_copy(self, caller: Caller, leader_time_ms: int, respond: Respond) -> None:
        """Count the jobs of all queues, also without a leader. A follower knows the log time only as of its last entry,
        so in an idle cluster the ages would stand still without `leader_time_ms`."""
        self._backend.read(partial(self._read, b"", caller, leader_time_ms), caller, respond, serializable=True)

    def _read(self, only: bytes, caller: Caller, time_ms: int, machine: StateMachine) -> wire.QueuesResponse:
        response, queues = wire.QueuesResponse(), machine.jobs.queues
        time_ms = max(time_ms, machine.time_ms, self._backend.host.status().log_time_ms)
        user = caller.renewed()
        for names in in_pieces([only] if only else sorted(queues), machine.pause):
            for name in names:
                if name in queues and not user.denial(permissions_of(wire.QueuesRequest(name=name))):
                    queue = count_jobs(machine, name, time_ms)
                    if queue.failed and user.denial([ReadKeys(*bounds(name + FAILED[:-1]))]):
                        queue.failed = 0
                    if queue.failed or queues[name].jobs:
                        response.queues.append(queue)
        return response


def count_jobs(machine: StateMachine, name: bytes, time_ms: int) -> wire.QueuesResponse.Queue:
    queue, oldest = machine.jobs.queues[name], machine.jobs.oldest(name)
    return wire.QueuesResponse.Queue(
        name=name,
        waiting=queue.free,
        running=len(queue.held) - queue.delayed,
        delayed=queue.delayed,
        failed=queue.failed,
        oldest_age_ms=age_ms(machine.revision_times, create_revision_of(oldest[1]), time_ms) if oldest else 0,
    )
