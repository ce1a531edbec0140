"""Estimates how many keys a write visits on every member, by comparing, reading or deleting them.

Safe from any thread. An estimate only decides when a write is proposed (turns.py), so it need not be exact.
"""

from contextlib import suppress
from typing import Final

from google.protobuf.message import DecodeError, Message

from raftkv.common.protocol.operations import Code, decode_fields
from raftkv.common.protocol.requests import MESSAGES, RequestKind
from raftkv.core.state.etcd.ranges import NO_END
from raftkv.core.state.store import Store
from raftkv.server.services.admission.turns import WAVE_VISITS
from raftkv.wire.etcd import rpc_pb2 as rpc

CHEAP_VISITS: Final = 100
"""A request that visits at most so many keys has no cost, and never waits for other clients."""
_MAX_RANGES: Final = 200
"""With more ranges than this, a write counts as a whole wave: estimating them all would itself take long."""
_REQUEST: Final = int(Code.REQUEST)
_TYPES: Final = {
    bytes([kind]): MESSAGES[kind][0] for kind in (RequestKind.TXN, RequestKind.DELETE_RANGE, RequestKind.LEASE_REVOKE)
}

type _Ranged = rpc.Compare | rpc.RangeRequest | rpc.DeleteRangeRequest


def parts_of_batch(store: Store, batch: bytes) -> list[tuple[slice, int]]:
    """Split a valid batch into parts that each fit into a wave. A single request that exceeds a wave gets a part of its
    own. Returns the positions of each part's operations, and its cost. Returns no part if the batch is cheap.
    """
    parts: list[tuple[slice, int]] = []
    start = end = cost = 0
    for position, (code, kind, message, _, _) in enumerate(decode_fields(batch)[3]):
        visits = 0
        if code == _REQUEST and kind in _TYPES:
            with suppress(DecodeError):  # the state machine can't decode it either
                visits = _visits_of(store, _TYPES[kind].FromString(message))
        if not visits:
            continue
        if cost and cost + visits > WAVE_VISITS:
            # The operations since `end` stay with this request: they may grant a lease for it, which must not expire.
            parts.append((slice(start, end), cost))
            start = end
            cost = 0
        end = position + 1
        cost += visits
    return [*parts, (slice(start, None), cost)] if parts or cost > CHEAP_VISITS else []


def cost_of(store: Store, request: Message) -> int:
    """Return the number of keys that a request of etcd's API may visit, or 0 if it is cheap."""
    visits = _visits_of(store, request)
    return visits if visits > CHEAP_VISITS else 0


def _visits_of(store: Store, request: Message) -> int:
    if isinstance(request, rpc.LeaseRevokeRequest):
        lease = store.leases.get(request.ID)
        return 0 if lease is None else len(lease.keys)
    ranges: list[_Ranged] = []
    if isinstance(request, rpc.TxnRequest):
        _add_ranges(request, ranges)
    elif isinstance(request, rpc.DeleteRangeRequest) and request.range_end:
        ranges.append(request)
    if len(ranges) > _MAX_RANGES:
        return WAVE_VISITS
    visits = 0
    for each in ranges:
        visits += store.index.rough_count(each.key, None if each.range_end == NO_END else each.range_end)
    return visits


def _add_ranges(request: rpc.TxnRequest, ranges: list[_Ranged]) -> None:
    """Add the ranges of the comparisons and of both branches, including those of nested transactions."""
    ranges += [compare for compare in request.compare if compare.range_end]
    for op in (*request.success, *request.failure):
        kind = op.WhichOneof("request")
        if kind == "request_txn":
            _add_ranges(op.request_txn, ranges)
        elif kind == "request_delete_range" and op.request_delete_range.range_end:
            ranges.append(op.request_delete_range)
        elif kind == "request_range" and op.request_range.range_end and _visits_all(op.request_range):
            ranges.append(op.request_range)


def _visits_all(read: rpc.RangeRequest) -> bool:
    """Whether a read may visit all keys of its range. The lookup of a lock's oldest ticket does not, since it uses a
    cached order.
    """
    if read.limit == 1 and read.sort_target == rpc.RangeRequest.CREATE:
        return False
    is_filtered = read.min_mod_revision or read.max_mod_revision or read.min_create_revision or read.max_create_revision
    return bool(is_filtered or read.sort_target or not (read.count_only or 0 < read.limit <= CHEAP_VISITS))
