"""The methods that locks, elections and jobs share. Below, "the lock" stands for all three.

Each lock has a local queue with a `Ticket` (tickets.py) for each thread or task that wants the lock. The first ticket
stays in the queue until it is released, even if its lease is lost. So a late `release` can't release the lock of the
next thread.
"""

import asyncio
import math
import threading
from collections.abc import Coroutine
from types import SimpleNamespace
from typing import Any

from raftkv.client.arguments import Seconds, as_bytes, checked_wait
from raftkv.client.coordination.holds.leases import INHERITED, LeaseRenewer, OnLost
from raftkv.client.coordination.holds.tickets import Ticket, WaitQueue
from raftkv.client.coordination.holds.waiting import Stop
from raftkv.client.errors import Error, NotHeld
from raftkv.client.guards import Block, Blocks, unguarded
from raftkv.client.inheritance import keep, renewal_lock
from raftkv.client.portal import Blocking
from raftkv.client.runtime.atomics import LazyAttribute
from raftkv.client.runtime.interrupts import call_locked
from raftkv.client.runtime.tasks import asyncio_loop
from raftkv.common.system.portable import current_caller
from raftkv.wire.etcd import rpc_pb2 as rpc


class AsyncReleasing:
    """Something that is released at the end of an `async with` block."""

    _renewer: LeaseRenewer
    ignored_errors: tuple[type[Error], ...] = ()
    """The errors that are suppressed at the end of a block. If the block itself has raised, every Error is suppressed.
    """

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if block := self.ending_block():
            block.end()
        try:
            await self.end_block(has_failed=kind is not None)
        except Error as error:
            if kind is None and not isinstance(error, self.ignored_errors):
                raise

    def ending_block(self) -> Block | None:
        """Return the block that the caller is about to leave, if any."""
        return None

    def end_block(self, has_failed: bool, block: Block | None = None) -> Coroutine[Any, Any, None]:
        """Release the hold of a `with` block. Only a thread passes the `block` that it has ended."""
        return self.release()

    async def release(self) -> None:
        raise NotImplementedError

    def _caller(self) -> object:
        return current_caller() if self._renewer.for_threads else asyncio.current_task(asyncio_loop())

    def count_holds(self) -> int:
        """How often the caller has acquired this object, and not released it."""
        raise NotImplementedError

    def holds_after_block(self) -> int:
        """How many holds the caller keeps when it ends a `with` block."""
        return self.count_holds() - 1

    def unwind(self, holds: int) -> None:
        """Release the caller's holds beyond this number, without waiting for the cluster."""
        raise NotImplementedError


class AsyncHolding(AsyncReleasing):
    """The base of locks, elections and jobs for the tasks of an event loop."""

    is_reentrant = False
    _blocks: Blocks | None = None
    """The open `with` blocks; None if the object needs no record of them."""
    _not_held = "not held: it was never acquired, or has been released"
    lost = LazyAttribute[asyncio.Event](lambda self: self._renewer.new_loss(self._wait_queue.is_expired))
    """An event that is set when this holder loses its lock, leadership or job, because the lease has ended or the
    key was deleted. It is cleared when this object acquires the lock or the leadership again."""

    def __init__(self, renewer: LeaseRenewer, name: bytes, on_lost: OnLost | None) -> None:
        # `_renewer` must be the first attribute. Pickle then reaches the renewer's store before any other attribute,
        # and fails with the error of `RemoteStore.__reduce__`, which explains why a lock can't be pickled.
        self._renewer = renewer
        self._wait_queue = WaitQueue()
        self.epoch = renewer.epoch
        self._name = name
        self._on_lost = on_lost

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._name!r}, {self._describe()}>"

    def _describe(self) -> str:
        ticket = self._wait_queue.held()
        return "not held" if ticket is None else f"held, token {ticket.revision}" if ticket.lease.is_alive else "lost"

    @property
    def token(self) -> int:
        """A fencing token: a number that is higher for each new holder. A service that remembers the highest token can
        refuse requests of former holders. Raises NotHeld if the lock, leadership or job is not held."""
        return self.holder().revision

    @property
    def remaining(self) -> float:
        """For how many seconds the lock, leadership or job will be held without another renewal, unless a client
        deletes its key."""
        return ticket.lease.remaining if (ticket := self._wait_queue.held()) else 0.0

    async def set(self, key: str | bytes, value: str | bytes) -> None:
        """Set the key to this value if the lock, leadership or job is still held. Otherwise raise NotHeld.

        The client stops sending the write as soon as the lock is lost, even if the cluster still has the lock's key
        after an outage or a restore. If the write was already sent, the call reports the cluster's response, or raises
        OutcomeUnknown if none arrives. The same applies to `delete`.
        """
        put = rpc.PutRequest(key=as_bytes("key", key), value=as_bytes("value", value))
        await self.holder().transact(rpc.RequestOp(request_put=put))

    async def delete(self, key: str | bytes) -> bool:
        """Delete the key if the lock, leadership or job is still held. Otherwise raise NotHeld. Returns whether the key
        existed."""
        deletion = rpc.DeleteRangeRequest(key=as_bytes("key", key))
        response = await self.holder().transact(rpc.RequestOp(request_delete_range=deletion))
        return response.responses[0].response_delete_range.deleted > 0

    def compare(self) -> rpc.Compare:
        """Return a condition for a transaction: the lock, leadership or job is still held."""
        return self.holder().conditions()[0]

    # ---- for subclasses and other modules ----------------------------------------------------------------------------

    def _new_ticket(self, value: bytes) -> Ticket:
        raise NotImplementedError

    def holder(self) -> Ticket:
        if (ticket := self._wait_queue.held()) is None:
            raise NotHeld(self._not_held)
        if self._renewer.is_inherited(self.epoch):
            raise NotHeld(INHERITED)
        return ticket

    _as_condition = holder

    def is_held(self) -> bool:
        """Whether the lock is held and its lease has not expired by now."""
        return (ticket := self._wait_queue.held()) is not None and ticket.lease.is_alive

    def is_lost(self) -> bool:
        """Whether the lock was lost, and has not been released yet."""
        return (ticket := self._wait_queue.held()) is not None and not ticket.lease.is_alive

    def is_sent(self) -> bool:
        return any(ticket.is_sent() for ticket in self._wait_queue.front())

    def _report_loss(self, loop: asyncio.AbstractEventLoop | None) -> None:
        self.lost.set()
        with unguarded():  # this may run inside the holder's `with` block, whose guard the callback must not inherit
            self._renewer.call_back(self._on_lost, loop)

    async def take(
        self, owner: object, blocking: bool, timeout: Seconds | None, value: bytes = b"", stop: Stop | None = None
    ) -> bool:
        """Acquire the lock for `owner`, a task or thread, as `AsyncLock.acquire` describes."""
        timeout = checked_wait(timeout)
        if self._renewer.is_inherited(self.epoch):
            call_locked(renewal_lock(), self._forget_parent)
        if self._wait_queue and (held := self._wait_queue.held()) and held.owner == owner:
            if self.is_reentrant:
                if held.is_invalid():  # acquiring it anew would hide the loss from the outer `with` block
                    raise NotHeld("lost: release the lock before you acquire it again")
                held.reentries += 1
                return True
            if held.is_invalid():
                held.close()
        ticket = self._new_ticket(value)
        try:
            if not await ticket.acquire(0 if not blocking else math.inf if timeout < 0 else timeout, stop):
                return False
            if "lost" in self.__dict__:
                self.lost.clear()
            ticket.hand_over(owner, self._report_loss)
            if self._blocks is not None:
                self._blocks.note_acquisition(ticket)
            return True
        except BaseException:
            ticket.close()
            raise

    def _forget_parent(self) -> None:
        if self.epoch != self._renewer.epoch:
            keep(SimpleNamespace(tickets=self._wait_queue.copy()))
            self._wait_queue.clear()
            self.epoch = self._renewer.epoch

    async def release(self) -> None:
        """Release the lock. Raises NotHeld if it is not held. This includes a lock that was lost before the release:
        another client may have held it meanwhile."""
        if self.is_reentrant and self._renewer.for_threads:
            self.check_owner(self._caller())
        await self._release_level()

    async def _release_level(self) -> None:
        if (held := self._wait_queue.held()) is None or not held.reentries:
            self._stop_guarding()
        if (ticket := self.holder()).reentries:
            ticket.reentries -= 1
        else:
            await closing(ticket, ticket.release())

    def ending_block(self) -> Block | None:
        return None if self._blocks is None else self._blocks.innermost()

    def _stop_guarding(self) -> None:
        """Stop guarding writes. Call this before the ticket is closed, since the next thread or task may then acquire
        the lock.
        """
        if self._blocks is not None:
            self._blocks.note_release()

    def check_owner(self, owner: object) -> None:
        """Raise NotHeld if the lock is reentrant and another thread holds it, as `threading.RLock` does."""
        if self.is_reentrant and (ticket := self._wait_queue.held()) and ticket.owner != owner:
            raise NotHeld("not held by this thread: a reentrant lock is released by the thread that acquired it")

    def check_resigned(self, owner: object) -> None:
        """Raise NotHeld if another thread or task led, has lost its lease, and has not resigned yet. It may still act
        as the leader, and another campaign with the same object would hide the loss from it."""
        ticket = self._wait_queue.held()
        if ticket and ticket.is_invalid() and ticket.owner != owner and not self._renewer.is_inherited(self.epoch):
            raise NotHeld("lost: the thread or task that led must resign first; until then use another election object")

    def give_back(self) -> None:
        """Release the lock without waiting for the cluster."""
        if ticket := self._wait_queue.held():
            self._stop_guarding()
            ticket.close()

    async def undo(self, is_held: bool) -> None:
        """Undo a call of `take` that has returned `is_held`: if the call has acquired the lock, release that hold."""
        self.unwind(self.count_holds() - is_held)

    def _own_tickets(self) -> list[Ticket]:
        return [ticket for ticket in self._wait_queue.front() if ticket.owner == self._caller()]

    def count_holds(self) -> int:
        if not self._wait_queue:
            return 0
        held = [ticket for ticket in self._own_tickets() if ticket.is_acquired]
        return sum([1 + ticket.reentries for ticket in held if self.is_reentrant or not ticket.is_invalid()])

    def holds_after_block(self) -> int:
        return self.count_holds() - 1 if self.is_reentrant else 0

    def unwind(self, holds: int) -> None:
        for ticket in self._own_tickets():
            if holds > 0:
                ticket.reentries = min(ticket.reentries, holds - 1)
            else:
                self._stop_guarding()
                ticket.close()


async def closing(ticket: Ticket, last_step: Coroutine[Any, Any, object]) -> None:
    """Await `last_step`, and close the ticket however that ends (interrupts.py, rule 3)."""
    try:
        await last_step
        ticket.close()
    except BaseException:
        ticket.close()
        raise


class Releasing[R: AsyncReleasing](Blocking[R]):
    """The base of the blocking objects that are released at the end of a `with` block.

    An interrupt may come before the coroutine of the async object (`_twin`) has begun, or after it has ended. So these
    methods count the thread's holds first, and after an exception restore the number that the program expects.
    """

    def _acquiring[T](self, acquire: Coroutine[Any, Any, T]) -> T:
        holds = self._twin.count_holds()
        try:
            return self._portal.call(acquire)
        except BaseException:
            self._twin.unwind(holds)
            raise

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        block = holds = None
        try:
            block = self._twin.ending_block()
            holds = self._twin.holds_after_block()
            if block:
                block.end()
            self._portal.call(self._twin.end_block(has_failed=kind is not None, block=block))
        except BaseException as error:
            if holds is None:
                block = self._twin.ending_block()
                holds = self._twin.holds_after_block()
            if block:
                block.end()
            self._twin.unwind(holds)
            if not isinstance(error, self._twin.ignored_errors if kind is None else Error):
                raise


class Holding[H: AsyncHolding](Releasing[H]):
    """The base of locks and elections for threads."""

    lost = LazyAttribute[threading.Event](lambda self: self._twin.lost)
    """An event that is set when this holder loses its lock, leadership or job, because the lease has ended or the
    key was deleted. It is cleared when this object acquires the lock or the leadership again."""

    def _as_condition(self) -> Ticket:
        return self._twin.holder()

    # Generated from AsyncHolding by scripts/generate_blocking.py, up to the end of the class:
    # token, remaining, set, delete, compare

    @property
    def token(self) -> int:
        """A fencing token: a number that is higher for each new holder. A service that remembers the highest token can
        refuse requests of former holders. Raises NotHeld if the lock, leadership or job is not held."""
        return self._twin.token

    @property
    def remaining(self) -> float:
        """For how many seconds the lock, leadership or job will be held without another renewal, unless a client
        deletes its key."""
        return self._twin.remaining

    def set(self, key: str | bytes, value: str | bytes) -> None:
        """Set the key to this value if the lock, leadership or job is still held. Otherwise raise NotHeld.

        The client stops sending the write as soon as the lock is lost, even if the cluster still has the lock's key
        after an outage or a restore. If the write was already sent, the call reports the cluster's response, or raises
        OutcomeUnknown if none arrives. The same applies to `delete`.
        """
        self._portal.call(self._twin.set(key, value))

    def delete(self, key: str | bytes) -> bool:
        """Delete the key if the lock, leadership or job is still held. Otherwise raise NotHeld. Returns whether the key
        existed."""
        return self._portal.call(self._twin.delete(key))

    def compare(self) -> rpc.Compare:
        """Return a condition for a transaction: the lock, leadership or job is still held."""
        return self._twin.compare()
