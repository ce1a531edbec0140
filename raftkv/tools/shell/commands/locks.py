"""The commands LOCK, LOCKS and ELECT. With ELECT, clients elect a leader among themselves."""

__lazy_modules__ = [
    "raftkv.client.coordination.holds.elections",
    "raftkv.client.coordination.holds.locks",
    "raftkv.tools.doctor.applications",
]

from collections.abc import Iterator, Sequence
from typing import Final

from raftkv.client.client import Client
from raftkv.client.coordination.holds.elections import Election
from raftkv.client.coordination.holds.locks import Lock
from raftkv.client.errors import NotHeld
from raftkv.common.protocol.client_identity import show_process
from raftkv.common.protocol.lock_keys import HOLDERS
from raftkv.tools.console.words import UsageError
from raftkv.tools.doctor.applications import read_locks, show_state
from raftkv.tools.shell.commands.programs import CHECK_INTERVAL_S, Held, NotFree, environment_of
from raftkv.tools.shell.responses import HeldLock, LockHolder, Value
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
        page = read_locks(client, request)
        rows += map(_row, page.locks)
        if not page.next:
            return rows
        request.start = page.next


def _row(lock: LocksResponse.Lock) -> HeldLock:
    hold = lock.hold
    holder = show_process(hold.process, hold.program)
    seconds = hold.held_ms / 1000 if lock.HasField("hold") else None
    holders = lock.waiting + 1 if lock.name.endswith(HOLDERS) else int(lock.HasField("hold"))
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
