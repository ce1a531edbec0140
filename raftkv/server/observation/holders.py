"""Tells which process holds a lock, and since when."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator
from itertools import islice
from typing import Final

from raftkv.protocol.lock_keys import HOLDERS, QUEUE, SCHEDULE_MARK, decode_claim, name_of
from raftkv.protocol.revisions import to_etcd
from raftkv.server.access.callers import Caller
from raftkv.server.access.permissions import WriteLease
from raftkv.server.backend import Backend
from raftkv.server.methods import Respond
from raftkv.server.observation.clients import ClientRecord, ClientTable
from raftkv.server.observation.queue_health import MAX_HOLDS
from raftkv.state.machine import StateMachine
from raftkv.state.pauses import in_pieces
from raftkv.state.record import lease_of, value_of
from raftkv.wire import raft_pb2 as wire

_MAX_EXAMINED: Final = 5000
_PAGE: Final = 2000


class Holders:
    def __init__(self, backend: Backend, clients: ClientTable) -> None:
        self._backend = backend
        self._clients = clients

    def of_locks(self, request: wire.LocksRequest, caller: Caller, respond: Respond) -> None:
        """A `Method`, for the leader."""

        def read(machine: StateMachine) -> wire.LocksResponse:
            time_ms, may_read = self._backend.host.status().log_time_ms, caller.renewed().rights.may_read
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

        self._backend.read(read, caller, respond)


def note_renewals(caller: Caller, client: ClientRecord, ids: Iterable[int], elections: Container[int] = ()) -> None:
    """Learn what neither a snapshot nor a client of etcd tells about a lease. Safe from any thread."""
    for id in ids:
        lease = caller.state.leases.get(id)
        is_known = lease is None or (lease.process and lease.is_for_election == (id in elections))
        if lease is not None and not is_known and not caller.denial([WriteLease(id)]):
            lease.process, lease.is_for_election = lease.process or client.process, id in elections


def held_locks(machine: StateMachine) -> Iterator[bytes]:
    """The tickets that hold locks, the longest hold first. Those that are meant to last are left out."""
    for keys in in_pieces([*islice(machine.tickets.since, _MAX_EXAMINED)], machine.pause):
        yield from (key for key in keys if _holds(machine, key) and not _is_lasting(machine, key))


def count_waiting(machine: StateMachine, key: bytes) -> int:
    name, of = name_of(key), machine.tickets.of
    return len(of(name.removesuffix(HOLDERS) + QUEUE)) if name.endswith(HOLDERS) else len(of(name)) - 1


def describe_lock(machine: StateMachine, key: bytes, time_ms: int) -> wire.Hold:
    since_ms = machine.tickets.since[key]
    return wire.Hold(
        name=key,
        process=machine.process_of(lease_of(machine.find(key) or b"")),
        held_ms=max(time_ms - (machine.tickets.restored_ms if since_ms is None else since_ms), 0),
        is_at_least=since_ms is None,
        waiting=count_waiting(machine, key),
    )


def _first_names(
    machine: StateMachine, request: wire.LocksRequest, may_read: Callable[[bytes], bool], count: int
) -> list[bytes]:
    found: list[bytes] = []
    prefix, start, of = request.prefix, request.start, machine.tickets.of
    for names in in_pieces(machine.tickets.names(), machine.pause):
        end = found[-1] if len(found) == count else None
        near = [name for name in names if name >= start and (end is None or name < end)]
        if wanted := [name for name in near if (key := of(name)[0][1]).startswith(prefix) and may_read(key)]:
            found = sorted(found + wanted)[:count]
    return found


def _describe_name(machine: StateMachine, name: bytes, time_ms: int) -> wire.LocksResponse.Lock:
    tickets = machine.tickets.of(name)
    revision, key = tickets[0]
    hold = describe_lock(machine, key, time_ms) if _holds(machine, key) else None
    return wire.LocksResponse.Lock(
        name=name,
        lease=lease_of(machine.find(key) or b""),
        token=to_etcd(revision),
        waiting=len(tickets) - 1,
        hold=hold,
        is_lasting=hold is not None and _is_lasting(machine, key),
    )


def _holds(machine: StateMachine, key: bytes) -> bool:
    name = name_of(key)
    if name.endswith(QUEUE) and decode_claim(machine.get(key) or b""):
        return False
    return name.endswith(HOLDERS) or machine.tickets.of(name)[0][1] == key


def _is_lasting(machine: StateMachine, key: bytes) -> bool:
    """An election, or a schedule that makes its runs: the marker of a run that hangs expires."""
    name, record = name_of(key), machine.find(key) or b""
    if name.endswith(HOLDERS):
        return False
    lease = machine.leases.get(lease_of(record))
    return bool(value_of(record) or (lease and lease.is_for_election) or machine.find(name + SCHEDULE_MARK))
