"""The iterators over events that `client.watch` returns, for asyncio and for threads."""

from collections import deque
from collections.abc import Callable, Generator
from contextlib import suppress
from typing import Any, Self, cast

from raftkv.client.arguments import Seconds, as_seconds
from raftkv.client.errors import NotApplied
from raftkv.client.portal import Blocking, Portal
from raftkv.client.runtime.tasks import Scheduler, current_scheduler
from raftkv.client.watches.feed import Event, Feed
from raftkv.common.system.unpatched_clock import monotonic


class AsyncWatch:
    """The changes of some keys, in order, each once.

        async with client.watch(prefix="settings/") as watch:
            async for event in watch:
                print(event.kind, event.key, event.value)

    `async with` and `await client.watch(...)` begin the watch, which delivers all later changes. Without either, the
    watch begins when the program waits for the first event.
    """

    def __init__(self, begin: Callable[[], Feed]) -> None:
        self._begin = begin
        self._feed: Feed | None = None
        self._scheduler: Scheduler | None = None

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        try:
            await self._opened().begun()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        feed = self._opened(retries_in_outage=True)
        try:
            await feed.wait()
        except NotApplied:
            if feed.is_closed:
                raise StopAsyncIteration from None
            raise
        return feed.pop()

    async def next(self, timeout: Seconds | None = None) -> Event | None:
        """The next event; None if there is none within `timeout` seconds."""
        seconds = None if timeout is None else as_seconds("timeout", timeout)
        feed = self._opened(retries_in_outage=seconds is None)
        return feed.pop() if await feed.wait(seconds) else None

    async def close(self) -> None:
        """End the watch. Loops over it end, too."""
        if not self._is_inherited():
            self._opened().close()

    @property
    def age(self) -> float:
        """The watch has received all changes that were acknowledged at least this many seconds ago. The value stays
        below 3 while the cluster can be reached, and the program reads the events."""
        return float("inf") if self._feed is None else self._feed.age

    def _opened(self, retries_in_outage: bool = False) -> Feed:
        self._check_process()
        if self._feed is None:
            self._feed = self._begin()
            self._scheduler = current_scheduler()
            self._feed.retries_in_outage = retries_in_outage
        return self._feed

    def _is_inherited(self) -> bool:
        return self._feed is not None and self._feed.worker.is_inherited()

    def _check_process(self) -> None:
        if self._feed is not None and (loss := self._feed.worker.loss()):
            raise NotApplied(f"the watch has ended: {loss[1]}; begin a new one", loss[0])

    def __del__(self) -> None:
        if (
            self._feed is not None
            and self._scheduler is not None
            and not (self._feed.is_closed or self._is_inherited())
        ):
            self._scheduler.call_soon(self._feed.close)

    async def read_into(self, events: deque[Event], timeout: float | None = None) -> bool:
        """Wait for events, and move all that have arrived to `events`. Returns False if there are none within `timeout`
        seconds."""
        feed = self._opened()
        has_events = await feed.wait(timeout, events)  # another thread's call, or an interrupted one, may fill it
        events.extend(feed.pop_all())
        return has_events


class Watch(Blocking[AsyncWatch]):
    """An iterator that yields each change of the watched keys once, in order.

        with client.watch(prefix="settings/") as watch:
            for event in watch:
                print(event.kind, event.key, event.value)

    It delivers all changes that are made after `client.watch` has returned.
    """

    def __init__(self, portal: Portal, twin: AsyncWatch) -> None:
        super().__init__(portal, twin)
        self._events: deque[Event] = deque()
        """The next events. The background thread adds them here. Passing them as a return value could lose them if
        Ctrl-C interrupted the waiting thread.
        """
        self._is_closed = False
        portal.run(twin.__aenter__())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        try:
            return cast(Event, self.next())
        except NotApplied:
            if self._is_closed:
                raise StopIteration from None
            raise

    def next(self, timeout: Seconds | None = None) -> Event | None:
        """The next event; None if there is none within `timeout` seconds."""
        self._twin._check_process()
        until = None if timeout is None else monotonic() + as_seconds("timeout", timeout or 0)
        while True:
            try:
                return self._events.popleft()
            except IndexError:
                left = None if until is None else max(until - monotonic(), 0.0)
                if not self._portal.run(self._twin.read_into(self._events, left)):
                    return None

    def close(self) -> None:
        """End the watch. Loops over it end, too."""
        self._is_closed = True
        if not self._twin._is_inherited():
            with suppress(NotApplied):  # the client is closed, and all its watches with it
                self._portal.run(self._twin.close())
        self._events.clear()  # last, or another thread could read later events in place of these

    # Generated from AsyncWatch by scripts/generate_blocking.py, up to the end of the class:
    # age

    @property
    def age(self) -> float:
        """The watch has received all changes that were acknowledged at least this many seconds ago. The value stays
        below 3 while the cluster can be reached, and the program reads the events."""
        return self._twin.age
