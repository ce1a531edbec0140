"""Encodes the replies of the RPC ServeClientStream, and lists of keys."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import batched
from typing import Final

from raftkv.common.protocol.operations import ASK_AGAIN, DONE, FOUND, MISSING, REFUSED, Result
from raftkv.common.protocol.protobuf import MAX_MESSAGE_BYTES, field_head
from raftkv.core.state.etcd.responses import LargeResponse
from raftkv.core.state.pauses import let_others_run
from raftkv.server.services.requests.checks import Refusals
from raftkv.wire import raft_pb2 as wire

_RESULTS: Final = wire.ClientReply.RESULTS_FIELD_NUMBER << 3 | 2
_RESPONSE: Final = wire.OperationResult.RESPONSE_FIELD_NUMBER << 3 | 2
_KEYS_PER_PIECE: Final = 2000
_UNMEASURED_BYTES: Final = 4 << 20
"""A range up to this size is not measured before it is encoded. That halves its time, but doubles its memory for a
moment."""
LARGE: Final = b"\0"
"""Stands for a `LargeResponse` in a reply. No message is encoded like this."""
_MAX_RESPONSES_BYTES: Final = MAX_MESSAGE_BYTES - (64 << 20)
"""The most bytes of large responses in one reply. The rest of a message is for the other results of the batch."""


def take_large(results: list[Result], max_bytes: float = _MAX_RESPONSES_BYTES) -> tuple[list[LargeResponse], int]:
    """Replace the large responses among the results by LARGE, and return them with their size. A response is left out
    only if it can't be sent at all, or exceeds the `max_bytes` that fit into memory. The client then tries to read the
    keys of the missing response from the history, but the history lacks what a transaction has read between its
    writes."""
    large: list[LargeResponse] = []
    size = 0
    for position, result in enumerate(results):
        response = result.response
        if isinstance(response, LargeResponse):
            if response.has_copies:
                response.read_copies()
            if response.has_too_many_keys or size + measure(response) > min(max_bytes, _MAX_RESPONSES_BYTES):
                results[position] = result.without_response()
            else:
                results[position] = Result(result.status, result.value, LARGE)
                large.append(response)
                size += response.encoded_size()
    return large, size


def measure(response: LargeResponse) -> int:
    for _ in response.measure():
        let_others_run()
    return response.encoded_size()


def with_responses(large: list[LargeResponse], reply: wire.ClientReply) -> Iterator[bytes]:
    """Encode a reply, with these measured responses in the places of `LARGE`."""
    responses = iter(large)
    for result in reply.results:
        if result.response == LARGE:
            response, result.response = next(responses), b""
            yield _result_head(result, response.encoded_size())
            yield from response.pieces()
        else:
            yield field_head(_RESULTS, result.ByteSize()) + result.SerializeToString()
    del reply.results[:]
    yield reply.SerializeToString()


def with_range(response: LargeResponse, reply: wire.ClientReply) -> Iterator[bytes]:
    """Encode a reply whose only result lacks this RangeResponse."""
    pieces: Iterable[bytes]
    if response.size <= _UNMEASURED_BYTES:
        pieces = []
        for piece in response.pieces():
            pieces.append(piece)
            if len(pieces) > 3:  # a page has a header, one piece and an end, and needs no pause
                let_others_run()
        size = sum(map(len, pieces))
    else:
        size = measure(response)
        pieces = response.pieces()
    head = _result_head(reply.results.pop(), size)
    yield reply.SerializeToString() + head
    yield from pieces


def _result_head(result: wire.OperationResult, response_bytes: int) -> bytes:
    """Encode a result of a reply, up to the contents of its `response`."""
    head = result.SerializeToString() + field_head(_RESPONSE, response_bytes)
    return field_head(_RESULTS, len(head) + response_bytes) + head


def reply_with_results(
    id: int, refused: Refusals, is_forwarded: bool, has_numbers: bool, results: Sequence[Result]
) -> wire.ClientReply:
    if not (refused or has_numbers) and results.count(DONE) == len(results):
        return wire.ClientReply(id=id, statuses=bytes(len(results)))  # the usual case; Status.DONE is 0
    statuses = bytearray([result.status for result in results])
    reply = wire.ClientReply(id=id)
    if refused:
        for position in refused:
            statuses.insert(position, REFUSED)
        _add_refusals(reply, refused)
    reply.statuses = bytes(statuses)
    if session := max([result.value for result in results], default=0):
        reply.session = session
    if (session or has_numbers) and not is_forwarded:
        # A result's value may be a revision or an error number instead of a session's id, so send the value of each
        # result.
        add = reply.results.add  # five times as fast as creating each message first
        for each in results:
            outcome = add()
            outcome.value = each.value
            if (response := each.response) is not None:
                outcome.response = response if isinstance(response, bytes) else response.SerializeToString()
        for position in refused:
            reply.results.insert(position, wire.OperationResult())
    return reply


def reply_with_values(id: int, count: int, values: Sequence[bytes | None], refused: Refusals) -> wire.ClientReply:
    """Return the response to a `get` of `count` keys. `values` may have only the values of the first ones."""
    found = []
    present = []
    for value in values:
        if value is None:
            found.append(MISSING)
        else:
            found.append(FOUND)
            present.append(value)
    found += [ASK_AGAIN] * (count - len(values))
    for position in refused:
        found[position] = REFUSED
    reply = wire.ClientReply(id=id, found=bytes(found), values=present)
    if refused:
        _add_refusals(reply, refused)
    return reply


def _add_refusals(reply: wire.ClientReply, refused: Refusals) -> None:
    reply.refused.extend([error.details for error in refused.values()])
    reply.refusal_codes.extend([error.status for error in refused.values()])


def encode_with_keys(keys: Sequence[bytes], reply: wire.ClientReply | wire.ServeClientReply) -> Iterator[bytes]:
    """Encode the reply with the keys as its field `values`, in pieces."""
    yield reply.SerializeToString()
    for some in batched(keys, _KEYS_PER_PIECE):
        yield type(reply)(values=some).SerializeToString()
