"""The limits for clients on a node with 256 MiB of memory, none of which its data leaves free."""

import base64
import json
import socket
import sys
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

import grpc
import pytest

from raftkv import Client
from raftkv.common.rpc import frames, messages
from raftkv.common.rpc.frames import END_HEADERS, END_STREAM, frame
from raftkv.core.replica.headroom import Headroom
from raftkv.server.config import NodeConfig
from raftkv.server.config.fields import GIB, MIB
from raftkv.server.node.settings import listener_limits, service_limits
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as etcd
from tests.support.bare_rpc import HUGE, Bare, message
from tests.support.etcd_calls import Calls
from tests.support.nodes import QUICK, Members
from tests.support.processes import wait_until

VALUE = bytes(1_000_000)
PUT = etcd.PutRequest(key=b"k", value=VALUE).SerializeToString()
BODY = json.dumps({"key": "aw==", "value": base64.b64encode(VALUE).decode()}).encode()
POST = b"POST /v3/kv/put HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: %d\r\n\r\n" % len(BODY)
ADMITTED, WAITING = 8, 256
"""How many such puts may arrive at once, and how many more may wait."""


class SmallNode:
    def __init__(self, members, stack):
        self.address = members.addresses[1]
        self.port = int(self.address.rpartition(":")[2])
        self._listener = members.nodes[1].listener
        self._stack = stack

    def used(self, limit="large_request_bytes"):
        return self._listener.usage()[limit][0]

    def connect(self):
        return self._stack.enter_context(socket.create_connection(("127.0.0.1", self.port), 30))

    def bare(self):
        client = Bare(self.connect())
        client.say(frames.PREFACE, frames.settings())
        return client


@pytest.fixture
def transport():
    return QUICK.transport


@pytest.fixture
def node(tmp_path, monkeypatch, transport):
    for module in ("node", "startup"):
        monkeypatch.setattr(f"raftkv.server.node.{module}.memory_limit", lambda: 256 * MIB)
    monkeypatch.setattr(Headroom, "free_memory", 0)
    with closing(Members(tmp_path, 1, replace(QUICK, transport=transport))) as members, ExitStack() as stack:
        members.start()
        wait_until(lambda: members.nodes[1].host.etcd_api_enabled, "the node serves")
        yield SmallNode(members, stack)


def begin_puts(client, streams):
    """Send the first byte of a large put on each stream. Returns what the node has sent on the streams."""
    for stream in streams:
        client.begin(stream, "/etcdserverpb.KV/Put")
        client.say(frame(frames.DATA, 0, stream, messages.head(len(PUT)) + PUT[:1]))
    return [each for each in client.hear_now() if each.stream]


def begin_post(client, stream, fields):
    usual = [(":method", "POST"), (":scheme", "http"), (":authority", "127.0.0.1")]
    client.say(frame(frames.HEADERS, END_HEADERS, stream, client._encoder.encode([*usual, *fields])))


def send_rest(client, stream, data=PUT[1:]):
    for start in range(0, len(data), 16_000):
        client.say(frame(frames.DATA, 0, stream, data[start : start + 16_000]))
    client.say(frame(frames.DATA, END_STREAM, stream))


def odd(count, first=1):
    return range(first, first + 2 * count, 2)


@pytest.mark.builtin_transport
def test_large_requests_wait_before_they_are_refused_and_small_ones_pass(node):
    client = node.bare()
    streams = odd(ADMITTED + WAITING + 1)
    heard = begin_puts(client, streams)
    assert [each.stream for each in heard if each.kind == frames.WINDOW_UPDATE] == [*streams[:ADMITTED]]
    [refusal] = [each for each in heard if each.kind == frames.HEADERS]
    assert refusal.stream == streams[-1]
    assert "too much arrives at once for the node's memory" in client.fields(refusal)["grpc-message"]
    assert "nothing has been done" in client.fields(refusal)["grpc-message"]

    client.begin(1001, "/etcdserverpb.KV/Put")
    client.say(message(1001, etcd.PutRequest(key=b"small", value=bytes(10_000)).SerializeToString(), END_STREAM))
    assert client.read_response(1001)[1]["grpc-status"] == "0"
    with Client(node.address, timeout=30) as library, library.lock("lock"):
        pass

    client.say(frames.reset(streams[0], frames.CANCEL))
    assert client.hear_until(frames.WINDOW_UPDATE, streams[ADMITTED]).number == len(PUT) - 1
    send_rest(client, streams[ADMITTED])
    assert client.read_response(streams[ADMITTED])[1]["grpc-status"] == "0"
    client.socket.close()
    wait_until(lambda: node.used() == node.used("arriving_bytes") == 0, "nothing is counted any more")
    assert len(begin_puts(node.bare(), odd(ADMITTED))) == ADMITTED


class BusyStream:
    """A stream of the library. `window` is how many bytes it may send."""

    def __init__(self, client, id):
        client.begin(id, "/RaftNode/ServeClientStream")
        self.client, self.id, self.window = client, id, 64 << 10

    def use_window(self):
        """Send as many requests as the window allows. Returns the window after the node's updates."""
        request = wire.ClientRequest(get=[bytes(1000)] * 15).SerializeToString()
        count, self.window = divmod(self.window, messages.HEAD_BYTES + len(request))
        self.client.say(message(self.id, request) * count)
        updates = [one for one in self.client.hear_now() if (one.kind, one.stream) == (frames.WINDOW_UPDATE, self.id)]
        self.window += sum(one.number for one in updates)
        return self.window


@pytest.mark.builtin_transport
def test_busy_streams_borrow_larger_windows_from_one_allowance(node):
    client = node.bare()
    client.say(HUGE)
    streams = [BusyStream(client, id) for id in odd(6)]
    wait_until(lambda: streams[0].use_window() > 3 * MIB, "the window grows")
    for stream in streams[1:]:
        for _ in range(7):
            stream.use_window()
    assert sum(stream.window for stream in streams) <= 8 * MIB + 6 * (64 << 10)
    assert len(begin_puts(node.bare(), odd(ADMITTED))) == ADMITTED
    client.say(*(frames.reset(stream.id, frames.CANCEL) for stream in streams))
    later = BusyStream(client, 101)
    wait_until(lambda: later.use_window() > 3 * MIB, "a later stream gets the allowance")


@pytest.mark.builtin_transport
def test_a_member_does_not_wait_for_clients(node):
    begin_puts(node.bare(), odd(ADMITTED + 1))
    member = node.bare()
    member.begin(1, "/etcdserverpb.KV/Put", ("raftkv-cluster", "1"))
    member.say(frame(frames.DATA, 0, 1, messages.head(len(PUT)) + PUT[:1]))
    assert member.hear_until(frames.WINDOW_UPDATE, 1).number == MIB - (64 << 10)


@pytest.mark.builtin_transport
def test_json_requests_wait_for_their_turn_in_both_versions_of_http(node):
    others = node.bare()
    begin_puts(others, odd(ADMITTED))
    first = node.connect()
    first.sendall(POST + BODY[:1000])
    second = node.bare()
    begin_post(second, 1, [(":path", "/v3/kv/put"), ("content-length", str(len(BODY)))])
    second.say(frame(frames.DATA, 0, 1, BODY[:40_000]))
    wait_until(lambda: node.used() == (192 + 64) << 10, "both wait")
    others.socket.close()
    first.sendall(BODY[1000:])
    assert first.recv(1000).startswith(b"HTTP/1.1 200")
    second.hear_until(frames.WINDOW_UPDATE, 1)
    send_rest(second, 1, BODY[40_000:])
    assert second.fields(second.hear_until(frames.HEADERS, 1))[":status"] == "200"
    assert len(begin_puts(node.bare(), odd(ADMITTED))) == ADMITTED


@pytest.mark.builtin_transport
def test_a_json_request_that_cannot_wait_is_refused(node):
    begin_puts(node.bare(), odd(ADMITTED + WAITING))
    client = node.connect()
    client.sendall(POST + BODY)
    assert client.recv(1000).startswith(b"HTTP/1.1 429")


@pytest.mark.builtin_transport
def test_a_waiting_json_request_counts_for_at_most_its_size(node):
    begin_puts(node.bare(), odd(ADMITTED + 1))
    node.connect().sendall(b"POST /v3/kv/put HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 100000\r\n\r\n")
    wait_until(lambda: node.used() == (64 << 10) + 100_000, "it waits")


@pytest.mark.builtin_transport
def test_a_chunked_request_waits_only_if_it_is_large(node):
    def post(body):
        head = b"POST /v3/kv/put HTTP/1.1\r\nHost: 127.0.0.1\r\nTransfer-Encoding: chunked\r\n\r\n"
        return head + b"%x\r\n%s\r\n0\r\n\r\n" % (len(body), body)

    others = node.bare()
    begin_puts(others, odd(ADMITTED))
    large = node.connect()
    large.sendall(post(BODY)[:70_000])
    wait_until(lambda: node.used() == 192 << 10, "the large request waits")
    begin_puts(others, odd(WAITING - 3, first=1001))  # no further request can wait
    small = node.connect()
    small.sendall(post(b'{"key": "aw=="}'))
    assert small.recv(1000).startswith(b"HTTP/1.1 200")
    others.socket.close()
    large.sendall(post(BODY)[70_000:])
    assert large.recv(1000).startswith(b"HTTP/1.1 200")


@pytest.mark.builtin_transport
def test_more_large_requests_than_are_admitted_all_succeed(node):
    with ExitStack() as stack:
        clients = [stack.enter_context(Client(node.address, timeout=60)) for _ in range(10)]
        channel = stack.enter_context(grpc.insecure_channel(node.address))
        futures = [channel.unary_unary("/etcdserverpb.KV/Put").future(PUT, 60) for _ in range(20)]
        futures += [client.set_async("k", VALUE) for client in clients for _ in range(3)]
        assert [future.exception() for future in futures] == [None] * 50


@pytest.mark.parametrize("transport", ["builtin", "grpcio"])
def test_complete_requests_take_turns(node):
    put = etcd.PutRequest(key=b"k", value=bytes(60_000)).SerializeToString()
    with grpc.insecure_channel(node.address) as channel, Calls(node.address) as calls:
        futures = [channel.unary_unary("/etcdserverpb.KV/Put").future(put, 60) for _ in range(300)]
        assert [future.exception() for future in futures] == [None] * 300
        assert calls.KV.Range(key=b"k").kvs[0].version == 300


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc/net/tcp")
@pytest.mark.parametrize("transport", ["builtin", "grpcio"])
def test_the_kernel_buffers_little_for_a_client_that_does_not_read(node):
    def in_kernel():
        rows = [line.split() for name in ("tcp", "tcp6") for line in Path("/proc/net", name).read_text().splitlines()]
        ends = f":{node.port:04X}", f":{client.socket.getsockname()[1]:04X}"
        [row] = [row for row in rows if row[1].endswith(ends[0]) and row[2].endswith(ends[1])]
        return int(row[4].partition(":")[0], 16)

    with Calls(node.address) as calls:
        calls.KV.Put(key=b"k", value=VALUE)
        client = node.bare()
        client.say(HUGE)
        for stream in odd(3):
            fields = [(":path", "/etcdserverpb.KV/Range"), ("te", "trailers"), ("content-type", "application/grpc")]
            begin_post(client, stream, fields)
            client.say(message(stream, etcd.RangeRequest(key=b"k").SerializeToString(), END_STREAM))
        wait_until(lambda: in_kernel() > 1000, "the client's buffer is full")
        for _ in range(3):  # these responses are sent after those for the other client
            calls.KV.Range(key=b"k")
        assert in_kernel() < 256 << 10


def test_limits_follow_the_memory_unless_they_are_set():
    assert listener_limits(NodeConfig(), 4 * GIB) == listener_limits(NodeConfig())
    windows = [listener_limits(NodeConfig(), size * MIB).of_small_node.window >> 10 for size in (128, 256, 4000)]
    assert windows == [64, 64, 1000]
    plain = listener_limits(NodeConfig(), 256 * MIB).of_small_node
    assert (plain.calls_at_once, plain.connections, plain.other_streams) == (512, 5461, 16_384)
    assert listener_limits(NodeConfig(max_waiting_calls=1000), 256 * MIB).of_small_node.calls_at_once == 1000
    assert listener_limits(NodeConfig(tls_cert="node.pem"), 256 * MIB).of_small_node.connections == 2048
    assert listener_limits(NodeConfig(max_client_streams=10_000), 256 * MIB).of_small_node.connections > 1_000_000
    assert service_limits(NodeConfig(), 256 * MIB).max_watches == 74_565
    assert service_limits(NodeConfig(max_watches=100_000), 256 * MIB).max_watches == 100_000
