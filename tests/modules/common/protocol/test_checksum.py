"""The checksum of the static page is the one of the nodes."""

from hypothesis import given
from hypothesis.strategies import binary

from raftkv.common.protocol.checksum import crc32c
from raftkv.common.protocol.plain_checksum import crc32c as plain


@given(binary(), binary())
def test_plain_python_gives_the_same_checksum(first, second):
    assert plain(second, plain(first)) == crc32c(first + second)
