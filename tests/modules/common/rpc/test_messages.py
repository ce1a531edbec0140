"""Decodes gRPC messages that arrive in parts of any size."""

import gzip
import zlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.common.rpc import messages
from raftkv.common.rpc.messages import Assembly, Damaged, TooLarge

MANY = st.lists(st.binary(max_size=30), max_size=10)


def written(many: list[bytes]) -> bytes:
    return b"".join(messages.head(len(one)) + one for one in many)


@given(MANY, st.data())
def test_messages_are_assembled_from_any_parts(many: list[bytes], data: st.DataObject) -> None:
    whole = written(many)
    cuts = sorted(data.draw(st.lists(st.integers(0, len(whole)), max_size=20)))
    assembly, found = Assembly(30), list[bytes]()
    for start, end in zip([0, *cuts], [*cuts, len(whole)], strict=True):
        found += assembly.add(whole[start:end])
        assert assembly.size == end - len(written(found))
    assert found == many


@given(st.binary(max_size=30))
def test_only_one_whole_uncompressed_message_within_the_limit_needs_no_assembly(one: bytes) -> None:
    data = written([one])
    assert messages.is_one_message(data, len(one))
    assert not messages.is_one_message(data, len(one) - 1)
    for other in (b"\1" + data[1:], data[:-1], data + b"\0", data + data):
        assert not messages.is_one_message(other, len(other))


def test_a_message_beyond_the_limit_is_refused_as_soon_as_its_length_is_known() -> None:
    assert Assembly(10).add(written([bytes(10)])) == [bytes(10)]
    with pytest.raises(TooLarge, match=r"message larger than max \(11 vs. 10\)"):
        Assembly(10).add(messages.head(11))


def compressed(data: bytes) -> bytes:
    return b"\1" + messages.head(len(data))[1:] + data


@given(st.lists(st.binary(max_size=30), max_size=5))
def test_compressed_messages_are_read_beside_others(many: list[bytes]) -> None:
    whole = b"".join(compressed(gzip.compress(one)) + written([one]) for one in many)
    assert Assembly(100, "gzip").add(whole) == [one for one in many for _ in range(2)]
    assert Assembly(100, "deflate").add(compressed(zlib.compress(b"x"))) == [b"x"]


def test_message_that_would_decompress_beyond_the_limit_is_refused() -> None:
    assert Assembly(1000, "gzip").add(compressed(gzip.compress(bytes(1000)))) == [bytes(1000)]
    with pytest.raises(TooLarge):
        Assembly(1000, "gzip").add(compressed(gzip.compress(bytes(1001))))


@pytest.mark.parametrize(
    ("encoding", "data"),
    [
        ("", gzip.compress(b"x", mtime=0)),
        ("identity", b"x"),
        ("gzip", b"nonsense"),
        ("gzip", gzip.compress(b"x", mtime=0)[:-1]),
        ("gzip", gzip.compress(b"x", mtime=0) * 2),
    ],
)
def test_a_compressed_message_that_can_not_be_read_is_damaged(encoding: str, data: bytes) -> None:
    with pytest.raises(Damaged):
        Assembly(1000, encoding).add(compressed(data))
