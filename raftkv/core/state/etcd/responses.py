"""Builds the responses of ranges, deletions and transactions. A large one only refers to its records, and is encoded
later.

protobuf holds the interpreter's lock while it builds or encodes a message: for 300 MB, longer than an election timeout.
And twenty such messages would not fit into the memory.

A response that waits to be encoded needs about 16 bytes for each key, and keeps its values in memory even if they are
overwritten.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from raftkv.common.protocol.protobuf import field_head, only_header
from raftkv.core.state.etcd.key_values import PREV_KVS, KeyValues
from raftkv.core.state.etcd.ranges import (
    RangeCopy,
    copy_ranges,
    require_sort_target,
    select_range,
    takes_long,
    visits_all,
)
from raftkv.core.state.store import Store
from raftkv.wire.etcd import rpc_pb2 as rpc

SMALL_BYTES: Final = 64 << 10
"""Up to this size of its keys and values, a response is an ordinary message."""
MAX_KEYS_OF_TRANSACTION: Final = 2_000_000
"""Once the ranges of a transaction have this many keys together, no further one is read. Each key takes memory and
time, and the ranges may overlap."""
_REFERENCE_BYTES: Final = 16
_RESPONSES: Final = 0x1A
"""The tag of the field `responses` of a TxnResponse."""
_OPERATIONS: Final = {field.name: field.number << 3 | 2 for field in rpc.ResponseOp.DESCRIPTOR.fields}
"""Name of a field of ResponseOp -> its tag."""


class RangeReader:
    """Reads the ranges of one response, in the order in which the response has them. A deleted range counts as
    one, too."""

    def __init__(self) -> None:
        self.left_out: dict[int, KeyValues] = {}
        """The position of a range in the response -> its keys, if they were left out of the message."""
        self.put_off: dict[int, tuple[RangeCopy, rpc.RangeRequest]] = {}
        """The position of a range in the response -> what `LargeResponse.read_copies` needs to read it."""
        self.has_too_many_keys = False
        self._ranges = self._keys = self._size = 0

    def read(self, store: Store | RangeCopy, request: rpc.RangeRequest, max_bytes: int = 0) -> rpc.RangeResponse:
        """Read a range. The response has no header, and lacks its keys if they went to `left_out` or `put_off`.
        `max_bytes` is as for `KeyValues`. Raises RpcError."""
        number = self._ranges
        self._ranges += 1
        if self._keys >= MAX_KEYS_OF_TRANSACTION:
            require_sort_target(request)
            self.has_too_many_keys = True
            return rpc.RangeResponse()
        if request.range_end and isinstance(store, Store) and takes_long(store, request):
            # A transaction holds the replica's lock, so it only copies a large range. The copy is read later, without
            # the lock (`LargeResponse.read_copies`).
            require_sort_target(request)
            copy = copy_ranges(store, request, is_one_of_many=bool(self.put_off))
            self.put_off[number] = copy, request
            self._keys += copy.key_count
            return rpc.RangeResponse()
        response, items = select_range(store, request)
        found = KeyValues(items, not request.keys_only, max_bytes=max_bytes)
        if found.is_truncated:
            response.more = True
        self._keys += response.count if request.range_end and visits_all(request) else len(found)
        self._add(number, found, response)
        return response

    def add_deleted(self, previous: Iterable[tuple[bytes, bytes]] | None, response: rpc.DeleteRangeResponse) -> None:
        """Add a deleted range to the response. Call this for each deletion. `previous` has the deleted keys and their
        records, or is None if the response does not include them."""
        if previous is not None:
            self._add(self._ranges, KeyValues(previous, True, PREV_KVS), response)
        self._ranges += 1

    def _add(self, number: int, found: KeyValues, response: Any) -> None:
        self._size += found.size
        if self._size <= SMALL_BYTES:
            response.MergeFromString(b"".join(found.encode()))
        elif len(found):
            self.left_out[number] = found

    def complete(self, message: Any) -> Any:
        """Return the message, into which the caller has put the results of `read` and `add_deleted`. If anything was
        left out of it, wrap it in a LargeResponse."""
        return LargeResponse(message, self) if self.left_out or self.put_off or self.has_too_many_keys else message


def range_response(store: Store | RangeCopy, request: rpc.RangeRequest) -> rpc.RangeResponse | LargeResponse:
    """Like `read_range`, but copies at most SMALL_BYTES."""
    reader = RangeReader()
    response: rpc.RangeResponse | LargeResponse = reader.complete(reader.read(store, request, request.max_bytes))
    return response


class LargeResponse:
    """A RangeResponse, DeleteRangeResponse or TxnResponse. Its methods need no lock, and may take long."""

    def __init__(self, message: Any, reader: RangeReader) -> None:
        self.message = message
        """The response without its large lists of keys."""
        self.header: rpc.ResponseHeader = message.header
        self.has_too_many_keys = reader.has_too_many_keys
        """Whether MAX_KEYS_OF_TRANSACTION was reached. If so, the response is incomplete, and must not be sent."""
        self._left_out = reader.left_out
        self._put_off = reader.put_off
        self._sizes: dict[KeyValues, int] = {}

    @property
    def has_copies(self) -> bool:
        """Whether `read_copies` has to be called before all other methods."""
        return bool(self._put_off) and not self.has_too_many_keys

    def read_copies(self) -> None:
        ranges = _ranges_in(self.message)
        while self._put_off:
            number, (copy, request) = self._put_off.popitem()
            response, items = select_range(copy, request)
            ranges[number].MergeFrom(response)
            found = KeyValues(items, not request.keys_only)
            if len(found):
                self._left_out[number] = found

    @property
    def is_of_write(self) -> bool:
        return not all(isinstance(each, rpc.RangeResponse) for each in _responses_in(self.message))

    def left_out(self) -> list[tuple[Any, KeyValues]]:
        """The ranges in `message` that lack their keys, and these keys, in order."""
        ranges = _ranges_in(self.message)
        return [(ranges[number], self._left_out[number]) for number in sorted(self._left_out)]

    @property
    def size(self) -> int:
        """About the size of the encoding, in bytes."""
        return sum([found.size for found in self._left_out.values()])

    @property
    def largest_piece(self) -> int:
        return max([found.largest_piece for found in self._left_out.values()], default=0)

    @property
    def memory(self) -> int:
        """The bytes that the references to the records take."""
        return _REFERENCE_BYTES * sum([len(found) for found in self._left_out.values()])

    def encode(self) -> bytes:
        """Encode the whole response at once."""
        return b"".join(self._all_parts(lambda found: found.encode()))

    def measure(self) -> Iterator[None]:
        """Prepare `encoded_size` and `pieces`: in protobuf and in gRPC, a message's size comes before it. Yields after
        each piece."""
        for found in self._left_out.values():
            total = 0
            for size in found.sizes():
                total += size
                yield None
            self._sizes[found] = total

    def encoded_size(self) -> int:
        return self._size_of(self._all_parts(lambda found: [found]))

    def pieces(self) -> Iterator[bytes]:
        """Yield the encoded response in pieces."""
        for part in self._all_parts(lambda found: [found]):
            if isinstance(part, KeyValues):
                yield from part.pieces()
            elif part:
                yield part

    def _all_parts(self, expand: Callable[[KeyValues], list[Any]]) -> list[Any]:
        lists = [self._left_out.get(number) for number in range(len(_ranges_in(self.message)))]
        return self._parts(self.message, iter(lists), expand)

    def _parts(
        self, message: Any, lists: Iterator[KeyValues | None], expand: Callable[[KeyValues], list[Any]]
    ) -> list[Any]:
        """The encoding of a message, as bytes and the results of `expand`. `lists` has an item for each range."""
        if isinstance(message, rpc.RangeResponse) and (found := next(lists)) is not None:
            rest = rpc.RangeResponse(more=message.more, count=message.count).SerializeToString()
            return [_header_of(message), *expand(found), rest]
        if isinstance(message, rpc.DeleteRangeResponse) and (found := next(lists)) is not None:
            return [message.SerializeToString(), *expand(found)]
        if not isinstance(message, rpc.TxnResponse):
            return [message.SerializeToString()]
        parts = [_header_of(message) + rpc.TxnResponse(succeeded=message.succeeded).SerializeToString()]
        for op in message.responses:
            kind = op.WhichOneof("response")
            inner = self._field(_OPERATIONS[kind], self._parts(getattr(op, kind), lists, expand))
            parts += self._field(_RESPONSES, inner)
        return parts

    def _field(self, tag: int, parts: list[Any]) -> list[Any]:
        return [field_head(tag, self._size_of(parts)), *parts]

    def _size_of(self, parts: list[Any]) -> int:
        return sum([self._sizes[part] if isinstance(part, KeyValues) else len(part) for part in parts])


def _header_of(message: Any) -> bytes:
    return only_header(message.header.SerializeToString()) if message.HasField("header") else b""


def _responses_in(message: Any) -> list[Any]:
    """The responses to all ranges, puts and deletions, in order."""
    if not isinstance(message, rpc.TxnResponse):
        return [message]
    return [each for op in message.responses for each in _responses_in(getattr(op, op.WhichOneof("response")))]


def _ranges_in(message: Any) -> list[Any]:
    """Return the responses to all ranges, in order. A deleted range counts too, as in `RangeReader`."""
    return [each for each in _responses_in(message) if not isinstance(each, rpc.PutResponse)]
