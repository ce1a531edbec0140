"""Tells which process holds a lock, and since when."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator
from itertools import islice
from typing import Final

from raftkv.protocol.lock_keys import HOLDERS, MAX_TICKETS, QUEUE, SCHEDULE_MARK, decode_claim, name_of
from raftkv.server.access.callers import Caller
from raftkv.server.access.permissions import WriteLease
from raftkv.server.backend import Backend
from raftkv.server.limits import invalid
from raftkv.server.methods import Respond
from raftkv.server.observation.clients import ClientRecord, ClientTable
from raftkv.server.observation.queue_health import MAX_HOLDS
from raftkv.state.machine import StateMachine
from raftkv.state.pauses import in_pieces
from raftkv.state.record import lease_of, value_of
from raftkv.wire import raft_pb2 as wire

_MAX_EXAMINED: Final = 5000


class Holders:
    def __init__(self, backend: Backend, clients: ClientTable) -> None:
        self._backend = backend
        self._clients = clients

    def of_locks(self, request: wire.LocksRequest, caller: Caller, respond: Respond) -> None:
        """A `Method`, for the leader."""

        def read(machine: StateMachine) -> wire.LocksResponse:
            time_ms, may_read = self._backend.host.status().log_time_ms, caller.renewed().rights.may_read
            if request.tickets:
                keys = [key for key in request.tickets if may_read(key) and _holds(machine, key)]
            else:
                keys = [*islice(filter(may_read, held_locks(machine)), MAX_HOLDS)]
            response = wire.LocksResponse(holds=[describe_lock(machine, key, time_ms) for key in keys])
            self._clients.add_programs(response.holds)
            return response

        if len(request.tickets) > MAX_TICKETS:
            raise invalid(f"a request names at most {MAX_TICKETS} tickets")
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


def _holds(machine: StateMachine, key: bytes) -> bool:
    name = name_of(key)
    if key not in machine.tickets.since or (name.endswith(QUEUE) and decode_claim(machine.get(key) or b"")):
        return False
    return name.endswith(HOLDERS) or machine.tickets.of(name)[0][1] == key


def _is_lasting(machine: StateMachine, key: bytes) -> bool:
    """An election, or a schedule that makes its runs: the marker of a run that hangs expires."""
    name, record = name_of(key), machine.find(key) or b""
    if name.endswith(HOLDERS):
        return False
    lease = machine.leases.get(lease_of(record))
    return bool(value_of(record) or (lease and lease.is_for_election) or machine.find(name + SCHEDULE_MARK))
