"""One end of an HTTP/2 connection without I/O (RFC 9113): bytes in, events and bytes out.

`receive` takes incoming bytes and returns events. Outgoing data is written to `Outgoing` as far as flow control allows;
the rest waits in its stream. There are no locks: only one thread at a time may call the methods, and the caller has to
process all events in order before it calls `receive` again.
"""

from collections import deque
from collections.abc import Callable
from typing import Any, Final

from raftkv.common.rpc import frames, messages
from raftkv.common.rpc.frames import END_HEADERS, END_STREAM, Outgoing, ProtocolError, Sent, frame
from raftkv.common.rpc.hpack import TABLE_BYTES

MAX_FRAME_BYTES: Final = 1 << 16
"""The largest frame that the peer may send. An incomplete frame stays in memory until the rest arrives."""
MAX_BLOCK_BYTES: Final = 1 << 18
"""The largest header block. A larger one is not decoded. Since later blocks may refer to its fields, this ends the
connection, not only the call."""
_MAX_PARTS: Final = 100
"""If an incomplete frame has more pieces than this, they are joined: even a tiny piece takes 50 bytes of memory."""
_MEASURING_PING: Final = b"\x02\x04\x10\x10\x09\x0e\x07\x07"
"""The payload of the pings with which gRPC's client for Go measures how much data a round trip carries (`bdpPing`)."""
_FEW_BYTES: Final = 4096
"""If the client gets fewer bytes than this between two pings, the second ping has nothing to measure."""
_MAX_ACKS: Final = 10_000
"""The most responses to pings, settings and the like that may wait for a peer that does not read them."""
_PING_BYTES: Final = 8
_NO_TABLE: Final = b"\x20"
"""The instruction that sets the size of HPACK's dynamic table to 0 (RFC 7541, section 6.3)."""

_BOTH_HEADS: Final = frames.HEAD_BYTES + messages.HEAD_BYTES
_MAX_LONG_STREAMS: Final = 10_000
"""The most streams of a connection that may stay open for long. Some clients have one for each watch."""
_OWN_SETTINGS: Final = (
    (frames.MAX_FRAME_SIZE, MAX_FRAME_BYTES),
    (frames.MAX_HEADER_LIST_SIZE, messages.MAX_HEADER_BYTES),
)
"""The first settings that this server sends. They must not change: released clients assume that a server
with other values is a proxy."""
_GRPCIO_SETTING: Final = 0xFE03, 1
"""GRPC_ALLOW_TRUE_BINARY_METADATA. A node on grpcio is recognized by having it among its first settings."""


class Http2Stream:
    """One stream, with the messages that can't be sent yet."""

    __slots__ = (
        "has_ended",
        "head",
        "id",
        "is_ending",
        "is_mid_message",
        "pending_window_update",
        "send_window",
        "waiting",
        "window",
    )

    def __init__(self, id: int, head: bytes = b"") -> None:
        self.id = id
        self.head = head
        """The header block to send before the first message; empty once it is sent."""
        self.is_ending = False
        """This side has ended the stream, though its last data may not be sent yet."""
        self.is_mid_message = False
        """This side has sent only a part of a message."""
        self.has_ended = False
        """The peer has ended the stream."""
        self.send_window = 0
        """Bytes that this side may send now. Below 0 if the peer has reduced its window."""
        self.window = 0
        """Bytes that the peer may send now."""
        self.pending_window_update = 0
        """Bytes that have been consumed, and for which no window update has been sent yet."""
        self.waiting: deque[_Piece] | None = None


class _Piece:
    """A message that can't be sent whole yet, and the trailers behind it."""

    __slots__ = ("end", "is_partial", "rest", "sent")

    def __init__(
        self, data: bytes | memoryview, end: bytes | None, sent: Sent | None, is_partial: bool = False
    ) -> None:
        self.is_partial = is_partial
        self.rest = memoryview(data)
        self.end = end
        self.sent = sent


type Event = tuple[int, Any, Any, bool]
"""An event, as (kind, stream, value, whether the peer has ended the stream):

    HEADERS     stream, decoded headers, is_end             a new call, or the headers or trailers of a response
    DATA        stream, bytes, is_end
    RST_STREAM  stream, error code, True                    the peer has reset the stream, or violated the protocol
    GOAWAY      None, (last stream, error code, text), False
    ERROR       None, a ProtocolError, True                 the connection has to be closed
"""
ERROR: Final = -1


class Http2[S: Http2Stream]:
    def __init__(
        self,
        out: Outgoing,
        decode: Callable[[bytes], Any],
        new_stream: Callable[[int], S] | None,
        stream_window: int,
        connection_window: int,
        max_streams: int = 0,
    ) -> None:
        """`decode` decodes header blocks. `new_stream` creates the streams that the peer begins; it is None if the peer
        is a server, which may begin none. `stream_window` limits the bytes of a stream that the peer may send before
        they are consumed, `connection_window` the bytes in flight on all streams together. `max_streams` limits the
        open streams that the peer has begun. `keep_open` raises this limit while many of them stay open for long."""
        self.out = out
        self.streams: dict[int, S] = {}
        """The open streams, by id."""
        self.last_id = 0
        """The highest id of a stream that the peer has begun."""
        self.is_leaving = False
        """The peer may begin no more streams."""
        self._decode = decode
        self._new_stream = new_stream
        self._stream_window = stream_window
        self._connection_window = connection_window
        self._max_streams = self._max_short = max_streams
        self._long: set[int] = set()
        """The ids of the open streams for which `keep_open` was called."""
        self._parts: list[bytes] = []
        """The beginning of an incomplete frame."""
        self._missing = 0
        """The number of bytes to wait for before the frame is parsed again."""
        self._headers: tuple[int, int, bytearray] | None = None
        """Stream id, flags and the beginning of a header block that continues in further frames."""
        self._has_settings = False
        self.is_foreign = False
        """The peer's first settings are not those of a node, on either transport."""
        self.hides_progress = False
        """The peer is not this transport, so its window updates do not show that a long message is arriving."""
        self.delivered = 0
        """The bytes of data that the peer's window updates for the connection have shown to have arrived."""
        self._has_first_update = False
        self.granted = 0
        """The sum of the peer's window updates for open streams."""
        self._pending_window_update = 0
        self.send_window = frames.DEFAULT_WINDOW
        """Bytes that this side may send now on all streams together."""
        self._initial_send_window = frames.DEFAULT_WINDOW
        self._send_window_delta = 0
        """What `receive` still has to add to the `send_window` of each stream, because the peer has changed
        INITIAL_WINDOW_SIZE."""
        self._is_widened = False
        """The peer has enlarged the connection's window, or changed the windows of all streams. `receive` then sends
        the waiting messages, but only once, at its end: each pass over the streams takes time, and the peer could cause
        many passes with a few bytes."""
        self._max_frame = frames.DEFAULT_FRAME
        self._table_update = b""
        """Bytes to send at the start of the next header block."""
        self._has_shrunk = False
        self._waiting: dict[int, S] = {}
        """Streams with messages that can't be sent yet."""
        self._acks: deque[int] = deque()
        """For each acknowledgement that waits: the value of `out.taken` at which all data before it is sent."""
        self.acknowledged = 0
        """The number of bytes of all responses to pings, settings and the like."""
        self.late_ping_ack = b""
        """The response to the last ping, while it is delayed."""
        self._written_at_ping = 0
        out.refill = self._advance_all

    # ---- what goes out -----------------------------------------------------------------------------------------------

    def greet(self, preface: bytes = b"") -> None:
        """Send the settings with which each side has to begin."""
        settings = [
            (frames.INITIAL_WINDOW_SIZE, self._stream_window),
            (frames.MAX_FRAME_SIZE, MAX_FRAME_BYTES),
        ]
        if self._new_stream is None:
            settings.append((frames.ENABLE_PUSH, 0))
        else:
            settings.append(self._stream_limit())
            settings.append((frames.MAX_HEADER_LIST_SIZE, messages.MAX_HEADER_BYTES))
        widen = frames.window_update(0, self._connection_window - frames.DEFAULT_WINDOW)
        self.out.write(preface + frames.settings(*settings) + widen)

    def _stream_limit(self) -> tuple[int, int]:
        """Return the setting that tells the client how many streams it may have. This is a little less than
        `_max_streams`: when a stream has ended, the client may begin another one before this side has closed the
        first."""
        return frames.MAX_CONCURRENT_STREAMS, self._max_streams - self._max_short // 10

    def keep_open(self, stream: S) -> bool:
        """Expect that the client's stream stays open for long. If such streams leave less than half of the original
        limit for other calls, raise the limit. Otherwise the client might be unable to send these calls, for example
        the Unlock for which its calls of Lock wait. Returns False if there are too many long streams."""
        if stream.id not in self.streams:
            return True  # it has ended already
        if len(self._long) >= _MAX_LONG_STREAMS:
            return False
        self._long.add(stream.id)
        if 2 * (self._max_streams - len(self._long)) < self._max_short:
            self._max_streams += (self._max_short + 1) // 2
            self.out.write(frames.settings(self._stream_limit()))
        return True

    def begin(self, stream: S) -> None:
        """Open a stream to the server by sending its `head`."""
        stream.send_window = self._initial_send_window
        stream.window = self._stream_window
        self.streams[stream.id] = stream
        self.out.write(self._header_frame(stream.id, 0, stream.head))
        stream.head = b""

    def send(self, stream: S, data: bytes, end: bytes | None = None, sent: Sent | None = None) -> None:
        """Send a message, after those that already wait in the stream. `end` is a block of trailers, and makes it the
        last message. `sent` is called when the message counts as sent (see `Outgoing.write`), but never if the stream
        ends while the message still waits in it."""
        if stream.is_ending:
            return
        stream.is_ending = end is not None
        size = len(data) + messages.HEAD_BYTES
        head = b""
        if stream.head:
            head, stream.head = self._header_frame(stream.id, 0, stream.head), b""
        if stream.waiting or size > stream.send_window or size > self.send_window or size > self._max_frame:
            self.acknowledge_late_ping()  # the client's ping now has something to measure: see `_acknowledge_ping`
            if head:
                self.out.write(head)
            first = self._max_frame - messages.HEAD_BYTES  # only the first frame is copied to put the head before it
            if len(data) > first:
                self._wait(stream, _Piece(messages.head(len(data)) + data[:first], None, None, is_partial=True))
                self._wait(stream, _Piece(memoryview(data)[first:], end, sent))
            else:
                self._wait(stream, _Piece(messages.head(len(data)) + data, end, sent))
            self._advance(stream)
            return
        self.send_window -= size
        stream.send_window -= size
        tail = b"" if end is None else self._end_frames(stream, end)
        message_head = frames.pack_message_head(size << 8 | frames.DATA, 0, stream.id, 0, len(data))
        self.out.write(b"".join((head, message_head, data, tail)), sent)

    def frame_message(self, stream: S, data: bytes) -> bytes | None:
        """Like `send`, for a stream that this side has opened with `begin`, but return the frame for the caller to
        send. Returns None, and has done nothing, if the message has to wait or needs several frames."""
        size = len(data) + messages.HEAD_BYTES
        if stream.waiting or size > stream.send_window or size > self.send_window or size > self._max_frame:
            return None
        if stream.is_ending or self.out.parts:
            return None
        self.send_window -= size
        stream.send_window -= size
        return frames.pack_message_head(size << 8, 0, stream.id, 0, len(data)) + data

    def send_plain(
        self, stream: S, head: bytes, data: bytes, is_last: bool, sent: Sent | None, is_partial: bool
    ) -> None:
        """Like `send`, for a response that is not gRPC: send the header block `head` unless it is empty, and then a
        piece of the body as it is. `is_partial` says that the piece may end in the middle of a message."""
        if stream.is_ending:
            return
        stream.is_ending = is_last
        if head and stream.head:  # another thread may have begun the response since the caller read `head`
            stream.head = b""
            self.out.write(self._header_frame(stream.id, 0, head))
        self._wait(stream, _Piece(data, b"" if is_last else None, sent, is_partial))
        self._advance(stream)

    def send_interim(self, stream: S, head: bytes) -> None:
        """Send a header block that precedes the response."""
        if not stream.is_ending:
            self.out.write(self._header_frame(stream.id, 0, head))

    def end(self, stream: S, end: bytes, sent: Sent) -> None:
        """End the stream without another message, after those that wait in it."""
        if stream.is_ending:
            return
        stream.is_ending = True
        if stream.waiting:
            self._wait(stream, _Piece(b"", end, sent))
        else:
            # If the headers are not sent yet, they and the trailers are one block ("Trailers-Only" in gRPC).
            self.out.write(self._end_frames(stream, stream.head + end), sent)

    def reset(self, stream: S, code: int) -> None:
        """Cancel the stream."""
        self.out.write(frames.reset(stream.id, code))
        self.close(stream)

    def close(self, stream: S) -> None:
        """Remove the stream and its waiting messages."""
        self.drop(stream)
        self.streams.pop(stream.id, None)
        if self._long:
            self._long.discard(stream.id)

    def disconnect(self) -> None:
        """Drop the functions that refer to the connection, which has ended, so that reference counting frees it."""
        self._new_stream = None
        self.out.close()

    def drop(self, stream: S) -> None:
        """Send nothing more on the stream, not even its waiting messages."""
        stream.is_ending = True
        stream.waiting = None
        self._waiting.pop(stream.id, None)

    def consumed(self, stream: S, size: int) -> None:
        """This many bytes of the stream have been consumed, so the peer may send as many more."""
        stream.pending_window_update += size
        if (
            stream.pending_window_update >= self._stream_window // 2
            and not stream.has_ended
            and stream.id in self.streams
        ):
            stream.window += stream.pending_window_update
            self.out.write(frames.window_update(stream.id, stream.pending_window_update))
            stream.pending_window_update = 0

    def widen(self, stream: S, increment: int) -> None:
        """Let the peer have this many more bytes of the stream in flight."""
        stream.window += increment
        self.out.write(frames.window_update(stream.id, increment))

    def lend(self, stream: S, size: int) -> None:
        """Let the peer send this many more bytes once: the window is not extended again when they are consumed."""
        stream.pending_window_update -= size
        self.widen(stream, size)

    def update_window(self) -> None:
        """Send a window update for all bytes that have arrived on the connection, without waiting for the window to run
        low."""
        if self._pending_window_update:
            self._acknowledge(frames.window_update(0, self._pending_window_update))
            self._pending_window_update = 0

    def _header_frame(self, id: int, flags: int, block: bytes) -> bytes:
        if self._table_update:
            block, self._table_update = self._table_update + block, b""
        return frame(frames.HEADERS, END_HEADERS | flags, id, block)

    def _end_frames(self, stream: S, block: bytes) -> bytes:
        """End the stream with these trailers, or without any if `block` is empty."""
        end = self._header_frame(stream.id, END_STREAM, block) if block else frame(frames.DATA, END_STREAM, stream.id)
        # The reset tells the client that it need not send the rest of its request (section 8.1).
        is_early_response = not stream.has_ended and self._new_stream is not None
        return end + frames.reset(stream.id, frames.NO_ERROR) if is_early_response else end

    def _wait(self, stream: S, piece: _Piece) -> None:
        if stream.waiting is None:
            stream.waiting = deque()
        stream.waiting.append(piece)
        self._waiting[stream.id] = stream

    def _advance(self, stream: S) -> None:
        """Send the waiting messages of a stream as far as the windows allow."""
        waiting = stream.waiting
        while waiting:
            piece = waiting[0]
            while piece.rest:
                size = min(len(piece.rest), self._max_frame, self.send_window, stream.send_window)
                # Create no frames while the socket is blocked. Otherwise a client that does not read could extend the
                # window byte by byte, and each frame of one byte would take 50 bytes of memory.
                if size <= 0 or self.out.is_blocked:
                    return
                self.send_window -= size
                stream.send_window -= size
                self.out.write_data(stream.id, piece.rest[:size])
                piece.rest = piece.rest[size:]
                stream.is_mid_message = piece.is_partial or len(piece.rest) > 0
            waiting.popleft()
            self.out.write(b"" if piece.end is None else self._end_frames(stream, piece.end), piece.sent)
        self._waiting.pop(stream.id, None)

    def _acknowledge(self, data: bytes) -> None:
        out = self.out
        acks = self._acks
        while acks and acks[0] <= out.taken:
            acks.popleft()
        if out.is_blocked:
            acks.append(out.written)
            if len(acks) > _MAX_ACKS:
                raise ProtocolError(
                    "too many pings and settings, whose responses are not read", frames.ENHANCE_YOUR_CALM
                )
        out.write(data)
        self.acknowledged += len(data)

    # ---- what comes in -----------------------------------------------------------------------------------------------

    def receive(self, data: bytes) -> list[Event]:
        """Process the next bytes of the connection. Returns the events."""
        events: list[Event] = []
        position = 0
        try:
            while self._parts and len(data) - position >= self._missing:
                # Join only the incomplete frame. The rest of the data need not be copied.
                start, position = position, position + self._missing
                joined, self._parts = b"".join([*self._parts, memoryview(data)[start:position]]), []
                self._take_frames(events, joined, 0)
            if not self._parts:
                self._take_frames(events, data, position)
            else:
                self._parts.append(data[position:])
                self._missing -= len(data) - position
                if len(self._parts) > _MAX_PARTS:
                    self._parts = [b"".join(self._parts)]
            if self._is_widened:
                self._is_widened = False
                self._adjust_send_windows()
                self._advance_all()
        except ProtocolError as error:
            # A copy: the original's traceback refers to `events`, which would be a reference cycle.
            events.append((ERROR, None, ProtocolError(str(error), error.code), True))
        return events

    @property
    def is_mid_frame(self) -> bool:
        return bool(self._parts)

    def receive_message(self, stream: S, data: bytes) -> bytes | None:
        """Like `receive`, if `data` is exactly one frame with one message of this open stream: return the message.
        Otherwise, or if a window needs attention, return None and leave the data to `receive`."""
        size = len(data) - frames.HEAD_BYTES
        length = len(data) - _BOTH_HEADS
        if length < 0 or self._parts or self._headers is not None or size > stream.window:
            return None
        if not data.startswith(frames.pack_message_head(size << 8, 0, stream.id, 0, length)):
            return None
        if (pending := self._pending_window_update + size) >= self._connection_window // 2:
            return None
        self._pending_window_update = pending
        stream.window -= size
        return data[_BOTH_HEADS:]

    def _take_frames(self, events: list[Event], data: bytes, position: int) -> None:
        end = len(data)
        while end - position >= frames.HEAD_BYTES:
            size, kind, flags, id = frames.head_at(data, position)
            start = position + frames.HEAD_BYTES
            if start + size > end:
                break
            position = start + size
            is_usual = self._headers is None and self._has_settings
            if kind == frames.DATA and is_usual:
                self._take_data(events, id, flags, data[start:position])
            elif kind == frames.HEADERS and is_usual and flags & ~END_STREAM == END_HEADERS:
                self._take_headers(events, id, flags, data[start:position])
            else:
                self._take(events, kind, flags, id, data[start:position])
        if position < end:
            self._keep(data[position:])

    def _keep(self, rest: bytes) -> None:
        """Keep the beginning of a frame until the rest arrives."""
        size = frames.head_at(rest, 0)[0] if len(rest) >= frames.HEAD_BYTES else 0
        if size > MAX_FRAME_BYTES:
            raise ProtocolError("the frame is too large", frames.FRAME_SIZE_ERROR)
        self._parts = [rest]
        self._missing = frames.HEAD_BYTES + size - len(rest)

    def _take_data(self, events: list[Event], id: int, flags: int, payload: bytes) -> None:
        size = len(payload)
        self._pending_window_update += size
        if self._pending_window_update >= self._connection_window // 2:
            if self._pending_window_update > self._connection_window:
                raise ProtocolError("more data than the connection's window allows", frames.FLOW_CONTROL_ERROR)
            self.update_window()
        stream = self.streams.get(id)
        if stream is None:
            self._check_begun(id, "DATA")
            return  # the stream has ended
        if flags & frames.PADDED:
            payload = frames.unpadded(frames.PADDED, payload)
            stream.pending_window_update += size - len(payload)
        stream.window -= size
        if stream.has_ended:
            self._fail(events, stream, frames.STREAM_CLOSED)
        elif stream.window < 0:
            self._fail(events, stream, frames.FLOW_CONTROL_ERROR)
        else:
            stream.has_ended = bool(flags & END_STREAM)
            events.append((frames.DATA, stream, payload, stream.has_ended))

    def _take(self, events: list[Event], kind: int, flags: int, id: int, payload: bytes) -> None:
        if (kind == frames.CONTINUATION) != (self._headers is not None):
            raise ProtocolError("a CONTINUATION frame is missing, or has no HEADERS frame before it")
        if not self._has_settings and kind != frames.SETTINGS:
            raise ProtocolError("the first frame is not SETTINGS")
        if kind == frames.HEADERS:
            self._add_headers(events, id, flags, bytearray(frames.unpadded(flags, payload)))
        elif kind == frames.CONTINUATION:
            assert self._headers is not None
            begun_on, begun_with, block = self._headers
            if id != begun_on:
                raise ProtocolError("a CONTINUATION frame on another stream")
            self._headers = None
            block += payload
            self._add_headers(events, id, flags | begun_with, block)
        elif kind == frames.WINDOW_UPDATE:
            self._widen(events, id, frames.number_in(payload) & frames.LARGEST_WINDOW)
        elif kind == frames.RST_STREAM:
            self._take_reset(events, id, frames.number_in(payload))
        elif kind == frames.PUSH_PROMISE:
            raise ProtocolError("PUSH_PROMISE is not allowed")
        elif kind in (frames.SETTINGS, frames.PING, frames.GOAWAY):
            if id:
                raise ProtocolError("a SETTINGS, PING or GOAWAY frame on a stream")
            self._take_control(events, kind, flags, payload)
        # PRIORITY and unknown frames are ignored.

    def _take_control(self, events: list[Event], kind: int, flags: int, payload: bytes) -> None:
        if kind == frames.PING:
            if len(payload) != _PING_BYTES:
                raise ProtocolError("the PING frame has a wrong length", frames.FRAME_SIZE_ERROR)
            if not flags & frames.ACK:
                self._acknowledge_ping(payload)
        elif kind == frames.GOAWAY:
            if len(payload) < 8:
                raise ProtocolError("the GOAWAY frame is too short", frames.FRAME_SIZE_ERROR)
            last = frames.number_in(payload[:4]) & frames.LARGEST_WINDOW
            code = frames.number_in(payload[4:8])
            events.append((frames.GOAWAY, None, (last, code, payload[8:].decode(errors="replace")), False))
        elif not flags & frames.ACK:
            settings = frames.settings_in(payload)
            if not self._has_settings:
                self.hides_progress = not set(settings).issuperset(_OWN_SETTINGS)
                self.is_foreign = self.hides_progress and _GRPCIO_SETTING not in settings
            self._has_settings = True
            self._set(settings)
        elif payload:
            raise ProtocolError("the acknowledgement of SETTINGS is not empty", frames.FRAME_SIZE_ERROR)

    def _acknowledge_ping(self, payload: bytes) -> None:
        """Respond to a ping. But if gRPC's client for Go measures the connection although it has got only few bytes
        since its last ping, delay the response until `acknowledge_late_ping`. Once this client has the response, it
        sends the next ping as soon as it receives data. So without the delay, each short call would cause a ping and
        its response."""
        reply = frame(frames.PING, frames.ACK, 0, payload)
        written, self._written_at_ping = self.out.written - self._written_at_ping, self.out.written
        has_much = written >= _FEW_BYTES or bool(self._waiting) or self.out.is_blocked
        if payload == _MEASURING_PING and self._new_stream is not None and not has_much and not self.late_ping_ack:
            self.late_ping_ack = reply
        else:
            self.acknowledge_late_ping()
            self._acknowledge(reply)

    def acknowledge_late_ping(self) -> None:
        """Send the response that is delayed, if there is one. The server calls this every 0.1 s."""
        if self.late_ping_ack:
            self.out.write(self.late_ping_ack)
            self.acknowledged += len(self.late_ping_ack)
            self.late_ping_ack = b""

    def _add_headers(self, events: list[Event], id: int, flags: int, block: bytearray) -> None:
        if len(block) > MAX_BLOCK_BYTES:
            raise ProtocolError("too many headers", frames.ENHANCE_YOUR_CALM)
        if not flags & END_HEADERS:
            self._headers = id, flags, block
        else:
            self._take_headers(events, id, flags, bytes(block))

    def _take_headers(self, events: list[Event], id: int, flags: int, block: bytes) -> None:
        # Decode the block even if its stream has ended, since later blocks may refer to its fields.
        fields = self._decode(block)
        is_end = bool(flags & END_STREAM)
        stream = self.streams.get(id)
        if self._new_stream is None:
            if stream is not None:
                stream.has_ended = is_end
                events.append((frames.HEADERS, stream, fields, is_end))
        elif stream is None:
            self._begin(events, id, fields, is_end, self._new_stream)
        elif stream.has_ended or not is_end:
            self._fail(events, stream, frames.STREAM_CLOSED if stream.has_ended else frames.PROTOCOL_ERROR)
        else:
            stream.has_ended = True  # trailers, which a gRPC client does not use
            events.append((frames.DATA, stream, b"", True))

    def _begin(self, events: list[Event], id: int, fields: Any, is_end: bool, new_stream: Callable[[int], S]) -> None:
        if not id % 2:
            raise ProtocolError("a client's stream must have an odd id")
        if id <= self.last_id:
            if not is_end:
                raise ProtocolError("the id of a new stream is not higher than the last one")
            return  # trailers of a call that has ended
        self.last_id = id
        excess = self._max_streams - len(self._long) - self._max_short
        if 2 * excess > self._max_short:  # many long streams have ended since `keep_open` raised the limit
            self._max_streams -= excess
            self._acknowledge(frames.settings(self._stream_limit()))
        if self.is_leaving or len(self.streams) >= self._max_streams:
            self._acknowledge(frames.reset(id, frames.REFUSED_STREAM))
            return
        stream = self.streams[id] = new_stream(id)
        # Subtract the latest change of the window, because `_adjust_send_windows` will add it to all streams. If that
        # function ran here instead, the peer could cause many passes over the streams with a few bytes.
        stream.send_window = self._initial_send_window - self._send_window_delta
        stream.window = self._stream_window
        stream.has_ended = is_end
        events.append((frames.HEADERS, stream, fields, is_end))

    def _take_reset(self, events: list[Event], id: int, code: int) -> None:
        stream = self.streams.get(id)
        if stream is None:
            self._check_begun(id, "RST_STREAM")
            return
        self._end_early(events, stream, code)

    def _check_begun(self, id: int, what: str) -> None:
        if not id or (id > self.last_id and self._new_stream is not None):
            raise ProtocolError(f"{what} on a stream that has not begun")

    def _fail(self, events: list[Event], stream: S, code: int) -> None:
        """Reset a stream on which the peer has violated the protocol. The other streams go on."""
        self._acknowledge(frames.reset(stream.id, code))
        self._end_early(events, stream, code)

    def _end_early(self, events: list[Event], stream: S, code: int) -> None:
        """End both directions of the stream, and report this. The stream stays in `streams` until `close`."""
        stream.has_ended = True
        self.drop(stream)
        events.append((frames.RST_STREAM, stream, code, True))

    # ---- windows and settings ----------------------------------------------------------------------------------------

    def _widen(self, events: list[Event], id: int, increment: int) -> None:
        if id:
            stream = self.streams.get(id)
            if stream is None:
                self._check_begun(id, "WINDOW_UPDATE")
            elif not increment:
                self._fail(events, stream, frames.PROTOCOL_ERROR)
            elif stream.send_window + self._send_window_delta + increment > frames.LARGEST_WINDOW:
                self._fail(events, stream, frames.FLOW_CONTROL_ERROR)
            else:
                stream.send_window += increment
                self.granted += increment
                if not self._is_widened:  # else `receive` advances all streams at its end
                    self._advance(stream)
            return
        if not increment:
            raise ProtocolError("a WINDOW_UPDATE frame with the increment 0")
        self.send_window += increment
        if self._has_first_update and not self.hides_progress:  # the first one is part of the greeting
            self.delivered += increment
        self._has_first_update = True
        if self.send_window > frames.LARGEST_WINDOW:
            raise ProtocolError("the window is too large", frames.FLOW_CONTROL_ERROR)
        self._is_widened = True

    def _adjust_send_windows(self) -> None:
        change, self._send_window_delta = self._send_window_delta, 0
        if change:
            for stream in self.streams.values():
                stream.send_window += change
                if stream.send_window > frames.LARGEST_WINDOW:
                    raise ProtocolError("the window is too large", frames.FLOW_CONTROL_ERROR)

    def _advance_all(self) -> None:
        for id, stream in [*self._waiting.items()]:
            send_window = self.send_window
            self._advance(stream)
            if self.send_window < send_window and id in self._waiting:
                # Move the stream to the end, so that one large response can't use up the window.
                self._waiting[id] = self._waiting.pop(id)

    def _set(self, settings: list[tuple[int, int]]) -> None:
        # Acknowledge the settings before sending anything that relies on them (section 6.5.3).
        self._acknowledge(frame(frames.SETTINGS, frames.ACK, 0))
        if not self._has_shrunk and any(
            name == frames.HEADER_TABLE_SIZE and value < TABLE_BYTES for name, value in settings
        ):
            # Headers are sent without the dynamic table, but the peer expects an update to the smallest size that it
            # has set (RFC 7541, section 4.2). The size 0 stays valid whatever it sets later.
            self._has_shrunk = True
            self._table_update = _NO_TABLE
        # If a setting occurs several times, only its last value counts.
        for name, value in dict(settings).items():
            if name == frames.INITIAL_WINDOW_SIZE:
                if value > frames.LARGEST_WINDOW:
                    raise ProtocolError("the window is too large", frames.FLOW_CONTROL_ERROR)
                self._send_window_delta += value - self._initial_send_window
                self._initial_send_window = value
                self._is_widened = True
            elif name == frames.MAX_FRAME_SIZE:
                if not frames.DEFAULT_FRAME <= value <= frames.LARGEST_FRAME:
                    raise ProtocolError("the value of MAX_FRAME_SIZE is not allowed")
                self._max_frame = value
            elif name == frames.ENABLE_PUSH and value > 1:
                raise ProtocolError("the value of ENABLE_PUSH is neither 0 nor 1")
