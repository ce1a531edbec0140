"""Refuses requests that the state machine would accept, although they harm other clients.

The state machine can't refuse them without a new version, so the leader refuses them before it proposes them. Safe from
any thread.

One such request is a transaction that would evict all keys of a quota, and then its own keys too. Its field `reserve`
lets it exceed the quota, but eviction then continues until the prefix is within the quota itself.
"""

from collections import Counter
from collections.abc import Container, Iterable, Iterator
from contextlib import suppress
from typing import Final

from google.protobuf.message import DecodeError

from raftkv.common.protocol.key_ranges import quoted
from raftkv.common.protocol.operations import Code, Fields, decode_fields
from raftkv.common.protocol.requests import RequestKind
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.common.system.units import show_bytes
from raftkv.core.state.etcd.leases import LeaseRecord
from raftkv.core.state.quotas.quota import PrefixQuota, is_dispensable
from raftkv.core.state.record import DEADLINE_BYTES, LEASE_BYTES, encode_record, lease_of, size_of, value_of
from raftkv.core.state.store import Store
from raftkv.server.services.admission.comparisons import FREE_VISITS, find_costly, most_ranges
from raftkv.wire.etcd import rpc_pb2 as rpc

_TXN: Final = bytes([RequestKind.TXN])
_PUT: Final = bytes([RequestKind.PUT])
_RESERVE_TAG: Final = rpc.TxnRequest(reserve=1).SerializeToString()[:-1]


def find_oversized(store: Store, batch: bytes, skipped: Container[int], is_forwarded: bool) -> dict[int, RpcError]:
    """Find the oversized requests in a valid batch, except at the `skipped` positions. Returns position -> error.
    Clients of the native API get INVALID_ARGUMENT, as for a value that is too large: after the status of a full quota,
    workers would wait for space."""
    operations = decode_fields(batch)[3]
    may_overlap = most_ranges(batch) > FREE_VISITS
    comparing: dict[int, rpc.TxnRequest] = {}
    refused: dict[int, RpcError] = {}
    for position, (code, kind, message, _, _) in enumerate(operations):
        if code != Code.REQUEST or kind[:1] != _TXN or position in skipped:
            continue
        has_reserve = store.quotas.all and _RESERVE_TAG in message  # most transactions need not be decoded
        try:
            if has_reserve and (refusal := refusal_if_oversized(store, rpc.TxnRequest.FromString(message))):
                refused[position] = refusal
            elif may_overlap and most_ranges(message):
                comparing[position] = rpc.TxnRequest.FromString(message)
        except DecodeError:
            pass  # the state machine can't decode it either
    if comparing:
        # A forwarded batch joins the requests of many clients, and none may be refused because of another's.
        earlier = () if is_forwarded else (operations[at] for at in range(max(comparing)) if at not in skipped)
        refused |= find_costly(store, comparing, _written_keys(earlier), share_limit=not is_forwarded)
    return {at: error.new(error.code if is_forwarded else StatusCode.INVALID_ARGUMENT) for at, error in refused.items()}


def _written_keys(operations: Iterable[Fields]) -> Iterator[bytes]:
    """Yield the keys that the operations may write. For a lock or a job, the name stands in for the key."""
    for code, key, message, _, _ in operations:
        with suppress(DecodeError):
            if code != Code.REQUEST:
                yield key
            elif key[:1] == _PUT:
                yield rpc.PutRequest.FromString(message).key
            elif key[:1] == _TXN:
                yield from _keys_of_puts(rpc.TxnRequest.FromString(message))


def _keys_of_puts(request: rpc.TxnRequest) -> Iterator[bytes]:
    for op in (*request.success, *request.failure):
        if op.HasField("request_put"):
            yield op.request_put.key
        elif op.HasField("request_txn"):
            yield from _keys_of_puts(op.request_txn)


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
    # An unknown id belongs to a key's deadline, or to the lease of a `ttl`, whose grant is not applied yet. The lease
    # is looked up only once, since another thread may end it.
    lease = store.leases.get(id) or LeaseRecord(0, ends_with_keys=bool(id))
    record = encode_record(value, 0, 0, 1, id)
    if not is_dispensable(key, record, {id: lease}):
        return 0
    gets_deadline = id and not lease.keys
    return size_of(key, record) + (DEADLINE_BYTES - LEASE_BYTES if gets_deadline else 0)
