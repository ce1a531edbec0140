"""The header blocks of one connection. The package `hpack` is the reference."""

from dataclasses import replace

import hpack

from raftkv.common.rpc import headers
from raftkv.common.rpc.frames import ProtocolError
from raftkv.common.rpc.hpack import TABLE_BYTES, Decoder
from tests.harness.fuzz.parts import join, split

CALL = [(":method", "POST"), (":scheme", "http"), (":path", "/a/b"), ("content-type", "application/grpc")]
_STRICTER = ("wrong padding", "a number is too large")
"""What `hpack` accepts, and RFC 7541 requires (section 5.2) or allows (section 5.1) a decoder to refuse."""


def examples() -> list[bytes]:
    found = []
    for huffman in (False, True):
        encoder = hpack.Encoder()
        extras = [[], [], [("grpc-timeout", "15m")], [], [("token", "t" * 200), ("grpc-encoding", "gzip")], []]
        blocks = [encoder.encode(CALL + extra, huffman) for extra in extras]
        encoder.header_table_size = 100
        blocks.append(encoder.encode([(":status", "200"), ("grpc-status", "5"), ("grpc-message", "a%20b")], huffman))
        found.append(join(*blocks))
    return found


def check(data: bytes) -> None:
    decoder, reader, reference = Decoder(), headers.Reader(), hpack.Decoder(max_header_list_size=1 << 30)
    reference.max_allowed_table_size = TABLE_BYTES
    for block in split(data):
        try:
            expected = [tuple(field) for field in reference.decode(block, raw=True)]
        except hpack.HPACKError:
            expected = None
        try:
            fields = decoder.decode(block)
        except ProtocolError as error:
            refusal = str(error)
            break
        assert fields == expected
        headers.status_in(fields)
        # A reader remembers requests. A new one that gets the same fields as literals can't.
        literals = hpack.Encoder().encode([(name, value, True) for name, value in fields], huffman=False)
        request, fresh = reader.request(block), headers.Reader().request(literals)
        assert replace(request, fields=dict(request.fields)) == fresh
    else:
        return
    assert expected is None or refusal.endswith(_STRICTER), refusal
