"""The HPACK decoder gives the same results as the package `hpack`."""

from contextlib import suppress

import hpack
import pytest
from hpack.table import HeaderTable
from hypothesis import given
from hypothesis import strategies as st

from raftkv.common.rpc.frames import COMPRESSION_ERROR, ProtocolError
from raftkv.common.rpc.hpack import _STATIC, Decoder
from tests.support.long_tests import quick_test, slow_test

pytestmark = quick_test

TEXTS = st.one_of(st.binary(max_size=40), st.sampled_from([b"a", b"b", b"x" * 2000, b"y" * 5000]))
FIELDS = st.lists(st.tuples(TEXTS.filter(bool), TEXTS, st.booleans()), max_size=8)


def test_the_static_table_is_that_of_the_standard() -> None:
    assert tuple(_STATIC[1:]) == tuple(HeaderTable.STATIC_TABLE)


@given(st.lists(st.tuples(FIELDS, st.booleans(), st.none() | st.integers(0, 4096)), max_size=10))
@slow_test
def test_blocks_are_decoded_to_what_was_encoded(
    blocks: list[tuple[list[tuple[bytes, bytes, bool]], bool, int | None]],
) -> None:
    encoder, decoder = hpack.Encoder(), Decoder()
    for fields, is_compressed, table_size in blocks:
        if table_size is not None:
            encoder.header_table_size = table_size
        block = encoder.encode(fields, huffman=is_compressed)
        assert decoder.decode(block) == [(name, value) for name, value, _ in fields]


@given(st.binary(max_size=60))
def test_random_blocks_are_refused_as_by_the_package_hpack(block: bytes) -> None:
    try:
        expected = [tuple(field) for field in hpack.Decoder().decode(block, raw=True)]
    except hpack.HPACKError:
        with pytest.raises(ProtocolError) as caught:
            Decoder().decode(block)
        assert caught.value.code == COMPRESSION_ERROR
    else:
        with suppress(ProtocolError):  # the padding of a string is checked here alone
            assert Decoder().decode(block) == expected


@pytest.mark.parametrize(
    "block",
    [
        "80",  # the field 0
        "be",  # a field that there is not
        "3fe21f",  # a table of 4097 bytes
        "8220",  # a table size behind a field
        "0084ffffffff00",  # the code for the end of a string
        "00811c00",  # padding that is not all ones
        "ffffffffffff7f",  # a number without end
    ],
)
def test_violations_of_the_standard_are_refused(block: str) -> None:
    with pytest.raises(ProtocolError):
        Decoder().decode(bytes.fromhex(block))


def test_fields_that_no_longer_fit_the_table_are_forgotten() -> None:
    encoder, decoder = hpack.Encoder(), Decoder()
    for size in (1000, 1001, 3500):
        decoder.decode(encoder.encode([("x" * size, "")], huffman=False))
    assert decoder.decode(b"\xbe") == [(b"x" * 3500, b"")]
    with pytest.raises(ProtocolError):
        decoder.decode(b"\xbf")
