"""Refuses transactions whose comparisons would visit the same keys many times.

A comparison of a range visits all its keys. In a write, every member does that under the replica's lock, and the state
machine can't stop early without a new version. So the cost is estimated before the transaction is proposed. Ranges that
do not overlap are never refused: together, they cost no more than one comparison of all keys. Safe from any thread.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from itertools import chain, pairwise
from typing import Final

from raftkv.common.protocol.client_limits import TOO_MANY_COMPARISONS
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.core.state.etcd.ranges import NO_END
from raftkv.core.state.key_index import SortedKeys
from raftkv.core.state.store import Store
from raftkv.wire.etcd import rpc_pb2 as rpc

FREE_VISITS: Final = 2
"""How often the comparisons may visit each key, however many keys there are. Two allow a lower and an upper bound."""
MAX_FURTHER_VISITS: Final = 100_000
"""The most visits beyond the free ones, for all keys together."""

type _Range = tuple[bytes, bytes | None]
type _Visits = list[tuple[_Range, int]]
"""Disjoint ranges, and how often the keys of each are visited."""
type _Count = Callable[[bytes, bytes | None], int]
"""Returns the number of keys in a range."""


def most_ranges(encoded: bytes) -> int:
    """Return a quick upper bound of the compared ranges in a transaction or a batch."""
    # The tag of `Compare.range_end`. A varint may be padded, so the tag has a second form.
    return encoded.count(b"\x82\x04") + encoded.count(b"\x82\x84")


def refusal_if_costly(store: Store, request: rpc.TxnRequest) -> RpcError | None:
    """Return the error for a transaction if its comparisons overlap in too many keys."""
    ranges = _compared_ranges(request)
    if len(ranges) <= FREE_VISITS or not _overlap(visits := _visits_of(ranges)):
        return None
    return _refusal_of(visits, store.index.estimator())


def find_costly(
    store: Store, requests: Mapping[int, rpc.TxnRequest], new_keys: Iterable[bytes], share_limit: bool
) -> dict[int, RpcError]:
    """Like `refusal_if_costly`, for the transactions of a batch. Returns position -> error. `new_keys` are those that
    the batch may create before its comparisons.

    With `share_limit`, all transactions together may make only as many visits as one, since a member applies a batch
    without interruption. A transaction that is allowed alone can only be refused because of earlier ones."""
    ranges = {position: _compared_ranges(request) for position, request in requests.items()}
    together = _visits_of(chain.from_iterable(ranges.values()))
    if not _overlap(together):
        return {}
    stored = store.index.estimator()
    new = SortedKeys([sorted({key for key in new_keys if store.find(key) is None})], [b""])

    def count(start: bytes, end: bytes | None) -> int:
        return stored(start, end) + new.count(start, end)

    visits_left = FREE_VISITS * sum(count(*keys) for keys, _ in together) + MAX_FURTHER_VISITS
    refused: dict[int, RpcError] = {}
    for position, own in ranges.items():
        visits = _visits_of(own)
        if refusal := _refusal_of(visits, count):
            refused[position] = refusal
        elif share_limit and (total := sum(times * count(*keys) for keys, times in visits)):
            if total <= visits_left:
                visits_left -= total
            else:
                refused[position] = _refusal(f"{TOO_MANY_COMPARISONS}: send this one again after those have ended")
    return refused


def _overlap(visits: _Visits) -> bool:
    return any(times > FREE_VISITS for _, times in visits)


def _refusal_of(visits: _Visits, count: _Count) -> RpcError | None:
    further = sum((times - FREE_VISITS) * count(*keys) for keys, times in visits if times > FREE_VISITS)
    if further <= MAX_FURTHER_VISITS:
        return None
    return _refusal(
        f"the comparisons of the transaction overlap in too many keys (about {further} repeated visits, but at most "
        f"{MAX_FURTHER_VISITS} are allowed): compare each range at most twice"
    )


def _refusal(text: str) -> RpcError:
    return RpcError(StatusCode.RESOURCE_EXHAUSTED, text, had_no_effect=True)


def _compared_ranges(request: rpc.TxnRequest) -> list[_Range]:
    """Return the range of each comparison that has one, including those of nested transactions in both branches."""
    ranges = [(each.key, None if end == NO_END else end) for each in request.compare if (end := each.range_end)]
    for branch in request.success, request.failure:
        for op in branch:
            if op.HasField("request_txn"):
                ranges += _compared_ranges(op.request_txn)
    return ranges


def _visits_of(ranges: Iterable[_Range]) -> _Visits:
    steps: Counter[bytes] = Counter()  # how the number of visits changes at each bound
    for start, end in ranges:
        if end is None:
            steps[start] += 1
        elif start < end:
            steps[start] += 1
            steps[end] -= 1
    visits: _Visits = []
    times = 0
    for start, end in pairwise([*sorted(steps), b""]):
        times += steps[start]
        if times:
            visits.append(((start, end or None), times))
    return visits
