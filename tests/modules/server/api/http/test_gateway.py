"""How the JSON gateway decodes the bodies of requests."""

import base64
import json
from unittest import mock

import pytest

from raftkv.common.rpc.connection import RpcMethod
from raftkv.server.api.http.gateway import Gateway
from raftkv.server.api.http.session import HttpRequest
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.long_tests import quick_test

pytestmark = quick_test


class Server:
    """Receives the calls, and the response to each request."""

    def __init__(self):
        self.background = []
        self.requests = []
        self.statuses = []
        self.session = self
        self._gateway = Gateway(lambda path: RpcMethod(self.begin), self.background.append)

    def begin(self, call):
        self.call = call
        return self

    def post(self, path, body):
        self._gateway.handle(HttpRequest("POST", f"/v3/{path}", "", body), self)

    def respond(self, status, body):
        self.statuses.append((status, json.loads(body).get("error")))

    def received(self, data):
        self.requests.append(data)

    def closed(self):
        pass

    def at_end(self, function):
        pass


@pytest.fixture
def server():
    return Server()


def test_large_body_is_decoded_in_the_background(server):
    """The thread that reads the connections would serve nobody for seconds."""
    server.post("lease/keepalive", b' {"ID": 7}' * 10_000)
    assert not server.requests
    (work,) = server.background
    work()
    assert server.requests == [rpc.LeaseKeepAliveRequest(ID=7).SerializeToString()] * 10_000


def test_large_response_is_encoded_in_the_background(server):
    """The thread that responds holds the replica's lock. The leader could lose its leadership meanwhile."""
    server.post("lease/leases", b"{}")
    leases = [rpc.LeaseStatus(ID=1 << 62)] * 10_000
    server.call.respond(rpc.LeaseLeasesResponse(leases=leases).SerializeToString())
    assert not server.statuses
    (work,) = server.background
    work()
    assert server.statuses == [(200, None)]


@pytest.mark.parametrize("large", ["request", "response"])
def test_call_is_aborted_if_its_work_in_the_background_fails(server, large):
    server.abort = mock.Mock()
    if large == "request":
        server.received = mock.Mock(side_effect=MemoryError)
        server.post("lease/keepalive", b' {"ID": 7}' * 10_000)
    else:
        server.post("lease/leases", b"{}")
        server.call.respond(b"\xff" * 100_000)
    (work,) = server.background
    work()
    server.abort.assert_called_once()
    assert not server.call.is_active()


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        # Only the stack limits Python's decoder, to tens of thousands of levels.
        (b'{"unknown":' + b"[" * 500_000 + b"]" * 500_000 + b"}", "nested too deep"),
        (b'{"success":[{"request_txn":' * 1000 + b"{}" + b"}]}" * 1000, "nested too deep"),
        (b'{"compare":[' + b"{}," * 200_000 + b"{}]}", "too many objects"),
        (b'{"other":[' + b"[]," * 300_000 + b"[]]}", "too many objects"),
        (b'{"other":[' + b"0," * 600_000 + b"0]}", "too many objects"),
    ],
    ids=["arrays", "transactions", "objects", "lists", "numbers"],
)
def test_body_that_would_take_too_long_is_refused(server, body, reason):
    server.post("kv/txn", body)
    for work in server.background:
        work()
    ((status, error),) = server.statuses
    assert status == 400
    assert reason in error


@pytest.mark.parametrize("body", [rb'{"sort_order": "\ud800"}', rb'{"\ud800": 1}', rb'{"key": "\ud800"}'])
def test_half_a_surrogate_pair_is_refused(server, body):
    server.post("kv/range", body)
    assert [status for status, _ in server.statuses] == [400]


@pytest.mark.parametrize(
    ("text", "position"),
    [
        *[("foo", 0), ("colour", 4), ("Zm8", 0), ("Zm9vYg=", 7), ("Zg=a", 2), ("Zm8==", 4), ("Zm8=Zm9v", 4)],
        *[("-_/_", 0), (" Zm9v", 0), ("Zm9v ", 4), ("Zm9\u00e4", 3), ("=", 0), ("Z===", 1), ("Zg===", 4)],
        *[("Zm9v\nZ", 5), ("Zg=\na", 3)],
    ],
)
def test_invalid_base64_is_refused_with_the_text_of_etcd(server, text, position):
    """Protobuf would add the padding, and store another key than the client meant."""
    for path, body in (
        ("kv/put", {"key": text}),
        ("kv/range", {"key": "YQ==", "rangeEnd": text}),
        ("kv/txn", {"compare": [{"key": text}]}),
        ("kv/txn", {"success": [{"request_txn": {"failure": [{"request_put": {"key": "YQ==", "value": text}}]}}]}),
    ):
        server.post(path, json.dumps(body).encode())
        assert server.statuses.pop() == (400, f"illegal base64 data at input byte {position}")
    server.post("watch", json.dumps({"create_request": {"key": text}}).encode())
    assert server.statuses == [(500, f"illegal base64 data at input byte {position}")]
    assert not server.requests


@pytest.mark.parametrize("text", ["Zm9v", "Zm\n9v\r\n", "\nZm9v"])
def test_base64_may_have_line_ends(server, text):
    server.post("kv/put", json.dumps({"key": text, "value": "+/+/"}).encode())
    assert server.requests == [rpc.PutRequest(key=b"foo", value=b"\xfb\xff\xbf").SerializeToString()]


@pytest.mark.parametrize("length", [254, 255, 256])
def test_bytes_arrive_whole_if_python_discards_plus_and_slash_in_url_safe_base64(server, monkeypatch, length):
    """Python 3.15 announces that a later version will."""
    decode = base64.urlsafe_b64decode
    monkeypatch.setattr(base64, "urlsafe_b64decode", lambda text: decode(text.translate(None, b"+/")))
    data = bytes(range(length))
    text = base64.b64encode(data).decode()
    body = {"compare": [{"rangeEnd": text}], "success": [{"request_put": {"key": text, "value": text}}]}
    server.post("kv/txn", json.dumps(body).encode())
    sent = rpc.TxnRequest(compare=[{"range_end": data}], success=[{"request_put": {"key": data, "value": data}}])
    assert server.requests == [sent.SerializeToString()]


def test_base64_may_have_the_alphabet_for_urls(server):
    """As in etcd since version 3.6."""
    server.post("kv/put", json.dumps({"key": "Zm9v", "value": "-_-_"}).encode())
    assert server.requests == [rpc.PutRequest(key=b"foo", value=b"\xfb\xff\xbf").SerializeToString()]


@pytest.mark.parametrize(
    ("path", "body", "found", "expected"),
    [
        ("kv/put", {"key": "YQ==", "value": 5}, "number", "[]uint8"),
        ("kv/put", {"key": True}, "bool", "[]uint8"),
        ("kv/put", {"key": {}}, "object", "[]uint8"),
        ("kv/put", {"key": "YQ==", "prev_kv": "true"}, "string", "bool"),
        ("kv/txn", {"success": [5]}, "number", "map[string]json.RawMessage"),
        ("kv/txn", {"success": {}}, "object", "[]json.RawMessage"),
        ("kv/range", {"sort_order": [1]}, "array", "etcdserverpb.RangeRequest_SortOrder"),
        ("lease/grant", {"TTL": [1]}, "array", "int64"),
        ("lease/grant", {"TTL": "x"}, "string", "int64"),
        ("auth/user/add", {"name": 5}, "number", "string"),
    ],
)
def test_value_of_a_wrong_type_is_refused_with_the_text_of_etcd(server, path, body, found, expected):
    server.post(path, json.dumps(body).encode())
    assert server.statuses == [(400, f"json: cannot unmarshal {found} into Go value of type {expected}")]


@pytest.mark.parametrize("value", ["-7", -7, -7.0])
def test_integer_may_be_a_string(server, value):
    server.post("lease/grant", json.dumps({"TTL": value, "ID": None}).encode())
    assert server.requests == [rpc.LeaseGrantRequest(TTL=-7).SerializeToString()]


def test_infinite_number_for_an_enum_is_refused(server):
    server.post("kv/range", b'{"sort_order": 1e999}')
    assert [status for status, _ in server.statuses] == [400]


def test_nested_message_is_decoded(server):
    server.post("watch", b'{"create_request": {"key": "YQ=="}}')
    assert server.requests == [rpc.WatchRequest(create_request={"key": b"a"}).SerializeToString()]
