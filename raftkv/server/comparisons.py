"""Refuses a transaction whose comparisons would visit the same keys many times.

A comparison of a range visits all its keys. In a write, every member does that under the replica's lock, and the state
machine can't stop early without a new version. So the cost is estimated before the transaction is proposed. Ranges that
do not overlap are never refused: together, they cost no more than one comparison of all keys. Safe from any thread.
"""

from __future__ import annotations

from collections import Counter
from itertools import pairwise
from typing import Final

from raftkv.rpc import StatusCode
from raftkv.rpc.errors import RpcError
from raftkv.state.etcd.ranges import NO_END
from raftkv.state.store import Store
from raftkv.wire.etcd import rpc_pb2 as rpc

_FREE_VISITS: Final = 2
"""How often the comparisons may visit each key, however many keys there are. Two allow a lower and an upper bound."""
MAX_FURTHER_VISITS: Final = 100_000
"""The most visits beyond the free ones, for all keys together."""

_Range = tuple[bytes, bytes | None]
Overlap = tuple[_Range, int]
"""A range, and how often its keys are visited beyond the free visits."""


def may_overlap(transaction: bytes) -> bool:
    """A quick test of an encoded transaction. If it is false, `find_overlaps` would find none."""
    # The tag of `Compare.range_end`. A varint may be padded, so the tag has a second form.
    return transaction.count(b"\x82\x04") + transaction.count(b"\x82\x84") > _FREE_VISITS


def refusal_if_costly(store: Store, overlaps: list[Overlap]) -> RpcError | None:
    """Return the error for a transaction if its overlaps have too many keys."""
    count = store.index.estimator()
    visits = sum(further * count(*keys) for keys, further in overlaps)
    if visits <= MAX_FURTHER_VISITS:
        return None
    text = (
        f"the comparisons of the transaction overlap in too many keys (about {visits} repeated visits, but at most "
        f"{MAX_FURTHER_VISITS} are allowed): compare each range at most twice"
    )
    return RpcError(StatusCode.RESOURCE_EXHAUSTED, text, had_no_effect=True)


def _compared_ranges(request: rpc.TxnRequest) -> list[_Range]:
    """Return the range of each comparison that has one, including those of nested transactions in both branches."""
    ranges = [(each.key, None if end == NO_END else end) for each in request.compare if (end := each.range_end)]
    for branch in request.success, request.failure:
        for op in branch:
            if op.HasField("request_txn"):
                ranges += _compared_ranges(op.request_txn)
    return ranges


def find_overlaps(request: rpc.TxnRequest) -> list[Overlap]:
    """Return the disjoint ranges whose keys get more than the free visits."""
    ranges = _compared_ranges(request)
    if len(ranges) <= _FREE_VISITS:
        return []
    steps: Counter[bytes] = Counter()  # how the number of visits changes at each bound
    for start, end in ranges:
        if end is None:
            steps[start] += 1
        elif start < end:
            steps[start] += 1
            steps[end] -= 1
    overlaps: list[Overlap] = []
    visits = 0
    for start, end in pairwise([*sorted(steps), b""]):
        visits += steps[start]
        if visits > _FREE_VISITS:
            overlaps.append(((start, end or None), visits - _FREE_VISITS))
    return overlaps
