"""Decodes gRPC messages from the payloads of HTTP/2 DATA frames. Each message has a head: one byte that says whether it
is compressed, and four bytes with its length. A message may begin and end anywhere in a frame."""

from __future__ import annotations

import zlib
from typing import Final

HEAD_BYTES: Final = 5
MAX_HEADER_BYTES: Final = 16384
"""The limit on the headers of a call, counted as for HTTP/2's setting MAX_HEADER_LIST_SIZE."""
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

    __slots__ = ("_encoding", "_max_bytes", "_rest", "_wanted")

    def __init__(self, max_bytes: int, encoding: str = "") -> None:
        """`max_bytes` is the limit on a message, both before and after it is decompressed."""
        self._max_bytes = max_bytes
        self._encoding = encoding
        self._rest = bytearray()
        """The incomplete data. It is one object, since a list of tiny parts would need many times as much memory."""
        self._wanted = HEAD_BYTES
        """The number of bytes needed for the next step: the head, or the whole message with its head."""

    @property
    def size(self) -> int:
        """The number of bytes that have arrived of an incomplete message."""
        return len(self._rest)

    def add(self, data: bytes) -> list[bytes]:
        """Add data. Returns the messages that are complete now. Raises TooLarge and Damaged."""
        rest = self._rest
        rest += data
        messages, position = [], 0
        while len(rest) - position >= self._wanted:
            start = position + HEAD_BYTES
            if self._wanted == HEAD_BYTES:
                size = int.from_bytes(rest[position + 1 : start], "big")
                if size > self._max_bytes:
                    raise TooLarge(f"message larger than max ({size} vs. {self._max_bytes})")
                self._wanted += size
            if len(rest) - position >= self._wanted:
                with memoryview(rest) as view:
                    message = bytes(view[start : position + self._wanted])
                if rest[position]:
                    message = decompress(message, self._encoding, self._max_bytes)
                messages.append(message)
                position += self._wanted
                self._wanted = HEAD_BYTES
        del rest[:position]
        return messages
