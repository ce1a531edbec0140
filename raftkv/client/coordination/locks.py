"""Locks for programs on different machines.

The locks of `client.lock` use the same keys (wait_queue.py) as etcd's Go package `concurrency` and `etcdctl lock`. So
while one client holds such a lock, clients of all kinds wait for it. Read locks, write locks and the permits of
semaphores are objects of the same classes, but use other keys (semaphores.py).
"""

from __future__ import annotations

import asyncio
import threading
from types import TracebackType

from raftkv.client.coordination.holding import AsyncHolding, Holding
from raftkv.client.errors import Error


class AsyncLock(AsyncHolding):
    """A lock, for the tasks of an event loop.

        async with client.lock("nightly"):
            ...

    If the lock was lost meanwhile, the end of the block raises NotHeld, unless another exception ends the block.
    """

    async def __aenter__(self) -> AsyncLock:
        await self.acquire()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            await self.release()
        except Error:
            if kind is None:
                raise

    async def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        """Wait for the lock like `threading.Lock.acquire`: at most `timeout` seconds, or for ever if that is -1.
        Returns whether the lock is held. If the cluster does not answer, this raises an Error, at the latest after the
        client's own timeout."""
        return await self.take(asyncio.current_task(), blocking, timeout)

    def locked(self) -> bool:
        """Whether the lock is held through this object."""
        return self.is_held()


class Lock(Holding):
    """A lock, for threads.

        with client.lock("nightly"):
            ...

    If the lock was lost meanwhile, the end of the block raises NotHeld, unless another exception ends the block.
    """

    def __enter__(self) -> Lock:
        self.acquire()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            self.release()
        except Error:
            if kind is None:
                raise

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        """Wait for the lock like `threading.Lock.acquire`: at most `timeout` seconds, or for ever if that is -1.
        Returns whether the lock is held. If the cluster does not answer, this raises an Error, at the latest after the
        client's own timeout."""
        return self._take(threading.get_ident(), blocking, timeout)

    def release(self) -> None:
        """Release the lock. Raises NotHeld if it is not held. This includes a lock that was lost before the release:
        another client may have held it meanwhile."""
        self._holding.check_owner(threading.get_ident())
        self._portal.run(self._holding.release())

    def locked(self) -> bool:
        """Whether the lock is held through this object."""
        return self._holding.is_held()
