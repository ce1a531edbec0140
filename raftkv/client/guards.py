"""Makes the writes inside the `with` block of a lock or an election conditional on it.

The context variable `SCOPE` lists the blocks that the current thread or task is in. Tasks inherit it. Other threads may
inherit it too, so each block records its thread and guards only that thread's writes. A thread must not drop the blocks
that it has inherited, since asgiref's `sync_to_async` and `async_to_sync` copy its context variables back to their
caller.

A write gets its `Guard` when the call begins. The session sends the guard with each attempt (protocol/guards.py), and
the state machine checks it.

A block may end in a different context from the one in which it began, and tasks keep their own copies of a scope. So
ending a block marks the `Block` object itself as ended, which all contexts see.
"""

__lazy_modules__ = ["raftkv.client.keys.transactions", "raftkv.common.protocol.requests"]

import os
import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from itertools import groupby
from operator import attrgetter
from typing import Final, Protocol

from raftkv.client.keys.transactions import has_writes
from raftkv.common.protocol.guards import encode_guard, encode_hold
from raftkv.common.protocol.key_ranges import quoted
from raftkv.common.protocol.operations import OPERATIONS, Code, Needs
from raftkv.common.protocol.requests import RequestKind

_WRITES: Final = frozenset(
    code for code, row in OPERATIONS.items() if row.needs is not Needs.NOTHING and not row.layout.leases
)
"""The codes of the operations that a block guards. Operations that name a lease are exempt: they acquire or release a
hold, or that lease already fences them.
"""
_REQUEST: Final = int(Code.REQUEST)


class HeldLease(Protocol):
    @property
    def id(self) -> int: ...

    def lose(self) -> None: ...


class HeldTicket(Protocol):
    """A `Ticket` (coordination/holds/tickets.py) that has been acquired."""

    @property
    def name(self) -> bytes: ...

    @property
    def key(self) -> bytes: ...

    @property
    def lease(self) -> HeldLease: ...

    @property
    def revision(self) -> int: ...

    @property
    def owner(self) -> object: ...

    @property
    def is_acquired(self) -> bool: ...

    def is_invalid(self) -> bool: ...


class Guard:
    """The tickets that must still be held when a write is applied."""

    __slots__ = ("holds", "tickets")

    def __init__(self, tickets: list[HeldTicket]) -> None:
        self.tickets = tickets
        holds = [encode_hold(ticket.key, ticket.lease.id, ticket.revision) for ticket in tickets]
        self.holds = b"".join(dict.fromkeys(holds))  # the blocks of a reentrant lock share a ticket

    def is_invalid(self) -> bool:
        """Whether the client knows that a ticket is lost. The write must then not be sent: a cluster before version 12
        would apply it, and a cluster that was restored from a backup may still have the ticket's key.
        """
        for ticket in self.tickets:  # noqa: SIM110, since a generator would add two calls to each guarded write
            if ticket.is_invalid():
                return True
        return False

    def lost_names(self) -> str:
        """Name the lost locks for an error. If the client knows of no loss yet, name all that may be lost."""
        lost = [ticket for ticket in self.tickets if ticket.is_invalid()]
        return (" and " if lost else " or ").join(dict.fromkeys(quoted(each.name) for each in lost or self.tickets))

    def note_refusal(self) -> None:
        """Report the loss after the cluster has refused a write. With several tickets, the refusal does not say which
        one is lost, so the watches of their keys report the loss instead.
        """
        ticket = self.tickets[0]
        if ticket.is_acquired and all(each is ticket for each in self.tickets):
            ticket.lease.lose()


class NumberedWrite(Protocol):
    @property
    def sequence(self) -> int: ...

    @property
    def guard(self) -> Guard | None: ...


def encode_guards(writes: Iterable[NumberedWrite]) -> bytes:
    """Return `ClientRequest.guards` for a request with these writes."""
    guards = []
    for guard, same in groupby(writes, attrgetter("guard")):
        if guard is not None:
            run = [*same]
            guards.append(encode_guard(run[0].sequence, run[-1].sequence, guard.holds))
    return b"".join(guards)


class Blocks:
    """The open `with` blocks of one lock or election, and the tickets that guard their writes."""

    def __init__(self, store: object) -> None:
        """`store` identifies the client. It must not be None, which stands for each client that has no store yet."""
        self.store = store
        self.ticket: HeldTicket | None = None
        """The latest ticket, from its acquisition until the program releases it, even if it is lost."""
        self.open: dict[Block, None] = {}

    def innermost(self) -> Block | None:
        """Return the caller's innermost block. If the caller's context has none, return the latest one that its thread
        began in another context, or else the latest one of any thread.
        """
        thread = threading.get_ident()
        blocks = (
            [each for each in _open_blocks() if each.of is self and each.thread == thread]
            or [each for each in self.open.copy() if each.thread == thread]
            or [*self.open]
        )
        return blocks[-1] if blocks else None

    def note_acquisition(self, ticket: HeldTicket) -> None:
        """Let the ticket guard the blocks of its owner. The block of a former holder keeps its lost ticket."""
        self.ticket = ticket
        for block in self.open.copy():
            if block.owner in (None, ticket.owner):
                block.ticket = ticket

    def note_release(self) -> None:
        """Stop guarding writes with the latest ticket, which the program has released."""
        for block in self.open.copy():
            if block.ticket is self.ticket:
                block.ticket = None
        self.ticket = None


class Block:
    """One `with` block of a lock or election."""

    __slots__ = ("guard", "of", "owner", "thread", "ticket")

    def __init__(self, of: Blocks, owner: object = None) -> None:
        """With an `owner`, only the tickets of that thread or task guard the block's writes."""
        self.of: Blocks | None = of
        """The blocks of the lock or election that this block belongs to; None once the block has ended."""
        self.owner = owner
        self.thread = threading.get_ident()
        self.ticket: HeldTicket | None = None
        self.guard: Guard | None = None
        """The guard of the latest write for which this was the innermost block. Consecutive writes share this object,
        so their request needs only one guard."""

    def begin(self) -> None:
        """Begin the block in the current thread or task."""
        assert self.of is not None
        self.of.open[self] = None
        if (ticket := self.of.ticket) is not None and self.owner in (None, ticket.owner):
            self.ticket = ticket
        SCOPE.set(Scope([*_open_blocks(), self]))

    def end(self) -> None:
        """End the block. This is idempotent, so that the caller can repeat it after an interrupt (interrupts.py)."""
        if (of := self.of) is not None:
            of.open.pop(self, None)
            self.of = None
        self.ticket = self.guard = None  # a timer or a connection may keep a copy of the block's context
        blocks = _open_blocks()
        SCOPE.set(Scope(blocks) if blocks else None)


class Scope:
    """The blocks that a context is in, outermost first. Only those of the current thread guard a write."""

    __slots__ = ("blocks", "works_for")

    def __init__(self, blocks: Sequence[Block], works_for: int | None = None) -> None:
        self.blocks = blocks
        self.works_for = works_for
        """The id of the thread whose blocks apply instead of the current thread's, if any."""

    def guard_of(self, store: object, code: int, key: bytes, value: bytes) -> Guard | None:
        """Return the guard for a call of the client with this store, or None if the call needs none."""
        if code not in _WRITES and not (code == _REQUEST and _changes_keys(key, value)):
            return None
        thread = self.works_for or threading.get_ident()
        tickets = [
            ticket
            for block in self.blocks
            if (of := block.of) is not None
            and of.store is store
            and block.thread == thread
            and (ticket := block.ticket) is not None
            and (innermost := block)  # always true: keeps the last block that has passed the conditions
        ]
        if not tickets:
            return None
        guard = innermost.guard
        if guard is None or guard.tickets != tickets:
            guard = innermost.guard = Guard(tickets)
        return guard

    def lost_guard(self, store: object) -> Guard | None:
        """Return the guard for the writes of the client with this store, if the client knows that it is lost."""
        guard = self.guard_of(store, Code.DELETE, b"", b"")
        return guard if guard is not None and guard.is_invalid() else None


SCOPE: Final[ContextVar[Scope | None]] = ContextVar("raftkv_scope", default=None)


def _open_blocks() -> list[Block]:
    scope = SCOPE.get()
    return [] if scope is None else [block for block in scope.blocks if block.of is not None]


def _changes_keys(kind: bytes, message: bytes) -> bool:
    """Whether a request of etcd's API puts or deletes keys. Requests for leases or users and read-only transactions do
    not.
    """
    if kind[0] == RequestKind.TXN:
        return has_writes(message)
    return kind[0] in (RequestKind.PUT, RequestKind.DELETE_RANGE)


def scope_for_helpers() -> Scope | None:
    """Return the caller's scope, for coroutines that run on the background thread on the caller's behalf."""
    scope = SCOPE.get()
    return None if scope is None else Scope(scope.blocks, scope.works_for or threading.get_ident())


@contextmanager
def unguarded() -> Iterator[None]:
    """Suspend the caller's guards, so that the library can write its own records."""
    token = SCOPE.set(None)
    try:
        yield
    finally:
        with suppress(ValueError):  # a coroutine that is discarded ends in another context
            SCOPE.reset(token)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=lambda: SCOPE.set(None))  # the locks stay with the parent
