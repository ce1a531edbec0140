"""Locks for programs on different machines.

The locks of `client.lock` use the same keys (wait_queue.py) as etcd's Go package `concurrency` and `etcdctl lock`. So
while one client holds such a lock, clients of all kinds wait for it. Read locks, write locks and the permits of
semaphores are objects of the same classes, but use other keys (semaphores.py).
"""

from __future__ import annotations

from raftkv.client.arguments import Seconds, checked_name, checked_ttl
from raftkv.client.coordination.holding import AsyncHolding, Holding, caller
from raftkv.client.coordination.leases import LeaseRenewer, OnLost
from raftkv.client.coordination.wait_queue import Ticket


class AsyncLock(AsyncHolding):
    """A lock, for the tasks of an event loop.

        async with client.lock("nightly"):
            ...

    If the lock was lost meanwhile, the end of the block raises NotHeld, unless another exception ends the block.
    """

    async def __aenter__(self) -> AsyncLock:
        await self.acquire()
        return self

    async def acquire(self, blocking: bool = True, timeout: Seconds | None = -1) -> bool:
        """Wait for the lock like `threading.Lock.acquire`, and return whether it is held. With the timeout None or -1,
        this waits for ever, also through outages of the cluster. With a short timeout it takes up to a second while the
        cluster has not said whether the lock is free; without a response it raises an Error. Without `blocking`, or
        with the timeout 0, this asks the cluster once, and may take as long as any call of the client."""
        return await self.take(caller(), blocking, timeout)

    def locked(self) -> bool:
        """Whether the lock is held through this object."""
        return self.is_held()


def plain_lock(
    renewer: LeaseRenewer, name: str | bytes, ttl: Seconds, on_lost: OnLost | None, reentrant: bool = False
) -> AsyncLock:
    prefix, seconds = checked_name(name), checked_ttl(ttl)
    return AsyncLock(
        renewer, prefix, lambda value: Ticket(renewer, prefix, renewer.reuse(seconds), value), on_lost, reentrant
    )


class Lock(Holding[AsyncLock]):
    """A lock, for threads.

        with client.lock("nightly"):
            ...

    If the lock was lost meanwhile, the end of the block raises NotHeld, unless another exception ends the block.
    """

    def __enter__(self) -> Lock:
        self.acquire()
        return self

    # Generated from AsyncLock by scripts/generate_blocking.py, up to the end of the class:
    # acquire(undo=undo), release, locked

    def acquire(self, blocking: bool = True, timeout: Seconds | None = -1) -> bool:
        """Wait for the lock like `threading.Lock.acquire`, and return whether it is held. With the timeout None or -1,
        this waits for ever, also through outages of the cluster. With a short timeout it takes up to a second while the
        cluster has not said whether the lock is free; without a response it raises an Error. Without `blocking`, or
        with the timeout 0, this asks the cluster once, and may take as long as any call of the client."""
        return self._portal.run(self._twin.acquire(blocking, timeout), undo=self._twin.undo)

    def release(self) -> None:
        """Release the lock. Raises NotHeld if it is not held. This includes a lock that was lost before the release:
        another client may have held it meanwhile."""
        self._portal.run(self._twin.release())

    def locked(self) -> bool:
        """Whether the lock is held through this object."""
        return self._twin.locked()
