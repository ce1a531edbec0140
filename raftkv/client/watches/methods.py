"""The methods with which `Client` and `AsyncClient` watch keys."""

from __future__ import annotations

from collections.abc import Callable

from raftkv.client.arguments import checked_range
from raftkv.client.keys.entries import checked_number
from raftkv.client.portal import Toolbox
from raftkv.client.store import AsyncToolbox, RemoteStore
from raftkv.client.watches.feed import Feed
from raftkv.client.watches.hub import hub_of
from raftkv.client.watches.mirror import AsyncMirror, Mirror, OnChange
from raftkv.client.watches.watch import AsyncWatch, Watch


class AsyncWatchMethods(AsyncToolbox):
    """The methods of `AsyncClient`."""

    def watch(
        self,
        key: str | bytes | None = None,
        end: str | bytes | None = None,
        *,
        prefix: str | bytes | None = None,
        revision: int | None = None,
        previous: bool = False,
        state: bool = False,
    ) -> AsyncWatch:
        """As `Client.watch`, for `async with` and `async for`."""
        return AsyncWatch(_feed(self._store, checked_range(key, end, prefix), revision, previous, state))

    def mirror(
        self, prefix: str | bytes = b"", on_change: OnChange | None = None, *, max_age: float | None = None
    ) -> AsyncMirror:
        """As `Client.mirror`, for `async with` or `await`. The event loop calls `on_change`, which may be a coroutine
        function."""
        return AsyncMirror(_feed(self._store, checked_range(None, None, prefix), state=True), on_change, max_age)


class WatchMethods(Toolbox):
    """The same methods of `Client`, for threads."""

    def watch(
        self,
        key: str | bytes | None = None,
        end: str | bytes | None = None,
        *,
        prefix: str | bytes | None = None,
        revision: int | None = None,
        previous: bool = False,
        state: bool = False,
    ) -> Watch:
        """Return an iterator over the changes of a key, of all keys with a prefix, or of the keys from `key` up to but
        not including `end`. The end `b"\\0"` means all keys from `key` on. If the leader changes or a member fails, the
        iterator continues without a gap or a repetition.

        `revision`: begin with the changes of this revision, instead of the next change. To continue where an earlier
        watch ended, pass the revision of its last event, not the one after it: the same transaction may have made
        changes that you have not received. `previous`: include the value before each change. `state`: begin with all
        existing keys, unless `revision` is given.

        If changes were compacted before the watch could deliver them, the iterator raises `Compacted`. With `state`, it
        begins again with all existing keys instead."""
        portal = self._portal
        range = checked_range(key, end, prefix)
        return Watch(portal, AsyncWatch(_feed(portal.store, range, revision, previous, state)))

    def mirror(
        self, prefix: str | bytes = b"", on_change: OnChange | None = None, *, max_age: float | None = None
    ) -> Mirror:
        """A read-only `dict` of the keys with a prefix, which stays current.

        After each change, a thread calls `on_change` with the key and its value, or None if the key was deleted. If a
        key changes several times during a call, the next call gets only the last value.

        While the cluster can't be reached, the mirror keeps its last values, and the client logs a warning. With
        `max_age`, reads raise NotApplied instead while the mirror may be older than so many seconds."""
        portal = self._portal
        return Mirror(portal, _feed(portal.store, checked_range(None, None, prefix), state=True), on_change, max_age)


def _feed(
    store: RemoteStore,
    range: tuple[bytes, bytes],
    revision: int | None = None,
    previous: bool = False,
    state: bool = False,
) -> Callable[[], Feed]:
    """Return a function that begins a watch. The event loop has to call it."""
    if revision is not None:
        checked_number("revision", revision)
    return lambda: Feed(hub_of(store), *range, revision, previous, state)
