"""The JSON gateway and the pages over HTTP/2."""

import base64
import json
import shutil
import socket
import urllib.request

import hpack
import pytest

from raftkv.common.rpc import frames
from raftkv.common.rpc.frames import END_HEADERS, END_STREAM, frame
from tests.etcd.test_http import post
from tests.support.bare_rpc import Bare
from tests.support.long_tests import slow_test
from tests.support.processes import run, wait_until


@pytest.fixture
def curl(cluster, tmp_path):
    """Returns the status and the body."""
    if not shutil.which("curl"):
        pytest.skip("curl is not installed")

    def ask(path, *words, stdin=None):
        command = ["curl", "-sS", "--http2-prior-knowledge", "-w", "%{http_code}", *words]
        finished = run([*command, f"http://{cluster.addresses[1]}{path}"], tmp_path, 60, stdin)
        return int(finished.stdout[-3:]), finished.stdout[:-3]

    return ask


@pytest.fixture
def client(cluster):
    host, _, port = cluster.addresses[1].rpartition(":")
    with Bare(socket.create_connection((host, int(port)))) as bare:
        bare.say(frames.PREFACE, frames.settings())
        yield bare


def send(client, stream, method, path, *fields, body=b""):
    block = hpack.Encoder().encode([(":method", method), (":scheme", "http"), (":path", path), *fields])
    client.say(frame(frames.HEADERS, END_HEADERS, stream, block), frame(frames.DATA, END_STREAM, stream, body))


def status_of(client, stream):
    return client.fields(client.hear_until(frames.HEADERS, stream))[":status"]


@slow_test
def test_pages_are_served(curl):
    assert curl("/health?serializable=true") == (200, '{"health":"true","reason":""}')
    assert "etcd_server_has_leader 1" in curl("/metrics")[1]
    assert "</html>" in curl("/")[1]
    assert curl("/nothing")[0] == 404
    status, head = curl("/version", "--head")
    assert (status, "content-type: application/json" in head, "etcdserver" in head) == (200, True, False)


def test_requests_and_responses_may_be_larger_than_the_windows(curl):
    value = base64.b64encode(bytes(1_000_000)).decode()
    assert curl("/v3/kv/put", "-d", "@-", stdin=json.dumps({"key": "Ymln", "value": value}))[0] == 200
    assert json.loads(curl("/v3/kv/range", "-d", '{"key": "Ymln"}')[1])["kvs"][0]["value"] == value


def test_errors_have_the_status_that_they_have_with_http1(curl):
    assert curl("/v3/kv/range", "-d", "{")[0] == 400
    assert curl("/v3/kv/put", "-d", "@-", stdin=" " * (5 << 20))[0] == 413
    assert curl("/v3/kv/put", "-d", "{}", "-H", "Origin: https://foreign.example")[0] == 403
    assert curl("/readyz", "-H", "X: " + "x" * 17_000)[0] == 431


def test_page_of_the_node_itself_may_use_the_gateway(cluster, curl):
    assert curl("/v3/kv/range", "-d", '{"key": "YQ=="}', "-H", f"Origin: http://{cluster.addresses[1]}")[0] == 200


def test_grpc_method_is_refused_to_other_content_types(client):
    send(client, 1, "POST", "/etcdserverpb.KV/Range", ("content-type", "application/json"))
    assert status_of(client, 1) == "415"


def test_line_end_in_a_header_is_refused(client):
    send(client, 1, "POST", "/v3/kv/range", (":authority", "a\nb"), ("origin", "https://a\nb"))
    assert status_of(client, 1) == "400"


def test_watch_shares_its_connection_and_ends_with_its_stream(cluster, client):
    def has_watchers():
        with urllib.request.urlopen(f"http://{cluster.addresses[1]}/metrics", timeout=20) as response:
            return b"etcd_debugging_mvcc_watcher_total 0" not in response.read()

    send(client, 1, "POST", "/v3/watch", body=b'{"create_request": {"key": "dw=="}}')
    assert status_of(client, 1) == "200"
    assert json.loads(client.hear_until(frames.DATA, 1).payload)["result"]["created"]
    send(client, 3, "GET", "/version")
    assert status_of(client, 3) == "200"
    post(cluster.addresses[0], "kv/put", {"key": "dw==", "value": "MQ=="})
    assert json.loads(client.hear_until(frames.DATA, 1).payload)["result"]["events"][0]["kv"]["value"] == "MQ=="
    assert has_watchers()
    client.say(frames.reset(1, frames.CANCEL))
    wait_until(lambda: not has_watchers(), "the watch has ended", 30)
