"""Decodes header blocks (HPACK, RFC 7541).

The package `hpack` does the same, but is slow: decoding a single field that changes with each call doubles the time of
the call. There is no encoder here: headers.py encodes the few headers that raftkv sends.
"""

from functools import lru_cache
from typing import Any, Final

from raftkv.common.rpc.frames import COMPRESSION_ERROR, ProtocolError

type Field = tuple[bytes, bytes]

TABLE_BYTES: Final = 4096
"""The default limit on the size of the dynamic table."""
ENTRY_BYTES: Final = 32
"""The size of an entry without its name and value (section 4.1)."""
_USUAL_BYTES: Final = 2000
"""Longer strings are not cached, because a client could fill the memory with them."""
_LARGEST_SHIFT: Final = 28
"""Limits an integer to five bytes after the first one. No valid length or index needs more."""


class Decoder:
    """Decodes the header blocks of one connection, in the order in which they arrive."""

    __slots__ = ("_dynamic", "_max_size", "_size")

    def __init__(self) -> None:
        self._dynamic: list[Field] = []
        """The latest field is the last."""
        self._size = 0
        self._max_size = TABLE_BYTES

    def decode(self, block: bytes) -> list[Field]:
        """Return the names and values. Raises ProtocolError; after that, no further block can be decoded."""
        try:
            return self._decode(block)
        except IndexError:
            raise _malformed("the block ends early, or refers to a field that does not exist") from None

    def _decode(self, block: bytes) -> list[Field]:
        fields: list[Field] = []
        dynamic = self._dynamic
        position = 0
        end = len(block)
        while position < end:
            first = block[position]
            if 0x80 < first < 0x80 + _STATICS:
                fields.append(_STATIC[first - 0x80])
                position += 1
            elif 0x80 < first < 0xFF:
                fields.append(dynamic[0x80 + _STATICS - 1 - first])
                position += 1
            elif first >= 0x80:
                index, position = _integer(block, position, 0x7F)
                fields.append(self._entry(index))
            elif first & 0xE0 == 0x20:
                if fields:
                    raise _malformed("the table's size may change only before the first field")
                size, position = _integer(block, position, 0x1F)
                if size > TABLE_BYTES:
                    raise _malformed("the table would be larger than allowed")
                self._max_size = size
                self._shrink()
            else:
                is_kept = first >= 0x40
                index, position = _integer(block, position, 0x3F if is_kept else 0x0F)
                if index:
                    name = self._entry(index)[0]
                else:
                    name, position = _string(block, position)
                value, position = _string(block, position)
                fields.append((name, value))
                if is_kept:
                    self._dynamic.append((name, value))
                    self._size += len(name) + len(value) + ENTRY_BYTES
                    if self._size > self._max_size:
                        self._shrink()
        return fields

    def _entry(self, index: int) -> Field:
        if index < _STATICS:
            if not index:
                raise _malformed("there is no field 0")
            return _STATIC[index]
        return self._dynamic[_STATICS - 1 - index]

    def _shrink(self) -> None:
        """Remove the oldest fields until the rest fits."""
        count = 0
        while self._size > self._max_size:
            name, value = self._dynamic[count]
            self._size -= len(name) + len(value) + ENTRY_BYTES
            count += 1
        del self._dynamic[:count]


def _malformed(why: str) -> ProtocolError:
    return ProtocolError(f"headers that can't be decoded: {why}", COMPRESSION_ERROR)


def _integer(data: bytes, position: int, mask: int) -> tuple[int, int]:
    """Decode an integer (section 5.1). Returns it and the position after it. `mask` has the bits of the first byte that
    belong to it."""
    number = data[position] & mask
    position += 1
    if number < mask:
        return number, position
    shift = 0
    while True:
        byte = data[position]
        position += 1
        number += (byte & 0x7F) << shift
        if byte < 0x80:
            return number, position
        shift += 7
        if shift > _LARGEST_SHIFT:
            raise _malformed("a number is too large")


def _string(data: bytes, position: int) -> tuple[bytes, int]:
    """Decode a string (section 5.2). Returns it and the position after it."""
    is_compressed = data[position] >= 0x80
    size, position = _integer(data, position, 0x7F)
    end = position + size
    if end > len(data):
        raise _malformed("a string is longer than its block")
    text = data[position:end]
    if is_compressed:
        text = _decompress(text) if size <= _USUAL_BYTES else _decompress.__wrapped__(text)
    return text, end


# ---- Huffman's code (appendix B) -------------------------------------------------------------------------------------

_SYMBOLS: Final = {
    5: b"012aceiost",
    6: b" %-./3456789=A_bdfghlmnpru",
    7: b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    8: b"&*,;XZ",
    10: b'!"()?',
    11: b"'+|",
    12: b"#>",
    13: b"\0$@[]~",
    14: b"^}",
    15: b"<`{",
    19: bytes.fromhex("5cc3d0"),
    20: bytes.fromhex("808283a2b8c2e0e2"),
    21: bytes.fromhex("99a1a7acb0b1b3d1d8d9e3e5e6"),
    22: bytes.fromhex("8184858688929a9ca0a3a4a9aaadb2b5b9babbbdbec4c6e4e8e9"),
    23: bytes.fromhex("0187898a8b8c8d8f93959697989b9d9ea5a6a8aeafb4b6b7bcbfc5e7ef"),
    24: bytes.fromhex("098e9091949fabced7e1eced"),
    25: bytes.fromhex("c7cfeaeb"),
    26: bytes.fromhex("c0c1c8c9cacdd2d5dadbeef0f2f3ff"),
    27: bytes.fromhex("cbccd3d4d6dddedff1f4f5f6f7f8fafbfcfdfe"),
    28: bytes.fromhex("020304050607080b0c0e0f1011121314151718191a1b1c1d1e1f7fdcf9"),
    30: bytes.fromhex("0a0d16"),
}
"""Length in bits -> the bytes whose codes have this length. Their codes are consecutive numbers, in this order."""

type _Codes = dict[tuple[int, int], bytes]
"""(length, code) -> the byte."""


def _codes() -> _Codes:
    codes: _Codes = {}
    code = last_length = 0
    for length, symbols in _SYMBOLS.items():
        code <<= length - last_length
        for symbol in symbols:
            codes[length, code] = bytes([symbol])
            code += 1
        last_length = length
    return codes


_CODES: Final = _codes()


type _State = list[Any]
"""A state of the decoder, that is, the bits of an incomplete code. The first 256 items have the transition for each
next byte: the next state and the decoded text, or None until it is first needed. The last two items are the number of
bits and their value. A list is the fastest structure for this."""


def _new_state(length: int, code: int) -> _State:
    return [*[None] * 256, length, code]


_LONGEST_CODE: Final = 30
_BEGIN: Final = _new_state(0, 0)
_STATES: Final = {(0, 0): _BEGIN}
"""(number of bits, bits) -> state. There are at most 256."""


def _follow(state: _State, byte: int) -> tuple[_State, bytes]:
    """Compute the transition of a state for a byte, and store it."""
    length, code = state[256:]
    text = b""
    for bit in range(7, -1, -1):
        length, code = length + 1, code << 1 | byte >> bit & 1
        symbol = _CODES.get((length, code))
        if symbol is not None:
            length = 0
            code = 0
            text = text + symbol
        elif length == _LONGEST_CODE:
            raise _malformed("a string contains the end-of-string code (EOS)")
    following = _STATES.setdefault((length, code), _new_state(length, code))
    state[byte] = following, text
    return following, text


@lru_cache(maxsize=256)  # many clients send the same long token with each call
def _decompress(data: bytes) -> bytes:
    state = _BEGIN
    parts = []
    for byte in data:
        state, text = state[byte] or _follow(state, byte)
        parts.append(text)
    length, code = state[256:]
    if length > 7 or code != (1 << length) - 1:
        raise _malformed("a string has the wrong padding")
    return b"".join(parts)


# ---- the static table (appendix A) -----------------------------------------------------------------------------------

_STATIC: Final[list[Field]] = [
    (name.encode(), value.encode())
    for name, _, value in (
        line.partition("=")
        for line in """
:authority
:method=GET
:method=POST
:path=/
:path=/index.html
:scheme=http
:scheme=https
:status=200
:status=204
:status=206
:status=304
:status=400
:status=404
:status=500
accept-charset
accept-encoding=gzip, deflate
accept-language
accept-ranges
accept
access-control-allow-origin
age
allow
authorization
cache-control
content-disposition
content-encoding
content-language
content-length
content-location
content-range
content-type
cookie
date
etag
expect
expires
from
host
if-match
if-modified-since
if-none-match
if-range
if-unmodified-since
last-modified
link
location
max-forwards
proxy-authenticate
proxy-authorization
range
referer
refresh
retry-after
server
set-cookie
strict-transport-security
transfer-encoding
user-agent
vary
via
www-authenticate""".splitlines()
    )
]
"""HPACK numbers these fields from 1. Item 0 is the empty line before the first field."""
_STATICS: Final = len(_STATIC)
