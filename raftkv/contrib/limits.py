"""Storages for the package `limits`. Importing this module registers `raftkv://` and `async+raftkv://`.

A hit is first recorded and then checked, so concurrent hits never exceed the limit together. Windows follow the clock
of the process. The form of their keys must not change, or the counts would be lost at an upgrade.
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Final
from urllib.parse import quote
from uuid import uuid4

from limits.aio import storage as aio
from limits.storage import base

from raftkv import Client, Delete, Entry, Error
from raftkv.contrib.common import SharedClient, fitting, storable

__all__ = ["AsyncStorage", "Storage"]

_MAX_ATOMIC_KEYS: Final = 10_000
"""`reset` deletes more keys than this in steps. That takes longer, but does not stall other clients."""


class Storage(base.Storage, base.MovingWindowSupport, base.SlidingWindowCounterSupport, base.TimestampedSlidingWindow):
    STORAGE_SCHEME = ("raftkv",)
    base_exceptions = Error

    def __init__(self, uri: str, wrap_exceptions: bool = False, key_prefix: str = "limits/", **options: Any) -> None:
        """`options` are arguments of `Client`."""
        super().__init__(uri, wrap_exceptions=wrap_exceptions)
        self._shared = SharedClient(uri, options, fail_fast=True)
        self._prefix = key_prefix
        self._shared.get()  # refuses a wrong URL now

    @property
    def _client(self) -> Client:
        return self._shared.get()

    def _key(self, key: str) -> bytes:
        """Return the key in the store. It is URL-quoted, so that no key begins with another key followed by `#`."""
        return fitting(self._prefix + quote(key, errors="surrogatepass"))

    def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        return self._client.incr_window(self._key(key), storable(expiry), amount)

    def get(self, key: str) -> int:
        end = self._client.get(self._key(key), b"0")
        return int(self._client.get(self._key(key) + b"#count/" + end, 0)) if float(end) > time.time() else 0

    def get_expiry(self, key: str) -> float:
        return max(float(self._client.get(self._key(key), 0)), time.time())

    def check(self) -> bool:
        try:
            self._client.exists(self._prefix)
        except Error:
            return False
        return True

    def reset(self) -> int:
        keys = self._client.keys(self._prefix)
        if len(keys) <= _MAX_ATOMIC_KEYS:
            self._client.transaction(then=Delete(prefix=self._prefix))
        else:
            self._client.delete_prefix(self._prefix)
        return len({key.partition(b"#")[0] for key in keys})

    def clear(self, key: str) -> None:
        self._client.transaction(then=[Delete(self._key(key)), Delete(prefix=self._key(key) + b"#")])

    def acquire_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        if self.get_moving_window(key, limit, expiry)[1] + amount > limit:
            return False
        prefix = self._key(key) + b"#hit/"
        now = time.time()  # taken before the write, which may outlast the window
        hit = prefix + uuid4().hex.encode()
        revision = self._client.put(hit, f"{now} {amount}", ttl=storable(expiry))
        if _moving_window(self._client.range(prefix=prefix, revision=revision), expiry, now)[1] <= limit:
            return True
        self._client.delete(hit)
        return False

    def get_moving_window(self, key: str, limit: int, expiry: int) -> tuple[float, int]:
        return _moving_window(self._client.range(prefix=self._key(key) + b"#hit/"), expiry, time.time())

    def acquire_sliding_window_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        now = time.time()
        previous, previous_ttl, current, _ = self._sliding_window(key, expiry, now)
        room = limit - math.floor(previous * previous_ttl / expiry)
        if current + amount > room:
            return False
        counter = self._key(self.sliding_window_keys(key, expiry, now)[1])
        ttl = storable(2 * expiry)
        if self._client.incr(counter, amount, ttl=ttl) <= room:
            return True
        self._client.incr(counter, -amount, ttl=ttl)
        return False

    def get_sliding_window(self, key: str, expiry: int) -> tuple[int, float, int, float]:
        return self._sliding_window(key, expiry, time.time())

    def clear_sliding_window(self, key: str, expiry: int) -> None:
        counters = self.sliding_window_keys(key, expiry, time.time())
        self._client.transaction(then=[Delete(self._key(counter)) for counter in counters])

    def _sliding_window(self, key: str, expiry: int, now: float) -> tuple[int, float, int, float]:
        counts = self._client.get_many(map(self._key, self.sliding_window_keys(key, expiry, now)))
        previous, current = (int(count or 0) for count in counts)
        left = expiry - now % expiry
        return previous, left if previous else 0.0, current, left + expiry


def _moving_window(entries: Iterable[Entry], expiry: int, now: float) -> tuple[float, int]:
    """The time of the oldest hit in the window, and the sum of the hits. A key may outlive its hit a little."""
    hits = [(float(at), int(amount)) for at, amount in (entry.value.split() for entry in entries)]
    hits = [hit for hit in hits if hit[0] > now - expiry]
    return min((at for at, _ in hits), default=now), sum(amount for _, amount in hits)


def _in_thread(name: str) -> Callable[..., Awaitable[Any]]:
    async def method(self: AsyncStorage, *arguments: Any, **options: Any) -> Any:
        return await asyncio.to_thread(getattr(self._twin, name), *arguments, **options)

    return method


class AsyncStorage(
    aio.Storage, aio.MovingWindowSupport, aio.SlidingWindowCounterSupport, base.TimestampedSlidingWindow
):
    """The storage for asyncio. It is built on the blocking client, since a storage is created at import and may serve
    several event loops."""

    STORAGE_SCHEME = ("async+raftkv",)
    base_exceptions = Error

    def __init__(self, uri: str, wrap_exceptions: bool = False, **options: Any) -> None:
        super().__init__(uri, wrap_exceptions=wrap_exceptions)
        self._twin = Storage(uri.removeprefix("async+"), **options)

    incr, get, get_expiry, check = map(_in_thread, ("incr", "get", "get_expiry", "check"))
    reset, clear = map(_in_thread, ("reset", "clear"))
    acquire_entry, get_moving_window = map(_in_thread, ("acquire_entry", "get_moving_window"))
    acquire_sliding_window_entry = _in_thread("acquire_sliding_window_entry")
    get_sliding_window, clear_sliding_window = map(_in_thread, ("get_sliding_window", "clear_sliding_window"))
