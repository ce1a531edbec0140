"""Buffers the events of one watch for its reader, in order.

The buffer has a limit. When it is full, the client ends the watch at the member. When the reader has taken half of the
events, the client begins it again where it ended, and the member sends the missing events from its history.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sized
from functools import partial
from itertools import dropwhile, filterfalse
from operator import attrgetter
from typing import Final, Literal, NamedTuple

from raftkv.client.discovery.search import gave_up
from raftkv.client.errors import Compacted, Error, NotApplied, WrongValue
from raftkv.client.keys.entries import checked_number
from raftkv.client.keys.view_keys import is_ticket
from raftkv.client.runtime.clock import now
from raftkv.client.runtime.tasks import Signal, spawn
from raftkv.client.runtime.waiting import NEVER
from raftkv.client.store import RemoteStore
from raftkv.client.watches.hub import RemoteWatcher, RemoteWatchHub, Replaced, hub_of
from raftkv.common.system.unpatched_clock import monotonic
from raftkv.wire.etcd import kv_pb2 as kv
from raftkv.wire.etcd.rpc_pb2 import RangeRequest

_MAX_WAITING_BYTES: Final = 4 << 20
"""If the events in the buffer take more bytes than this, the watch is paused."""
_EVENT_BYTES: Final = 300
"""The approximate size of an event in memory without its key and values."""
_MAX_BOUND_BYTES: Final = 1 << 20
"""No member accepts a range with a longer bound, whatever its MAX_KEY_BYTES. The request could exceed the transport's
limit, which would end the stream of all watches. A single key needs no check, since a watch first reads it."""
_DELETE: Final = kv.Event.DELETE


class Event(NamedTuple):
    """A change that a watch delivers."""

    kind: Literal["put", "delete", "reset"]
    """"reset" means that the program has to forget all keys. The existing ones follow, each as a "put". This happens
    only in a watch with `state`: at its beginning, unless it was given a revision, and whenever changes were compacted
    before the watch received them, or the cluster was restored."""
    key: bytes
    value: bytes | None
    """The new value; None if the key was deleted."""
    revision: int
    """The revision of the change. All events of a transaction have the same revision."""
    previous: bytes | None = None
    """The previous value, if the watch was created with `previous`, and there was one."""


_new_event: Final = partial(tuple.__new__, Event)
"""Like `Event._make`, but runs no Python code, and so takes half the time."""


class Feed(RemoteWatcher):
    def __init__(
        self,
        hub: RemoteWatchHub,
        key: bytes,
        end: bytes,
        revision: int | None,
        with_previous: bool,
        with_state: bool,
        hides_tickets: bool = False,
    ) -> None:
        """Begin at `revision`; None: after all changes that were acknowledged before this call. `with_state`: deliver
        the whole state first if there is no `revision`, and again whenever changes were compacted before this watch
        received them. `hides_tickets`: treat the keys of locks as absent, as a view does."""
        super().__init__(key, end, revision or 0, with_previous)
        self.events: deque[Event] = deque()
        self.is_closed = False
        self.worker = hub.worker
        self._hub = hub
        self._first = revision or 0
        """The first revision to deliver. If the program asks for a future revision, the feed watches from the present
        revision, and drops the events before this one. The reason is that a member reports no progress on a connection
        that has a watch of a future revision."""
        self._with_state = with_state
        self._hides_tickets = hides_tickets
        self._bytes = 0
        """The size of `events`."""
        self._is_paused = False
        self._news = Signal()
        """Set when there may be new events, or the watch has ended."""
        self._error: Error | None = None
        """The error with which the watch has ended."""
        self.retries_in_outage = False
        """Whether starting the watch waits through an outage, instead of failing after the client's timeout."""
        self.is_for_mirror = False
        """Whether the keys of a "reset" are left in `state`. An event for each would take a third longer."""
        self.state: dict[bytes, bytes | None] | None = None
        """The keys and values of the "reset" in `events`, until the mirror takes them."""
        self._beginning = spawn(self._begin(reads_state=with_state and not revision))

    @property
    def age(self) -> float:
        """How old the feed may be, in seconds: it has received all changes acknowledged at least that long ago."""
        return now() - self.confirmed_at

    async def begun(self) -> None:
        """Wait until it is certain that all later changes will be delivered. Raises NotApplied."""
        await self._beginning.ended.wait()
        if self._error is not None:
            raise self._error._copy()

    async def wait(self, timeout: float | None = None, buffer: Sized = ()) -> bool:
        """Wait until there are events, here or in the reader's own `buffer`. Returns False if there are none after
        `timeout` seconds. Raises the error with which the watch has ended, if it has."""
        until = NEVER if timeout is None else monotonic() + timeout
        has_time = True
        while not (self.events or buffer):
            if self._error is not None:
                raise self._error._copy()
            if not has_time:
                return False
            self._news.clear()
            await self._news.wait(until - monotonic())
            has_time = monotonic() < until
        return True

    def pop(self) -> Event:
        """Remove and return the next event. There must be one."""
        event = self.events.popleft()
        self._bytes -= _size([event])
        self._resume()
        return event

    def pop_all(self) -> list[Event]:
        """Remove and return all events."""
        events = [*self.events]
        self.events.clear()
        self._bytes = 0
        self._resume()
        return events

    async def catch_up(self) -> None:
        """Wait until the reader has taken the events of all changes acknowledged before the call. Raises NotApplied."""
        began = now()
        revision = await self._hub.revision(self.key)
        while self.next_revision <= revision or self.events:
            if self._error is not None:
                raise self._error._copy()
            if now() >= began + self._hub.timeout:
                text = gave_up("no member has sent the latest changes", self._hub.timeout)
                raise NotApplied(text, "DEADLINE_EXCEEDED")
            await self._hub.ask_progress()
        self.confirmed_at = max(self.confirmed_at, began)

    def close(self) -> None:
        self.is_closed = True
        self._beginning.cancel()
        self._hub.remove(self)
        self.events.clear()
        self._end(NotApplied("the watch is closed", "CANCELLED"))

    # ---- called by the hub -------------------------------------------------------------------------------------------

    def take(self, events: Iterable[kv.Event]) -> None:
        wanted = dropwhile(lambda event: event.kv.mod_revision < self._first, events)
        self._add([_event(event, self._with_previous, self._hides_tickets) for event in wanted])
        if self._bytes > _MAX_WAITING_BYTES:
            self._hub.remove(self)
            self._is_paused = True

    def fail(self, error: Error) -> None:
        if isinstance(error, Compacted) and self.next_revision < error.revision <= self._first:
            self.next_revision = error.revision  # the compaction has removed only changes that this feed would skip
            self._hub.add(self)
        elif self._with_state and isinstance(error, Compacted | Replaced):
            if isinstance(error, Replaced):
                self.next_revision = self._first = 0
            self.retries_in_outage = True
            self._beginning = spawn(self._begin(reads_state=True))
        else:
            self._end(error)

    async def _begin(self, reads_state: bool) -> None:
        began = now()
        try:
            if reads_state:
                found = await self._hub.read_state(
                    RangeRequest(key=self.key, range_end=self.end), self.retries_in_outage
                )
                self._reset(filterfalse(is_ticket, found.kvs) if self._hides_tickets else found.kvs)
                self.next_revision = found.header.revision + 1
                self.confirmed_at = began
            else:
                revision = await self._hub.revision(self.key, self.retries_in_outage)
                if not 0 < self.next_revision <= revision:
                    self.next_revision = revision + 1
                    self.confirmed_at = began
        except Error as error:
            self._end(error)
        else:
            self._is_paused = True
            self.cluster_id = self._hub.cluster_id
            self._resume()

    def _reset(self, existing: Iterable[kv.KeyValue]) -> None:
        """Deliver a "reset" at the revision that the watch has reached, and then the keys, sorted by revision. With
        this order, a program that stops in the middle can begin again at the revision of its last event."""
        reset = Event("reset", b"", None, max(self.next_revision - 1, 1))
        items = sorted(existing, key=attrgetter("mod_revision"))
        if self.is_for_mirror:
            self.events.clear()  # `state` includes these changes
            self._bytes = 0
            self.state = {item.key: item.value for item in items}
            items = []
        self._add([reset, *(_new_event(("put", item.key, item.value, item.mod_revision, None)) for item in items)])

    def _resume(self) -> None:
        """Continue a paused watch if the reader has taken half of the buffer."""
        if self._is_paused and self._bytes <= _MAX_WAITING_BYTES // 2:
            self._is_paused = False
            self._hub.add(self)

    def _add(self, events: list[Event]) -> None:
        self.events.extend(events)
        self._bytes += _size(events)
        self._news.set()

    def _end(self, error: Error) -> None:
        self._is_paused = False
        self._error = self._error or error._copy()
        self._news.set()


def feed_opener(
    store: RemoteStore,
    keys: tuple[bytes, bytes],
    revision: int | None,
    previous: bool,
    state: bool,
    hides_tickets: bool = False,
) -> Callable[[], Feed]:
    """Return a function that begins a watch. The hub's `Scheduler` has to call it."""
    if revision is not None:
        checked_number("revision", revision)
    if keys[1] and (size := max(map(len, keys))) > _MAX_BOUND_BYTES:
        raise WrongValue(f"a bound of the range has {size} bytes, too many for a watch: watch a shorter prefix")
    # Use a partial instead of a closure, so that pickling a watch fails with the store's helpful error.
    return partial(_open_feed, store, keys, revision, previous, state, hides_tickets)


def _open_feed(
    store: RemoteStore,
    keys: tuple[bytes, bytes],
    revision: int | None,
    previous: bool,
    state: bool,
    hides_tickets: bool,
) -> Feed:
    return Feed(hub_of(store), *keys, revision, previous, state, hides_tickets)


def _size(events: list[Event]) -> int:
    size = _EVENT_BYTES * len(events)
    for _, key, value, _, previous in events:
        size += len(key) + len(value or b"") + len(previous or b"")
    return size


def _event(event: kv.Event, with_previous: bool, hides_tickets: bool) -> Event:
    item = event.kv
    previous = event.prev_kv.value if with_previous and event.HasField("prev_kv") else None
    if event.type == _DELETE or (hides_tickets and is_ticket(item)):
        return _new_event(("delete", item.key, None, item.mod_revision, previous))
    return _new_event(("put", item.key, item.value, item.mod_revision, previous))
