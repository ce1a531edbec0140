"""Refuses requests that the state machine would accept, although they harm other clients.

What the state machine accepts can't change without a new version of it, so the leader refuses them before it proposes
them. Safe from any thread.

One such request is a transaction that would evict all keys of a quota, and then its own keys too. Its field `reserve`
lets it exceed the quota, but eviction then continues until the prefix is within the quota itself.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterable
from typing import Final

from google.protobuf.message import DecodeError

from raftkv.protocol.checks import check_request
from raftkv.protocol.key_ranges import quoted
from raftkv.protocol.operations import Code, decode_fields
from raftkv.protocol.requests import MESSAGES, RequestKind
from raftkv.protocol.units import show_bytes
from raftkv.rpc import StatusCode
from raftkv.rpc.errors import RpcError
from raftkv.server.comparisons import find_overlaps, may_overlap, refusal_if_costly
from raftkv.state.etcd.leases import LeaseRecord
from raftkv.state.quotas.quota import PrefixQuota, is_dispensable
from raftkv.state.record import DEADLINE_BYTES, LEASE_BYTES, encode_record, lease_of, size_of, value_of
from raftkv.state.store import Store
from raftkv.wire.etcd import rpc_pb2 as rpc

_TXN: Final = bytes([RequestKind.TXN])
_WITH_NEW_NAMES: Final = [
    bytes([kind]) for kind in (RequestKind.USER_ADD, RequestKind.ROLE_ADD, RequestKind.ROLE_GRANT_PERMISSION)
]
_RESERVE_TAG: Final = rpc.TxnRequest(reserve=1).SerializeToString()[:-1]


def find_oversized(store: Store, batch: bytes, skipped: Container[int], is_forwarded: bool) -> dict[int, RpcError]:
    """Find the oversized requests in a valid batch, except at the `skipped` positions. Returns position -> error.
    Clients of the native API get INVALID_ARGUMENT, as for a value that is too large: after the status of a full quota,
    workers would wait for space."""
    refused: dict[int, RpcError] = {}
    for position, (code, kind, message, _, _) in enumerate(decode_fields(batch)[3]):
        if code != Code.REQUEST or position in skipped:
            continue
        try:
            if kind[:1] == _TXN:
                _check_transaction(store, message)
            elif is_forwarded and kind in _WITH_NEW_NAMES:  # a member of 1.10.0 forwards names of any length
                check_request(MESSAGES[RequestKind(kind[0])][0].FromString(message))
        except RpcError as error:
            refused[position] = error.new(error.code if is_forwarded else StatusCode.INVALID_ARGUMENT)
        except DecodeError:
            pass  # the state machine can't decode it either
    return refused


def _check_transaction(store: Store, message: bytes) -> None:
    """Raise RpcError if an encoded transaction is oversized. Most transactions need not be decoded for that."""
    if may_overlap(message) or (store.quotas.all and _RESERVE_TAG in message):
        request = rpc.TxnRequest.FromString(message)
        if (overlaps := find_overlaps(request)) and (refusal := refusal_if_costly(store, overlaps)):
            raise refusal
        if refusal := refusal_if_oversized(store, request):
            raise refusal


def refusal_if_oversized(store: Store, request: rpc.TxnRequest) -> RpcError | None:
    for quota, size in _of_transaction(store, request).items() if request.reserve else ():
        if size > quota.max_bytes:
            quota.refused += 1
            text = (
                f"the prefix {quoted(quota.prefix)} would exceed its quota of {show_bytes(quota.max_bytes)} by this "
                f"transaction alone, which writes {size} bytes: write less, or raise the quota"
            )
            return RpcError(StatusCode.RESOURCE_EXHAUSTED, text, had_no_effect=True)
    return None


def _of_transaction(store: Store, request: rpc.TxnRequest) -> Counter[PrefixQuota]:
    """Return, for each quota that evicts keys, how many bytes of evictable keys the transaction may write. Of the two
    branches, the one with more such bytes counts."""
    return _of_branch(store, request.success) | _of_branch(store, request.failure)


def _of_branch(store: Store, operations: Iterable[rpc.RequestOp]) -> Counter[PrefixQuota]:
    sizes: Counter[PrefixQuota] = Counter()
    for op in operations:
        if op.HasField("request_txn"):
            sizes += _of_transaction(store, op.request_txn)
        elif op.HasField("request_put") and (quota := store.quotas.of(op.request_put.key)) and quota.evicts:
            sizes[quota] += _evictable_bytes(store, op.request_put)
    return sizes


def _evictable_bytes(store: Store, put: rpc.PutRequest) -> int:
    key = put.key
    old = store.find(put.key)
    value = value_of(old) if old and put.ignore_value else put.value
    id = lease_of(old) if old and put.ignore_lease else put.lease
    # The id may belong to a key's deadline instead of a lease. The lease is looked up only once, since another thread
    # may end it.
    lease = store.leases.get(id) or LeaseRecord(0, ends_with_keys=bool(id and store.leases.keys_of(id)))
    record = encode_record(value, 0, 0, 1, id)
    if not is_dispensable(key, record, {id: lease}):
        return 0
    gets_deadline = id and not lease.keys
    return size_of(key, record) + (DEADLINE_BYTES - LEASE_BYTES if gets_deadline else 0)
