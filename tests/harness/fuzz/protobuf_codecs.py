"""The codecs that stand in for protobuf's library where speed matters. The library is the reference.

A decoder may leave any input to the library. What it does decode has to be what the library decodes, and has to be
encoded again as the library encodes it.
"""

import struct

from raftkv.common.protocol import protobuf
from raftkv.core.state.etcd.ranges import key_value, range_of_one_key
from raftkv.core.state.record import encode_record
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.harness.fuzz.parts import join, split

_NUMBERS = struct.Struct("<QQQQq")


def examples() -> list[bytes]:
    entries = [wire.LogEntry(term=3, payload=b"p" * 130, time_ms=1 << 40), wire.LogEntry(operation="CHECKED")]
    numbers = {"prev_log_index": 300, "prev_log_term": 2, "leader_commit": 9, "lease_duration": 2000, "round": 7}
    request = wire.AppendEntriesRequest(term=3, leader_id=2, entries=entries, **numbers)
    return [request.SerializeToString(), join(_NUMBERS.pack(1, 2, 3, 4, -5), b"k", b"v")]


def check(data: bytes) -> None:
    _check_request(data)
    if len(parts := split(data)) == 3 and len(parts[0]) == _NUMBERS.size and parts[1]:
        _check_range(*parts)


def _check_request(data: bytes) -> None:
    decoded = protobuf.decode_append_request(data, len(data))
    if decoded is not None and all(entry[1].isascii() for entry in decoded[1]):  # its caller knows only such names
        expected = wire.AppendEntriesRequest.FromString(data)
        assert protobuf.encode_append_request(*decoded, b"") == expected.SerializeToString()


def _check_range(numbers: bytes, key: bytes, value: bytes) -> None:
    *counts, lease = _NUMBERS.unpack(numbers)
    revision, created, modified, version = (count % (1 << 62) for count in counts)
    header = rpc.ResponseHeader(revision=revision + 1)
    record = encode_record(value, created, modified, version + 1, lease)
    expected = rpc.RangeResponse(header=header, kvs=[key_value(key, record)], count=1)
    assert range_of_one_key(header.SerializeToString(), key, record) == expected.SerializeToString()
    assert protobuf.only_header(header.SerializeToString()) == rpc.PutResponse(header=header).SerializeToString()
