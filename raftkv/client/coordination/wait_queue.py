"""The queue in which clients wait for a lock, or to win an election (elections.py). It works like etcd's Go
package `concurrency`.

Each client has a *ticket* in the queue (protocol/lock_keys.py), which is deleted when its lease ends. One operation
writes it, and says whether the client holds the lock. If not, the client waits at the leader (server/waits.py).
"""

from __future__ import annotations

import asyncio
from typing import Final, NoReturn

from raftkv.client.coordination.leases import AsyncLease, LeaseRenewer
from raftkv.client.errors import NOT_DONE, Error, NotHeld
from raftkv.client.pipeline.calls import Applied
from raftkv.client.search import Backoff
from raftkv.client.store import StoreCall, Wakeup
from raftkv.client.watches.change import next_change
from raftkv.protocol.lock_keys import HOLDERS, key_of
from raftkv.protocol.operations import TRY_NOW, Code, encode_numbers
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.raft_pb2 import WaitRequest

_AGAIN_S: Final = 1.0
"""The pause before a failed check of the key is repeated."""


class Ticket:
    """A ticket in the queue of a name."""

    def __init__(
        self, renewer: LeaseRenewer, name: bytes, lease: AsyncLease, value: bytes = b"", is_shared: bool = False
    ) -> None:
        """`value` is that of the ticket; for a shared lock, a claim."""
        self.lease = lease
        self.has_key = False
        """Whether the lease may have a key."""
        self.key = b""
        self.revision = 0
        """The revision at which the key was created. It is higher for each new holder."""
        self.is_behind = asyncio.Event()
        """Set once the cluster has said that another client holds the lock."""
        self._guarding: asyncio.Task[None] | None = None
        self._is_guarded = True
        """A task that has not begun can't be cancelled, since `_guarding` does not have it yet."""
        self._renewer, self._store = renewer, renewer.store
        self._name = name
        self._value, self._is_shared = value, is_shared
        self._call: StoreCall | None = None
        """The last operation that may give the lease a key."""
        self._backoff = Backoff()

    async def reach_front(self, waits: bool = True) -> bool:
        """Enter the queue, and wait until this ticket holds the lock. Returns False if the lease ends first, or,
        without `waits`, if another client holds it."""
        revision = TRY_NOW
        while revision <= 0:
            if revision == TRY_NOW:
                if (entered := await self._enter(waits)) is None:
                    return False
                revision = entered
            elif not self.lease.is_alive:
                return False
            else:
                revision = await self._wait(self.lease.id)
        self.key, self.revision = key_of(self._name + HOLDERS * self._is_shared, self.lease.id), revision
        return self.lease.is_alive

    async def _enter(self, waits: bool) -> int | None:
        """Write the ticket, which begins a wait if it is behind others. Returns the revision of a `Wakeup`, or None if
        there is no ticket. The leader ends the wait when the ticket is deleted."""
        self.lease.waits.append(wakeup := Wakeup())
        token = self._store.expect(wakeup) if waits else 0
        try:
            applied = await self._attach(Code.LOCK_SHARED if self._is_shared else Code.LOCK, self._value, token)
            if not applied.revision:
                return None
            self.has_key = True
            if applied.is_done or not token:
                return applied.revision if applied.is_done else 0
            if not wakeup.outcome.done():
                self.is_behind.set()
                self._store.outage.end()
            return await wakeup.outcome
        finally:
            self._store.forget(token)
            self.lease.waits.remove(wakeup)

    async def _attach(self, code: int, value: bytes, number: int) -> Applied:
        had_key, self.has_key = self.has_key, True
        applied = await self._renewer.attach(self.lease, code, self._name, value, number, self._note_call)
        self.has_key = had_key
        return applied

    def _note_call(self, call: StoreCall) -> None:
        self._call = call

    async def _wait(self, lease: int) -> int:
        """Wait at the leader, or until the lease ends. Returns the revision of a `Wakeup`."""
        self.lease.waits.append(wakeup := Wakeup())
        try:
            request = WaitRequest(name=self._name, lease=lease, is_shared=self._is_shared)
            return await self._store.wait(request, wakeup, self.is_behind)
        except Error as error:
            if not self.is_behind.is_set():
                raise
            await self._store.outage.pause(error, self._backoff)  # the ticket keeps its position while its lease lasts
            return 0
        finally:
            self.lease.waits.remove(wakeup)

    async def _await_deletion(self, revision: int) -> bool:
        """Wait until the key is deleted after this revision. The wait also ends if the history was compacted. Returns
        False if the lease ends first."""
        waits = self.lease.waits
        with next_change(self._store, self.key, revision, only_deletions=True) as change:
            waits.append(change)  # the end of the lease ends the wait, too
            try:
                if self.lease.is_alive:
                    await change.outcome
            finally:
                waits.remove(change)
        return self.lease.is_alive

    def guard(self) -> None:
        """Report the lease as lost if any client deletes the key, until `unguard` is called. The watch begins after a
        moment, which saves it if the lock is released sooner."""
        self._renewer.start_later(self._guard)

    def unguard(self) -> None:
        self._renewer.later.pop(self._guard, None)
        self._is_guarded = False
        if self._guarding is not None:
            self._guarding.cancel()

    async def _guard(self) -> None:
        revision, self._guarding = self.revision, asyncio.current_task()
        while self._is_guarded and self.lease.is_alive:
            try:
                if await self._await_deletion(revision):
                    # This raises NotHeld if the key was deleted, but not if the wait ended because of a compaction.
                    revision = (await self.transact()).header.revision
            except NotHeld:
                return
            except Error:
                await asyncio.sleep(_AGAIN_S)

    async def undo(self) -> None:
        """Undo what the end of the lease would leave of an attempt that the program has not got the result of."""

    async def leave(self) -> bool:
        """Delete the key, so that the next client gets the lock. Returns when it is deleted, at the latest when the
        lease has expired. The result is False if the cluster has responded that the key no longer existed."""
        code = Code.UNLOCK_SHARED if self._is_shared else Code.UNLOCK
        return await self._renewer.free(self.lease, lambda deadline: self.apply(code, deadline=deadline))

    async def apply(
        self, code: int, *numbers: int, value: bytes = b"", tail: bytes = b"", deadline: float | None = None
    ) -> None:
        """Apply an operation whose first numbers prove that the key still exists. Otherwise raise NotHeld."""
        expected = encode_numbers(self.lease.id, self.revision, *numbers) + tail
        if not await self._store.apply(code, self._name, value, expected, deadline):
            self._lose()

    async def mark(self, suffix: bytes, value: bytes, ttl: int | None) -> None:
        """Write the key `<name>/<suffix>` while the lock is held, even in a full store."""
        await self.apply(Code.MARK, ttl or 0, value=value, tail=suffix)

    def compare(self) -> rpc.Compare:
        """Return the condition that the key still exists, for a transaction."""
        return rpc.Compare(key=self.key, target=rpc.Compare.CREATE, create_revision=self.revision)

    def _conditions(self) -> list[rpc.Compare]:
        return [self.compare()]

    async def transact(self, *operations: rpc.RequestOp) -> rpc.TxnResponse:
        """Carry out the operations if the key still exists. Otherwise raise NotHeld."""
        response = await self._store.transact(rpc.TxnRequest(compare=self._conditions(), success=operations))
        if not response.succeeded:
            self._lose()
        return response

    def _lose(self) -> NoReturn:
        self._renewer.lose(self.lease)
        raise NotHeld._because("lost: the lease has ended, or the key was deleted", NOT_DONE, "FAILED_PRECONDITION")
