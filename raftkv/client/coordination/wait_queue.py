"""The queue in which clients wait for a lock, or to win an election (elections.py). It works like etcd's Go
package `concurrency`.

Each client has a *ticket* in the queue: a key `<name>/<lease in hex>`, which is deleted when its lease ends. The client
whose key was created first holds the lock. Each of the others watches only the key created just before its own, so that
a release wakes only one client.

Other keys may begin with `<name>/` too: a program's data, or the tickets of a lock with a longer name. A key is a
ticket only if it has a lease, and the part after `<name>/` is this lease's id. This is also true of the keys that
etcd's package creates.
"""

from __future__ import annotations

import asyncio
from typing import Final

from raftkv.client.coordination.leases import LeaseRenewer
from raftkv.client.errors import NOT_DONE, Error, NotApplied, NotHeld
from raftkv.client.store import RemoteStore
from raftkv.client.watches.change import next_change
from raftkv.protocol.lock_keys import bounds, key_of
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.etcd.kv_pb2 import KeyValue

_GUARD_AFTER_S: Final = 0.1
"""How long a lock is held before `guard` watches its key. This saves the watch if the lock is released sooner."""
_AGAIN_S: Final = 1.0
"""The pause before a failed check of the key is repeated."""
_LIMIT_GROWTH: Final = 16
"""The factor by which a read's limit grows if it has found too many keys that are no tickets."""


async def read_tickets(store: RemoteStore, name: bytes, count: int, last: int = 0) -> tuple[list[KeyValue], int]:
    """Read up to `count` tickets at the front of a queue. If `last` is given, ignore tickets created after this
    revision, and read from the back of the queue, newest first. Returns the tickets and the revision of the read."""
    start, end = bounds(name)
    order = rpc.RangeRequest.DESCEND if last else rpc.RangeRequest.ASCEND
    request = rpc.RangeRequest(key=start, range_end=end, sort_target=rpc.RangeRequest.CREATE, sort_order=order)
    request.max_create_revision, request.limit = last, count
    while True:
        found = await store.range(request)
        tickets = [item for item in found.kvs if item.lease and item.key == key_of(name, item.lease)][:count]
        if len(tickets) == count or not found.more:
            return tickets, found.header.revision
        request.limit *= _LIMIT_GROWTH


class Ticket:
    """A ticket in the queue of a name."""

    def __init__(self, renewer: LeaseRenewer, name: bytes, ttl: int, value: bytes = b"") -> None:
        self.lease = renewer.reuse(ttl)
        self.key = b""
        self.revision = 0
        """The revision at which the key was created. It is higher for each new holder."""
        self.is_behind = asyncio.Event()
        """Set once the cluster has said that another client holds the lock."""
        self._guarding: asyncio.TimerHandle | asyncio.Task[None] | None = None
        self._renewer, self._store = renewer, renewer.store
        self._name = name
        self._value = value

    async def reach_front(self, waits: bool = True) -> bool:
        """Enter the queue, and wait until this ticket is the first one. Returns False if the lease ends first, or,
        without `waits`, if there are other tickets before this one."""
        if not waits and (await read_tickets(self._store, self._name, 1))[0]:
            return False  # this saves the write of a key
        is_alone = await self._enter()
        while not is_alone:
            tickets, revision = await read_tickets(self._store, self._name, 2, last=self.revision)
            if not tickets or tickets[0].key != self.key:
                self._renewer.lose(self.lease)  # the key was deleted, or the lease revoked
            is_alone = len(tickets) < 2
            if not is_alone and not (waits and await self._wait_behind(tickets[1].key, revision)):
                return False
        return self.lease.is_alive

    async def _enter(self) -> bool:
        """Create the key. Returns whether it is the only one that begins with `<name>/`."""
        start, end = bounds(self._name)
        all_tickets = rpc.RangeRequest(key=start, range_end=end, count_only=True)
        while True:
            await self.lease.grant()
            self.key = key_of(self._name, self.lease.id)
            put = rpc.PutRequest(key=self.key, value=self._value, lease=self.lease.id)
            entry = [rpc.RequestOp(request_put=put), rpc.RequestOp(request_range=all_tickets)]
            try:
                entered = await self._store.transact(rpc.TxnRequest(success=entry))
            except NotApplied as refusal:
                if refusal.code != "NOT_FOUND":
                    raise
                # The lease was revoked, or has expired while this process was paused.
                self._renewer.lose(self.lease)
            else:
                self.revision = entered.header.revision
                return entered.responses[1].response_range.count == 1

    async def _wait_behind(self, key: bytes, revision: int, range_end: bytes = b"") -> bool:
        """Set `is_behind`, and wait like `_await_deletion`."""
        self.is_behind.set()
        self._store.outage.end()
        return await self._await_deletion(key, revision, range_end)

    async def _await_deletion(self, key: bytes, revision: int, range_end: bytes = b"") -> bool:
        """Wait until a key, or any key of a range, is deleted after this revision. The wait also ends if the history
        was compacted, so the caller has to read the keys again. Returns False if the lease ends first."""
        waits = self.lease.waits
        with next_change(self._store, key, revision, range_end, only_deletions=True) as change:
            waits.append(change)  # the end of the lease ends the wait, too
            try:
                if self.lease.is_alive:
                    await change.outcome
            finally:
                waits.remove(change)
        return self.lease.is_alive

    def guard(self) -> None:
        """Report the lease as lost if any client deletes the key, until `unguard` is called."""

        def begin() -> None:
            if self.lease.is_alive:  # else the client may be closed, and its loop may stop before the task begins
                self._guarding = self._renewer.start(self._guard())

        self._guarding = asyncio.get_running_loop().call_later(_GUARD_AFTER_S, begin)

    def unguard(self) -> None:
        if self._guarding is not None:
            self._guarding.cancel()

    async def _guard(self) -> None:
        revision = self.revision
        while self.lease.is_alive:
            try:
                if await self._await_deletion(self.key, revision):
                    # This raises NotHeld if the key was deleted, but not if the wait ended because of a compaction.
                    revision = (await self.transact()).header.revision
            except NotHeld:
                return
            except Error:
                await asyncio.sleep(_AGAIN_S)

    async def leave(self) -> bool:
        """Delete the key, so that the next client gets the lock. Returns when it is deleted, at the latest when the
        lease has expired. The result is False if the cluster has responded that the key no longer existed."""
        deletion = rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=self.key))
        return await self._renewer.free(self.lease, lambda: self.transact(deletion))

    def compare(self) -> rpc.Compare:
        """Return the condition that the key still exists, for a transaction."""
        return rpc.Compare(key=self.key, target=rpc.Compare.CREATE, create_revision=self.revision)

    def _conditions(self) -> list[rpc.Compare]:
        return [self.compare()]

    async def transact(self, *operations: rpc.RequestOp, ttl: int | None = None) -> rpc.TxnResponse:
        """Carry out the operations if the key still exists. Otherwise raise NotHeld. With `ttl`, the first operation is
        a put, whose key is deleted after so many seconds."""
        request = rpc.TxnRequest(compare=self._conditions(), success=operations)
        if ttl is None:
            response = await self._store.transact(request)
        else:
            response = await self._store.transact_with_ttls(request, [(request.success[0].request_put, ttl)])
        if not response.succeeded:
            self._renewer.lose(self.lease)
            raise NotHeld._because("lost: the lease has ended, or the key was deleted", NOT_DONE, "FAILED_PRECONDITION")
        return response
