"""Encodes and decodes HTTP/2 frames (RFC 9113, sections 4 and 6): a head of nine bytes, then the payload."""

import struct
from collections import deque
from collections.abc import Callable
from typing import Final

# The types of frames.
DATA: Final = 0
HEADERS: Final = 1
PRIORITY: Final = 2
RST_STREAM: Final = 3
SETTINGS: Final = 4
PUSH_PROMISE: Final = 5
PING: Final = 6
GOAWAY: Final = 7
WINDOW_UPDATE: Final = 8
CONTINUATION: Final = 9

END_STREAM: Final = 0x1
"""A flag of DATA and HEADERS: the sender has ended its side of the stream."""
ACK: Final = 0x1
"""A flag of SETTINGS and PING: the frame acknowledges another one."""
END_HEADERS: Final = 0x4
PADDED: Final = 0x8
HAS_PRIORITY: Final = 0x20

HEADER_TABLE_SIZE, ENABLE_PUSH, MAX_CONCURRENT_STREAMS = 1, 2, 3
INITIAL_WINDOW_SIZE, MAX_FRAME_SIZE, MAX_HEADER_LIST_SIZE = 4, 5, 6
"""The ids of settings."""

NO_ERROR, PROTOCOL_ERROR, INTERNAL_ERROR, FLOW_CONTROL_ERROR = 0, 1, 2, 3
STREAM_CLOSED, FRAME_SIZE_ERROR, REFUSED_STREAM, CANCEL, COMPRESSION_ERROR = 5, 6, 7, 8, 9
ENHANCE_YOUR_CALM, INADEQUATE_SECURITY = 11, 12
"""Error codes with which a stream or a connection ends."""

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
"""The first bytes of a client, before its settings."""

HEAD_BYTES: Final = 9
DEFAULT_WINDOW: Final = 65535
"""The initial flow-control window of a stream, and of a connection, in bytes."""
DEFAULT_FRAME: Final = 16384
"""The initial limit on the payload of a frame, in bytes."""
LARGEST_FRAME: Final = (1 << 24) - 1
LARGEST_WINDOW: Final = (1 << 31) - 1

_pack_head: Final = struct.Struct(">IBI").pack
"""Takes `payload_length << 8 | type`, the flags, and the stream."""
_NUMBER: Final = struct.Struct(">I")
_SETTING: Final = struct.Struct(">HI")
pack_message_head: Final = struct.Struct(">IBIBI").pack
"""Encodes the head of a DATA frame with one gRPC message, and the head of this message. Takes
`payload_length << 8 | DATA`, the flags, the stream, 0 (not compressed), and the length of the message."""


class ProtocolError(Exception):
    """The peer has violated the protocol, and the connection has to be closed."""

    def __init__(self, text: str, code: int = PROTOCOL_ERROR) -> None:
        super().__init__(text)
        self.code = code


def frame(kind: int, flags: int, stream: int, payload: bytes | memoryview = b"") -> bytes:
    return _pack_head(len(payload) << 8 | kind, flags, stream) + payload


def head_at(data: bytes, at: int) -> tuple[int, int, int, int]:
    """Decode the head of the frame at `data[at:]`: the length of the payload, the type, the flags and the stream."""
    size = data[at] << 16 | data[at + 1] << 8 | data[at + 2]
    stream = data[at + 5] << 24 | data[at + 6] << 16 | data[at + 7] << 8 | data[at + 8]
    return size, data[at + 3], data[at + 4], stream & LARGEST_WINDOW


def settings(*values: tuple[int, int]) -> bytes:
    return frame(SETTINGS, 0, 0, b"".join(_SETTING.pack(*value) for value in values))


def settings_in(payload: bytes) -> list[tuple[int, int]]:
    """Decode the payload of a SETTINGS frame into pairs of id and value. Raises ProtocolError."""
    if len(payload) % _SETTING.size:
        raise ProtocolError("the SETTINGS frame has a wrong length", FRAME_SIZE_ERROR)
    return list(_SETTING.iter_unpack(payload))


def window_update(stream: int, increment: int) -> bytes:
    """Encode a frame that extends the flow-control window by `increment` bytes."""
    return frame(WINDOW_UPDATE, 0, stream, _NUMBER.pack(increment))


def reset(stream: int, code: int) -> bytes:
    return frame(RST_STREAM, 0, stream, _NUMBER.pack(code))


def goaway(last_stream: int, code: int, text: str = "") -> bytes:
    """Encode a frame that tells the peer that streams after `last_stream` have not been and will not be processed."""
    return frame(GOAWAY, 0, 0, _NUMBER.pack(last_stream) + _NUMBER.pack(code) + text.encode())


def number_in(payload: bytes) -> int:
    """Decode a payload that consists of one number. Raises ProtocolError."""
    if len(payload) != _NUMBER.size:
        raise ProtocolError("the frame has a wrong length", FRAME_SIZE_ERROR)
    (number,) = _NUMBER.unpack(payload)
    return int(number)


def unpadded(flags: int, payload: bytes) -> bytes:
    """Remove padding and priority (which is deprecated) from the payload of DATA or HEADERS. Raises ProtocolError."""
    start, end = 0, len(payload)
    if flags & PADDED:
        start, end = 1, end - (payload[0] if payload else 0)
    if flags & HAS_PRIORITY:
        start += 5
    if start > end:
        raise ProtocolError("the padding is longer than the frame")
    return payload[start:end]


# ---- unsent data -----------------------------------------------------------------------------------------------------

type Sent = Callable[[], None]

EARLY_BYTES: Final = 1 << 16
"""If no more than this many bytes are unsent, new data counts as sent at once."""
_JOINED_BYTES: Final = 1 << 18
"""About the most bytes that are joined for one system call. This much stays in the processor's cache."""


class Outgoing:
    """A queue of bytes for a socket, with functions to call when the socket has accepted them."""

    __slots__ = ("_is_closed", "_waiting", "due", "is_blocked", "parts", "refill", "taken", "written")

    def __init__(self) -> None:
        self.parts: list[bytes | memoryview] = []
        """The data that waits to be sent."""
        self.written = 0
        """The number of bytes written to this queue since the beginning."""
        self.taken = 0
        """How many of them the socket has accepted."""
        self._waiting: deque[tuple[int, Sent]] = deque()
        """(the value of `taken` at which to call the function, the function)"""
        self.due: deque[Sent] = deque()
        """Functions to call now, without holding the connection's lock (`Channel.lock`)."""
        self.is_blocked = False
        """Whether the socket's buffer is full: it has not accepted all of the last data."""
        self.refill: Callable[[], None] | None = None
        """Called when the buffer has space again. Writes the messages that `Http2` held back meanwhile."""
        self._is_closed = False

    def write(self, data: bytes, sent: Sent | None = None) -> None:
        """Add data to the queue. `sent` is called when the socket has accepted the last byte or, if only a few bytes
        are waiting, even before the data is sent. The early call matters if `sent` ends an RPC: that RPC no longer
        counts towards the limit on calls by the time the client has the response and begins its next one."""
        self.parts.append(data)
        self.written += len(data)
        if sent is not None:
            if self.is_blocked or self.written - self.taken > EARLY_BYTES:
                self._wait(sent)
            else:
                self.due.append(sent)

    def write_data(self, stream: int, payload: memoryview) -> None:
        """Add a DATA frame. A large payload is copied only once, by `next`."""
        size = len(payload)
        head = _pack_head(size << 8 | DATA, 0, stream)
        if size < DEFAULT_FRAME:
            self.parts.append(head + payload)
        else:
            self.parts.append(head)
            self.parts.append(payload)
        self.written += HEAD_BYTES + size

    def next(self) -> bytes | memoryview:
        """Remove and return the next data to send; empty if there is none. This is all data, unless the first piece is
        large or there is very much."""
        parts = self.parts
        if not parts:
            return b""
        if len(parts) == 1 or len(parts[0]) > EARLY_BYTES:
            return parts.pop(0)
        if self.written - self.taken > _JOINED_BYTES:
            count = size = 0
            while count < len(parts) and size < _JOINED_BYTES:
                size += len(parts[count])
                count += 1
            self.parts = parts[count:]
            return b"".join(parts[:count])
        self.parts = []
        return b"".join(parts)

    def sent(self, data: bytes | memoryview, size: int) -> None:
        """Record that the socket has accepted `size` bytes of `data`, which `next` returned."""
        self.taken += size
        if size < len(data):
            self.is_blocked = True
            self.parts.insert(0, memoryview(data)[size:])
        while self._waiting and self._waiting[0][0] <= self.taken:
            self.due.append(self._waiting.popleft()[1])

    def unblock(self) -> None:
        """Let data be sent, since the socket's buffer has space again."""
        self.is_blocked = False
        if (refill := self.refill) is not None:
            refill()

    def after(self, sent: Sent) -> None:
        """Call `sent` once the socket has accepted all data written so far."""
        if self.taken < self.written:
            self._wait(sent)
        else:
            self.due.append(sent)

    def _wait(self, sent: Sent) -> None:
        if not self._is_closed:
            self._waiting.append((self.written, sent))

    def close(self) -> None:
        """Drop the functions that wait for the socket, now and from now on. They will never be due, and would keep the
        connection in a reference cycle."""
        self._is_closed = True
        self._waiting.clear()
        self.refill = None
