"""The binary format of operations: all members decode the same, or reject the same."""

import random

import pytest

from raftkv.common.protocol.operations import (
    Batch,
    Code,
    Malformed,
    Operation,
    SizeLimits,
    decode_batch,
    encode_batch,
    find_refused,
)

BATCH = Batch(
    (
        Operation(Code.SET, b"key", b"value", sequence=7),
        Operation(Code.COMPARE_AND_SET, b"key", b"new", b"value", sequence=8),
        Operation(Code.DELETE, b"", sequence=2**64 - 1),
        Operation(Code.SET_IF_ABSENT, b"\x00\xff", b""),
        Operation(Code.OPEN_SESSION),
        Operation(Code.CLOSE_SESSION),
    ),
    session=2**64 - 1,
    lowest_pending=5,
)
LIMITS = SizeLimits(max_key_bytes=3, max_value_bytes=5)


@pytest.mark.parametrize(
    "batch", [BATCH, Batch(()), Batch(tuple(BATCH.operations) * 200)], ids=["one of each", "empty", "many"]
)
def test_batch_is_decoded_as_it_was_encoded(batch):
    assert decode_batch(encode_batch(batch)) == batch


def test_format_of_a_batch_never_changes():
    """Logs contain it."""
    batch = Batch((Operation(Code.COMPARE_AND_SET, b"k", b"new", b"old", sequence=3),), session=1, lowest_pending=2)
    assert encode_batch(batch).hex(" ") == (
        "01 01 00 00 00 00 00 00 00 02 00 00 00 00 00 00 00 01 00 00 00 "
        "04 03 00 00 00 00 00 00 00 01 00 00 00 03 00 00 00 03 00 00 00 6b 6e 65 77 6f 6c 64"
    )


def test_truncated_batch_is_malformed():
    data = encode_batch(BATCH)
    for length in range(len(data)):
        with pytest.raises(Malformed):
            decode_batch(data[:length])


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "0 bytes is too short"),
        (b"\x02" + encode_batch(BATCH)[1:], "format 2 is not known"),
        (encode_batch(BATCH) + b"x", "operations end at byte"),
        (
            encode_batch(Batch(BATCH.operations[:1])).replace(b"\x01\x07", b"\x63\x07"),
            "code of operation 0 .* is unknown",
        ),
        (encode_batch(Batch(()))[:-4] + b"\xff" * 4, "too short for 4294967295 operations"),
    ],
    ids=["empty", "later format", "extra bytes", "unknown code", "wrong number of operations"],
)
def test_malformed_batch_is_refused_with_the_reason(data, reason):
    with pytest.raises(Malformed, match=reason):
        decode_batch(data)


def test_random_bytes_are_checked_as_they_are_decoded():
    """The leader's check of the headers accepts exactly what members can decode, and a batch has only one encoding."""
    rng = random.Random(1)
    for _ in range(1000):
        data = bytearray(encode_batch(BATCH) if rng.random() < 0.8 else rng.randbytes(rng.randrange(100)))
        for _ in range(rng.randrange(4)):
            if data:
                data[rng.randrange(len(data))] = rng.choice([0, 1, 2, 255, rng.randrange(256)])
        try:
            batch = decode_batch(bytes(data))
        except Malformed:
            with pytest.raises(Malformed):
                find_refused(bytes(data), LIMITS)
        else:
            assert encode_batch(batch) == data
            assert len(find_refused(bytes(data), LIMITS)[0]) == len(batch.operations)


def test_operation_beyond_the_limits_is_refused():
    operations = [
        Operation(Code.SET, b"key", b"value"),
        Operation(Code.SET, b"", b"value"),
        Operation(Code.SET_IF_ABSENT, b"long"),
        Operation(Code.OPEN_SESSION),
        Operation(Code.CLOSE_SESSION),
        Operation(Code.COMPARE_AND_SET, b"k", b"value", b"longer"),
        Operation(Code.SET_IF_ABSENT, b"k", b"longer"),
        Operation(Code.DELETE, b"long"),
    ]
    assert find_refused(encode_batch(Batch(operations)), LIMITS) == (
        bytes([1, 1, 3, 5, 6, 4, 3, 2]),
        {
            1: "a key must not be empty",
            2: "the key has 4 bytes; at most 3 are allowed",
            5: "the value has 6 bytes; at most 5 are allowed",
            6: "the value has 6 bytes; at most 5 are allowed",
        },
    )


def test_request_of_etcds_api_is_refused_unless_another_member_has_checked_it():
    operations = [Operation(Code.PUT, b"k", b"longer"), Operation(Code.REQUEST, b"\3", bytes(1 << 17))]
    batch = encode_batch(Batch(operations))
    refused = {
        0: "the value has 6 bytes; at most 5 are allowed",
        1: f"the transaction has {1 << 17} bytes; at most {(1 << 16) + 5} are allowed",
    }
    assert find_refused(batch, LIMITS) == (b"\7\x08", refused)
    assert find_refused(batch, LIMITS, is_forwarded=True) == (b"\7\x08", {})
