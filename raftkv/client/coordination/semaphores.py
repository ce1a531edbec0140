"""Locks that several clients may hold at once: semaphores, and locks for readers and writers.

Clients are served in the order of their arrival, and a release wakes only those that then hold the lock.
protocol/lock_keys.py describes the keys.
"""

from __future__ import annotations

from functools import partial

from raftkv.client.arguments import Seconds, checked_name, checked_ttl
from raftkv.client.coordination.holding import AsyncReleasing, Releasing, caller
from raftkv.client.coordination.leases import LeaseRenewer, OnLost
from raftkv.client.coordination.locks import AsyncLock, Lock
from raftkv.client.coordination.wait_queue import Ticket
from raftkv.client.errors import NotHeld
from raftkv.client.keys.entries import checked_number
from raftkv.protocol.lock_keys import PERMIT, Claim


def shared_lock(
    renewer: LeaseRenewer, name: str | bytes, ttl: Seconds, on_lost: OnLost | None, kind: bytes, count: int = 1
) -> AsyncLock:
    prefix, seconds, claim = checked_name(name), checked_ttl(ttl), Claim(kind, count).encode()
    return AsyncLock(
        renewer, prefix, lambda _: Ticket(renewer, prefix, renewer.reuse(seconds), claim, is_shared=True), on_lost
    )


class AsyncSemaphore(AsyncReleasing):
    """A semaphore, for the tasks of an event loop.

    async with client.semaphore("downloads", 5):
        ...
    """

    def __init__(
        self, renewer: LeaseRenewer, name: str | bytes, count: int, ttl: Seconds, on_lost: OnLost | None
    ) -> None:
        count, self._name, ttl = checked_number("count", count), checked_name(name), checked_ttl(ttl)
        self._new_permit = partial(shared_lock, renewer, name, ttl, on_lost, PERMIT, count)
        self._permits: list[tuple[object, AsyncLock]] = []

    def __repr__(self) -> str:
        return f"<AsyncSemaphore {self._name!r}, holds {len(self._permits)}>"

    async def __aenter__(self) -> AsyncLock:
        """Return the permit, which has the methods of a lock."""
        await self.acquire()
        return self._permits[-1][1]

    async def acquire(self, blocking: bool = True, timeout: Seconds | None = -1) -> bool:
        """Wait for a permit: at most `timeout` seconds, or for ever if that is None or -1. Returns whether it was
        acquired."""
        permit = self._new_permit()
        is_held = await permit.acquire(blocking, timeout)
        if is_held:
            self._permits.append((caller(), permit))
        return is_held

    async def release(self) -> None:
        """Release a permit. Raises NotHeld if there is none, or if it was lost."""
        await self._pop_permit().release()

    def _pop_permit(self) -> AsyncLock:
        """Remove and return the caller's last permit; if it has none, the oldest permit of the others."""
        if not self._permits:
            raise NotHeld("not held: no permit was acquired, or all have been released")
        own = [position for position, (owner, _) in enumerate(self._permits) if owner == caller()]
        return self._permits.pop(own[-1] if own else 0)[1]

    async def _undo(self, acquired: object) -> None:
        if acquired:
            self._pop_permit().give_back()


class Semaphore(Releasing[AsyncSemaphore]):
    """A semaphore, for threads.

        with client.semaphore("downloads", 5):
            ...

    The end of the block releases the permit.
    """

    def __enter__(self) -> Lock:
        """Return the permit, which has the methods of a lock."""
        return Lock(self._portal, self._portal.run(self._twin.__aenter__(), undo=self._twin._undo))

    # Generated from AsyncSemaphore by scripts/generate_blocking.py, up to the end of the class:
    # acquire(undo=_undo), release

    def acquire(self, blocking: bool = True, timeout: Seconds | None = -1) -> bool:
        """Wait for a permit: at most `timeout` seconds, or for ever if that is None or -1. Returns whether it was
        acquired."""
        return self._portal.run(self._twin.acquire(blocking, timeout), undo=self._twin._undo)

    def release(self) -> None:
        """Release a permit. Raises NotHeld if there is none, or if it was lost."""
        self._portal.run(self._twin.release())
