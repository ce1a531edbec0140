"""Large responses arrive whole through every API, and wait while unsent ones take the budget."""

import base64
import json
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from unittest.mock import Mock
from urllib.request import urlopen

import grpc
import pytest
from google.protobuf import json_format

from raftkv import Get, Put
from raftkv.core.state.etcd import responses
from raftkv.core.state.etcd.transactions import transact
from raftkv.server.api.etcd.large_responses import LargeResponseSender
from raftkv.server.services.admission.budgets import ResponseBudget
from raftkv.testing import RaftCluster
from raftkv.tools.local.ports import ReservedPort
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.raft_pb2_grpc import RaftNodeStub
from tests.support.compiled import plain_only
from tests.support.etcd_calls import Calls
from tests.support.long_tests import long_test, slow_variants
from tests.support.processes import wait_until
from tests.support.request_machine import Machine

LARGE = {"key": b"large/", "range_end": b"large0"}
VALUES = {b"large/%02d" % number: bytes([number]) * 150_000 for number in range(20)}
READ = rpc.RequestOp(request_range=rpc.RangeRequest(**LARGE))
PUT = rpc.RequestOp(request_put=rpc.PutRequest(key=b"other"))


def values_of(kvs):
    return {kv.key: kv.value for kv in kvs}


def fill(cluster):
    client = cluster.client(timeout=30)
    for key, value in VALUES.items():
        client.set(key, value)
    return client


@pytest.fixture(scope="module", params=["builtin", "grpcio"])
def node(request):
    port = ReservedPort()
    port.release()
    http = {"HTTP_LISTEN": port.address} if request.param == "grpcio" else {}
    with RaftCluster(1, {"TRANSPORT": request.param, **http}) as cluster, Calls(cluster.addresses[0]) as calls:
        yield fill(cluster), calls, http.get("HTTP_LISTEN", cluster.addresses[0])
    port.close()


@slow_variants
@pytest.mark.parametrize("limit", [1, 5, 20])
def test_range_arrives_whole(node, limit):
    _, calls, _ = node
    response = calls.KV.Range(**LARGE, limit=limit)
    assert values_of(response.kvs) == dict([*VALUES.items()][:limit])
    assert (response.count, response.more, response.header.revision > 20) == (20, limit < 20, True)
    assert calls.KV.Range(key=b"large/03").kvs[0].value == VALUES[b"large/03"]


@pytest.mark.parametrize(
    "fields",
    [
        LARGE,
        {**LARGE, "limit": 9},
        {**LARGE, "keys_only": True},
        {"key": b"large/03"},
        {"key": b"none", "serializable": True},
    ],
)
def test_messages_of_a_stream_add_up_to_the_range(node, fields):
    _, calls, _ = node
    *first, last = parts = [message.range_response for message in calls.KV.RangeStream(**fields)]
    assert all(part == rpc.RangeResponse(kvs=part.kvs) and part.kvs for part in first)
    assert all(part.ByteSize() < 1 << 20 for part in parts)
    merged = rpc.RangeResponse(kvs=[kv for part in first for kv in part.kvs])
    merged.MergeFrom(last)
    assert merged == calls.KV.Range(**fields)


def test_stream_has_the_errors_of_a_range(node):
    _, calls, _ = node
    with pytest.raises(grpc.RpcError, match="required revision is a future revision"):
        list(calls.KV.RangeStream(**LARGE, revision=1 << 40))


@pytest.mark.parametrize("operations", [[READ, READ], [READ, PUT, READ]])
def test_transaction_arrives_whole_by_grpc_and_as_json(node, operations):
    _, calls, http = node
    body = json_format.MessageToJson(rpc.TxnRequest(success=operations)).encode()
    with urlopen(f"http://{http}/v3/kv/txn", body, timeout=30) as received:
        as_json = json_format.Parse(received.read(), rpc.TxnResponse())
    for response in (as_json, calls.KV.Txn(success=operations)):
        first, *_, last = (each.response_range for each in response.responses)
        assert values_of(first.kvs) == values_of(last.kvs) == VALUES
        assert (response.succeeded, last.count, last.header.revision) == (True, 20, response.header.revision)


def test_library_gets_large_responses(node):
    client, _, _ = node
    assert values_of(client.range(prefix="large/")) == VALUES


@pytest.mark.parametrize("reads", [1, pytest.param(12, marks=long_test)])
def test_library_gets_what_a_transaction_has_read_between_its_writes(node, reads):
    """No revision has this state, so the client could not read it again."""
    client, _, _ = node
    result = client.transaction(then=[Put("other", "value"), *[Get(prefix="large/")] * reads, Put("last", "value")])
    assert [values_of(found) == VALUES for found in result.reads] == [True] * reads


def test_grpcio_sends_a_response_that_exceeds_the_budget():
    settings = {"TRANSPORT": "grpcio", "MAX_UNSENT_BYTES": "4 MiB"}
    with RaftCluster(1, settings) as cluster, Calls(cluster.addresses[0]) as calls:
        fill(cluster)
        assert values_of(calls.KV.Range(**LARGE).kvs) == VALUES
        assert values_of(calls.KV.DeleteRange(**LARGE, prev_kv=True).prev_kvs) == VALUES


@contextmanager
def budget_taken_by_the_library(cluster):
    """As if a program was paused while it read. With 16 MiB of budget, the node would disconnect it after minutes."""
    read = wire.ClientRequest(id=1, call="Range", message=rpc.RangeRequest(**LARGE).SerializeToString())
    done = threading.Event()

    def requests():
        yield read.SerializeToString()
        done.wait()

    def is_short():
        probe = RaftNodeStub(other).ServeClientStream(iter([read]), timeout=30)
        if next(reply for reply in probe if reply.id).code:
            return True
        streams.append(paused.stream_stream("/RaftNode/ServeClientStream")(requests()))
        return False

    address, streams = cluster.addresses[0], []
    with (
        grpc.insecure_channel(address, [("grpc.http2.bdp_probe", 0)]) as paused,
        grpc.insecure_channel(address) as other,
    ):
        try:
            assert any(is_short() for _ in range(100))
            yield
        finally:
            done.set()


@long_test
def test_paused_program_does_not_block_large_responses_of_etcds_api():
    with RaftCluster(1, {"MAX_UNSENT_BYTES": "16 MiB", "CALL_TIMEOUT": 300}) as cluster:
        fill(cluster)
        with Calls(cluster.addresses[0]) as calls, budget_taken_by_the_library(cluster):
            for begin in range(0, 1200, 100):
                puts = [
                    rpc.PutRequest(key=b"many/%d" % number, value=bytes(100)) for number in range(begin, begin + 100)
                ]
                calls.KV.Txn(success=[rpc.RequestOp(request_put=put) for put in puts])
            assert values_of(calls.KV.Range(**LARGE, timeout=20).kvs) == VALUES
            assert len(calls.KV.Range(key=b"many/", range_end=b"many0", timeout=20).kvs) == 1200


@long_test
def test_what_a_transaction_has_read_waits_for_capacity():
    with RaftCluster(1, {"MAX_UNSENT_BYTES": "16 MiB", "CALL_TIMEOUT": 300}) as cluster, ThreadPoolExecutor() as pool:
        client, other = fill(cluster), cluster.client(timeout=30)
        with budget_taken_by_the_library(cluster):
            then = [Put("first", "value"), *[Get(prefix="large/")] * 3, Put("last", "value")]
            result = pool.submit(client.transaction, then=then)
            wait_until(lambda: other.get("last"), "the transaction is applied")
        assert [values_of(found) == VALUES for found in result.result().reads] == [True] * 3


@long_test
def test_response_waits_until_a_client_that_does_not_read_is_disconnected():
    with RaftCluster(1, {"MAX_UNSENT_BYTES": "1 MiB", "CALL_TIMEOUT": 0.5}) as cluster:
        fill(cluster)
        read = {"request_range": {name: base64.b64encode(key).decode() for name, key in LARGE.items()}}
        body = json.dumps({"success": [read] * 20}).encode()
        with socket.create_connection(("127.0.0.1", cluster.nodes[0].port), timeout=30) as stuck:
            stuck.sendall(b"POST /v3/kv/txn HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))
            assert stuck.recv(12) == b"HTTP/1.1 200"
            with Calls(cluster.addresses[0]) as calls:
                assert calls.KV.Range(**LARGE, count_only=True).count == 20
                assert values_of(calls.KV.Range(**LARGE, timeout=50).kvs) == VALUES
            received = sum(map(len, iter(lambda: stuck.recv(1 << 20), b"")))
        assert received < 10 * sum(map(len, VALUES.values()))


def test_previous_values_of_a_deletion_arrive_whole_by_grpc_and_as_json(node):
    client, calls, http = node
    request = {"key": b"gone/", "range_end": b"gone0", "prev_kv": True}
    expected = {b"gone/%d" % number: bytes([number]) * 300_000 for number in range(4)}

    def by_json():
        body = json_format.MessageToJson(rpc.DeleteRangeRequest(**request)).encode()
        with urlopen(f"http://{http}/v3/kv/deleterange", body, timeout=60) as response:
            return json_format.Parse(response.read(), rpc.DeleteRangeResponse())

    for delete in by_json, lambda: calls.KV.DeleteRange(**request):
        for key, value in expected.items():
            client.set(key, value)
        response = delete()
        assert (values_of(response.prev_kvs), response.deleted, response.header.revision > 0) == (expected, 4, True)


@plain_only
@pytest.mark.parametrize(
    ("operations", "code", "text"),
    [([READ], "RESOURCE_EXHAUSTED", "too many keys"), ([PUT, READ], "DATA_LOSS", "was applied at revision 7")],
)
def test_error_in_place_of_a_response_tells_whether_the_request_was_applied(monkeypatch, operations, code, text):
    monkeypatch.setattr(responses, "MAX_KEYS_OF_TRANSACTION", 0)
    response, call = transact(Machine(), rpc.TxnRequest(success=operations)), Mock()
    response.header.revision = 7
    LargeResponseSender(ResponseBudget(1 << 20), lambda work: work()).respond(call, response)
    status, details, _ = call.finish.call_args.args
    assert (status.name, text in details) == (code, True)
