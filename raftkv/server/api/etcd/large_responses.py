"""Sends large responses, and encodes each piece only when the client has taken the one before.

One thread does this for all calls, a piece at a time: several busy threads would be no faster, and would compete with
the heartbeats for the GIL. Only the part of a response that is in memory at one time counts towards the
`ResponseBudget`. When the response budget and its `reserve_bytes` are exhausted, further responses wait. Waiting
responses take little memory, since they only refer to their records.
"""

import io
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from raftkv.common.protocol.protobuf import MAX_MESSAGE_BYTES, field_head
from raftkv.common.rpc import messages
from raftkv.common.rpc.call import Call, at_end, fail_call
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.methods import Run
from raftkv.core.state.etcd.responses import LargeResponse
from raftkv.core.state.pauses import let_others_run
from raftkv.server.services.admission.budgets import Reservation, ResponseBudget
from raftkv.server.services.failures import TOO_MANY_KEYS, applied_without_response, response_too_large

AT_ONCE_BYTES: Final = 2 << 20
"""A response up to this size, such as the usual page of a list, is encoded in one step, and need not be measured."""
_AT_ONCE_MEMORY: Final = 32 << 10
"""A response is encoded in one step only if its `LargeResponse.memory` is at most this. That value grows with the
number of keys."""
_COPIES: Final = 2
"""How many copies of a piece are in memory while it is sent."""
_RANGE_RESPONSE: Final = 0x0A
"""The tag of the only field of a RangeStreamResponse."""

type Write = Callable[[bytes, Callable[[], None]], None]
"""Sends a piece, and then calls the function."""


def stream_message(range_response: bytes) -> bytes:
    """Encode a RangeStreamResponse."""
    return field_head(_RANGE_RESPONSE, len(range_response)) + range_response


class LargeResponseSender:
    """Sends large responses piece by piece, as far as the response budget allows. Safe from any thread."""

    def __init__(self, budget: ResponseBudget, run: Run) -> None:
        """`run` passes work to a single thread."""
        self._budget = budget
        self._run = run
        self._waiting: dict[_OutgoingResponse, None] = {}
        """The responses that wait for the budget, oldest first. A dict needs no lock, since each operation on it is
        atomic."""
        self._on_reserve: set[_OutgoingResponse] = set()
        """The responses that have begun while the budget was short."""

    def respond(self, call: Any, response: LargeResponse) -> None:
        """Respond with one message."""
        size = response.size
        if response.has_too_many_keys:
            _fail(call, response, TOO_MANY_KEYS)
        elif hasattr(call, "json_pieces"):
            self._add(call, response, 2 * response.largest_piece, call.json_pieces(response), call.send_json)
        elif size <= AT_ONCE_BYTES and response.memory <= _AT_ONCE_MEMORY:
            self._add(call, response, size, _at_once(call, response), call.send)
        elif isinstance(call, Call):
            self._add(call, response, response.largest_piece, _in_pieces(call, response), call.send_piece)
        elif size <= MAX_MESSAGE_BYTES:
            self._add(call, response, size, _whole(call, response), call.send)
        else:
            _fail(call, response, response_too_large(size, MAX_MESSAGE_BYTES))

    def stream(self, call: Any, response: LargeResponse) -> None:
        """Respond to a call of RangeStream."""
        self._add(call, response, response.largest_piece, _as_stream(call, response), call.send)

    def tick(self) -> None:
        """Begin the waiting responses that fit now, since responses of another API may have released budget."""
        if self._waiting or self._budget.is_reserve_used_up:
            self._run(self._admit)

    def _add(self, call: Any, response: LargeResponse, at_a_time: int, pieces: Iterator[bytes], write: Write) -> None:
        outgoing = _OutgoingResponse(call, response.memory + _COPIES * at_a_time, pieces, write, self._run)
        self._waiting[outgoing] = None
        self._run(self._admit)
        at_end(call, partial(self._waiting.pop, outgoing, None))

    def _admit(self) -> None:
        budget = self._budget
        reserve = budget.reserve_bytes - sum([outgoing.size for outgoing in self._on_reserve.copy()])
        for outgoing in [*self._waiting]:
            if budget.is_short_for(outgoing.account):
                if outgoing.size > reserve:
                    continue
                reserve -= outgoing.size
                self._on_reserve.add(outgoing)
            self._waiting.pop(outgoing, None)
            budget.charge(outgoing.size, account=outgoing.account)
            outgoing.hold(budget)
            at_end(outgoing.call, partial(self._release, outgoing))
            outgoing.step()
        budget.is_reserve_used_up = bool(self._waiting)

    def _release(self, outgoing: _OutgoingResponse) -> None:
        self._on_reserve.discard(outgoing)
        self.tick()


class _OutgoingResponse(Reservation):
    def __init__(self, call: Any, size: int, pieces: Iterator[bytes], write: Write, run: Run) -> None:
        """`pieces` yields the data to send, and ends the call after the last piece. An empty piece stands for a step of
        work that has nothing to send."""
        super().__init__(call, size)
        self._pieces = pieces
        self._write = write
        self._run = run

    def step(self) -> None:
        if self.call.is_active():
            self.call.attempt(self._step)

    def _step(self) -> None:
        self.stalled_since = time.monotonic()
        piece = next(self._pieces, None)
        if piece:
            self._write(piece, self._step_soon)
        elif piece is not None:
            let_others_run()
            self._step_soon()

    def _step_soon(self) -> None:
        self._run(self.step)


def _fail(call: Any, response: LargeResponse, failure: RpcError) -> None:
    if response.is_of_write:
        failure = applied_without_response(response.header.revision, getattr(response.message, "succeeded", True))
    fail_call(call, failure)


def _at_once(call: Any, response: LargeResponse) -> Iterator[bytes]:
    call.respond(response.encode())
    yield from ()


def _in_pieces(call: Call, response: LargeResponse) -> Iterator[bytes]:
    yield from (b"" for _ in response.measure())
    size = response.encoded_size()
    if size > MAX_MESSAGE_BYTES:
        _fail(call, response, response_too_large(size, MAX_MESSAGE_BYTES))
        return
    yield messages.head(size)
    yield from response.pieces()
    call.finish()


def _whole(call: Any, response: LargeResponse) -> Iterator[bytes]:
    """Encode the response in steps, and send it as a whole. This is for grpcio, which takes only whole messages."""
    yield from (b"" for _ in response.measure())
    whole = io.BytesIO()  # unlike `join`, it needs the memory only once
    for piece in response.pieces():
        whole.write(piece)
        yield b""
    call.respond(whole.getvalue())


def _as_stream(call: Any, response: LargeResponse) -> Iterator[bytes]:
    """Yield the messages of RangeStream. Only the last one has fields other than the keys."""
    ((rest, found),) = response.left_out()
    pieces = found.pieces()
    piece = next(pieces)
    for following in pieces:
        yield stream_message(piece)
        piece = following
    call.respond(stream_message(piece + rest.SerializeToString()))
