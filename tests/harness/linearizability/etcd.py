"""Converts requests of etcd's API and their responses into operations of a history."""

from collections.abc import Collection
from typing import Any

from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.harness.linearizability.history import Pairs


def observe(request: Any, response: Any, keys: Collection[bytes]) -> tuple[Pairs, Pairs]:
    """What a completed request has found in these keys before it wrote, and what it wrote. `keys` are all that the
    history is about."""
    observed = _Observed(sorted(keys))
    observed.take(request, response)
    return tuple(observed.found.items()), tuple(observed.written.items())


class _Observed:
    def __init__(self, keys: Collection[bytes]) -> None:
        self.found: dict[bytes, bytes | None] = {}
        self.written: dict[bytes, bytes | None] = {}
        self._keys = keys

    def take(self, request: Any, response: Any) -> None:
        if isinstance(request, rpc.RangeRequest):
            self._find(self._within(request.key, request.range_end), response.kvs)
        elif isinstance(request, rpc.PutRequest):
            if request.prev_kv:
                self._find([request.key], [response.prev_kv] if response.HasField("prev_kv") else [])
            self.written[request.key] = request.value
        elif isinstance(request, rpc.DeleteRangeRequest):
            deleted = self._within(request.key, request.range_end)
            if request.prev_kv:
                self._find(deleted, response.prev_kvs)
            self.written |= dict.fromkeys(deleted)
        else:
            for compare in request.compare if response.succeeded else ():
                if (compare.target, compare.result) == (rpc.Compare.VALUE, rpc.Compare.EQUAL) and not compare.range_end:
                    self.found.setdefault(compare.key, compare.value)
            chosen = request.success if response.succeeded else request.failure
            for operation, received in zip(chosen, response.responses, strict=True):
                request_kind, response_kind = operation.WhichOneof("request"), received.WhichOneof("response")
                self.take(getattr(operation, str(request_kind)), getattr(received, str(response_kind)))

    def _within(self, start: bytes, end: bytes) -> list[bytes]:
        if not end:
            return [key for key in self._keys if key == start]
        return [key for key in self._keys if start <= key and (end == b"\0" or key < end)]

    def _find(self, looked_at: list[bytes], kvs: Any) -> None:
        values = {kv.key: kv.value for kv in kvs}
        for key in looked_at:
            if key not in self.written:  # or else it has found what it wrote itself
                self.found.setdefault(key, values.get(key))
