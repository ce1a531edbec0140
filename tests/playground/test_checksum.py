"""The checksum of the static page is the one of the nodes."""

from hypothesis import given
from hypothesis.strategies import binary

from raftkv.protocol.checksum import crc32c
from scripts.pyodide.crc32 import iscsi


@given(binary(), binary())
def test_stand_in_gives_the_same_checksum(first, second):
    assert iscsi(second, iscsi(first)) == crc32c(first + second)
