"""The count of a request's fields before it is decoded."""

import pytest
from google.protobuf.message import DecodeError

from raftkv.common.protocol.field_count import SMALL_REQUEST_BYTES, has_too_many_fields, id_of_request
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.costs import lines_run

LARGE = bytes(SMALL_REQUEST_BYTES)
PUT = rpc.RequestOp(request_put=rpc.PutRequest(key=b"k", value=LARGE, lease=-1))


@pytest.mark.parametrize(
    ("message", "fields"),
    [
        (rpc.TxnRequest(success=[PUT]), 5),
        (rpc.TxnRequest(failure=[rpc.RequestOp(request_txn=rpc.TxnRequest(compare=[{}] * 3, success=[PUT]))]), 10),
        (wire.ClientRequest(get=[LARGE, b"", b""], deadlines=[1, 2]), 4),
        (wire.WaitRequest(name=LARGE, ended=[1] * 7), 9),
    ],
)
def test_submessages_and_items_of_lists_count(message, fields):
    data = message.SerializeToString()
    assert not has_too_many_fields(message.DESCRIPTOR, data, fields)
    assert has_too_many_fields(message.DESCRIPTOR, data, fields - 1)


def test_count_stops_at_the_limit():
    def cost(count):
        return lines_run(lambda: has_too_many_fields(rpc.TxnRequest.DESCRIPTOR, b"\x0a\x00" * count, 100))

    assert cost(10 * SMALL_REQUEST_BYTES) == cost(SMALL_REQUEST_BYTES)


@pytest.mark.parametrize("rest", [b"\x0a", b"\x0a\x05a", b"\x0b\x0c", b"\x08" + b"\xff" * 11, b"\x0a\x01\x1a\x01a"])
def test_malformed_message_is_not_passed_as_harmless(rest):
    with pytest.raises(DecodeError):
        has_too_many_fields(rpc.TxnRequest.DESCRIPTOR, rpc.TxnRequest(success=[PUT]).SerializeToString() + rest)


@pytest.mark.parametrize("id", [0, 1, 300, 2**64 - 1])
def test_id_of_a_request_is_found_without_decoding_it(id):
    assert id_of_request(wire.ClientRequest(id=id, get=[b"k"]).SerializeToString()) == id
