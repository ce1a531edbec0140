"""Keeps an up-to-date copy of all keys with a prefix (`client.mirror`)."""

import inspect
import logging
import time
import weakref
from collections import OrderedDict
from collections.abc import Callable, Generator, ItemsView, Iterator, Mapping, ValuesView
from contextlib import suppress
from functools import partial
from typing import Any, Final, Self, overload

from raftkv.client.access.fixtures import TEST_ADDRESSES
from raftkv.client.arguments import Seconds, as_bytes, check_function, checked_max_age
from raftkv.client.errors import NOT_READ, Error, NotApplied
from raftkv.client.inheritance import WITH_CALLBACKS, keep
from raftkv.client.portal import Portal
from raftkv.client.runtime.tasks import Signal, Task, spawn
from raftkv.client.runtime.threads import in_thread
from raftkv.client.store import RemoteStore
from raftkv.client.watches.feed import Event, Feed

_LOG: Final = logging.getLogger(__name__)

type OnChange = Callable[[bytes, bytes | None], object]
"""Takes a key and its value, or None if the key has been deleted."""
type _Items = dict[bytes | None, Any]
"""Key -> value, and None -> the number of keys. One atomic `update` applies a whole transaction, so other threads never
see a part of it. Since `update` can't delete, a deleted key has the value None for a moment."""


class _Copy(Mapping[bytes, bytes]):
    """A local copy of keys that a watch keeps current: the base class of both mirrors.

    Any thread may read it at any time. All changes of a transaction become visible together.
    """

    def __init__(self, begin: Callable[[], Feed], on_change: OnChange | None, max_age: Seconds | None = None) -> None:
        if on_change is not None:
            check_function("on_change", on_change)
        self._max_age = None if max_age is None else checked_max_age(max_age)
        self._is_closed = False
        self._begin = begin
        self._on_change = on_change
        self._items: _Items = {None: 0}
        self._feed: Feed | None = None
        self._error: Error | None = None
        """Why the cluster has refused to send more changes. All reads raise it."""
        self._tasks: list[Task] = []
        self._pending: OrderedDict[bytes, bytes | None] = OrderedDict()
        """Changed keys for which `on_change` has not been called yet, each with its value before these changes."""
        self._has_pending = Signal()
        self._next_feed: Feed | None = None
        """The feed that is being opened. It replaces `_feed` once it has read all keys."""

    @property
    def age(self) -> float:
        """How old the mirror may be, in seconds: it has all changes that were acknowledged at least that long ago. The
        value stays below 3 while the cluster can be reached."""
        return float("inf") if self._feed is None else self._feed.age

    def _is_inherited(self) -> bool:
        """Whether the mirror was open in a parent process or on a former test's cluster, and has not caught up."""
        feed = self._feed
        if feed is None or self._is_closed:
            return False
        return feed.worker.is_replaced or (feed.worker.is_inherited() and not feed.worker.is_closed)

    def _follow_tests(self) -> None:
        """Let the client move to the current test's cluster, if the mirror can catch up there by itself."""

    def _resume(self) -> None:
        """Let an inherited mirror catch up, or raise NotApplied."""
        text = f"the mirror was begun before a fork, or in another test: write `await mirror` once; {NOT_READ}"
        raise NotApplied(text, "FAILED_PRECONDITION")

    def _current(self) -> _Items:
        if self._feed is None:
            raise NotApplied("the mirror has not begun: write `await client.mirror(...)`", "FAILED_PRECONDITION")
        if TEST_ADDRESSES:
            self._follow_tests()
        if self._is_inherited():
            self._resume()
        if self._error is not None:
            raise self._error._copy()
        if self._max_age is not None and self.age > self._max_age:
            raise NotApplied(f"the cluster has not confirmed the mirror for {self.age:.0f} s (max_age)", "UNAVAILABLE")
        return self._items

    def __getitem__(self, key: str | bytes) -> bytes:
        value: bytes | None = self._current()[encoded := as_bytes("key", key)]
        if value is None:
            raise KeyError(encoded)
        return value

    @overload
    def get(self, key: str | bytes) -> bytes | None: ...

    @overload
    def get[T](self, key: str | bytes, default: bytes | T) -> bytes | T: ...

    def get(self, key: str | bytes, default: object = None) -> object:
        value = self._current().get(as_bytes("key", key))
        return default if value is None else value

    def __iter__(self) -> Iterator[bytes]:
        return iter(_snapshot(self._current()))

    def __len__(self) -> int:
        count: int = self._current()[None]
        return count

    def items(self) -> ItemsView[bytes, bytes]:
        return _snapshot(self._current()).items()

    def values(self) -> ValuesView[bytes]:
        return _snapshot(self._current()).values()

    def __repr__(self) -> str:
        return f"{type(self).__name__}({_snapshot(self._items)!r})"

    # ---- in the background -------------------------------------------------------------------------------------------

    async def _open(self) -> None:
        if self._feed is not None and not (self._is_closed or self._is_inherited()):
            return  # the mirror was awaited before, as in `async with await client.mirror(...)`
        feed = self._next_feed
        if feed is None or feed.worker.is_inherited():
            if self._is_inherited():
                keep(self)
            feed = self._next_feed = self._begin()
            feed.is_for_mirror = True
        try:
            await feed.begun()
        except BaseException:
            feed.close()
            raise
        finally:
            if self._next_feed is feed:
                self._next_feed = None
        if self._feed is not feed:  # another caller that waited for the same feed may have adopted it already
            self._adopt(feed)

    def _adopt(self, feed: Feed) -> None:
        self._has_pending = Signal()
        self._take_from(feed)
        # After a fork, keep the pending changes, so that `on_change` gets the changes since the fork.
        if not self._is_inherited():
            self._pending.clear()
        self._error = None
        self._is_closed = False
        self._feed = feed  # last, since other threads then read the mirror
        self._tasks = [spawn(self._follow(feed))]
        if self._on_change is not None:
            self._tasks.append(spawn(self._call_back(self._on_change)))

    async def _refresh(self) -> None:
        if self._is_inherited():
            await self._open()
        elif self._error is not None:
            raise self._error._copy()
        elif self._is_closed:
            raise NotApplied("the mirror is closed", "CANCELLED")
        elif self._feed is not None:
            await self._feed.catch_up()

    async def _end(self) -> None:
        self._stop()

    def _stop(self) -> None:
        self._is_closed = True
        for feed in (self._feed, self._next_feed):
            if feed is not None and not feed.worker.is_inherited():
                feed.close()
        if self._feed is not None and not self._feed.worker.is_inherited():
            for task in self._tasks:
                task.cancel()

    async def _follow(self, feed: Feed) -> None:
        try:
            while await feed.wait():
                self._take_from(feed)
        except Error as error:
            if error.code != "CANCELLED":  # else the client or the mirror is closed
                self._error = error._copy()
                _LOG.error("a mirror has ended: %s", error)

    def _take_from(self, feed: Feed) -> None:
        state, feed.state = feed.state, None
        self._apply(feed.pop_all(), state)

    def _apply(self, events: list[Event], state: dict[bytes, bytes | None] | None = None) -> None:
        """Apply the events, to `state` instead of the present keys if they begin with a "reset"."""
        is_reset = state is not None
        values = state or {}
        for kind, key, value, _, _ in events:
            if kind != "reset":
                values[key] = value
        if self._on_change is not None:
            for key in [*values, *_snapshot(self._items)] if is_reset else values:
                self._pending.setdefault(key, self._items.get(key))
            self._has_pending.set()
        items: _Items = {None: 0} if is_reset else self._items
        _update(items, values)
        self._items = items

    async def _call_back(self, on_change: OnChange) -> None:
        while True:
            await self._has_pending.wait()
            self._has_pending.clear()
            while self._pending:
                key, previous = self._pending.popitem(last=False)
                value = self._items.get(key)
                if value != previous:
                    try:
                        if inspect.isawaitable(result := on_change(key, value)):
                            await result
                    except Exception:
                        _LOG.exception("on_change of a mirror has failed")


def _update(items: _Items, values: dict[bytes, bytes | None]) -> None:
    """Set the keys to these values in one atomic step. None deletes a key."""
    deleted = [key for key, value in values.items() if value is None]
    replaced = len(items.keys() & values.keys())
    changes: _Items = {None: items[None] - replaced + len(values) - len(deleted)} | values
    items.update(changes)
    for key in deleted:
        del items[key]


def _snapshot(items: _Items) -> dict[bytes, bytes]:
    """Return an atomic copy of the keys and values."""
    copy: dict[Any, Any] = items.copy()
    count = copy.pop(None)
    return copy if len(copy) == count else {key: value for key, value in copy.items() if value is not None}


class AsyncMirror(_Copy):
    """A read-only `dict` of the keys with a prefix, which stays current.

        async with client.mirror("settings/") as settings:
            print(settings["settings/color"])

    It has all keys as soon as the `async with` block begins, or `await client.mirror(...)` returns.
    """

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        await self._open()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def refresh(self) -> None:
        """Wait until the mirror has all changes that have been acknowledged by now."""
        await self._refresh()

    async def close(self) -> None:
        """Stop updating the mirror. Its last values can still be read."""
        await self._end()


def _stop_dropped(store: RemoteStore, twin: _Copy) -> None:
    if not twin._is_closed:
        store.background.call_soon(twin._stop)


class Mirror(_Copy):
    """A read-only `dict` of the keys with a prefix, which stays current.

        with client.mirror("settings/") as settings:
            print(settings["settings/color"])

    It has all keys when `client.mirror` returns, and stays current until the mirror or the client is closed.

    `dict(mirror.items())` makes an atomic copy. `dict(mirror)` reads one key after the other, and `copy.copy(mirror)`
    shares its data with the mirror.

    In a forked child, the first read waits until the mirror has caught up, or raises NotApplied after the client's
    timeout. `on_change` is called in the child too, starting when the child first uses the client, or a second after
    the fork. The reads of an `AsyncMirror` raise NotApplied until the child has awaited it.
    """

    # All other attributes are shared with the twin. The background tasks refer only to the twin, so that they keep
    # neither a dropped mirror nor its portal alive (copies.py).
    __slots__ = "_portal", "_twin"

    def __init__(self, portal: Portal, unopened: AsyncMirror) -> None:
        # `on_change` gets a thread, since it may take long, and may use the client.
        on_change = None if unopened._on_change is None else partial(in_thread, unopened._on_change)
        self._twin = _Copy(unopened._begin, on_change, unopened._max_age)
        self.__dict__ = vars(self._twin)
        self._portal = portal
        try:
            portal.run(self._twin._open())
        except BaseException:  # after Ctrl-C, the mirror may have opened all the same
            self.close()
            raise
        if self._on_change is not None:
            portal.resumers[id(self)] = self._resume_callbacks
            WITH_CALLBACKS.add(portal.store.client)
        else:
            weakref.finalize(self, _stop_dropped, portal.store, self._twin).atexit = False

    def __copy__(self) -> Self:
        return self

    @property
    def age(self) -> float:
        if self._is_inherited():
            with suppress(NotApplied):
                self._resume()
        return super().age

    def _follow_tests(self) -> None:
        if not self._is_closed:
            self._portal.store.client._follow_tests()

    def _resume(self) -> None:
        self._portal.run(self._twin._open())

    def _resume_callbacks(self) -> None:
        while self._is_inherited() and self._portal.store.cluster.worker.refusal() is None:
            try:
                self._resume()
            except NotApplied as error:
                _LOG.warning("raftkv: a mirror is out of date since the fork: %s", error)
                time.sleep(self._portal.store.timeout)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def refresh(self) -> None:
        """Wait until the mirror has all changes that have been acknowledged by now."""
        self._portal.run(self._twin._refresh())

    def close(self) -> None:
        """Stop updating the mirror. Its last values can still be read."""
        self._is_closed = True
        self._portal.resumers.pop(id(self), None)
        with suppress(NotApplied):  # the client is closed
            self._portal.run(self._twin._end())
