"""Tells which process holds a lock, since when, and what the lock is for."""

from collections.abc import Callable, Iterator
from enum import StrEnum
from itertools import islice
from typing import Final, NamedTuple

from raftkv.common.protocol.lock_keys import (
    HOLDERS,
    QUEUE,
    SCHEDULE_MARK,
    SCHEDULE_RECORD,
    SCHEDULE_START,
    bounds,
    decode_claim,
    name_of,
)
from raftkv.common.protocol.revisions import to_etcd
from raftkv.common.protocol.schedule_records import decode_record, is_too_long
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.pauses import in_pieces
from raftkv.core.state.record import lease_of, value_of
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.methods import Respond
from raftkv.server.services.observation.clients import ClientTable
from raftkv.server.services.observation.hold_reports import describe_holder, report_of
from raftkv.server.services.observation.queue_health import MAX_HOLDS
from raftkv.server.services.requests.proposer import Proposer
from raftkv.wire import raft_pb2 as wire

_MAX_EXAMINED: Final = 5000
_PAGE: Final = 2000
_TICKETS_SHOWN: Final = 20


class LockKind(StrEnum):
    LOCK = "lock"
    SHARED = "shared lock"
    ELECTION = "election"
    SCHEDULE = "schedule"


class LockClients(NamedTuple):
    """The clients that hold or await a lock."""

    kind: LockKind
    first: list[tuple[int, bytes]]
    """The lease and the value of the oldest tickets."""
    total: int


class Holders:
    """Serves the call "Locks", which the commands LOCKS and DOCTOR use, and the locks on a node's page."""

    def __init__(self, proposer: Proposer, clients: ClientTable) -> None:
        self._proposer = proposer
        self._clients = clients

    def of_locks(self, request: wire.LocksRequest, caller: Caller, respond: Respond) -> None:
        """Respond with a page of the locks that the caller may read, or with their longest holds. Leader only."""

        def read(machine: StateMachine) -> wire.LocksResponse:
            time_ms = self._proposer.host.status().log_time_ms
            may_read = caller.renewed().rights.may_read
            response = wire.LocksResponse()
            if request.longest:
                keys = islice(filter(may_read, held_locks(machine)), MAX_HOLDS)
                response.holds.extend([describe_lock(machine, key, time_ms) for key in keys])
            else:
                names = _first_names(machine, request, may_read, _PAGE + 1)
                response.next = b"".join(names[_PAGE:])
                for some in in_pieces(names[:_PAGE], machine.pause):
                    response.locks.extend([_describe_name(machine, name, time_ms) for name in some])
            self._clients.add_programs([*response.holds, *[each.hold for each in response.locks if each.hold.process]])
            return response

        self._proposer.read(read, caller, respond)

    def of_own_copy(self, name: bytes, caller: Caller, respond: Respond) -> None:
        """Respond with the `LockClients` of a name, also without a leader. It has none unless the caller may read all
        keys of the name."""

        def read(machine: StateMachine) -> LockClients:
            tickets = machine.tickets.of(name) if caller.renewed().rights.may_read(*bounds(name)) else ()
            records = [machine.find(key) or b"" for _, key in tickets[:_TICKETS_SHOWN]]
            kind = kind_of_lock(machine, tickets[0][1]) if tickets else LockKind.LOCK
            return LockClients(kind, [(lease_of(record), value_of(record)) for record in records], len(tickets))

        self._proposer.read(read, caller, respond, serializable=True)


def held_locks(machine: StateMachine) -> Iterator[bytes]:
    """Yield the keys of the tickets that hold locks, the longest hold first. Elections are left out, and so are
    schedules between their runs."""
    for keys in in_pieces([*islice(machine.tickets.since, _MAX_EXAMINED)], machine.pause):
        for key in keys:
            if _is_holder(machine, key) and (
                not _is_election_or_schedule(machine, key) or _running_ms(machine, key) is not None
            ):
                yield key


def longest_hold_ms(machine: StateMachine, time_ms: int) -> int:
    """Return the longest hold that alerts should see: of a lock for which a client waits, or of a schedule's run that
    is too long. A standby of a schedule is no sign of trouble."""
    longest_ms = 0
    for key in held_locks(machine):
        is_run = _running_ms(machine, key) is not None
        if is_run or (not longest_ms and count_waiting(machine, key)):
            hold = describe_lock(machine, key, time_ms)
            if not is_run or is_too_long(hold.held_ms / 1000, hold.success_ms / 1000):
                longest_ms = max(longest_ms, hold.held_ms)
    return longest_ms


def count_waiting(machine: StateMachine, key: bytes) -> int:
    """Return how many clients wait for the lock that the ticket with this key holds."""
    name = name_of(key)
    of = machine.tickets.of
    return len(of(name.removesuffix(HOLDERS) + QUEUE)) if name.endswith(HOLDERS) else len(of(name)) - 1


def describe_lock(machine: StateMachine, key: bytes, time_ms: int) -> wire.Hold:
    """Describe the hold of the ticket with this key at the log time `time_ms`."""
    hold = describe_holder(machine, key, machine.find(key) or b"")
    hold.waiting = count_waiting(machine, key)
    if (since_ms := machine.tickets.since[key]) is not None:
        hold.held_ms = max(time_ms - since_ms, 0)
    elif (running_ms := _running_ms(machine, key)) is not None:
        hold.held_ms = running_ms
    else:
        hold.held_ms = max(time_ms - machine.tickets.restored_ms, 0)
        hold.is_at_least = True
    if hold.state == wire.HoldReport.RUNNING:
        record = decode_record(machine.get(name_of(key) + SCHEDULE_RECORD) or b"")
        if record is not None and (seconds := record.last_success_duration()) is not None:
            hold.success_ms = max(round(1000 * seconds), 1)
    return hold


def _running_ms(machine: StateMachine, key: bytes) -> int | None:
    """Return for how long a schedule's function has been running; None unless its client reports a run."""
    report = report_of(machine, machine.find(key) or b"")
    return report.current_age_ms if report and report.state == wire.HoldReport.RUNNING else None


def _first_names(
    machine: StateMachine, request: wire.LocksRequest, may_read: Callable[[bytes], bool], count: int
) -> list[bytes]:
    found: list[bytes] = []
    prefix = request.prefix
    start = request.start
    of = machine.tickets.of
    for names in in_pieces(machine.tickets.names(), machine.pause):
        end = found[-1] if len(found) == count else None
        near = [name for name in names if name >= start and (end is None or name < end)]
        if wanted := [name for name in near if (key := of(name)[0][1]).startswith(prefix) and may_read(key)]:
            found = sorted(found + wanted)[:count]
    return found


def _describe_name(machine: StateMachine, name: bytes, time_ms: int) -> wire.LocksResponse.Lock:
    tickets = machine.tickets.of(name)
    revision, key = tickets[0]
    hold = describe_lock(machine, key, time_ms) if _is_holder(machine, key) else None
    return wire.LocksResponse.Lock(
        name=name,
        lease=lease_of(machine.find(key) or b""),
        token=to_etcd(revision),
        waiting=len(tickets) - 1,
        hold=hold,
        is_lasting=hold is not None and _is_election_or_schedule(machine, key),
    )


def _is_holder(machine: StateMachine, key: bytes) -> bool:
    name = name_of(key)
    if name.endswith(QUEUE) and decode_claim(machine.get(key) or b""):
        return False
    return name.endswith(HOLDERS) or machine.tickets.of(name)[0][1] == key


def _is_election_or_schedule(machine: StateMachine, key: bytes) -> bool:
    return kind_of_lock(machine, key) in (LockKind.ELECTION, LockKind.SCHEDULE)


def kind_of_lock(machine: StateMachine, key: bytes) -> LockKind:
    """Return what the ticket with this key is for. LOCKS, SCHEDULES, DOCTOR, the metrics and the page all go by this.

    If a run of `every` outlasts the interval, the marker expires. The ticket then counts as a lock's at a member to
    which its client does not report.
    """
    name = name_of(key)
    record = machine.find(key) or b""
    if name.endswith(HOLDERS):
        return LockKind.SHARED
    # A ticket of `cron` has the expression as its value.
    is_cron = value_of(record) and machine.find(name + SCHEDULE_START)
    if is_cron or machine.find(name + SCHEDULE_MARK) or report_of(machine, record):
        return LockKind.SCHEDULE
    lease = machine.leases.get(lease_of(record))
    return LockKind.ELECTION if value_of(record) or (lease and lease.is_for_election) else LockKind.LOCK
