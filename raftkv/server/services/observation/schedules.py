"""Tells whether the runs of each schedule happen, from its record, its claims and its lock."""

import time
from bisect import bisect_left
from collections.abc import Callable
from functools import partial
from typing import Final

from raftkv.common.protocol.lock_keys import SCHEDULE_RECORD, bounds
from raftkv.common.protocol.schedule_records import (
    BEAT,
    EVERY,
    OVERDUE,
    RUNNING,
    UNKNOWN,
    WAITING,
    ScheduleRecord,
    StoredClaim,
    claim_keys,
    decode_record,
    has_later_run,
    lock_of,
)
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.record import lease_of, mod_revision_of, value_of
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.methods import Respond
from raftkv.server.services.observation.clients import ClientTable
from raftkv.server.services.observation.holders import LockKind, kind_of_lock
from raftkv.server.services.requests.proposer import Proposer
from raftkv.server.services.steps import Steps, run_steps
from raftkv.wire import raft_pb2 as wire

OVERDUE_S: Final = 60
"""How late a run may be before its schedule is overdue. This allows for a failover, a restart, a success that was held
back, and clocks that differ a little."""
_PAGE: Final = 200
_NAMES_PER_PAUSE: Final = 100


class Schedules:
    """Serves the call "Schedules", and the schedules on a node's page."""

    def __init__(self, proposer: Proposer, clients: ClientTable) -> None:
        self._proposer = proposer
        self._clients = clients

    def read(self, request: wire.SchedulesRequest, caller: Caller, respond: Respond) -> None:
        """Respond with a page of the schedules that the caller may read."""
        self._proposer.read(partial(self._read_page, request, caller), caller, respond)

    def read_own_copy(self, caller: Caller, respond: Respond) -> None:
        """Respond with all pages, also without a leader. The replica serves other requests between two pages."""

        def steps() -> Steps[object]:
            pages: list[wire.SchedulesResponse] = []
            while not pages or pages[-1].next:
                request = wire.SchedulesRequest(start=pages[-1].next if pages else b"")
                read = partial(self._read_page, request, caller)
                pages.append((yield partial(self._proposer.read, read, caller, serializable=True)))
            return pages

        run_steps(steps(), respond)

    def _read_page(
        self, request: wire.SchedulesRequest, caller: Caller, machine: StateMachine
    ) -> wire.SchedulesResponse:
        page = read_page(machine, request, caller.renewed().rights.may_read)
        self._clients.add_programs([each.holder for each in page.schedules if each.holder.process])
        return page


def read_page(
    machine: StateMachine, request: wire.SchedulesRequest, may_read: Callable[[bytes, bytes], bool]
) -> wire.SchedulesResponse:
    """Describe the next schedules whose keys `may_read` allows."""
    page = wire.SchedulesResponse()
    names = machine.schedules.names(machine.pause)
    now = time.time()
    first = bisect_left(names, max(request.start, request.prefix))
    for position in range(first, len(names)):
        name = names[position]
        if not name.startswith(request.prefix):
            break
        if (position - first + 1) % _NAMES_PER_PAUSE == 0:
            machine.pause()
        if not may_read(*bounds(name)):
            continue
        if len(page.schedules) == _PAGE:
            page.next = name
            break
        if (schedule := describe_schedule(machine, name, now)) is not None:
            page.schedules.append(schedule)
    return page


def describe_schedule(machine: StateMachine, name: bytes, now: float) -> wire.Schedule | None:
    """Describe a schedule at the wall time `now`. Returns None unless it has a record."""
    stored = machine.find(name + SCHEDULE_RECORD)
    if stored is None or (record := decode_record(value_of(stored))) is None:
        return None
    schedule = wire.Schedule(
        name=name, kind=record.kind, expression=record.expression, timezone=record.timezone, interval=record.interval
    )
    ticket = next((key for _, key in machine.tickets.of(lock_of(name, record.kind))), None)
    if ticket is not None:
        schedule.holder.lease = lease_of(machine.find(ticket) or b"")
        schedule.holder.process = machine.process_of(schedule.holder.lease)
    writer_holds = ticket is not None and schedule.holder.lease == record.lease
    claims = _claims(machine, name, record, mod_revision_of(stored))
    is_late = record.next_due > 0 and now > record.next_due + OVERDUE_S

    # While the writer holds the lock and is not late, a later claim is its own, and the record will follow.
    is_stale = has_later_run(name, record, claims) and (is_late or not writer_holds)
    if ticket is not None and not writer_holds:
        # The holder has written no record. Its claims may have expired during a long run, and beat has none.
        is_stale |= record.kind == BEAT or (is_late and kind_of_lock(machine, ticket) is LockKind.SCHEDULE)
    if is_stale:
        schedule.state = UNKNOWN
        return schedule

    schedule.next_due = record.next_due
    if run := record.last_run if writer_holds else record.last_run_without_writer():
        schedule.last_run.CopyFrom(wire.Schedule.Run(**run._asdict()))
    if writer_holds and record.running_since is not None:
        schedule.running_since = record.running_since
    # `every` compares no clocks: it is not due while its marker exists.
    if is_late and not (record.kind == EVERY and claims):
        schedule.state = OVERDUE
        schedule.overdue = now - record.next_due
    else:
        schedule.state = RUNNING if schedule.running_since else WAITING
    return schedule


def _claims(machine: StateMachine, name: bytes, record: ScheduleRecord, revision: int) -> dict[bytes, StoredClaim]:
    return {
        key: StoredClaim(value_of(claim), mod_revision_of(claim) > revision)
        for key in claim_keys(name, record)
        if (claim := machine.find(key)) is not None
    }
