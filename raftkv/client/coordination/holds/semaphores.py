"""Locks that several clients may hold at once: semaphores, and locks for readers and writers.

Clients are served in the order of their arrival, and a release wakes only those that then hold the lock.
protocol/lock_keys.py describes the keys.

Each call of `asyncio.to_thread` or of FastAPI's thread pool counts as a separate thread, so
`contextmanager_in_threadpool` never releases a permit that is in use. However, one long block then delays the release
of all blocks that overlap it, unless it is passed a `@contextmanager` function that contains the `with` block.
"""

import inspect
from contextvars import ContextVar
from functools import partial
from typing import Final, NamedTuple

from raftkv.client.arguments import Seconds, checked_name, checked_ttl
from raftkv.client.coordination.holds.holding import AsyncReleasing, Releasing
from raftkv.client.coordination.holds.leases import LeaseRenewer, OnLost
from raftkv.client.coordination.holds.locks import AsyncLock, Lock
from raftkv.client.coordination.holds.permits import Group, Permits, newest
from raftkv.client.errors import NotHeld
from raftkv.client.guards import Block
from raftkv.client.inheritance import renewal_lock
from raftkv.client.keys.entries import checked_number
from raftkv.client.runtime.interrupts import call_locked
from raftkv.common.protocol.lock_keys import PERMIT, Claim


def shared_lock(
    renewer: LeaseRenewer,
    name: str | bytes,
    ttl: Seconds,
    on_lost: OnLost | None,
    kind: bytes,
    count: int = 1,
    guard: bool = False,
) -> AsyncLock:
    return AsyncLock(renewer, checked_name(name), checked_ttl(ttl), on_lost, False, Claim(kind, count).encode(), guard)


class _Owner(NamedTuple):
    """A thread, and its scope in the current context."""

    caller: object
    scope: object
    """See `AsyncSemaphore._scope`."""


_THREAD_SCOPE: Final[ContextVar[_Owner]] = ContextVar("raftkv_semaphore_scope")


def _scope_of_thread(thread: object) -> object:
    """Identify the thread in its current context. The thread pools of asyncio and AnyIO give each job a context of its
    own, so a job does not own the permits that earlier jobs have acquired on the same thread.

    The first call must come from outside `run_blocking`, which discards changes to the context. `Releasing` ensures
    that, since it counts the holds before it runs a coroutine."""
    owner = _THREAD_SCOPE.get(None)
    if owner is None or owner.caller != thread:
        _THREAD_SCOPE.set(owner := _Owner(thread, object()))
    return owner.scope


class AsyncSemaphore(AsyncReleasing):
    """A semaphore, for the tasks of an event loop.

    async with client.semaphore("downloads", 5):
        ...
    """

    def __init__(
        self, renewer: LeaseRenewer, name: str | bytes, count: int, ttl: Seconds, on_lost: OnLost | None
    ) -> None:
        count = checked_number("count", count)
        self._name = checked_name(name)
        ttl = checked_ttl(ttl)
        self.new_permit = partial(shared_lock, renewer, name, ttl, on_lost, PERMIT, count)
        self._permits = Permits()
        self._deferred: list[int] = []
        """For each `with` block that has ended without knowing which permit was its own, the time of its end
        (`Permits.now`). Its permit is one of those that were added before."""
        self._renewer = renewer

    def __repr__(self) -> str:
        return f"<AsyncSemaphore {self._name!r}, holds {len(self._permits.held)}>"

    async def __aenter__(self) -> AsyncLock:
        """Return the permit, which has the methods of a lock."""
        await self.acquire_permit(permit := self.new_permit(), True, -1)
        return permit

    async def acquire(self, blocking: bool = True, timeout: Seconds | None = -1) -> bool:
        """Wait for a permit: at most `timeout` seconds, or for ever if that is None or -1. Returns whether it was
        acquired."""
        return await self.acquire_permit(self.new_permit(), blocking, timeout)

    async def release(self) -> None:
        """Release a permit. Raises NotHeld if there is none, or if it was lost."""
        await self._release_next(self._permits.of_callers.get(self._caller()))

    async def end_block(self, has_failed: bool, block: Block | None = None) -> None:
        """Release the block's permit. If it is unknown which one that is, defer the release: a guess could take the
        permit of a block that is still open."""
        if own := self._own_permits():
            await self._release_next(own)
            return
        self._renewer.store.renew()
        if len(candidates := call_locked(renewal_lock(), self._defer_if_ambiguous)) <= 1:
            await self._release_next(Group.fromkeys(candidates))
        elif not self._permits.has_more_than(len(self._deferred), self._renewer.epoch):  # else a block is still open
            self._release_deferred()

    def _defer_if_ambiguous(self) -> list[AsyncLock]:
        """Return at most two permits that the ending block may have. Those of a parent process don't count."""
        candidates = [permit for permit, _ in self._permits.oldest(2, self._renewer.epoch)]
        if len(candidates) > 1:
            self._deferred.append(self._permits.now())
        return candidates

    def _release_deferred(self) -> None:
        """Release the permits that no open block can be using, without waiting for the cluster."""

        def release_unused() -> None:
            # If at most n held permits were acquired before the n-th block ended, all of them belong to the first n
            # ended blocks.
            permits = self._permits.oldest(len(self._deferred) + 1, self._renewer.epoch)
            older = unused = settled = 0
            for ended, time in enumerate(self._deferred, 1):
                while older < len(permits) and permits[older][1] < time:
                    older += 1
                if older - unused <= ended - settled:
                    unused, settled = older, ended
            del self._deferred[:settled]
            for permit, _ in permits[:unused]:
                if self._permits.remove(permit):
                    permit.give_back()

        if self._deferred:
            call_locked(renewal_lock(), release_unused)

    async def _release_next(self, own: Group | None) -> None:
        """Release the newest of these permits that no other thread has released, or else the oldest of all."""
        while (permit := self._permits.next_to_release(own)) is not None:
            try:
                if self._permits.remove(permit, own):
                    self._release_deferred()
                    return await permit.release()
            except BaseException:
                self._permits.remove(permit, own)
                permit.give_back()
                raise
        raise NotHeld("not held: no permit was acquired, or all have been released")

    async def acquire_permit(self, permit: AsyncLock, blocking: bool, timeout: Seconds | None) -> bool:
        try:
            if is_held := await permit.acquire(blocking, timeout):
                self._permits.add(permit, self._caller(), self._scope())
            return is_held
        except BaseException:
            self._permits.remove(permit)
            permit.give_back()
            raise

    def _scope(self) -> object:
        """Identify the innermost generator that runs the caller, or else its thread or task. Blocks end in reverse
        order only within such a scope: FastAPI runs the halves of a dependency with `yield` on any of its threads."""
        flag = inspect.CO_GENERATOR if self._renewer.for_threads else inspect.CO_ASYNC_GENERATOR
        frame = inspect.currentframe()
        # A generator expression has no blocks: it can only enter one for its caller, as with an `ExitStack`.
        while frame is not None and (not frame.f_code.co_flags & flag or frame.f_code.co_name == "<genexpr>"):
            frame = frame.f_back
        if frame is not None:
            return id(frame)  # storing the frame itself would keep its local variables alive
        return _scope_of_thread(self._caller()) if self._renewer.for_threads else self._caller()

    def _own_permits(self) -> Group:
        return self._permits.of_scopes.get(self._scope()) or Group()

    def count_holds(self) -> int:
        return len(self._own_permits())

    def unwind(self, holds: int) -> None:
        own = self._own_permits()
        while len(own) > max(holds, 0) and (permit := newest(own)) is not None:
            self._permits.remove(permit, own)
            permit.give_back()
        self._release_deferred()


class Semaphore(Releasing[AsyncSemaphore]):
    """A semaphore, for threads.

        with client.semaphore("downloads", 5):
            ...

    The `with` statement returns a permit, which has the methods of a lock and can be lost in the same way. The end of
    the block releases the permit.

    A permit belongs to the thread or task that entered the block. If a generator entered the block, as in a FastAPI
    dependency, it belongs to the generator.

    Exiting the block in another thread or task, for example through an `ExitStack`, can release the wrong permit, or
    release a permit late. If the exiting thread or task has a permit of its own, that one is released. If it has none,
    the semaphore cannot tell which permit to release. It then waits until the other permits that it held at that time
    are no longer in use.
    """

    def __enter__(self) -> Lock:
        """Return the permit, which has the methods of a lock."""
        twin = self._twin.new_permit()
        permit = Lock(self._portal, twin)
        self._acquiring(self._twin.acquire_permit(twin, True, -1))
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
