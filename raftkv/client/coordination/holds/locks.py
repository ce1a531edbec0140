"""Locks for programs on different machines.

Each client that wants a lock has a key (protocol/lock_keys.py), which is deleted when its lease ends. One operation
writes it, and says whether the client holds the lock. If not, the client waits at the leader
(services/coordination/waits.py).

`client.lock` uses the same keys as etcd's Go package `concurrency` and `etcdctl lock`, so they exclude each other. Read
locks, write locks and the permits of semaphores are *shared* locks: they have the same classes, but other keys.
"""

from collections.abc import Coroutine
from typing import Any, Self

from raftkv.client.arguments import Seconds, checked_name, checked_ttl
from raftkv.client.coordination.holds.hold import State
from raftkv.client.coordination.holds.holding import AsyncHolding, Holding
from raftkv.client.coordination.holds.leases import LeaseRenewer, OnLost
from raftkv.client.coordination.holds.tickets import Ticket, WaitQueue
from raftkv.client.coordination.holds.waiting import Waiter
from raftkv.client.errors import NotHeld
from raftkv.client.guards import Block, Blocks
from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.lock_keys import HOLDERS, key_of
from raftkv.common.protocol.operations import TRY_NOW
from raftkv.wire.raft_pb2 import WaitRequest


class LockTicket(Ticket):
    _token = 0
    """The token with which the next request registers a wait at the leader if the lock is taken, or 0 if it must not
    wait.
    """

    def __init__(
        self, renewer: LeaseRenewer, queue: WaitQueue, name: bytes, ttl: int, value: bytes, is_shared: bool = False
    ) -> None:
        """`value` is the value of the ticket's key; for a shared lock, an encoded `Claim`."""
        super().__init__(renewer, queue, name, ttl, is_shared)
        self._value = value
        self._is_shared = is_shared

    @property
    def key(self) -> bytes:
        return key_of(self._name + HOLDERS * self._is_shared, self.lease.id)

    def _attaching(self, lease: int, ttl: int = 0, process: bytes = b"") -> tuple[Any, ...]:
        lock = ops.LockShared if self._is_shared else ops.Lock
        return lock(self._name, self._value, lease, ttl, self._token, process)

    async def _take(self, waiter: Waiter, waits: bool) -> bool:
        """Write this client's key for the lock. If other clients are ahead and `waits` is true, the same operation
        registers a wait at the leader, and this method awaits the leader's `Wakeup` (raft.proto). The leader also ends
        the wait if the key is deleted."""
        revision = TRY_NOW
        while revision == TRY_NOW:
            self._token, wakeups = self.store.expect(waiter.wake, is_tentative=True) if waits else (0, [0])
            try:
                is_held, revision, _ = await self._request(waiter)
                if revision and not is_held:
                    self.store.confirm(self._token)
                    revision = await waiter.await_wakeup(wakeups, self.lease)
            finally:
                self.store.forget(self._token)
            if not revision and self.hold.state is State.QUEUED:
                request = WaitRequest(name=self._name, lease=self.lease.id, is_shared=self._is_shared)
                revision = await waiter.wait_at_leader(request, self.lease)
        if revision > 0:
            self.hold.grant(revision)
        return revision > 0 and self.lease.is_alive

    async def release(self) -> None:
        unlock = ops.UnlockShared if self._is_shared else ops.Unlock
        operation = unlock(self._name, self.lease.id, self.hold.revision)
        await self._leave(self.hold.release(operation, self.lease.is_alive))


class AsyncLock(AsyncHolding):
    """A lock, for the tasks of an event loop.

        async with client.lock("nightly"):
            ...

    Inside the block, the client's writes apply only while the lock is held, and otherwise raise NotHeld. This includes
    the writes of the tasks that begin inside it. If the lock was lost meanwhile, the end of the block raises NotHeld,
    unless another exception ends the block. `Lock` describes cancellations, and what happens if the event loop is
    blocked.
    """

    def __init__(
        self,
        renewer: LeaseRenewer,
        name: bytes,
        ttl: int,
        on_lost: OnLost | None,
        reentrant: bool,
        claim: bytes = b"",
        guard: bool = False,
    ) -> None:
        super().__init__(renewer, name, on_lost)
        if guard is not False:
            self._blocks = Blocks(renewer.store)
        elif reentrant:
            # `end_block` needs the thread that has entered a block. No client has this store, so no write is guarded.
            self._blocks = Blocks(object())
        self._ttl = ttl
        self.is_reentrant = reentrant
        self._claim = claim

    async def __aenter__(self) -> Self:
        await self.acquire()
        if block := self.new_block():
            block.begin()
        return self

    async def acquire(self, blocking: bool = True, timeout: Seconds | None = -1) -> bool:
        """Wait for the lock like `threading.Lock.acquire`, and return whether it is held. With the timeout None or -1,
        this waits for ever, also through outages of the cluster.

        The call may return 50 ms after its timeout. However short the timeout is, it waits up to a second for the
        cluster's first response, or up to nine if the leader is reachable but slow, and raises an Error if none
        arrives. Without `blocking`, or with the timeout 0, this asks the cluster once, and may take as long as any call
        of the client.

        Waiters get the lock in the order in which they asked for it, with two exceptions. A waiter that cannot reach
        the cluster for `ttl` seconds goes to the end of the queue. And at most 500 threads or tasks of one client wait
        in the cluster for the same name, only one for each lock object. The others wait in the client, in order, so
        other programs can get ahead of them.
        """
        return await self.take(self._caller(), blocking, timeout)

    def locked(self) -> bool:
        """Whether the lock is held through this object.

        This method and `lost` read the clock, so they are correct even immediately after a pause. If a hypervisor has
        stopped the clock during the pause, they can be wrong for up to `ttl` seconds. `set`, `delete` and transactions
        with the lock as a condition are still safe then.
        """
        return self.is_held()

    def new_block(self) -> Block | None:
        """Return a block for the caller, or None if the lock keeps no record of its blocks."""
        return None if self._blocks is None else Block(self._blocks, self._caller())

    def end_block(self, has_failed: bool, block: Block | None = None) -> Coroutine[Any, Any, None]:
        if self.is_reentrant and block and block.owner != self._caller():
            ticket = self._wait_queue.held()
            if ticket and ticket.owner == block.owner:
                return self._end_block_of_other_thread()
        return self.release()

    async def _end_block_of_other_thread(self) -> None:
        """End a block of a reentrant lock that another thread has entered: release one level, and raise NotHeld.

        The owner would never release this level. The error tells the program that the lock did not protect the block:
        meanwhile the owning thread may have entered the lock again for unrelated work.
        """
        await self._release_level()
        raise NotHeld(
            "a block of a reentrant lock began on one thread and ended on another, as in a dependency of FastAPI; "
            "its hold was released, but such blocks do not exclude each other: use a plain lock, without reentrant=True"
        )

    def _new_ticket(self, value: bytes) -> Ticket:
        return LockTicket(
            self._renewer, self._wait_queue, self._name, self._ttl, self._claim or value, bool(self._claim)
        )

    async def mark(self, suffix: bytes, value: bytes, ttl: int | None) -> None:
        """Write the key `<name>/<suffix>` while the lock is held, even in a full store."""
        ticket = self.holder()
        await ticket.apply(ops.Mark(self._name, value, ticket.lease.id, ticket.revision, ttl or 0, suffix))


def plain_lock(
    renewer: LeaseRenewer,
    name: str | bytes,
    ttl: Seconds,
    on_lost: OnLost | None,
    reentrant: bool = False,
    guard: bool = False,
) -> AsyncLock:
    return AsyncLock(renewer, checked_name(name), checked_ttl(ttl), on_lost, reentrant, guard=guard)


class Lock(Holding[AsyncLock]):
    """A lock, for threads.

        with client.lock("nightly"):
            ...

    Inside the block, the writes that this thread makes with the client apply only while the lock is held, and otherwise
    raise NotHeld. If the lock was lost meanwhile, the end of the block raises NotHeld, unless another exception ends
    the block.

    An exception, Ctrl-C or the cancellation of a task releases the lock, even if it interrupts the release itself. A
    lock that you never release stays held until the client is closed, even if you drop the object. The same happens if
    Python raises an interrupt at the very first instruction of `__exit__`, where no library can catch it.

    An `AsyncLock` is renewed as long as the event loop that acquired it keeps running, even if the loop is very busy.
    If that loop has been blocked or stopped for `ttl` seconds, the lock counts as lost. Other programs can acquire it
    at most another `ttl` later.
    """

    def __enter__(self) -> Self:
        twin = self._twin
        holds = twin.count_holds()
        block = twin.new_block()
        try:  # as in `_acquiring`, but the block has to begin in the caller's own context
            self._portal.call(twin.acquire())
            if block:
                block.begin()
            return self
        except BaseException:
            if block:
                block.end()
            twin.unwind(holds)
            raise

    # Generated from AsyncLock by scripts/generate_blocking.py, up to the end of the class:
    # acquire(_acquiring), release, locked

    def acquire(self, blocking: bool = True, timeout: Seconds | None = -1) -> bool:
        """Wait for the lock like `threading.Lock.acquire`, and return whether it is held. With the timeout None or -1,
        this waits for ever, also through outages of the cluster.

        The call may return 50 ms after its timeout. However short the timeout is, it waits up to a second for the
        cluster's first response, or up to nine if the leader is reachable but slow, and raises an Error if none
        arrives. Without `blocking`, or with the timeout 0, this asks the cluster once, and may take as long as any call
        of the client.

        Waiters get the lock in the order in which they asked for it, with two exceptions. A waiter that cannot reach
        the cluster for `ttl` seconds goes to the end of the queue. And at most 500 threads or tasks of one client wait
        in the cluster for the same name, only one for each lock object. The others wait in the client, in order, so
        other programs can get ahead of them.
        """
        return self._acquiring(self._twin.acquire(blocking, timeout))

    def release(self) -> None:
        """Release the lock. Raises NotHeld if it is not held. This includes a lock that was lost before the release:
        another client may have held it meanwhile."""
        self._portal.call(self._twin.release())

    def locked(self) -> bool:
        """Whether the lock is held through this object.

        This method and `lost` read the clock, so they are correct even immediately after a pause. If a hypervisor has
        stopped the clock during the pause, they can be wrong for up to `ttl` seconds. `set`, `delete` and transactions
        with the lock as a condition are still safe then.
        """
        return self._twin.locked()
