"""Counts the jobs of work queues, for people and their programs."""

from __future__ import annotations

from raftkv.server.access.callers import Caller
from raftkv.server.access.permissions import permissions_of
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
        """A `Method`. A follower knows the log time only as of its last entry."""

        def read(machine: StateMachine) -> wire.QueuesResponse:
            response, queues = wire.QueuesResponse(), machine.jobs.queues
            time_ms = max(machine.time_ms, self._backend.host.status().log_time_ms)
            user = caller.renewed()
            for names in in_pieces([request.name] if request.name else sorted(queues), machine.pause):
                for name in names:
                    if name in queues and not user.denial(permissions_of(wire.QueuesRequest(name=name))):
                        response.queues.append(_count(machine, name, time_ms))
            return response

        self._backend.read(read, caller, respond)


def _count(machine: StateMachine, name: bytes, time_ms: int) -> wire.QueuesResponse.Queue:
    queue, oldest = machine.jobs.queues[name], machine.jobs.oldest(name)
    return wire.QueuesResponse.Queue(
        name=name,
        waiting=queue.free,
        running=len(queue.held) - queue.delayed,
        delayed=queue.delayed,
        failed=queue.failed,
        oldest_age_ms=age_ms(machine.revision_times, create_revision_of(oldest[1]), time_ms) if oldest else 0,
    )
