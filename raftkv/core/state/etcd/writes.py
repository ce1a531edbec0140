"""Writes and deletes keys as etcd's API defines it. The caller increases the store's revision."""

from collections.abc import Iterator, Sequence
from typing import Final

from raftkv.common.protocol import errors
from raftkv.core.state.etcd.ranges import NO_END, key_value, keys_in
from raftkv.core.state.etcd.responses import RangeReader
from raftkv.core.state.pauses import in_pieces
from raftkv.core.state.record import lease_of, value_of
from raftkv.core.state.store import Store
from raftkv.wire.etcd import rpc_pb2 as rpc

_FEW_KEYS: Final = 20


def check_puts(store: Store, requests: list[rpc.PutRequest], reserve: int = 0) -> None:
    """Raise RpcError unless all these puts can be carried out.

    If they can, each deadline that a put names as its lease is turned into a lease, so that it outlasts the deletion of
    its key in the same transaction.
    """
    for request in requests:
        if (request.ignore_value or request.ignore_lease) and store.find(request.key) is None:
            raise errors.KEY_NOT_FOUND.new()
        check_lease(store, request.lease)
    store.require_space([(each.key, _written_size(store, each)) for each in requests], reserve)
    for request in requests:
        if request.lease:
            store.make_lease(request.lease)


def _written_size(store: Store, request: rpc.PutRequest) -> int:
    """The size of the value, and of the lease's id if there is one."""
    value, lease = _to_write(request, store.find(request.key) if request.ignore_value or request.ignore_lease else None)
    return len(value) + store.lease_bytes(lease)


def _to_write(request: rpc.PutRequest, old: bytes | None) -> tuple[bytes, int]:
    """The value and the lease that a request writes to a key whose record is `old`."""
    value = value_of(old) if old is not None and request.ignore_value else request.value
    lease = lease_of(old) if old is not None and request.ignore_lease else request.lease
    return value, lease


def check_lease(store: Store, lease: int) -> None:
    if lease and not store.leases.is_in_use(lease):
        raise errors.LEASE_NOT_FOUND.new()


def put_key(store: Store, request: rpc.PutRequest, revision: int, response: rpc.PutResponse) -> None:
    old = store.find(request.key) if request.prev_kv or request.ignore_value or request.ignore_lease else None
    if old is not None and request.prev_kv:
        response.prev_kv.CopyFrom(key_value(request.key, old))
    value, lease = _to_write(request, old)
    store.put_for_etcd(request.key, value, lease, revision)


def delete_keys(
    store: Store,
    request: rpc.DeleteRangeRequest,
    revision: int,
    response: rpc.DeleteRangeResponse,
    reader: RangeReader,
    puts: Sequence[rpc.PutRequest] = (),
) -> None:
    """Delete the keys of a range. `puts` are the puts of the same transaction."""
    start, end = request.key, request.range_end
    keys = keys_in(store, start, end)
    emptied = None
    if len(keys) > _FEW_KEYS and not any(start <= put.key and (end == NO_END or put.key < end) for put in puts):
        emptied = start, None if end == NO_END else end
    records = store.delete_all(keys, revision, is_range=bool(end), emptied=emptied)
    response.deleted = len(keys)
    store.activity.deletes += 1
    reader.add_deleted(_pairs(store, keys, records) if request.prev_kv and store.needs_responses else None, response)


def _pairs(store: Store, keys: list[bytes], records: list[bytes]) -> Iterator[tuple[bytes, bytes]]:
    for some, old in zip(in_pieces(keys, store.pause), in_pieces(records, store.pause), strict=True):
        yield from zip(some, old, strict=True)
