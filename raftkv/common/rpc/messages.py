"""Decodes gRPC messages from the payloads of HTTP/2 DATA frames. Each message has a head: one byte that says whether it
is compressed, and four bytes with its length. A message may begin and end anywhere in a frame."""

import zlib
from typing import Final

HEAD_BYTES: Final = 5
MAX_HEADER_BYTES: Final = 16384
"""The limit on the headers of a call, counted as for HTTP/2's setting MAX_HEADER_LIST_SIZE."""
_LARGE_PIECE_BYTES: Final = 8192
ENCODINGS: Final = {"gzip": 16 + zlib.MAX_WBITS, "deflate": zlib.MAX_WBITS}
"""Supported compression of received messages -> zlib's `wbits` for it."""


class TooLarge(Exception):
    """A message exceeds the limit."""


class Damaged(Exception):
    """A message can't be decompressed, or is compressed although the call names no compression."""


def head(size: int) -> bytes:
    return b"\0" + size.to_bytes(4, "big")


def is_one_message(data: bytes, max_bytes: int) -> bool:
    """Whether `data` is exactly one uncompressed message of at most `max_bytes`, with its head. This is the usual case,
    which needs no `Assembly`."""
    size = len(data) - HEAD_BYTES
    return 0 <= size <= max_bytes and not data[0] and data[1] << 24 | data[2] << 16 | data[3] << 8 | data[4] == size


def decompress(data: bytes, encoding: str, max_bytes: int) -> bytes:
    """Decompress a message. Raises TooLarge and Damaged."""
    if encoding not in ENCODINGS:
        raise Damaged("a compressed message on a call that names no compression")
    decompressor = zlib.decompressobj(ENCODINGS[encoding])
    try:
        message = decompressor.decompress(data, max_bytes + 1)
    except zlib.error as error:
        raise Damaged(f"a message that can't be decompressed: {error}") from None
    if len(message) > max_bytes:
        raise TooLarge(f"message larger than max ({max_bytes}) when decompressed")
    if not decompressor.eof:
        raise Damaged("a compressed message that ends early")
    if decompressor.unused_data:
        raise Damaged("a compressed message with more data behind its end")
    return message


class Assembly:
    """Reassembles the messages of one stream from the payloads of its frames."""

    __slots__ = ("_encoding", "_head", "_max_bytes", "_missing", "_pieces", "size")

    def __init__(self, max_bytes: int, encoding: str = "") -> None:
        """`max_bytes` is the limit on a message, both before and after it is decompressed."""
        self._max_bytes = max_bytes
        self._encoding = encoding
        self.size = 0
        """The number of bytes that have arrived of an incomplete message."""
        self._head = b""
        self._pieces: list[memoryview | bytearray] = []
        self._missing = 0
        """The bytes of the message that have yet to arrive, once its head is complete."""

    @property
    def missing(self) -> int:
        """The bytes of the incomplete message that have yet to arrive; 0 if its length is not known yet."""
        return self._missing if len(self._head) == HEAD_BYTES else 0

    def add(self, data: bytes) -> list[bytes]:
        """Add data. Returns the messages that are complete now. Raises TooLarge and Damaged."""
        messages = []
        rest = memoryview(data)
        while rest:
            if wanted := HEAD_BYTES - len(self._head):
                self._add_to_head(rest[:wanted])
                rest = rest[wanted:]
            if len(self._head) < HEAD_BYTES:
                break
            if len(rest) < self._missing:
                self._keep(rest)
                break
            message, rest = b"".join([*self._pieces, rest[: self._missing]]), rest[self._missing :]
            messages.append(decompress(message, self._encoding, self._max_bytes) if self._head[0] else message)
            self._head = b""
            self._pieces = []
            self.size = 0
        return messages

    def _add_to_head(self, piece: memoryview) -> None:
        self._head += piece
        self.size = len(self._head)
        if self.size == HEAD_BYTES:
            self._missing = int.from_bytes(self._head[1:], "big")
            if self._missing > self._max_bytes:
                raise TooLarge(f"message larger than max ({self._missing} vs. {self._max_bytes})")

    def _keep(self, piece: memoryview) -> None:
        """Store a piece of an incomplete message. A large piece is not copied until the message is complete. Small ones
        are, since an object for each would need many times their memory."""
        self.size += len(piece)
        self._missing -= len(piece)
        if len(piece) >= _LARGE_PIECE_BYTES:
            self._pieces.append(piece)
        elif self._pieces and isinstance(last := self._pieces[-1], bytearray):
            last += piece
        else:
            self._pieces.append(bytearray(piece))
