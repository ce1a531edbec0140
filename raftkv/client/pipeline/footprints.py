"""Computes which keys a call may write or read, so that a read waits only for the writes that may affect it."""

__lazy_modules__ = ["raftkv.common.protocol.requests", "raftkv.wire.etcd.rpc_pb2"]

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from raftkv.client.pipeline.bulk import BulkCall, Write
from raftkv.client.pipeline.calls import CALL, KEYS, PendingCall, keys_of
from raftkv.common.protocol.key_ranges import prefix_bounds
from raftkv.common.protocol.operations import OPERATIONS, Code, codes_where
from raftkv.common.protocol.requests import RequestKind
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest

type Bounds = tuple[bytes, bytes | None]
"""The first key of a range, and the first key after it; None if the range has no end."""


class Footprint(NamedTuple):
    keys: Sequence[bytes] = ()
    """For a write, a key that ends with a slash also stands for all keys that begin with it."""
    ranges: Sequence[Bounds] = ()


_NO_KEYS: Final = Footprint()
_ALL_KEYS: Final = Footprint(ranges=[(b"", None)])
_OF_KEY: Final = codes_where(lambda row: row.signature._fields[:1] == ("key",))
_OF_ONLY_KEY: Final = frozenset(_OF_KEY) - {Code.COUNT_IN_WINDOW}
_OF_PREFIX: Final = codes_where(lambda row: row.signature._fields[:1] == ("prefix",))
_OF_NAME: Final = codes_where(lambda row: row.signature._fields[:1] == ("name",))
"""The operations of locks and queues, whose keys begin with `<name>/`."""
_ACQUISITIONS: Final = codes_where(lambda row: {"lease", "ttl", "process"} <= {*row.signature._fields})
"""The operations of `acquire` and `take`. These calls may block indefinitely, so reads do not wait for them."""
_MAX_INDEXED_KEYS: Final = 10_000
"""A bulk write of more keys counts as the range from its lowest to its highest key, since indexing each key would take
too long.
"""


def written_by(call: PendingCall) -> Footprint:
    """Return the keys that a write may change. Keys that a quota evicts to make space for it do not count."""
    return _written_by_all(call.writes) if type(call) is BulkCall else _written_by(call.code, call.key, call.value)


def _written_by_all(writes: Sequence[Write]) -> Footprint:
    if not {write[0] for write in writes}.issubset(_OF_ONLY_KEY):
        return _ALL_KEYS
    keys = [write[1] for write in writes]
    return Footprint(keys) if len(keys) <= _MAX_INDEXED_KEYS else Footprint(ranges=[(min(keys), max(keys) + b"\0")])


def _written_by(code: int, key: bytes, value: bytes) -> Footprint:
    if code == Code.COUNT_IN_WINDOW:
        return Footprint([key, key + b"#count/"])
    if code in _OF_KEY:
        return Footprint([key])
    if code == Code.REQUEST:
        return _written_by_request(key[0], value)
    if code in _ACQUISITIONS or not OPERATIONS[code].signature._fields:
        return _NO_KEYS
    if code in _OF_NAME:
        return Footprint([key + b"/"])
    return _below(key) if code in _OF_PREFIX else _ALL_KEYS


def read_by(call: PendingCall) -> Footprint:
    """Return the keys whose current state a call reads. The call must not be a write.
    Renewals and waits read no keys."""
    if call.code == KEYS:
        return _below(call.key)
    if call.code != CALL:
        return Footprint(keys_of([call]))
    match call.key:
        case b"Range":
            read = RangeRequest.FromString(call.value)
            return _NO_KEYS if read.revision > 0 else _of_range(read.key, read.range_end)
        case b"GetMany":
            many = wire.GetManyRequest.FromString(call.value)
            return _NO_KEYS if many.revision > 0 else Footprint(many.keys)
        case b"OldKeys":  # the response compares them with the present keys
            old = wire.OldKeysRequest.FromString(call.value)
            return _of_range(old.key, old.range_end)
        case b"Queues":
            name = wire.QueuesRequest.FromString(call.value).name
            return _below(name + b"/") if name else _ALL_KEYS
        case b"Jobs":
            return _below(wire.JobsRequest.FromString(call.value).name + b"/")
        case b"Usage":
            return _below(wire.UsageRequest.FromString(call.value).prefix)
        case b"BeforeDeletion":
            return _below(wire.BeforeDeletionRequest.FromString(call.value).prefix)
        case b"Locks":
            return _below(wire.LocksRequest.FromString(call.value).prefix)
        case b"Schedules":
            return _below(wire.SchedulesRequest.FromString(call.value).prefix)
    return _NO_KEYS


def _written_by_request(kind: int, message: bytes) -> Footprint:
    """Return the keys that a request of etcd's API may change. Revocations are ignored, although they delete keys. The
    client makes revocations in the background, and cannot know their keys, so each would hold up all reads.
    """
    if kind == RequestKind.PUT:
        return Footprint([PutRequest.FromString(message).key])
    if kind == RequestKind.DELETE_RANGE:
        deletion = DeleteRangeRequest.FromString(message)
        return _of_range(deletion.key, deletion.range_end)
    if kind != RequestKind.TXN:
        return _NO_KEYS
    parts = [*_written_by_transaction(TxnRequest.FromString(message))]
    return Footprint([key for part in parts for key in part.keys], [each for part in parts for each in part.ranges])


def _written_by_transaction(request: TxnRequest) -> Iterator[Footprint]:
    for operation in (*request.success, *request.failure):
        match operation.WhichOneof("request"):
            case "request_put":
                yield Footprint([operation.request_put.key])
            case "request_delete_range":
                yield _of_range(operation.request_delete_range.key, operation.request_delete_range.range_end)
            case "request_txn":
                yield from _written_by_transaction(operation.request_txn)


def _below(prefix: bytes) -> Footprint:
    return Footprint(ranges=[prefix_bounds(prefix)])


def _of_range(key: bytes, end: bytes) -> Footprint:
    """`key` and `end` are as in etcd's API."""
    return Footprint(ranges=[(key, None if end == b"\0" else end)]) if end else Footprint([key])
