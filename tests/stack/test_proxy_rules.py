"""What the client does about proxies, without a real one."""

import random
from queue import SimpleQueue
from types import SimpleNamespace

import pytest

from raftkv import OutcomeUnknown
from raftkv.client.known_member import KnownMember, Route
from raftkv.client.pipeline.connection import Connection, Health, HealthCheck
from raftkv.protocol.member_call import MemberCall
from raftkv.rpc import StatusCode, frames
from raftkv.rpc.transports import TRANSPORTS, stream_type
from raftkv.wire.raft_pb2 import ClientReply
from tests.client.pipeline.test_session import TIMEOUT, Network
from tests.rpc.sockets.test_connecting import reached, resolver, servers  # noqa: F401
from tests.rpc.test_stream import BEGIN, END, Opened, grpc_server, own_server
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


def lifetimes(*causes):
    """For how many seconds the client keeps each connection through a proxy, while a write gets no response."""
    net, leader = Network(), KnownMember("proxy:1")
    leader.route, session = Route.RELAY, net.session
    leader.may_be_shared = True
    search = SimpleNamespace(leader=leader, asked_at=0, last_status_at=lambda _: leader.responded_at)
    search.last_alternative_at = search.last_status_at
    health = HealthCheck(session, search, TIMEOUT)
    net.submit()
    for cause in causes:
        connection, began = Connection(leader), net.now
        connection.stream = SimpleNamespace(is_proxied=True, progress=0, send=len, ping=lambda: False)
        net.reconnect()
        health.on_connect()
        net.send()
        while health.check(connection, net.now) is not Health.DEAD:
            net.now = leader.responded_at = net.now + 0.05
            connection.stream.progress += cause == "slow link"
            if session.ping_id and cause == "slow leader":
                health.on_ping_response(connection, net.now)
                session.receive(ClientReply(id=session.ping_id), net.now)
        assert health.needs_race(leader)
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
    net, leader, statuses = Network(), KnownMember("proxy:1"), [0]
    leader.route, leader.may_be_shared = Route.RELAY, True
    search = SimpleNamespace(leader=leader, asked_at=net.now, last_status_at=lambda _: statuses[-1])
    search.last_alternative_at = lambda _: 0
    health, connection = HealthCheck(net.session, search, TIMEOUT), Connection(leader)
    connection.stream = SimpleNamespace(is_proxied=True, progress=0, send=len, ping=lambda: False)
    net.submit()
    net.reconnect()
    net.send()
    assert health.check(connection, net.now + 1) is Health.NEEDS_STATUS
    search.asked_at = net.now + 1
    statuses.append(net.now + 1)
    assert health.check(connection, net.now + 1.1) is Health.GOOD
    assert health.check(connection, net.now + 4) is Health.NEEDS_STATUS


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
