"""The commands LOCK, LOCKS and ELECT. With ELECT, clients elect a leader among themselves."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from raftkv.cli.commands.keys import scan_keys
from raftkv.cli.commands.programs import CHECK_INTERVAL_S, Held, NotFree, environment_of
from raftkv.cli.responses import HeldLock, LockHolder, Value
from raftkv.cli.words import UsageError
from raftkv.client.client import Client
from raftkv.client.coordination.holds.elections import Election
from raftkv.client.coordination.holds.locks import Lock
from raftkv.client.errors import Error, NotHeld
from raftkv.client.keys.space import UNKNOWN_CALL
from raftkv.doctor.applications import read_locks, show_state
from raftkv.protocol.client_identity import show_process
from raftkv.protocol.lock_keys import HOLDERS, QUEUE, KeyKind, kind_of_key
from raftkv.wire.etcd.kv_pb2 import KeyValue
from raftkv.wire.raft_pb2 import LocksRequest, LocksResponse

_TTL_S: Final = 10


def lock(
    client: Client, name: bytes, program: Sequence[bytes] = (), ttl: int = _TTL_S, timeout: float = -1
) -> Held | Iterator[Value]:
    if name.startswith(b"--"):
        raise UsageError("LOCK needs a name; HELP LOCK shows its options")
    lock = client.lock(name, ttl)
    # Without a timeout, first try once, so that a script with a wrong address fails instead of waiting for ever.
    if not ((timeout == -1 and lock.acquire(blocking=False)) or lock.acquire(timeout=timeout)):
        raise NotFree("the lock was not free in time")
    return _held(client, lock, "RAFTKV_LOCK", name, program, ttl)


def locks(client: Client, prefix: bytes = b"") -> list[HeldLock]:
    rows: list[HeldLock] = []
    request = LocksRequest(prefix=prefix)
    while True:
        try:
            page = read_locks(client, request)
        except Error as error:
            if error.code not in UNKNOWN_CALL:
                raise
            return _scan_for_locks(client, prefix)
        rows += map(_row, page.locks)
        if not page.next:
            return rows
        request.start = page.next


def _row(lock: LocksResponse.Lock) -> HeldLock:
    hold = lock.hold
    holder = show_process(hold.process, hold.program)
    seconds = hold.held_ms / 1000 if lock.HasField("hold") else None
    holders = _count_holders(lock.name, lock.waiting + 1, is_held=lock.HasField("hold"))
    return HeldLock(
        lock.name,
        f"{lock.lease:x}",
        lock.token,
        hold.waiting if holders else lock.waiting + 1,
        holder,
        seconds,
        hold.is_at_least,
        lock.is_lasting,
        show_state(hold),
        holders,
    )


def _count_holders(name: bytes, tickets: int, is_held: bool) -> int:
    return tickets if name.endswith(HOLDERS) else int(is_held)


def _scan_for_locks(client: Client, prefix: bytes) -> list[HeldLock]:
    """Find the locks by scanning the keys, for a leader of 1.4.0, which cannot list them."""
    lines: dict[bytes, list[KeyValue]] = {}
    for item in scan_keys(client, prefix):
        kind, name = kind_of_key(item.key, item.lease)
        if kind is KeyKind.TICKET:
            lines.setdefault(name, []).append(item)
    rows = []
    for name, tickets in sorted(lines.items()):
        first = min(tickets, key=lambda ticket: ticket.create_revision)
        is_queue = name.endswith(QUEUE) and name.removesuffix(QUEUE) + HOLDERS in lines
        holders = _count_holders(name, len(tickets), is_held=not is_queue)
        queue = lines.get(name.removesuffix(HOLDERS) + QUEUE, []) if name.endswith(HOLDERS) else tickets[holders:]
        rows.append(HeldLock(name, f"{first.lease:x}", first.create_revision, len(queue), holders=holders))
    return rows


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
