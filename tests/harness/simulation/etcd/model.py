"""A slow and simple model of etcd's API: it computes the response that a request must get, from the keys before it."""

import operator
from collections.abc import Callable

from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.etcd.kv_pb2 import KeyValue
from tests.harness.simulation.etcd.committed import KeyRange, State
from tests.support.machines import Record

_JUDGES: dict[int, Callable[[object, object], bool]] = {
    rpc.Compare.EQUAL: operator.eq,
    rpc.Compare.NOT_EQUAL: operator.ne,
    rpc.Compare.GREATER: operator.gt,  # type: ignore[dict-item]
    rpc.Compare.LESS: operator.lt,  # type: ignore[dict-item]
}


def shown(key: bytes, record: Record) -> KeyValue:
    return KeyValue(
        key=key,
        value=record.value,
        create_revision=record.create_revision + 1,
        mod_revision=record.mod_revision + 1,
        version=record.version,
        lease=record.lease,
    )


class Transaction:
    """Carries out a request on a copy of the keys."""

    def __init__(self, before: State, revision: int) -> None:
        """`revision` is what it gets if it writes."""
        self.after = dict(before)
        self._before = before
        self._revision = revision

    def run(self, request: rpc.TxnRequest) -> rpc.TxnResponse:
        holds = all(self._holds(compare) for compare in request.compare)
        responses = [self._response(op) for op in (request.success if holds else request.failure)]
        return rpc.TxnResponse(succeeded=holds, responses=responses)

    def _holds(self, compare: rpc.Compare) -> bool:
        found = KeyRange(compare.key, compare.range_end).of(self._before)
        return all(self._is_true(compare, self._before[key]) for key in found) if found else self._is_true(compare)

    @staticmethod
    def _is_true(compare: rpc.Compare, record: Record | None = None) -> bool:
        name = str(compare.WhichOneof("target_union"))
        if record is None and name == "value":
            return False
        kv = KeyValue() if record is None else shown(b"", record)
        return _JUDGES[compare.result](getattr(kv, name), getattr(compare, name))

    def _response(self, op: rpc.RequestOp) -> rpc.ResponseOp:
        if op.HasField("request_txn"):
            return rpc.ResponseOp(response_txn=self.run(op.request_txn))
        if op.HasField("request_range"):
            return rpc.ResponseOp(response_range=self.range(op.request_range))
        if op.HasField("request_put"):
            return rpc.ResponseOp(response_put=self.put(op.request_put))
        return rpc.ResponseOp(response_delete_range=self.delete(op.request_delete_range))

    def range(self, request: rpc.RangeRequest) -> rpc.RangeResponse:
        keys = KeyRange(request.key, request.range_end).of(self.after)
        return rpc.RangeResponse(kvs=[shown(key, self.after[key]) for key in keys], count=len(keys))

    def put(self, request: rpc.PutRequest) -> rpc.PutResponse:
        old = self.after.get(request.key)
        created, version = (old.create_revision, old.version) if old else (self._revision, 0)
        self.after[request.key] = Record(request.value, created, self._revision, version + 1, request.lease)
        return rpc.PutResponse(prev_kv=shown(request.key, old) if old and request.prev_kv else None)

    def delete(self, request: rpc.DeleteRangeRequest) -> rpc.DeleteRangeResponse:
        keys = KeyRange(request.key, request.range_end).of(self.after)
        found = [shown(key, self.after.pop(key)) for key in keys]
        return rpc.DeleteRangeResponse(deleted=len(keys), prev_kvs=found if request.prev_kv else [])


def without_headers(response: rpc.TxnResponse) -> rpc.TxnResponse:
    """A copy that can be compared with what a `Transaction` returns."""
    copy = rpc.TxnResponse()
    copy.CopyFrom(response)
    copy.ClearField("header")
    for received in copy.responses:
        kind = str(received.WhichOneof("response"))
        if kind == "response_txn":
            received.response_txn.CopyFrom(without_headers(received.response_txn))
        else:
            getattr(received, kind).ClearField("header")
    return copy
