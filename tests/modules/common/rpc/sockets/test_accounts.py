"""Limits for the clients at one address."""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

from raftkv.common.rpc import frames, messages
from raftkv.common.rpc.connection import Http1Refusal
from raftkv.common.rpc.counting.address_limit import AddressLimit
from raftkv.common.rpc.frames import frame
from raftkv.common.rpc.loop import Loop
from raftkv.common.rpc.sockets.accounts import MEMBERS, Account
from tests.modules.common.rpc.test_loops import ask, second_loop
from tests.support.bare_rpc import Bare, Serving, serving
from tests.support.platforms import needs_loopback_addresses

HELLO = frames.PREFACE + frames.settings()


@pytest.fixture
def rpc() -> Iterator[Serving]:
    """A server with a loop for clients, and with two connections for each address."""
    with serving() as rpc, second_loop(rpc) as loop:
        rpc.server.default_loop = loop
        rpc.server._per_address = AddressLimit(2)
        yield rpc


def connect(rpc: Serving, host: str = "127.0.0.1") -> Bare:
    """A client at this address."""
    client = Bare(socket.create_connection(("127.0.0.1", rpc.port), source_address=(host, 0)))
    client.say(HELLO)
    return client


def loop_of(rpc: Serving) -> Loop:
    loop = rpc.server.default_loop
    assert loop is not None
    return loop


@needs_loopback_addresses
def test_idle_connection_of_the_same_address_is_closed_for_a_new_one(rpc: Serving) -> None:
    with connect(rpc, "127.0.0.2") as other, connect(rpc) as idle, connect(rpc) as later:
        for client in (other, idle, later):
            assert ask(client, 1, "/Test/Slow") == b"second"
        with connect(rpc) as last:
            assert ask(last, 1, "/Test/Slow") == b"second"
            assert idle.hear_the_end()[-1].kind == frames.GOAWAY
            for client in (other, later, last):
                assert ask(client, 3, "/Test/Slow") == b"second"


@needs_loopback_addresses
def test_address_with_busy_connections_gets_no_more(rpc: Serving) -> None:
    with ExitStack() as opened:
        for _ in range(2):
            opened.enter_context(connect(rpc)).begin(1, "/Test/Noted")
            rpc.next_call()
        refused = opened.enter_context(connect(rpc))
        refused.begin(1, "/Test/Slow")
        *_, last = refused.hear_the_end()
        assert last.kind == frames.GOAWAY
        assert last.payload[8:] == b"2 connections from 127.0.0.1 are in use (MAX_CONNECTIONS_PER_ADDRESS)"
        assert ask(opened.enter_context(connect(rpc, "127.0.0.2")), 1, "/Test/Slow") == b"second"


def test_member_is_never_refused(rpc: Serving) -> None:
    """Its calls have a loop of their own, or a header."""
    with ExitStack() as opened:
        for _ in range(2):
            opened.enter_context(connect(rpc)).begin(1, "/Test/Noted")
            rpc.next_call()
        assert ask(opened.enter_context(connect(rpc)), 1, "/Test/Single") == b"x"
        rpc.server.is_member = lambda connection, request: request.path == "/Test/Slow"
        assert ask(opened.enter_context(connect(rpc)), 1, "/Test/Slow") == b"second"


def test_http_1_client_is_told_the_limit(rpc: Serving) -> None:
    def speak(connection):
        connection.move(loop_of(rpc))
        return Http1Refusal(connection)

    rpc.server.speak_http1 = speak
    with ExitStack() as opened:
        for _ in range(2):
            opened.enter_context(connect(rpc)).begin(1, "/Test/Noted")
            rpc.next_call()
        with closing(socket.create_connection(("127.0.0.1", rpc.port))) as client:
            client.sendall(b"GET /metrics HTTP/1.1\r\n\r\n")
            response = b"".join(iter(lambda: client.recv(1000), b""))
            assert response.startswith(b"HTTP/1.1 429 Too Many Requests\r\n")
            assert response.endswith(b"are in use (MAX_CONNECTIONS_PER_ADDRESS)\n")


def test_incomplete_messages_of_clients_leave_capacity_for_members(rpc: Serving) -> None:
    limits, size = rpc.server.limits, 100_000
    while limits.arriving.change(size, Account("10.0.0.1")):
        pass
    with connect(rpc) as member:
        member.begin(1, "/Test/Noted")
        half = bytes(size // 2)
        member.say(frame(frames.DATA, 0, 1, messages.head(size) + half), frame(frames.DATA, 0, 1, half))
        assert rpc.next_call().requests.get(timeout=10) == bytes(size)


def test_first_call_of_a_client_counts_for_its_address(rpc: Serving) -> None:
    """Until then its connection counts as a member's."""
    with connect(rpc) as client, connect(rpc) as member:
        member.begin(1, "/Test/Noted")
        assert rpc.next_call().call.account is MEMBERS
        assert ask(client, 1, "/Test/Slow") == b"second"
        client.begin(3, "/Test/Noted")
        assert rpc.next_call().call.account.host == "127.0.0.1"
