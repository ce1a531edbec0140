"""Encodes and decodes HTTP/2 frames."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.common.rpc import frames, messages
from raftkv.common.rpc.frames import ProtocolError
from tests.support.long_tests import quick_test

pytestmark = quick_test

STREAMS = st.integers(0, frames.LARGEST_WINDOW)


@given(st.integers(0, 9), st.integers(0, 255), STREAMS, st.binary(max_size=70_000), st.binary(max_size=10))
def test_frame_round_trip(kind: int, flags: int, stream: int, payload: bytes, before: bytes) -> None:
    data = before + frames.frame(kind, flags, stream, payload)
    assert frames.head_at(data, len(before)) == (len(payload), kind, flags, stream)
    assert data[len(before) + frames.HEAD_BYTES :] == payload


def test_frames_have_the_bytes_of_the_standard() -> None:
    assert frames.reset(5, frames.CANCEL) == bytes.fromhex("000004 03 00 00000005 00000008")
    assert frames.window_update(0, 1000) == bytes.fromhex("000004 08 00 00000000 000003e8")
    assert frames.settings((frames.INITIAL_WINDOW_SIZE, 1)) == bytes.fromhex("000006 04 00 00000000 0004 00000001")
    assert frames.goaway(7, frames.PROTOCOL_ERROR, "!") == bytes.fromhex("000009 07 00 00000000 00000007 00000001 21")


def test_reserved_bit_of_the_stream_id_is_ignored() -> None:
    assert frames.head_at(bytes.fromhex("000000 00 00 80000003"), 0) == (0, frames.DATA, 0, 3)


@given(STREAMS, st.integers(0, frames.LARGEST_FRAME - 5))
def test_message_head_equals_frame_and_head(stream: int, size: int) -> None:
    head = frames.pack_message_head(size + 5 << 8 | frames.DATA, 0, stream, 0, size)
    assert frames.head_at(head, 0) == (size + 5, frames.DATA, 0, stream)
    assert head[frames.HEAD_BYTES :] == messages.head(size)


@given(st.lists(st.tuples(st.integers(0, 65535), st.integers(0, 2**32 - 1))))
def test_settings_round_trip(values: list[tuple[int, int]]) -> None:
    assert frames.settings_in(frames.settings(*values)[frames.HEAD_BYTES :]) == values


@given(st.binary(max_size=50), st.integers(0, 255), st.booleans())
def test_padding_and_priority_are_removed(payload: bytes, padding: int, has_priority: bool) -> None:
    flags = frames.PADDED | (frames.HAS_PRIORITY if has_priority else 0)
    padded = bytes([padding]) + (bytes(5) if has_priority else b"") + payload + bytes(padding)
    assert frames.unpadded(flags, padded) == payload
    assert frames.unpadded(0, payload) == payload


@pytest.mark.parametrize("payload", [b"", b"\x01", b"\x05abcd"])
def test_too_much_padding_is_refused(payload: bytes) -> None:
    with pytest.raises(ProtocolError, match="padding"):
        frames.unpadded(frames.PADDED, payload)


def test_numbers_and_settings_of_the_wrong_length_are_refused() -> None:
    for data in (b"", b"123", b"12345"):
        with pytest.raises(ProtocolError) as caught:
            frames.number_in(data)
        assert caught.value.code == frames.FRAME_SIZE_ERROR
    with pytest.raises(ProtocolError) as caught:
        frames.settings_in(b"1234567")
    assert caught.value.code == frames.FRAME_SIZE_ERROR
