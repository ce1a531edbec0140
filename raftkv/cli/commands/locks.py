"""The commands LOCK, LOCKS and ELECT. With ELECT, clients elect a leader among themselves."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from raftkv.cli.commands.keys import scan_keys
from raftkv.cli.commands.programs import CHECK_INTERVAL_S, Held, NotFree, environment_of
from raftkv.cli.responses import HeldLock, LockHolder, Value
from raftkv.cli.words import UsageError
from raftkv.client.client import Client
from raftkv.client.coordination.elections import Election
from raftkv.client.coordination.locks import Lock
from raftkv.client.errors import NotHeld
from raftkv.doctor.applications import read_locks, show_process
from raftkv.protocol.lock_keys import MAX_TICKETS, key_of
from raftkv.wire.etcd.kv_pb2 import KeyValue

_TTL_S: Final = 10


def lock(
    client: Client, name: bytes, program: Sequence[bytes] = (), ttl: int = _TTL_S, timeout: float = -1
) -> Held | Iterator[Value]:
    if name.startswith(b"--"):
        raise UsageError("LOCK needs a name; HELP LOCK shows its options")
    lock = client.lock(name, ttl)
    # Without a timeout, first ask once: a script with a wrong address should fail, and not wait for ever.
    if not ((timeout == -1 and lock.acquire(blocking=False)) or lock.acquire(timeout=timeout)):
        raise NotFree("the lock was not free in time")
    return _held(client, lock, "RAFTKV_LOCK", name, program, ttl)


def locks(client: Client, prefix: bytes = b"") -> list[HeldLock]:
    """Nothing but its keys marks a lock, so this reads all keys with the prefix."""
    lines: dict[bytes, list[KeyValue]] = {}
    for item in scan_keys(client, prefix):
        name = item.key.rpartition(b"/")[0]
        if item.lease and item.key == key_of(name, item.lease):
            lines.setdefault(name, []).append(item)
    holders = {name: min(places, key=lambda place: place.create_revision) for name, places in sorted(lines.items())}
    rows = {
        holder.key: HeldLock(name, f"{holder.lease:x}", holder.create_revision, len(lines[name]) - 1)
        for name, holder in holders.items()
    }
    tickets = [*rows]
    for first in range(0, len(tickets), MAX_TICKETS):
        for hold in read_locks(client, tickets[first : first + MAX_TICKETS]):
            process, seconds = show_process(hold.process, hold.program), hold.held_ms / 1000
            rows[hold.name] = rows[hold.name]._replace(holder=process, held=seconds, is_at_least=hold.is_at_least)
    return [*rows.values()]


def elect(
    client: Client,
    name: bytes,
    value: bytes | None = None,
    program: Sequence[bytes] = (),
    ttl: int = _TTL_S,
    timeout: float = -1,
) -> Held | Iterator[Value]:
    if name == b"-l" or name.startswith(b"--"):  # -l is an option of `etcdctl elect`
        raise UsageError(
            f"ELECT has no option {name.decode(errors='replace')}: ELECT name, without a value, shows who leads"
        )
    if program and value is None:
        raise UsageError("ELECT needs a value to run a program: ELECT name value -- program")
    election = client.election(name, ttl)
    if timeout == -1:
        election.leader()  # fails if the cluster can't be reached, as in `lock`
    if value is None:
        return election.observe()
    if not election.campaign(value, timeout):
        raise NotFree("this client did not win the election in time")
    return _held(client, election, "RAFTKV_ELECTION", name, program, ttl)


def _held(
    client: Client, holding: Lock | Election, variable: str, name: bytes, program: Sequence[bytes], ttl: int
) -> Held | Iterator[Value]:
    place = LockHolder(holding.compare().key, holding.token)
    if not program:
        return _until_lost(holding, place)
    environment = environment_of(client)
    environment |= {variable: name, f"{variable}_KEY": place.key, f"{variable}_TOKEN": str(place.token)}
    release = holding.release if isinstance(holding, Lock) else holding.resign
    return Held(holding, ttl, release, program, environment)


def _until_lost(holding: Lock | Election, response: Value) -> Iterator[Value]:
    """Yield the response, then wait until the lock or the leadership is lost. Ctrl-C closes the client, which releases
    the lock or gives up the leadership."""
    yield response
    while holding.remaining:
        holding.lost.wait(CHECK_INTERVAL_S)
    raise NotHeld("the lock or leadership is lost: its lease has ended, or its key was deleted")
