"""Locks that several clients may hold at once: semaphores, and locks for readers and writers.

Clients are served in the order of their arrival, and a release wakes only those that then hold the lock.
protocol/lock_keys.py describes the keys.
"""

from __future__ import annotations

from functools import partial

from raftkv.client.arguments import Seconds, checked_name, checked_ttl
from raftkv.client.coordination.holding import AsyncReleasing, Releasing
from raftkv.client.coordination.leases import LeaseRenewer, OnLost
from raftkv.client.coordination.locks import AsyncLock, Lock
from raftkv.client.errors import NotHeld
from raftkv.client.keys.entries import checked_number
from raftkv.protocol.lock_keys import PERMIT, Claim


def shared_lock(
    renewer: LeaseRenewer, name: str | bytes, ttl: Seconds, on_lost: OnLost | None, kind: bytes, count: int = 1
) -> AsyncLock:
    return AsyncLock(renewer, checked_name(name), checked_ttl(ttl), on_lost, False, Claim(kind, count).encode())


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
        self._permits: dict[AsyncLock, object] = {}
        """Permit -> the thread or task that has acquired it. Removing an item is atomic."""
        self._renewer = renewer

    def __repr__(self) -> str:
        return f"<AsyncSemaphore {self._name!r}, holds {len(self._permits)}>"

    async def __aenter__(self) -> AsyncLock:
        """Return the permit, which has the methods of a lock."""
        await self._acquire(permit := self._new_permit(), True, -1)
        return permit

    async def acquire(self, blocking: bool = True, timeout: Seconds | None = -1) -> bool:
        """Wait for a permit: at most `timeout` seconds, or for ever if that is None or -1. Returns whether it was
        acquired."""
        return await self._acquire(self._new_permit(), blocking, timeout)

    async def release(self) -> None:
        """Release a permit. Raises NotHeld if there is none, or if it was lost."""
        for permit in (*reversed(self._own_permits()), *self._permits.copy()):  # without its own, the oldest
            try:
                if self._permits.pop(permit, None) is not None:
                    return await permit.release()
            except BaseException:
                permit.give_back()
                raise
        raise NotHeld("not held: no permit was acquired, or all have been released")

    async def _acquire(self, permit: AsyncLock, blocking: bool, timeout: Seconds | None) -> bool:
        try:
            if is_held := await permit.acquire(blocking, timeout):
                self._permits[permit] = self._caller()
            return is_held
        except BaseException:
            permit.give_back()
            raise

    def _own_permits(self) -> list[AsyncLock]:
        caller = self._caller()
        return [permit for permit, owner in self._permits.copy().items() if owner == caller]

    def _holds(self) -> int:
        return len(self._own_permits())

    def _unwind(self, holds: int) -> None:
        for permit in self._own_permits()[max(holds, 0) :]:
            self._permits.pop(permit, None)
            permit.give_back()


class Semaphore(Releasing[AsyncSemaphore]):
    """A semaphore, for threads.

        with client.semaphore("downloads", 5):
            ...

    The end of the block releases the permit.
    """

    def __enter__(self) -> Lock:
        """Return the permit, which has the methods of a lock."""
        permit = Lock(self._portal, self._twin._new_permit())
        self._acquiring(self._twin._acquire(permit._twin, True, -1))
        return permit

    # Generated from AsyncSemaphore by scripts/generate_blocking.py, up to the end of the class:
    # acquire(_acquiring), release

    def acquire(self, blocking: bool = True, timeout: Seconds | None = -1) -> bool:
        """Wait for a permit: at most `timeout` seconds, or for ever if that is None or -1. Returns whether it was
        acquired."""
        return self._acquiring(self._twin.acquire(blocking, timeout))

    def release(self) -> None:
        """Release a permit. Raises NotHeld if there is none, or if it was lost."""
        self._portal.call(self._twin.release())
