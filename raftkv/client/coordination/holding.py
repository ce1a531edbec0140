"""The common part of locks and elections. A client waits in a queue of keys (wait_queue.py). It holds the
lock, or leads, while its key is the first one.

Below, "the lock" also means the leadership. Each lock that is held has a lease of its own. If the program dies, the
next client gets the lock when this lease ends.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Any, Final, TypeVar, cast

from raftkv.client.arguments import Seconds, as_bytes, checked_wait
from raftkv.client.coordination.leases import INHERITED, LeaseRenewer, OnLost
from raftkv.client.coordination.wait_queue import Ticket
from raftkv.client.errors import NOT_DONE, Error, NotApplied, NotHeld
from raftkv.client.inheritance import keep
from raftkv.client.portal import CALLING_THREAD, Blocking, Portal
from raftkv.client.search import Backoff, gave_up
from raftkv.wire.etcd import rpc_pb2 as rpc

_RESPONSE_S: Final = 1.0
"""An attempt with a shorter timeout waits this long to learn whether the lock is free: the cluster may only be slow."""
_SENT_S: Final = 5.0
"""How long after its timeout an attempt waits while it `is_sent`."""
_POLL_S: Final = 0.005
_WITHDRAWAL_S: Final = 0.05
"""How long an attempt that has timed out waits for the deletion of its key. That goes on in the background."""
_ANY_LEASE: Final = 1
"""Any lease id. Reading its time to live only shows whether the cluster responds."""

NewTicket = Callable[[bytes], Ticket]
"""Creates a ticket in the queue. The argument is the value of its key."""


def caller() -> object:
    """The thread for which the current task runs, or else this task."""
    return CALLING_THREAD.get() or asyncio.current_task()


def unless_failed(kind: type[BaseException] | None) -> AbstractContextManager[None]:
    """For the end of a `with` block: an Error must not replace the exception of this kind that has ended the block."""
    return suppress(Error) if kind else nullcontext()


class AsyncReleasing:
    """Something that is released at the end of an `async with` block."""

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        with unless_failed(kind):
            await self.release()

    async def release(self) -> None:
        raise NotImplementedError


class AsyncHolding(AsyncReleasing):
    """The base of locks and elections for the tasks of an event loop."""

    def __init__(
        self,
        renewer: LeaseRenewer,
        name: bytes,
        new_ticket: NewTicket,
        on_lost: OnLost | None = None,
        is_reentrant: bool = False,
    ) -> None:
        self.lost = cast(asyncio.Event, renewer.new_loss(self._has_run_out))
        """An event. It is set when the lock is lost, because its lease has ended or its key was deleted. It is cleared
        when the lock is held again."""
        self._renewer = renewer
        self._name = name
        self._new_ticket = new_ticket
        self._on_lost = on_lost
        self._is_reentrant = is_reentrant
        self._reset()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._name!r}, {self._describe()}>"

    def _describe(self) -> str:
        ticket = self._ticket
        return "not held" if ticket is None else f"held, token {ticket.revision}" if ticket.lease.is_alive else "lost"

    def _reset(self) -> None:
        self._epoch = self._renewer.epoch
        self._gate = asyncio.Lock()
        """One task of this program holds this from `take` to `release`, even if the lease is lost. So a late `release`
        can't release the lock of the next task."""
        self._queued = 0
        """How many tasks wait for `_gate`. While any does, the gate counts as taken, although it is unlocked for a
        moment before the next task gets it."""
        self._ticket: Ticket | None = None
        """The ticket in the queue, from when the lock is acquired until its release, even if the lease is lost
        before."""
        self._is_taken = asyncio.Event()
        """Set while there is a `_ticket`, and while the task that holds `_gate` waits because another client holds the
        lock (Ticket.is_behind)."""
        self._owner: object = None
        self._depth = 0
        """How often the owner has acquired the reentrant lock again."""

    @property
    def token(self) -> int:
        """A fencing token: a number that is higher for each new holder. A service that remembers the highest one can
        refuse requests of former holders. Raises NotHeld."""
        return self.holder().revision

    @property
    def remaining(self) -> float:
        """For how many seconds the lock will be held without another renewal, unless somebody deletes its key."""
        return 0.0 if self._ticket is None else self._ticket.lease.remaining

    async def set(self, key: str | bytes, value: str | bytes) -> None:
        """Set the key to this value, but only if the lock is still held. Otherwise raise NotHeld."""
        put = rpc.PutRequest(key=as_bytes("key", key), value=as_bytes("value", value))
        await self.holder().transact(rpc.RequestOp(request_put=put))

    async def delete(self, key: str | bytes) -> bool:
        """Delete the key, but only if the lock is still held. Otherwise raise NotHeld. Returns whether the key
        existed."""
        deletion = rpc.DeleteRangeRequest(key=as_bytes("key", key))
        response = await self.holder().transact(rpc.RequestOp(request_delete_range=deletion))
        return response.responses[0].response_delete_range.deleted > 0

    def compare(self) -> rpc.Compare:
        """Return a condition for a transaction: the lock is still held."""
        return self.holder().compare()

    # ---- for subclasses and other modules ----------------------------------------------------------------------------

    def is_held(self) -> bool:
        """Whether the lock is held and its lease has not expired by now."""
        return self._ticket is not None and self._ticket.lease.is_alive

    def _has_run_out(self) -> bool:
        return self._ticket is not None and self._ticket.lease.has_run_out()

    def is_lost(self) -> bool:
        """Whether the lock was lost, and has not been released yet."""
        return self._ticket is not None and not self._ticket.lease.is_alive

    def holder(self) -> Ticket:
        if self._ticket is None:
            raise NotHeld("not held: it was never acquired, or has been released")
        if self._renewer.is_inherited(self._epoch):
            raise NotHeld(INHERITED)
        return self._ticket

    async def take(self, owner: object, blocking: bool, timeout: Seconds | None, value: bytes = b"") -> bool:
        """Acquire the lock for `owner`, a task or thread, as `AsyncLock.acquire` describes."""
        timeout = checked_wait(timeout)
        if self._renewer.is_inherited(self._epoch):
            keep(self)
            self._reset()
        if self._is_reentrant and self._owner == owner and self._ticket is not None:
            if not self.is_held():  # acquiring it anew, as below, would hide the loss from the outer `with` block
                raise NotHeld("lost: release the lock before you acquire it again")
            self._depth += 1
            return True
        if self._owner == owner and self.is_lost():
            self.give_back()  # the owner acquires the lock again, so it need not release the lost one
        waits, is_timed = blocking and timeout != 0, blocking and timeout > 0
        if not waits:
            await self._await_withdrawals(_RESPONSE_S)
        taking = self._take(owner, value, waits, for_ever=waits and not is_timed)
        is_held = await (self._within(timeout, taking) if is_timed else taking)
        if not is_held:
            await self._await_withdrawals(_WITHDRAWAL_S if is_timed else _RESPONSE_S)
        return is_held

    async def _await_withdrawals(self, seconds: float) -> None:
        """Until the key of a failed attempt is deleted, the next attempt of any client would find the lock taken."""
        if self._renewer.withdrawals:
            await asyncio.wait({*self._renewer.withdrawals}, timeout=seconds)

    async def _within(self, timeout: float, taking: Coroutine[Any, Any, bool]) -> bool:
        """Like `asyncio.timeout`, which Python 3.10 lacks. A task of its own would delay the attempt's operation, which
        would then miss the request of the calls that began with it."""
        loop, task = asyncio.get_running_loop(), cast("asyncio.Task[Any]", asyncio.current_task())
        began, was_taken = loop.time(), list[bool]()
        timer: asyncio.TimerHandle

        def expire() -> None:
            nonlocal timer
            waited = loop.time() - began - self._renewer.store.cluster.search.distance_s
            is_taken = self._is_taken.is_set()
            if (not is_taken and waited < _RESPONSE_S) or (waited < timeout + _SENT_S and self.is_sent()):
                timer = loop.call_later(_POLL_S, expire)
            else:
                was_taken.append(is_taken)
                task.cancel()

        timer, cancels = loop.call_later(timeout, expire), getattr(task, "cancelling", int)()
        try:
            return await taking
        except asyncio.CancelledError:
            if not was_taken or getattr(task, "uncancel", int)() > cancels:
                raise
        finally:
            timer.cancel()
        if not was_taken[0]:
            raise self._no_response(max(timeout, _RESPONSE_S))
        return False

    def is_sent(self) -> bool:
        """Whether the attempt waits for the response to a request that should not be withdrawn; never for a lock.
        After False, the caller has to cancel the attempt at once."""
        return False

    def _no_response(self, waited: float) -> Error:
        search = self._renewer.store.cluster.search
        code, text = "UNAVAILABLE", gave_up("the cluster does not respond", waited)
        if search.leader is None:
            code, text = search.why_no_leader(waited)
        return NotApplied._because(text, NOT_DONE, code)

    async def _take(self, owner: object, value: bytes, waits: bool, for_ever: bool) -> bool:
        if (self._gate.locked() or self._queued) and not waits:
            if not self._is_taken.is_set():  # another task has asked for it, and has no response yet
                await self._renewer.store.time_to_live(_ANY_LEASE)  # fails if there is no leader
            return False
        self._queued += 1
        try:
            await self._gate.acquire()
        finally:
            self._queued -= 1
        backoff = Backoff()
        try:
            while self._ticket is None:
                ticket, failure = self._new_ticket(value), None
                ticket.is_behind = self._is_taken
                try:
                    if await ticket.reach_front(waits):
                        self._hold(ticket, owner)
                    elif not (waits or ticket.lease.lost.is_set()):  # a reused lease may have been revoked
                        break
                except Error as error:
                    if not for_ever:
                        raise
                    failure = error
                finally:
                    if self._ticket is None:
                        self._is_taken.clear()
                        self._withdraw(ticket)
                if failure is not None:
                    await self._renewer.store.outage.pause(failure, backoff)
        finally:
            if self._ticket is None:
                self._gate.release()
        return self._ticket is not None

    def _withdraw(self, ticket: Ticket) -> None:
        if not ticket.has_key:
            self._renewer.keep_idle(ticket.lease)
        elif task := self._renewer.drop(ticket.lease, ticket.undo):
            self._renewer.withdrawals.add(task)
            task.add_done_callback(self._renewer.withdrawals.discard)

    def _hold(self, ticket: Ticket, owner: object) -> None:
        self._ticket, self._owner = ticket, owner  # both before the next `await`, else the previous owner could reenter
        self._is_taken.set()
        self.lost.clear()
        self._renewer.store.outage.end()
        ticket.lease.events.append(self.lost)
        ticket.lease.on_lost = self._on_lost
        ticket.guard()

    async def release(self) -> None:
        """Release the lock. Raises NotHeld if it is not held. This includes a lock that was lost before the release:
        another client may have held it meanwhile."""
        if thread := CALLING_THREAD.get():
            self.check_owner(thread)
        ticket = self.holder()
        if self._depth:
            self._depth -= 1
            return
        was_held = ticket.lease.is_alive
        self._ticket = None
        self._is_taken.clear()
        ticket.unguard()
        try:
            was_held = await ticket.leave() and was_held
        finally:
            self._gate.release()
        if not was_held:
            raise NotHeld("lost: the lease had ended before the release, or the key was deleted")

    def check_owner(self, owner: object) -> None:
        """Raise NotHeld if the lock is reentrant and another thread holds it, as `threading.RLock` does."""
        if self._is_reentrant and self._ticket is not None and self._owner != owner:
            raise NotHeld("not held by this thread: a reentrant lock is released by the thread that acquired it")

    def check_resigned(self, owner: object) -> None:
        """Raise NotHeld if another thread or task led, has lost its lease, and has not resigned yet. It may still act
        as the leader, and another campaign with the same object would hide the loss from it."""
        if self.is_lost() and self._owner != owner and not self._renewer.is_inherited(self._epoch):
            raise NotHeld("lost: the thread or task that led must resign first; until then use another election object")

    async def undo(self, is_held: bool) -> None:
        """Undo a `take` whose caller was interrupted before it got the result."""
        if is_held and self._depth:
            self._depth -= 1
        elif is_held:
            self.give_back()

    def give_back(self) -> None:
        """Release the lock without waiting for the cluster."""
        ticket, self._ticket = self._ticket, None
        if ticket is not None:
            self._is_taken.clear()
            ticket.unguard()
            self._renewer.drop(ticket.lease, ticket.undo)
            self._gate.release()


R = TypeVar("R", bound=AsyncReleasing)
H = TypeVar("H", bound=AsyncHolding)


class Releasing(Blocking[R]):
    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        with unless_failed(kind):  # the client may be closed
            self._portal.run(self._twin.__aexit__(kind))


class Holding(Releasing[H]):
    """The base of locks and elections for threads."""

    def __init__(self, portal: Portal, twin: H) -> None:
        super().__init__(portal, twin)
        self.lost = cast(threading.Event, twin.lost)
        """Set when the lock is lost, because its lease has ended or its key was deleted. Cleared when the lock is held
        again."""

    # Generated from AsyncHolding by scripts/generate_blocking.py, up to the end of the class:
    # token, remaining, set, delete, compare

    @property
    def token(self) -> int:
        """A fencing token: a number that is higher for each new holder. A service that remembers the highest one can
        refuse requests of former holders. Raises NotHeld."""
        return self._twin.token

    @property
    def remaining(self) -> float:
        """For how many seconds the lock will be held without another renewal, unless somebody deletes its key."""
        return self._twin.remaining

    def set(self, key: str | bytes, value: str | bytes) -> None:
        """Set the key to this value, but only if the lock is still held. Otherwise raise NotHeld."""
        self._portal.run(self._twin.set(key, value))

    def delete(self, key: str | bytes) -> bool:
        """Delete the key, but only if the lock is still held. Otherwise raise NotHeld. Returns whether the key
        existed."""
        return self._portal.run(self._twin.delete(key))

    def compare(self) -> rpc.Compare:
        """Return a condition for a transaction: the lock is still held."""
        return self._twin.compare()
