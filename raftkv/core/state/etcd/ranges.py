"""Reads ranges of keys as etcd's API defines them: at a revision, filtered, sorted and limited.

A response with a million keys takes seconds. If the replica's lock were held for so long, the leader could not send
heartbeats, and the other members would elect a new one. So another thread reads a large range, from a `RangeCopy`.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import cmp_to_key
from heapq import merge, nlargest, nsmallest
from itertools import islice
from typing import Any, Final

from raftkv.common.protocol import errors
from raftkv.common.protocol.protobuf import only_header
from raftkv.common.protocol.revisions import from_etcd, to_etcd
from raftkv.core.state.copy_on_write_dict import ShardedDict
from raftkv.core.state.etcd.creation_order import CreationOrder
from raftkv.core.state.etcd.key_values import KVS, KeyValues, encoded_key_value
from raftkv.core.state.history import History
from raftkv.core.state.key_index import SortedKeys, UnsortedKeys
from raftkv.core.state.pauses import in_pieces
from raftkv.core.state.record import (
    VALUE_AT,
    VERSION_MASK,
    lease_of,
    mod_revision_of,
    unpack_head,
    value_of,
    value_size_of,
    version_of,
)
from raftkv.core.state.store import Store
from raftkv.wire.etcd.kv_pb2 import KeyValue
from raftkv.wire.etcd.rpc_pb2 import RangeRequest, RangeResponse

Item = tuple[bytes, bytes]
"""A key and its record."""

NO_END: Final = b"\0"
"""This `range_end` means that the range has no end."""
_MAX_WAITERS_READ: Final = 32
"""A read with a higher limit does not count as the read of a client that waits for a lock (`_reads_waiters`)."""
_MAX_KEYS_AT_ONCE: Final = 1000
"""Another thread reads a range with more keys than this. For fewer, the thread switch would take longer than the
read."""
_SORTED_BYTES: Final = 1024
_MAX_SCANNED_LIMIT: Final = 16
"""The highest limit of a read that a scan may serve (`may_scan`). A view's `popitem` asks for this many keys."""
_COPY_ALL_FROM: Final = 20
"""If the range has more than one in 20 keys of the store, copying all records is faster than finding those of the
range."""


def key_value(key: bytes, record: bytes) -> KeyValue:
    """A key as etcd's API shows it. The API counts revisions from 1, the store from 0."""
    created, modified, version = unpack_head(record)
    return KeyValue(
        key=key,
        create_revision=to_etcd(created),
        mod_revision=to_etcd(modified),
        version=version & VERSION_MASK,
        value=value_of(record),
        lease=lease_of(record),
    )


def range_of_one_key(header: bytes, key: bytes, record: bytes | None) -> bytes:
    """Encode the RangeResponse with an encoded header and the key's `key_value`. None: there is no such key."""
    if record is None:
        return only_header(header)
    return b"".join((only_header(header), encoded_key_value(KVS, key, record), b"\x20\x01"))  # count = 1


@dataclass(frozen=True, slots=True)
class RangeCopy:
    """A range of a store, with the attributes of `Store` that a read uses."""

    revision: int
    history: History
    index: SortedKeys
    find: Callable[[bytes], bytes | None]
    key_count: int
    """The number of keys that the requests may read."""


def bounds_of(request: RangeRequest) -> tuple[bytes, bytes | None]:
    """The bounds of a request's range: the first key, and the end, which is exclusive; None if the range has no end."""
    if not request.range_end:
        return request.key, request.key + b"\0"
    return request.key, None if request.range_end == NO_END else request.range_end


def read_range(store: Store | RangeCopy, request: RangeRequest) -> RangeResponse:
    """The response, without a header. Raises RpcError."""
    response, items = select_range(store, request)
    response.MergeFromString(b"".join(KeyValues(items, not request.keys_only).encode()))
    return response


def select_range(store: Store | RangeCopy, request: RangeRequest) -> tuple[RangeResponse, Iterable[Item]]:
    """The response without header and keys, and its items, which may be read from the store only later."""
    past = _past_revision(store, from_etcd(request.revision)) if request.revision > 0 else None
    start, last = bounds_of(request)
    found: Iterable[Item]
    if not request.range_end:
        found = _find_one(store, start, past)
        count = total = len(found)
    elif past is not None:
        changes = store.history.changes_in_range(past, start, last)
        count = total = store.index.count(start, last) - changes.growth
        found = changes.undo(_found_now(store, request), _reads_backwards(request))
    else:
        count = total = store.index.count(start, last)
        order = store.index.by_creation(start, last) if _reads_waiters(request) else None
        if order is not None and not request.count_only:
            found = _found_in(order, store, request)
            total = len(found)
        else:
            found = _found_now(store, request)
    if request.count_only:
        return RangeResponse(count=count), ()
    if _filters(request):
        found = [*_filtered(found, request)]
        total = len(found)
    limit = request.limit if 0 < request.limit < total else total
    if _sorts(request):
        found = _sorted(found, request, limit if limit < total else 0)
    return RangeResponse(more=limit < total, count=count), islice(found, limit)


def require_sort_target(request: RangeRequest) -> None:
    """Raise KeyError if the sort target is invalid: the only error of `read_range` that `require_readable` does not
    find. A transaction calls this in place of `read_range` on a member that needs no response. So the transaction fails
    on all members or on none."""
    if not request.count_only:
        _PROPERTIES[request.sort_target]


def keys_to_read(store: Store | RangeCopy, request: RangeRequest) -> int:
    """Estimate the cost of a request, as a number of keys. Each change since the request's revision counts as a key."""
    changes = len(store.history) - store.history.position_of(request.revision) if request.revision > 0 else 0
    if request.count_only:
        return changes
    is_quick = _stops_at_limit(request) or (
        not changes and _reads_waiters(request) and store.index.by_creation(*bounds_of(request))
    )
    count = store.index.count(*bounds_of(request))
    return changes + (min(count, request.limit) if is_quick else count)


def takes_long(store: Store, *requests: RangeRequest) -> bool:
    """Whether another thread should read these ranges, from a copy."""
    ranges = [request for request in requests if request.range_end]
    if len(ranges) > 1:
        store.index.count(*bounds_of_all(ranges))  # searches the unsorted keys once, instead of once for each range
    return sum(keys_to_read(store, request) for request in ranges) > _MAX_KEYS_AT_ONCE


def visits_all(request: RangeRequest) -> bool:
    """Whether a request may visit all keys of its range, however few it returns."""
    return not request.count_only and (_filters(request) or _sorts(request))


def may_return_many(request: RangeRequest) -> bool:
    return bool(request.range_end) and not request.count_only and not 0 < request.limit <= _MAX_KEYS_AT_ONCE


def bounds_of_all(requests: Iterable[RangeRequest]) -> tuple[bytes, bytes | None]:
    """The bounds of the smallest range that includes those of all requests."""
    starts, ends = zip(*map(bounds_of, requests), strict=True)
    return min(starts), None if None in ends else max(ends)


def copy_ranges(store: Store, *requests: RangeRequest, is_one_of_many: bool = False) -> RangeCopy:
    """Copy what the requests need. The caller holds the replica's lock.

    `is_one_of_many` says that the response needs several copies. Each copy should then take little memory, even if
    making it takes longer.
    """
    index = store.index.frozen(*bounds_of_all(requests))
    records: ShardedDict | dict[bytes, bytes | None]
    most = [_most_keys(store, request) for request in requests]
    counts = [_keys_to_copy(store, request, bound) for request, bound in zip(requests, most, strict=True)]
    if sum(counts) * (2 if is_one_of_many else _COPY_ALL_FROM) > len(store):
        records = store.copy_records()
    else:
        keys: list[bytes] = []
        for request, needed in zip(requests, counts, strict=True):
            keys += islice(_keys_of(store, request), needed) if request.range_end else [request.key]
        records = {key: store.find(key) for some in in_pieces(keys, store.pause) for key in some}
    is_past = any(request.revision for request in requests)
    history = store.history.copy() if is_past else store.history  # only reads of old revisions use it
    return RangeCopy(store.revision, history, index, records.get, sum(most))


def may_scan(request: RangeRequest) -> bool:
    """Whether a scan of all keys may serve the request while the index is not sorted. It must only count keys or name
    the first few. Other reads often continue page by page, and each page would need a scan."""
    names_few = request.keys_only and _stops_at_limit(request) and request.limit <= _MAX_SCANNED_LIMIT
    return bool(request.range_end) and not request.revision and (request.count_only or names_few)


def copy_unsorted(store: Store, request: RangeRequest) -> RangeCopy:
    """Like `copy_ranges`, for a request that `may_scan`. It does not use the index."""
    if request.count_only:  # the keys alone are copied much faster, and readers of one revision share them
        keys = store.all_keys()
        index = UnsortedKeys(lambda: in_pieces(keys, lambda: None))
        return RangeCopy(store.revision, store.history, index, lambda _: None, 0)
    records = store.copy_records()
    return RangeCopy(store.revision, store.history, UnsortedKeys(lambda: records.parts), records.get, request.limit)


def _most_keys(store: Store, request: RangeRequest) -> int:
    """How many of the current keys a request may read. This does not depend on the indexes of the history."""
    if not request.range_end:
        return 1
    if request.count_only:
        return 0
    count = store.index.count(*bounds_of(request))
    if not _stops_at_limit(request):
        return count
    # The page ends within this many current keys: each later change has created at most one key that the page must
    # skip.
    return min(count, keys_to_read(store, request))


def _keys_to_copy(store: Store, request: RangeRequest, most: int) -> int:
    """Lower the result of `_most_keys` for a page of an old revision. Usually few of the later changes concern the
    page's own keys, so this tries ever longer runs of keys until one has enough unchanged ones."""
    if not _stops_at_limit(request):
        return most
    tried = 2 * request.limit
    while 2 * tried < most:
        keys = [*islice(_keys_of(store, request), tried)]
        lowest, highest = sorted([keys[0], keys[-1]])
        changed = store.history.most_changed_keys(from_etcd(request.revision), lowest, highest + b"\0")
        if tried - changed >= request.limit:
            return tried
        tried = 2 * max(tried, changed)
    return most


def _stops_at_limit(request: RangeRequest) -> bool:
    """Whether the response has the first or the last keys of the range, up to a limit."""
    return request.limit > 0 and not _sorts(request) and not _filters(request)


def _reads_waiters(request: RangeRequest) -> bool:
    """Whether this is the read with which a client that waits for a lock finds the client before it: a few keys in the
    order of their creation."""
    return (
        request.sort_target == RangeRequest.CREATE
        and 0 < request.limit <= _MAX_WAITERS_READ
        and not (request.min_mod_revision or request.max_mod_revision)
    )


def _past_revision(store: Store | RangeCopy, revision: int) -> int | None:
    """Return `revision` if the read needs the history, or None if nothing has changed since then, not even in a
    transaction that is still running. Raises RpcError."""
    require_readable(store, revision)
    return None if revision == store.revision >= store.history.last_revision else revision


def require_readable(store: Store | RangeCopy, revision: int) -> None:
    """Raise RpcError if the revision is in the future, or has been compacted."""
    if revision > store.revision:
        raise errors.FUTURE_REVISION.new()
    if revision < store.history.compacted:
        raise errors.COMPACTED.new()


def keys_in(store: Store | RangeCopy, start: bytes, end: bytes) -> list[bytes]:
    """The keys of a range as they are now, in order."""
    if not end:
        return [] if store.find(start) is None else [start]
    return list(store.index.keys(start, None if end == NO_END else end))


def _find_one(store: Store | RangeCopy, key: bytes, past: int | None) -> list[Item]:
    record = store.find(key) if past is None else store.history.record_at(key, past, store.find)
    return [] if record is None else [(key, record)]


def _keys_of(store: Store | RangeCopy, request: RangeRequest) -> Iterator[bytes]:
    """The current keys of the request's range, in the order in which it reads them."""
    start, end = bounds_of(request)
    return store.index.keys(start, end, _reads_backwards(request))


def _found_now(store: Store | RangeCopy, request: RangeRequest) -> Iterator[Item]:
    """Yield the current keys of the range with their records. A list of a million pairs would make the garbage
    collector stop all threads for 0.1 s."""
    find = store.find
    for key in _keys_of(store, request):
        record = find(key)
        if record is not None:
            yield key, record


def _found_in(order: CreationOrder, store: Store | RangeCopy, request: RangeRequest) -> list[Item]:
    """The items within the limit, and at least one beyond it if there are any, so that `select_range` sets `more` in
    the response. They are sorted by key, like those of other ranges: `select_range` sorts them by creation
    afterwards."""
    first, last = request.min_create_revision, request.max_create_revision
    descends = request.sort_order == RangeRequest.DESCEND
    keys = order.select(from_etcd(first), from_etcd(last + 1) if last > 0 else None, request.limit + 1, descends)
    return sorted((key, record) for key in keys if (record := store.find(key)) is not None)


# ---- filters and order -----------------------------------------------------------------------------------------------


def _filters(request: RangeRequest) -> bool:
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


def _filtered(found: Iterable[Item], request: RangeRequest) -> Iterator[Item]:
    min_mod, max_mod = request.min_mod_revision, request.max_mod_revision
    min_create, max_create = request.min_create_revision, request.max_create_revision
    for key, record in found:
        created, modified, _ = unpack_head(record)
        if (
            (not min_mod or to_etcd(modified) >= min_mod)
            and (not max_mod or to_etcd(modified) <= max_mod)
            and (not min_create or to_etcd(created) >= min_create)
            and (not max_create or to_etcd(created) <= max_create)
        ):
            yield key, record


def _compare_values(record: bytes, other_record: bytes) -> int:
    value, other = value_of(record), value_of(other_record)
    return (value > other) - (value < other)


def _order_of_value(record: bytes) -> object:
    """A sort key that has only the beginning of the value: sorting must not copy all values."""
    if value_size_of(record) <= _SORTED_BYTES:
        return (value_of(record),)
    return record[VALUE_AT : VALUE_AT + _SORTED_BYTES], cmp_to_key(_compare_values)(record)


_PROPERTIES: Final[dict[int, Callable[[Item], Any]]] = {
    RangeRequest.KEY: lambda found: found[0],
    RangeRequest.VERSION: lambda found: version_of(found[1]),
    RangeRequest.CREATE: lambda found: unpack_head(found[1])[0],
    RangeRequest.MOD: lambda found: mod_revision_of(found[1]),
    RangeRequest.VALUE: lambda found: _order_of_value(found[1]),
}


def _sorts(request: RangeRequest) -> bool:
    """Whether the request needs an order that the index does not have."""
    return request.sort_target != RangeRequest.KEY


def _reads_backwards(request: RangeRequest) -> bool:
    return request.sort_order == RangeRequest.DESCEND and request.sort_target == RangeRequest.KEY


def _sorted(found: Iterable[Item], request: RangeRequest, limit: int) -> Iterable[Item]:
    """The items in the order of the request; at least the first `limit`, or all if `limit` is 0. One call of sorted()
    would hold the interpreter's lock for a second with a million items."""
    descends = request.sort_order == RangeRequest.DESCEND
    by = _PROPERTIES[request.sort_target]
    if 0 < limit <= _MAX_KEYS_AT_ONCE:
        return nlargest(limit, found, by) if descends else nsmallest(limit, found, by)
    rest = iter(found)
    runs: list[Iterator[Item]] = []
    while run := sorted(islice(rest, _MAX_KEYS_AT_ONCE), key=by, reverse=descends):
        run.reverse()
        runs.append(_popped([key for key, _ in run], [record for _, record in run]))
    return merge(*runs, key=by, reverse=descends)


def _popped(keys: list[bytes], records: list[bytes]) -> Iterator[Item]:
    """Yield the keys with their records, popping them from the end of both lists. A list of a million pairs would stop
    all threads while the garbage collector visits them, and again when they are freed together."""
    while keys:
        yield keys.pop(), records.pop()
