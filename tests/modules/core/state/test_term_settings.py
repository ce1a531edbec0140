"""The settings in a leader's NO-OP."""

import struct

import pytest

from raftkv.common.protocol.operations import Malformed
from raftkv.core.state.term_settings import TermSettings, decode_settings, encode_settings

SETTINGS = TermSettings(b"0123456789abcdef", 1, 2, 2**64 - 1, max_state_bytes=5)


def test_settings_are_decoded_as_they_were_encoded():
    assert decode_settings(encode_settings(SETTINGS)) == SETTINGS


def test_first_version_has_no_limit_on_the_state():
    first = struct.pack("<B16sQQQ", 1, b"c" * 16, 3, 1000, 4)
    assert decode_settings(first) == TermSettings(b"c" * 16, 3, 1000, 4, max_state_bytes=0)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        encode_settings(SETTINGS)[:-1],
        encode_settings(SETTINGS) + b"x",
        *(bytes([version]) + encode_settings(SETTINGS)[1:] for version in (0, 1, 99)),
    ],
    ids=["empty", "truncated", "extra bytes", "version 0", "length of another version", "later version"],
)
def test_invalid_settings_are_malformed(data):
    with pytest.raises(Malformed, match="are not a term's settings"):
        decode_settings(data)
