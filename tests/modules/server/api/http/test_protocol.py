"""Less usual forms of HTTP/1.1 and HTTP/2, sent to the nodes of a cluster."""

import base64
import json
import socket
import ssl

import hpack
import pytest

from raftkv.common.rpc import frames
from raftkv.common.rpc.frames import END_HEADERS, END_STREAM, frame
from raftkv.testing import RaftCluster
from tests.support.bare_rpc import Bare
from tests.support.long_tests import slow_test
from tests.support.settings import STEADY

pytestmark = slow_test
PUT = b'{"key":"YQ==","value":"Yg=="}'


@pytest.fixture(scope="module")
def cluster():
    with RaftCluster(3, STEADY) as cluster:
        yield cluster


def connect(node):
    host, _, port = node.address.rpartition(":")
    return socket.create_connection((host, int(port)), timeout=15)


def request(line, body=b"", headers=""):
    return f"{line} HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: {len(body)}\r\n\r\n".encode() + body


def send_and_half_close(node, requests):
    """Return all that the node sends until it closes the connection."""
    with connect(node) as connection, connection.makefile("rb") as responses:
        connection.sendall(requests)
        connection.shutdown(socket.SHUT_WR)
        return responses.read()


def test_client_that_closes_its_sending_side_gets_all_responses(cluster):
    requests = b"\r\n" + request("POST /v3/kv/put", PUT) * 3 + request("GET /health")
    for node in cluster.nodes * 3:
        assert send_and_half_close(node, requests).count(b"HTTP/1.1 200") == 4


@pytest.mark.parametrize("headers", ["", "Connection: close\r\n"])
def test_half_close_does_not_cut_off_a_large_response(cluster, headers):
    with cluster.client() as client:
        for number in range(8):
            client.set(f"x{number}", bytes(1_000_000))
    body = b'{"key":"eA==","range_end":"eQ=="}'
    response = send_and_half_close(cluster.nodes[0], request("POST /v3/kv/range", body, headers))
    assert response.endswith(b'"count":"8"}\r\n0\r\n\r\n')


def test_client_with_tls_gets_its_response_after_a_half_close():
    with RaftCluster(3, STEADY, tls=True) as cluster:
        context = ssl.create_default_context(cafile=cluster.ca)
        for node in cluster.nodes:
            with context.wrap_socket(connect(node), server_hostname="127.0.0.1") as connection:
                connection.sendall(request("POST /v3/kv/put", PUT))
                socket.socket.shutdown(connection, socket.SHUT_WR)  # that of SSLSocket would stop decrypting
                assert connection.recv(100).startswith(b"HTTP/1.1 200")


def test_half_close_ends_a_watch(cluster):
    watch = request("POST /v3/watch", b'{"create_request":{"key":"eg=="}}')
    assert b"events" not in send_and_half_close(cluster.nodes[0], watch)


@pytest.mark.parametrize(("line", "allowed"), [("DELETE /version", b"GET, HEAD"), ("GET /v3/kv/put", b"POST")])
def test_refusal_of_a_method_names_the_allowed_ones(cluster, line, allowed):
    response = send_and_half_close(cluster.nodes[0], request(line))
    assert response.startswith(b"HTTP/1.1 405")
    assert b"\r\nAllow: %s\r\n" % allowed in response


def begin_put(node, *more):
    client = Bare(connect(node))
    fields = [(":method", "POST"), (":scheme", "http"), (":path", "/v3/kv/put"), (":authority", "localhost"), *more]
    client.say(frames.PREFACE, frames.settings(), frame(frames.HEADERS, END_HEADERS, 1, hpack.Encoder().encode(fields)))
    return client


def test_http2_client_that_expects_100_continue_gets_it(cluster):
    with begin_put(cluster.nodes[0], ("expect", "100-continue"), ("content-length", str(len(PUT)))) as client:
        assert client.fields(client.hear_until(frames.HEADERS, 1)) == {":status": "100"}
        client.say(frame(frames.DATA, END_STREAM, 1, PUT))
        assert client.fields(client.hear_until(frames.HEADERS, 1))[":status"] == "200"


@pytest.mark.parametrize("length", ["0", "1", "1000", "many"])
def test_http2_request_with_a_wrong_length_is_not_carried_out(cluster, length):
    body = json.dumps({"key": base64.b64encode(b"wrong").decode()}).encode()
    with begin_put(cluster.nodes[0], ("content-length", length)) as bare:
        bare.say(frame(frames.DATA, END_STREAM, 1, body))
        assert bare.hear_until(frames.RST_STREAM, 1).number == frames.PROTOCOL_ERROR
    with cluster.client() as client:
        assert client.get("wrong") is None
