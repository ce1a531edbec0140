"""Encodes a large answer to a range in pieces, as the client reads it.

protobuf holds the interpreter's lock while it encodes a message: for 300 MB, longer than an election timeout. And
twenty such answers would not fit into the memory. So an answer only refers to its records, which never change.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from itertools import islice
from typing import Final

from raftkv.state.etcd.ranges import RangeCopy, add_items, select_range
from raftkv.state.record import VALUE_AT
from raftkv.state.store import Store
from raftkv.wire.etcd.rpc_pb2 import RangeRequest, RangeResponse

PIECE_BYTES: Final = 1 << 19
"""A piece ends once its keys and records have this size."""
_KEPT_PIECES: Final = 8
"""`measure` keeps this many pieces, so that the usual page of a list is encoded only once."""


class LargeRange:
    """A RangeResponse. Call `measure`, then `pieces`, both without the replica's lock."""

    def __init__(
        self, rest: RangeResponse, keys: list[bytes], records: list[bytes], ends: list[int], with_value: bool
    ) -> None:
        """`rest` has all fields but `kvs`. `ends`: the position after each piece."""
        self.header = rest.header
        self.size = 0
        self._rest = rest
        self._keys = keys
        self._records = records
        self._ends = ends
        self._with_value = with_value
        self._kept: deque[bytes] = deque()

    def measure(self) -> None:
        """Set `size`, which gRPC sends before a message."""
        for piece in self._encode(0):
            self.size += len(piece)
            if len(self._kept) < _KEPT_PIECES:
                self._kept.append(piece)

    def pieces(self) -> Iterator[bytes]:
        """Their concatenation is the encoded response."""
        first = len(self._kept)
        while self._kept:
            yield self._kept.popleft()
        yield from self._encode(first)

    def _encode(self, first: int) -> Iterator[bytes]:
        for begin, end in islice(zip([0, *self._ends], self._ends, strict=False), first, None):
            piece = RangeResponse()
            if end == self._ends[-1]:
                piece.CopyFrom(self._rest)
            add_items(piece, zip(self._keys[begin:end], self._records[begin:end], strict=True), self._with_value)
            yield piece.SerializeToString()


def read_any_range(store: Store | RangeCopy, request: RangeRequest) -> RangeResponse | LargeRange:
    """Like `read_range`, but copies at most one piece."""
    response, items = select_range(store, request)
    with_value = not request.keys_only
    keys: list[bytes] = []  # with a list of a million pairs, the garbage collector would stop all threads for 0.1 s
    records: list[bytes] = []
    ends: list[int] = []
    size = 0
    for key, record in items:
        if size >= PIECE_BYTES:
            ends.append(len(keys))
            size = 0
        keys.append(key)
        records.append(record)
        size += len(key) + (len(record) if with_value else VALUE_AT)
    if ends:
        return LargeRange(response, keys, records, [*ends, len(keys)], with_value)
    add_items(response, zip(keys, records, strict=True), with_value)
    return response
