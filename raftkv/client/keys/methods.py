"""The methods of `Client` and `AsyncClient` for keys with their revisions, for ranges, and for transactions."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Literal, overload

from raftkv.client.arguments import checked_key
from raftkv.client.keys.codecs import Choice, Functions, V
from raftkv.client.keys.entries import Entries, Entry, entries_of, items_of, range_request
from raftkv.client.keys.transactions import (
    Condition,
    HasId,
    Operation,
    Outcome,
    put_request,
    transaction_request,
)
from raftkv.client.keys.updates import Change, Update
from raftkv.client.keys.views import AsyncView, View
from raftkv.client.pipeline.calls import CALL
from raftkv.client.portal import Toolbox
from raftkv.client.store import AsyncToolbox
from raftkv.wire.etcd.rpc_pb2 import RangeRequest, RangeResponse


class AsyncKeyMethods(AsyncToolbox):
    """The methods of `AsyncClient`."""

    async def put(
        self, key: str | bytes, value: str | bytes, lease: HasId | int | None = None, ttl: int | None = None
    ) -> int:
        """Set the key to this value, as `Client.put`."""
        return await self._store.put(put_request(key, value, lease), ttl)

    async def ttl(self, key: str | bytes) -> int | None:
        """The seconds until the key is deleted, as `Client.ttl`."""
        return await self._store.ttl_of(checked_key(key))

    @overload
    def view(self, prefix: str | bytes, codec: Literal["json"] = "json") -> AsyncView[Any]: ...

    @overload
    def view(self, prefix: str | bytes, codec: Literal["text"]) -> AsyncView[str]: ...

    @overload
    def view(self, prefix: str | bytes, codec: Functions[V]) -> AsyncView[V]: ...

    def view(self, prefix: str | bytes, codec: Choice = "json") -> AsyncView[Any]:
        """The keys with a prefix and their decoded values, as `Client.view`."""
        return AsyncView(self, prefix, codec)

    async def entry(self, key: str | bytes) -> Entry | None:
        """The key with its value and revisions, None if there is no such key. Linearizable."""
        found = entries_of(await self._store.range(RangeRequest(key=checked_key(key))))
        return found[0] if found else None

    async def items(self, prefix: str | bytes = b"", limit: int | None = None) -> list[tuple[bytes, bytes]]:
        """The keys that begin with `prefix` and their values, as `Client.items`."""
        return items_of(await self._store.range(range_request(prefix=prefix, limit=limit)))

    async def range(
        self,
        start: str | bytes = b"",
        end: str | bytes | None = None,
        *,
        prefix: str | bytes | None = None,
        limit: int | None = None,
        revision: int | None = None,
        descending: bool = False,
    ) -> Entries:
        """The keys from `start` up to `end`, as `Client.range`."""
        return entries_of(await self._store.range(range_request(start, end, prefix, limit, revision, descending)))

    async def transaction(
        self,
        when: Condition | Iterable[Condition] = (),
        then: Operation | Iterable[Operation] = (),
        otherwise: Operation | Iterable[Operation] = (),
    ) -> Outcome:
        """Check conditions and carry out operations in one step, as `Client.transaction`."""
        request, timed = transaction_request(when, then, otherwise)
        return Outcome(request, await self._store.transact_with_ttls(request, timed))

    async def update(self, key: str | bytes, change: Change) -> bytes | None:
        """Replace the key's value by the result of `change`, as `Client.update`."""
        update = Update(self._store, key)
        try:
            await update.begin()
            while not await update.write(value := update.result_of(change)):
                pass
        finally:
            update.end()
        return value.encode() if isinstance(value, str) else value


class KeyMethods(Toolbox):
    """The same methods for `Client`, as blocking calls."""

    def put(
        self, key: str | bytes, value: str | bytes, lease: HasId | int | None = None, ttl: int | None = None
    ) -> int:
        """Set the key to this value, like `set`. With `ttl`, the key is deleted after so many seconds; with a lease
        (`client.lease`), when the lease ends. Returns the revision at which it was written.

            client.put("session/7", "anna", ttl=60)

        A later `put` or `set` replaces the TTL and the lease. If it has neither, the key stays until it is deleted.
        `update` changes only the value.
        """
        portal = self._portal
        return portal.run(portal.store.put(put_request(key, value, lease), ttl))

    def ttl(self, key: str | bytes) -> int | None:
        """Return the whole seconds until the key is deleted; None if there is no such key, or it does not expire."""
        portal = self._portal
        return portal.run(portal.store.ttl_of(checked_key(key)))

    @overload
    def view(self, prefix: str | bytes, codec: Literal["json"] = "json") -> View[Any]: ...

    @overload
    def view(self, prefix: str | bytes, codec: Literal["text"]) -> View[str]: ...

    @overload
    def view(self, prefix: str | bytes, codec: Functions[V]) -> View[V]: ...

    def view(self, prefix: str | bytes, codec: Choice = "json") -> View[Any]:
        """Return a mutable mapping of the keys with a prefix. Its keys are `str`, without the prefix. `codec` converts
        its values: "json", "text" (UTF-8), or a pair of functions (encode, decode).

            client.view("users/")["anna"] = {"age": 31}
        """
        return View(self, prefix, codec)

    def entry(self, key: str | bytes) -> Entry | None:
        """The key with its value and revisions, None if there is no such key. Linearizable."""
        found = entries_of(self._read(RangeRequest(key=checked_key(key))))
        return found[0] if found else None

    def items(self, prefix: str | bytes = b"", limit: int | None = None) -> list[tuple[bytes, bytes]]:
        """Return the keys that begin with `prefix` and their values, sorted by key: all, or the first `limit` of them.
        Linearizable.

            for key, value in client.items("settings/"): ...
        """
        return items_of(self._read(range_request(prefix=prefix, limit=limit)))

    def range(
        self,
        start: str | bytes = b"",
        end: str | bytes | None = None,
        *,
        prefix: str | bytes | None = None,
        limit: int | None = None,
        revision: int | None = None,
        descending: bool = False,
    ) -> Entries:
        """Return the keys from `start` up to but not including `end`, sorted, with their values and revisions.

        Without `end`, or with the end `b"\\0"`, the range has no end. `prefix` replaces both bounds. `limit` is the
        highest number of keys to return. `descending` sorts from the last key to the first. With `revision`, the keys
        are returned as they were at that revision; this raises `NotApplied` (OUT_OF_RANGE) if the cluster no longer
        keeps it. Without `revision`, the read is linearizable.

            newest = client.range(prefix="events/", limit=10, descending=True)
        """
        return entries_of(self._read(range_request(start, end, prefix, limit, revision, descending)))

    def transaction(
        self,
        when: Condition | Iterable[Condition] = (),
        then: Operation | Iterable[Operation] = (),
        otherwise: Operation | Iterable[Operation] = (),
    ) -> Outcome:
        """Check conditions and carry out operations atomically. If all conditions in `when` hold, the operations in
        `then` are carried out, and otherwise those in `otherwise`.

            moved = client.transaction(
                when=[Equals("anna", "100"), Exists("ben")],
                then=[Put("anna", "90"), Put("ben", "10")],
            )

        The result is true if the conditions held. `result.get("anna")` returns the value that a `Get("anna")` has read.

        Conditions: `Equals`, `Exists`, `Absent`, `Unchanged`. Operations: `Put`, `Delete`, `Get`. All can be imported
        from `raftkv`. `when`, `then` and `otherwise` may have at most 128 items each. Neither `then` nor `otherwise`
        may write a key twice.
        """
        (request, timed), portal = transaction_request(when, then, otherwise), self._portal
        return Outcome(request, portal.run(portal.store.transact_with_ttls(request, timed)))

    def update(self, key: str | bytes, change: Change) -> bytes | None:
        """Call `change` with the key's value, replace the value by the result, and return it. If another client writes
        the key meanwhile, `change` is called again with the new value. So `change` should have no side effects.

            client.update("visits", lambda value: str(int(value or 0) + 1))

        `change` gets None if there is no such key, and returns None to delete it. The key keeps its lease.
        """
        portal = self._portal
        update = Update(portal.store, key)
        try:
            if update.has_rivals:
                portal.run(update.begin())
            else:
                update.entry = self.entry(key)
            while not portal.run(update.write(value := update.result_of(change))):
                pass
        except BaseException:
            portal.post(update.end)
            raise
        return value.encode() if isinstance(value, str) else value

    def _read(self, request: RangeRequest) -> RangeResponse:
        """Like `RemoteStore.range`, but usually twice as fast, because it does not pass through the thread on which the
        client's locks, watches and transactions run (portal.py)."""
        portal = self._portal
        if not portal.store.is_served:
            return portal.run(portal.store.range(request))
        return RangeResponse.FromString(self._call(CALL, b"Range", request.SerializeToString()))
