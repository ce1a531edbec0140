"""What the client does about proxies, without a real one."""

import math
import random
from queue import SimpleQueue
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from raftkv import OutcomeUnknown
from raftkv.client.discovery.known_member import KnownMember
from raftkv.client.pipeline.connection import GREETING
from raftkv.client.pipeline.supervisor import Supervisor
from raftkv.common.protocol.member_call import MemberCall
from raftkv.common.rpc import StatusCode, frames
from raftkv.common.rpc.transports import TRANSPORTS, stream_type
from raftkv.wire.raft_pb2 import ClientReply
from tests.modules.client.pipeline.test_session import TIMEOUT, Network
from tests.modules.common.rpc.sockets.test_connecting import reached, resolver, servers  # noqa: F401
from tests.modules.common.rpc.test_stream import BEGIN, END, Opened, grpc_server, own_server
from tests.support.bare_rpc import bare_server, message
from tests.support.long_tests import merge_test, quick_test
from tests.support.platforms import needs_loopback_addresses

pytestmark = quick_test


def call(address, transport="builtin", **options):
    ends = SimpleQueue()
    MemberCall(address, "Status", b"?", lambda *end: ends.put(end), open_stream=stream_type(transport), **options)
    response, status = ends.get(timeout=30)
    return response, status.code


@merge_test
@pytest.mark.parametrize("transport", TRANSPORTS)
@pytest.mark.parametrize("responds", [True, False])
def test_unary_call_ends_its_request_and_still_notices_silence(transport, responds):
    def talk(server):
        server.say(frames.settings())
        while responds and not server.hear_until(frames.DATA, 1).flags & frames.END_STREAM:
            pass
        if responds:
            assert frames.RST_STREAM not in [each.kind for each in server.hear_now()]
            server.say(BEGIN, message(1, b"!"), END)
        server.hear_the_end()

    with bare_server(talk) as address:
        outcome = call(address, transport, silence_s=20 if responds else 1)
        assert outcome == ((b"!", StatusCode.OK) if responds else (b"", StatusCode.UNAVAILABLE))


@merge_test
@needs_loopback_addresses
def test_address_that_accepts_and_stays_silent_is_tried_last(resolver, servers):  # noqa: F811
    resolver.addresses = ["127.0.0.2", "127.0.0.3"]
    assert call(f"kv:{servers}", silence_s=1)[1] is StatusCode.UNAVAILABLE
    assert reached(servers) == "127.0.0.3"


def other_server():
    def talk(server):
        server.say(frames.settings(), BEGIN, message(1, b"x"))
        server.hear_the_end()

    return bare_server(talk)


@pytest.mark.parametrize(("server", "is_proxied"), [(own_server, False), (grpc_server, False), (other_server, True)])
def test_stream_knows_whether_a_node_itself_responds_to_its_pings(server, is_proxied):
    with server() as address:
        opened = Opened(address)
        opened.stream.send(b"x")
        assert (opened.take(1), opened.stream.is_proxied) == ([b"x"], is_proxied)
        opened.leave()


@pytest.mark.parametrize(
    ("data", "moves"),
    [
        (frames.frame(frames.PING, frames.ACK, 0, b"alive ? "), False),
        (frames.window_update(1, 100), False),
        (frames.window_update(1, 1 << 14), True),
        (frames.frame(frames.DATA, 0, 1, b"\0\0\0\1\0the beginning"), True),
    ],
    ids=["ping", "small request", "long request", "long response"],
)
def test_only_the_bytes_of_long_messages_are_progress(data, moves):
    streams = SimpleQueue()

    def talk(server):
        stream = streams.get(timeout=10)
        server.say(frames.settings(), BEGIN)
        server.hear_now()
        before = stream.progress
        server.say(data)
        server.hear_now()
        assert (stream.progress > before) is moves

    with bare_server(talk) as address:
        streams.put((opened := Opened(address)).stream)
        opened.end()


def behind_proxy():
    """Return a session's network, a search that has found the leader behind a proxy, and their supervisor."""
    net = Network()
    leader = KnownMember("proxy:1").relay_to(1)
    leader.may_be_shared = True
    search = Mock(leader=leader, asked_at=net.now, trusted=lambda _: leader)
    search.follow_status.return_value = leader
    search.last_balanced_route.return_value = None
    [write] = net.submit()
    write.deadline = math.inf
    net.session.disconnect()
    return net, search, Supervisor(net.session, search, TIMEOUT)


def connect(net, supervisor):
    supervisor.poll(net.now)
    *_, connection = supervisor.connections
    connection.stream = SimpleNamespace(is_proxied=True, progress=0, send=len)
    supervisor.receive(connection, ClientReply(id=GREETING.id), net.now)
    assert net.session.next_requests(net.now)
    return connection


def lifetimes(*causes):
    """For how many seconds the client keeps each connection through a proxy, while a write gets no response."""
    net, search, supervisor = behind_proxy()
    for cause in causes:
        connection, began = connect(net, supervisor), net.now
        while supervisor.active:
            net.now += 0.05
            search.leader.responded_at = net.now
            connection.stream.progress += cause == "slow link"
            if net.session.ping_id and cause == "slow leader":
                supervisor.receive(connection, ClientReply(id=net.session.ping_id), net.now)
            supervisor.poll(net.now, connection.ping(net.session, supervisor.responded_at, net.now))
        supervisor.poll(net.now)
        assert supervisor.race
        yield round(net.now - began)


@pytest.mark.parametrize(
    ("cause", "seconds"),
    [
        ("slow leader", [10, 20, 40]),
        ("slow link", [10, 20, 40]),
        ("slow link behind the relay", [2, 4, 8]),
    ],
)
def test_connection_through_a_proxy_that_may_be_only_slow_gets_more_time_than_the_last(cause, seconds):
    assert [*lifetimes(cause, cause, cause)] == seconds


def test_status_of_a_follower_postpones_the_next_status_call_through_a_proxy():
    def searches_after(seconds):
        supervisor.poll(net.now + seconds)
        return supervisor.needs_search

    net, search, supervisor = behind_proxy()
    connect(net, supervisor)
    assert searches_after(1)
    search.asked_at = search.leader.via.responded_at = net.now + 1
    assert not searches_after(1.1)
    assert searches_after(4)


@pytest.mark.parametrize("seed", range(10))
def test_limit_on_a_whole_stream_fails_only_the_writes_that_exceed_it_alone(seed):
    net, draw, limit = Network(), random.Random(seed), 20_000
    for _ in range(40):
        net.submit(value=bytes(draw.choice([10, 3000, 3000, 15_000, limit])))
    for _ in range(200):
        net.reconnect()
        carried, has_responded = 0, False
        net.send()
        while net.stream and (carried := carried + net.stream[0].ByteSize()) <= limit:
            net.send()
            if carried + sum(request.ByteSize() for request in [*net.stream][1:]) > limit and draw.random() < 0.5:
                net.apply(net.stream.popleft())  # the stream is cut before this response passes
            else:
                net.respond()
                net.send()
                has_responded = True
        net.session.stream_was_cut("" if has_responded else "413")
        net.stream.clear()
    expected = [OutcomeUnknown if len(each.value) == limit else type(None) for each in net.calls]
    assert [type(each.outcome) for each in net.calls] == expected
    net.check()
