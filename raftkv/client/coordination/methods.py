"""The methods of `Client` and `AsyncClient` for leases, locks, semaphores, elections and queues."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final

from raftkv.client.arguments import as_bytes
from raftkv.client.cluster import Cluster
from raftkv.client.coordination.elections import AsyncElection, Election
from raftkv.client.coordination.holding import NewTicket
from raftkv.client.coordination.leases import AsyncLease, Lease, OnLost
from raftkv.client.coordination.locks import AsyncLock, Lock
from raftkv.client.coordination.once import Once
from raftkv.client.coordination.queues import AsyncQueue, Queue
from raftkv.client.coordination.semaphores import AsyncSemaphore, HasRoom, Semaphore, SharedTicket
from raftkv.client.coordination.wait_queue import Ticket, WaitQueues
from raftkv.client.errors import Error, WrongType, WrongValue
from raftkv.client.inheritance import keep
from raftkv.client.keys.codecs import Choice, Codec
from raftkv.client.keys.entries import checked_number
from raftkv.client.portal import Toolbox
from raftkv.client.store import AsyncToolbox
from raftkv.wire.etcd.kv_pb2 import KeyValue

_TTL_S: Final = 10
_READER, _WRITER = b"read", b"write"


class AsyncCoordinationMethods(AsyncToolbox):
    """The methods of `AsyncClient`. The objects that they return send nothing until they are used."""

    def lease(self, ttl: int = _TTL_S, on_lost: OnLost | None = None) -> AsyncLease:
        """A lease that the client keeps alive until it is revoked. Its TTL is `ttl` seconds, or the cluster's minimum
        if that is longer. `on_lost` is called if the lease ends before it is revoked."""
        return AsyncLease(self._queues.renewer, checked_number("ttl", ttl), on_lost)

    def lock(
        self, name: str | bytes, ttl: int = _TTL_S, on_lost: OnLost | None = None, reentrant: bool = False
    ) -> AsyncLock:
        """The lock of this name. If its holder dies, it is free after `ttl` seconds. `on_lost` is called if the lock's
        lease ends while it is held. `reentrant`: a task that holds it may acquire it again."""
        queues, waiting, seconds = self._queues, _name(name), checked_number("ttl", ttl)
        return AsyncLock(
            queues.renewer, lambda value: Ticket(queues, waiting, seconds, value), on_lost, is_reentrant=reentrant
        )

    def read_lock(self, name: str | bytes, ttl: int = _TTL_S, on_lost: OnLost | None = None) -> AsyncLock:
        """A lock that any number of readers may hold at once, while no client holds the `write_lock` of this name."""
        return AsyncLock(
            self._queues.renewer, _shared_tickets(self._queues, name, ttl, _READER, _has_no_writer), on_lost
        )

    def write_lock(self, name: str | bytes, ttl: int = _TTL_S, on_lost: OnLost | None = None) -> AsyncLock:
        """A lock that one client may hold at a time, and only while no client holds the `read_lock` of this name."""
        return AsyncLock(self._queues.renewer, _shared_tickets(self._queues, name, ttl, _WRITER, _is_free), on_lost)

    def semaphore(
        self, name: str | bytes, count: int, ttl: int = _TTL_S, on_lost: OnLost | None = None
    ) -> AsyncSemaphore:
        """The semaphore of this name, which has `count` permits. `ttl` and `on_lost` are as for a lock."""
        new_ticket = _shared_tickets(self._queues, name, ttl, b"", _is_below(count))
        return AsyncSemaphore(lambda: AsyncLock(self._queues.renewer, new_ticket, on_lost))

    def election(self, name: str | bytes, ttl: int = _TTL_S, on_lost: OnLost | None = None) -> AsyncElection:
        """The election of this name, in which one of several programs becomes the leader. If the leader dies, the next
        candidate leads after `ttl` seconds. `on_lost` is called if this program's lease ends while it leads."""
        return AsyncElection(self._queues, _name(name), checked_number("ttl", ttl), on_lost)

    def queue(self, name: str | bytes, codec: Choice = "json", ttl: int = _TTL_S) -> AsyncQueue[Any]:
        """The work queue of this name, as `Client.queue`."""
        return AsyncQueue(self._queues, _name(name), Codec(codec), checked_number("ttl", ttl))

    async def run_once(
        self, name: str | bytes, function: Callable[[], object], ttl: int = _TTL_S, on_lost: OnLost | None = None
    ) -> bool:
        """As `Client.run_once`. `function` may be a coroutine function."""
        once = Once(self._store, self.lock(name, ttl, on_lost), _name(name), function)
        try:
            if is_due := await once.begin():
                if inspect.isawaitable(result := function()):
                    await result
                await once.complete()
            return is_due
        finally:
            await once.end()

    @property
    def _queues(self) -> WaitQueues:
        queues: WaitQueues | None = self.__dict__.get("_all_queues")
        return queues or self.__dict__.setdefault("_all_queues", WaitQueues(self._store))

    def _reset_tools(self, cluster: Cluster) -> None:
        if queues := self.__dict__.get("_all_queues"):
            keep(queues.renewer)
            queues.renewer.reset()
        super()._reset_tools(cluster)

    async def _end_tools(self) -> None:
        if "_all_queues" in self.__dict__:
            await self._queues.renewer.close()
        await super()._end_tools()


class CoordinationMethods(Toolbox):
    """The same methods for `Client`, as blocking calls. Each call of `on_lost` has a thread of its own."""

    def lease(self, ttl: int = _TTL_S, on_lost: OnLost | None = None) -> Lease:
        """A lease that the client keeps alive until it is revoked. Its TTL is `ttl` seconds, or the cluster's minimum
        if that is longer. `on_lost` is called if the lease ends before it is revoked."""
        return Lease(self._portal, self._queues.renewer, checked_number("ttl", ttl), on_lost)

    def lock(
        self, name: str | bytes, ttl: int = _TTL_S, on_lost: OnLost | None = None, reentrant: bool = False
    ) -> Lock:
        """The lock of this name. If its holder dies, it is free after `ttl` seconds. `on_lost` is called if the lock's
        lease ends while it is held. `reentrant`: a thread that holds it may acquire it again."""
        queues, waiting, seconds = self._queues, _name(name), checked_number("ttl", ttl)
        return Lock(
            self._portal, queues.renewer, lambda value: Ticket(queues, waiting, seconds, value), on_lost, reentrant
        )

    def read_lock(self, name: str | bytes, ttl: int = _TTL_S, on_lost: OnLost | None = None) -> Lock:
        """A lock that any number of readers may hold at once, while no client holds the `write_lock` of this name."""
        new_ticket = _shared_tickets(self._queues, name, ttl, _READER, _has_no_writer)
        return Lock(self._portal, self._queues.renewer, new_ticket, on_lost)

    def write_lock(self, name: str | bytes, ttl: int = _TTL_S, on_lost: OnLost | None = None) -> Lock:
        """A lock that one client may hold at a time, and only while no client holds the `read_lock` of this name."""
        new_ticket = _shared_tickets(self._queues, name, ttl, _WRITER, _is_free)
        return Lock(self._portal, self._queues.renewer, new_ticket, on_lost)

    def semaphore(self, name: str | bytes, count: int, ttl: int = _TTL_S, on_lost: OnLost | None = None) -> Semaphore:
        """The semaphore of this name, which has `count` permits. `ttl` and `on_lost` are as for a lock."""
        new_ticket = _shared_tickets(self._queues, name, ttl, b"", _is_below(count))
        return Semaphore(lambda: Lock(self._portal, self._queues.renewer, new_ticket, on_lost))

    def election(self, name: str | bytes, ttl: int = _TTL_S, on_lost: OnLost | None = None) -> Election:
        """The election of this name, in which one of several programs becomes the leader. If the leader dies, the next
        candidate leads after `ttl` seconds. `on_lost` is called if this program's lease ends while it leads."""
        return Election(self._portal, self._queues, _name(name), checked_number("ttl", ttl), on_lost)

    def queue(self, name: str | bytes, codec: Choice = "json", ttl: int = _TTL_S) -> Queue[Any]:
        """The work queue of this name. `codec` converts the jobs, as for `view`. If a worker dies, its job is free
        again after `ttl` seconds."""
        return Queue(self._portal, self._queues, _name(name), Codec(codec), checked_number("ttl", ttl))

    def run_once(
        self, name: str | bytes, function: Callable[[], object], ttl: int = _TTL_S, on_lost: OnLost | None = None
    ) -> bool:
        """Call `function` in one of all processes that make this call with this name, while the others wait. If it
        raises, or its process dies, the next process calls it. Once it has returned, no process calls it any more.
        Returns whether this process has called it. `ttl` and `on_lost` are as for a lock. Raises NotHeld if the lock
        was lost before the function returned: then another process calls it too."""
        portal = self._portal
        once = Once(portal.store, self.lock(name, ttl, on_lost)._holding, _name(name), function)
        try:
            if is_due := portal.run(once.begin()):
                if inspect.iscoroutine(result := function()):
                    result.close()
                    raise WrongType("function is a coroutine function: use an AsyncClient", "INVALID_ARGUMENT")
                portal.run(once.complete())
            return is_due
        finally:
            with suppress(Error):  # the client is closed
                portal.run(once.end())

    @property
    def _queues(self) -> WaitQueues:
        queues: WaitQueues | None = self.__dict__.get("_all_queues")
        return queues or self.__dict__.setdefault("_all_queues", WaitQueues(self._portal.store))

    def _reset_tools(self, cluster: Cluster) -> None:
        if queues := self.__dict__.get("_all_queues"):
            keep(queues.renewer)
            queues.renewer.reset()
        super()._reset_tools(cluster)

    def _end_tools(self) -> None:
        if "_all_queues" in self.__dict__:
            with suppress(Error):
                self._portal.run(self._queues.renewer.close())
        super()._end_tools()


def _shared_tickets(queues: WaitQueues, name: str | bytes, ttl: int, kind: bytes, has_room: HasRoom) -> NewTicket:
    waiting, seconds = _name(name), checked_number("ttl", ttl)
    return lambda _: SharedTicket(queues, waiting, seconds, kind, has_room)


def _is_below(count: int) -> HasRoom:
    permits = checked_number("count", count)
    return lambda holders: len(holders) < permits


def _has_no_writer(holders: Sequence[KeyValue]) -> bool:
    return all(holder.value != _WRITER for holder in holders)


def _is_free(holders: Sequence[KeyValue]) -> bool:
    return not holders


def _name(name: str | bytes) -> bytes:
    if not name:
        raise WrongValue("a name must not be empty; nothing was done", "INVALID_ARGUMENT")
    return as_bytes("name", name)
