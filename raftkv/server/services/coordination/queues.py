"""Counts the jobs of work queues, for the shell, the client library and a node's page."""

from collections import deque
from collections.abc import Iterable, Iterator
from functools import partial
from typing import Final

from raftkv.common.protocol.lock_keys import bounds
from raftkv.common.protocol.queue_keys import FAILED, JOBS, MAX_LISTED_JOBS, TAKEN, Limits
from raftkv.common.rpc.errors import RpcError
from raftkv.core.state.key_index import sorted_in_pieces
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.pauses import in_pieces
from raftkv.core.state.record import create_revision_of
from raftkv.core.state.revision_times import age_ms
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.auth.permissions import ReadKeys, permissions_of
from raftkv.server.services.methods import Respond
from raftkv.server.services.observation.clients import ClientTable
from raftkv.server.services.observation.job_list import describe_failed_job, describe_job, first_jobs
from raftkv.server.services.observation.queue_health import add_task_names, health_of
from raftkv.server.services.requests.proposer import Proposer
from raftkv.server.services.steps import Steps, run_steps
from raftkv.wire import raft_pb2 as wire

_QUEUES_PER_STEP: Final = 200
_HOLDS_PER_STEP: Final = 1000
"""A step of `Queues._count` ends after _QUEUES_PER_STEP queues, or once it has examined this many held jobs."""


class Queues:
    """Serves the calls "Queues" and "Jobs", and the queues on a node's page."""

    def __init__(self, proposer: Proposer, clients: ClientTable) -> None:
        self._clients = clients
        self._proposer = proposer

    def count(self, request: wire.QueuesRequest, caller: Caller, respond: Respond) -> None:
        """Count the jobs of one queue, or of all that the caller may read. Only the leader serves this. The response is
        encoded."""

        def join(outcome: list[bytes] | RpcError) -> None:
            respond(outcome if isinstance(outcome, RpcError) else b"".join(outcome))

        run_steps(self._count(request, caller, 0, serializable=False), join)

    def describe_jobs(self, request: wire.JobsRequest, caller: Caller, respond: Respond) -> None:
        """Describe one job, or the first jobs of a queue. A failed job is left out unless the caller may read it."""
        name, id = request.name, request.id

        def read(machine: StateMachine) -> wire.JobsResponse:
            time_ms = max(machine.time_ms, self._proposer.host.status().log_time_ms)
            if not id:
                return wire.JobsResponse(jobs=first_jobs(machine, name, min(request.limit, MAX_LISTED_JOBS), time_ms))
            job = describe_job(machine, name, id, time_ms)
            if job is None and not caller.renewed().denial([ReadKeys(name + FAILED + id)]):
                job = describe_failed_job(machine, name, id)
            return wire.JobsResponse(jobs=[] if job is None else [job])

        self._proposer.read(read, caller, respond, keys=[name + JOBS + id, name + TAKEN + id] if id else [])

    def count_own_copy(self, caller: Caller, leader_time_ms: int, respond: Respond) -> None:
        """Count the jobs of all queues in this member's local state, which needs no leader, and respond with a list of
        encoded `QueuesResponse` messages. A follower knows the log time only as of its last entry, so in an idle
        cluster the ages would stand still without `leader_time_ms`.
        """
        run_steps(self._count(wire.QueuesRequest(holds=1), caller, leader_time_ms, serializable=True), respond)

    def _count(self, request: wire.QueuesRequest, caller: Caller, time_ms: int, serializable: bool) -> Steps[object]:
        """Read the queues in steps, between which the replica serves other requests. Only the first step has to be
        linearizable, since the later ones see a newer state. Each step encodes its part of the response: the message
        object for a queue with one job would take more memory than the job itself."""
        parts: list[bytes] = []
        names: deque[bytes] = deque()

        def first_step(machine: StateMachine) -> None:
            names.extend([request.name] if request.name else _sorted_names(machine, bool(request.holds)))
            step(machine)

        def step(machine: StateMachine) -> None:
            now_ms = max(time_ms, machine.time_ms, self._proposer.host.status().log_time_ms)
            queues = [*_count_next_queues(machine, names, caller.renewed(), now_ms, request.holds)]
            if holds := [hold for each in queues if each.running for hold in each.health.holds]:
                self._clients.add_programs(holds)
            parts.append(wire.QueuesResponse(queues=queues).SerializeToString())

        yield partial(self._proposer.read, first_step, caller, serializable=serializable)
        while names:
            yield partial(self._proposer.read, step, caller, serializable=True)
        return parts


def _sorted_names(machine: StateMachine, includes_expired: bool) -> list[bytes]:
    """Return the names of the queues that `known_queues` finds, and optionally of those whose jobs have expired."""
    names = known_queues(machine, machine.jobs.recent.expired if includes_expired else ())
    return sorted_in_pieces(names, machine.pause)


def known_queues(machine: StateMachine, also: Iterable[bytes]) -> list[bytes]:
    """Return the names of the queues that have jobs, are among `also`, or have a pause or limits. Each occurs once."""
    jobs = machine.jobs
    others = [*dict.fromkeys([*also, *sorted(jobs.paused), *jobs.limits.names()])]
    empty = [name for some in in_pieces(others, machine.pause) for name in some if name not in jobs.queues]
    return jobs.queues.names() + empty


def _count_next_queues(
    machine: StateMachine, names: deque[bytes], user: Caller, time_ms: int, holds: int
) -> Iterator[wire.QueuesResponse.Queue]:
    """Take the names for one step from the front of `names`, and yield the counts of these queues. Queues that have
    nothing to report, and queues that the user may not read, are left out."""

    def get_if_allowed(key: bytes) -> bytes | None:
        return None if user.denial([ReadKeys(key)]) else machine.get(key)

    held = 0
    for _ in range(min(len(names), _QUEUES_PER_STEP)):
        name = names.popleft()
        if user.denial(permissions_of(wire.QueuesRequest(name=name))):
            continue
        queue = count_jobs(machine, name, time_ms, holds)
        if queue.failed and user.denial([ReadKeys(*bounds(name + FAILED[:-1]))]):
            queue.failed = 0
        if holds and (queue.running or queue.health.retried):
            add_task_names(queue.health, name, get_if_allowed)
        has_jobs = queue.failed or queue.waiting or queue.running or queue.delayed
        if has_jobs or queue.health.expired or queue.is_paused or name in machine.jobs.limits:
            yield queue
        if (held := held + queue.running) >= _HOLDS_PER_STEP:
            break
    if names:
        machine.pause()


def count_jobs(machine: StateMachine, name: bytes, time_ms: int, holds: int) -> wire.QueuesResponse.Queue:
    """Count the jobs of a queue by their state. `holds` is as in `QueuesRequest`."""
    limits = machine.jobs.limits.of(name) or Limits()
    counts = wire.QueuesResponse.Queue(
        name=name,
        health=health_of(machine, name, time_ms, holds) if holds else None,
        is_paused=name in machine.jobs.paused,
        running_limit=limits.running,
        rate_limit=limits.per_second,
    )
    if (queue := machine.jobs.queues.get(name)) is not None:
        counts.waiting = queue.waiting
        counts.running = len(queue.held) - queue.delayed
        counts.delayed = queue.delayed
        counts.failed = queue.failed
        counts.ready = machine.jobs.takeable(name, time_ms)
        counts.oldest_age_ms = _oldest_age_ms(machine, name, time_ms)
    return counts


def _oldest_age_ms(machine: StateMachine, name: bytes, time_ms: int) -> int:
    """Return the time since the oldest waiting job was put, whether it is free or blocked by its ordering key."""
    revisions = []
    if free := machine.jobs.oldest(name):
        revisions.append(create_revision_of(free[1]))
    if blocked := machine.jobs.longest_blocked(name):
        revisions.append(blocked[1])
    return age_ms(machine.revision_times, min(revisions), time_ms) if revisions else 0
