"""Encodes the responses of watches.

Thousands of watchers may get the same change. So each event is encoded only once, and a response lacks the id of the
watch: protobuf allows fields in any order, so the hub appends it.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import groupby
from typing import Final

from raftkv.common.protocol.protobuf import field_head, only_header
from raftkv.core.state.etcd.key_values import encoded_key_value
from raftkv.core.state.history import Change
from raftkv.core.state.pauses import in_pieces, let_others_run
from raftkv.core.state.record import mod_revision_of, version_of
from raftkv.server.services.watches.watchers import KeyWatcher
from raftkv.wire.etcd.kv_pb2 import Event
from raftkv.wire.etcd.rpc_pb2 import WatchResponse

_MAX_RESPONSE_BYTES: Final = 3 << 20
"""Most gRPC clients accept at most 4 MiB by default. Only a response with a single revision may exceed these 3 MiB."""
_FRAGMENT_BYTES: Final = 2 << 20
_EVENTS_AT_ONCE: Final = 1000
"""The encoder lets other threads run after this many events, since a revision may have a million."""
_MAX_CACHED: Final = 100_000
"""The most encoded events in the cache. A larger dict would stop all threads while it grows."""
_EVENTS_FIELD: Final = 0x5A
_KV_FIELD: Final = 0x12
_PREV_KV_FIELD: Final = 0x1A
_IS_DELETION: Final = Event(type=Event.DELETE).SerializeToString()
_IS_FRAGMENT: Final = WatchResponse(fragment=True).SerializeToString()


class Encoder:
    """Encodes changes as responses, and caches their events. Only the thread of the `EventHub` may use it."""

    def __init__(self, header: Callable[[int], bytes]) -> None:
        """`header` returns the encoded header for a revision of the state machine."""
        self._header = header
        self._events: dict[tuple[int, bytes, bool], bytes] = {}
        """(`id` of the change's record, its key, whether the event has the previous record) -> encoded event. Keys that
        are deleted together share one record."""

    def forget(self) -> None:
        """Clear the cache. Call this before the encoded changes are released: new objects may get the same `id`."""
        self._events.clear()

    def encode(self, watcher: KeyWatcher, changes: list[Change]) -> list[bytes]:
        """The responses with those of the changes that the watcher wants. A revision is never divided between two
        responses, except into fragments if the watcher has asked for them."""
        responses: list[bytes] = []
        some: list[bytes] = []
        size = 0
        last = 0
        with_previous = watcher.with_previous
        for revision, group in groupby(changes, lambda change: mod_revision_of(change.record)):
            same = list(group)
            if with_previous and len(same) > 1:
                same = _seen_as_one(same)
            if watcher.no_puts or watcher.no_deletions:
                same = [change for change in same if _is_wanted(watcher, change)]
            events = [self._encode(change, with_previous) for change in same]
            grown = sum(map(len, events))
            if some and size + grown > _MAX_RESPONSE_BYTES:
                responses += self._responses(some, last, watcher.in_fragments)
                some = []
                size = 0
            some += events
            size = size + grown
            last = revision
        return responses + self._responses(some, last, watcher.in_fragments) if some else responses

    def encode_progress(self, revision: int) -> bytes:
        return only_header(self._header(revision))

    def _responses(self, events: list[bytes], revision: int, in_fragments: bool) -> list[bytes]:
        header = only_header(self._header(revision))
        *pieces, rest = _fragments(events) if in_fragments else [events]
        if len(rest) > _EVENTS_AT_ONCE:  # joining a million at once would stop all threads for half a second
            rest = [b"".join(some) for some in in_pieces(rest, let_others_run)]
        return [*[b"".join([header, _IS_FRAGMENT, *piece]) for piece in pieces], b"".join([header, *rest])]

    def _encode(self, change: Change, with_previous: bool) -> bytes:
        """The event as a field of WatchResponse."""
        key = id(change.record), change.key, with_previous
        encoded = self._events.get(key)
        if encoded is None:
            event = _event(change, with_previous)
            encoded = self._events[key] = field_head(_EVENTS_FIELD, len(event)) + event
            if not len(self._events) % _EVENTS_AT_ONCE:
                let_others_run()
                if len(self._events) >= _MAX_CACHED:
                    self.forget()
        return encoded


def _seen_as_one(changes: list[Change]) -> list[Change]:
    """Set `previous` of each change to the record that the key had before this revision, because a transaction may
    change a key more than once."""
    before: dict[bytes, bytes | None] = {}
    return [change._replace(previous=before.setdefault(change.key, change.previous)) for change in changes]


def _is_wanted(watcher: KeyWatcher, change: Change) -> bool:
    return not (watcher.no_puts if version_of(change.record) else watcher.no_deletions)


def _event(change: Change, with_previous: bool) -> bytes:
    key, record, previous = change
    version = version_of(record)
    event = (b"" if version else _IS_DELETION) + encoded_key_value(_KV_FIELD, key, record)
    # A put with version 1 creates the key: no previous value, even if the same transaction has just deleted the key.
    if with_previous and previous is not None and version != 1:
        return event + encoded_key_value(_PREV_KV_FIELD, key, previous)
    return event


def _fragments(events: Iterable[bytes]) -> Iterator[list[bytes]]:
    some: list[bytes] = []
    size = 0
    for event in events:
        if some and size + len(event) > _FRAGMENT_BYTES:
            yield some
            some = []
            size = 0
        some.append(event)
        size += len(event)
    yield some
