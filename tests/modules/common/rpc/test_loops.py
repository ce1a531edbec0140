"""The threads that read the server's connections: when a connection moves to another one, and that none blocks the
others."""

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import pairwise
from unittest.mock import Mock

import pytest

from raftkv.common.rpc import frames, messages
from raftkv.common.rpc.call import Call
from raftkv.common.rpc.connection import RpcMethod
from raftkv.common.rpc.frames import END_STREAM, frame
from raftkv.common.rpc.loop import Loop
from raftkv.common.system.threads import failures_to
from tests.support.bare_rpc import HUGE, Bare, Serving, message, serving
from tests.support.processes import wait_until


@contextmanager
def second_loop(rpc: Serving, max_connections: int | None = None) -> Iterator[Loop]:
    """A loop that reads connections whose first call is of the method Slow."""
    with failures_to(rpc.bugs.append):
        loop = Loop("second", lambda: None, max_connections=max_connections)
    find = rpc.server.find
    rpc.server.find = lambda path: RpcMethod(Named, loop) if path == "/Test/Slow" else find(path)
    loop.start()
    yield loop
    rpc.server.go_away()
    rpc.server.close()
    loop.stop()


class Named:
    """Responds with the name of the thread that reads the request."""

    def __init__(self, call: Call) -> None:
        self._call = call

    def received(self, data: bytes) -> None:
        self._call.respond(threading.current_thread().name.encode())

    def closed(self) -> None: ...


def ask(client: Bare, stream: int, path: str) -> bytes:
    client.begin(stream, path)
    client.say(message(stream, b"x", END_STREAM))
    return client.read_response(stream)[0][messages.HEAD_BYTES :]


def test_connection_moves_once_to_the_loop_of_its_method() -> None:
    with serving() as rpc, second_loop(rpc):
        rpc.methods["Fast"] = Named
        with rpc.connect() as client, rpc.connect() as other:
            assert ask(other, 1, "/Test/Fast") == b"acceptor"
            assert ask(client, 1, "/Test/Slow") == b"second"
            assert ask(client, 3, "/Test/Fast") == b"second"
            assert ask(other, 3, "/Test/Slow") == b"second"


def test_requests_received_before_a_move_get_a_response() -> None:
    with serving() as rpc, second_loop(rpc), rpc.connect() as client:
        for stream in range(1, 41, 2):
            client.begin(stream, "/Test/Slow")
            client.say(message(stream, b"x", END_STREAM))
        assert all(client.read_response(stream)[0].endswith(b"second") for stream in range(1, 41, 2))


def test_connection_may_be_blocked_by_a_response_while_it_moves(monkeypatch: pytest.MonkeyPatch) -> None:
    with serving() as rpc, second_loop(rpc) as loop, rpc.connect() as client:
        client.say(HUGE)
        client.begin(1)
        noted = rpc.next_call()
        submit = loop.submit

        def respond_first(work: Callable[[], None]) -> None:
            """The connection has left one loop, and the next one does not know of it yet."""
            monkeypatch.setattr(loop, "submit", submit)
            noted.call.send(bytes(1 << 24))
            submit(work)

        monkeypatch.setattr(loop, "submit", respond_first)
        client.begin(3, "/Test/Slow")
        client.say(message(3, b"x", END_STREAM))
        received = 0
        while received < 1 << 24:
            received += len(client.hear_until(frames.DATA, 1).payload)
        assert client.read_response(3)[0].endswith(b"second")


def test_connections_of_clients_leave_the_loop_for_members() -> None:
    """What they say would delay the members."""
    with serving() as rpc, second_loop(rpc) as loop:
        rpc.server.default_loop = loop
        with rpc.connect() as caller, rpc.connect() as silent:
            caller.begin(1, "/Test/Unknown")
            caller.read_response(1)
            silent.say(frame(frames.PRIORITY, 0, 1, bytes(5)) * 100)
            silent.hear_now()
            assert [connection.loop for connection in rpc.server._connections] == [loop, loop]
            assert ask(silent, 1, "/Test/Single") == b"x"


def test_a_loop_refuses_more_connections_than_it_may_have() -> None:
    with serving() as rpc, second_loop(rpc, max_connections=2) as loop, ExitStack() as opened:
        clients = [opened.enter_context(rpc.connect()) for _ in range(3)]
        assert [ask(client, 1, "/Test/Slow") for client in clients[:2]] == [b"second"] * 2
        clients[2].begin(1, "/Test/Slow")
        *_, last = clients[2].hear_the_end()
        assert (last.kind, last.payload[:8]) == (frames.GOAWAY, bytes(8)), "it may repeat the call elsewhere"
        assert ask(clients[0], 3, "/Test/Slow") == b"second"
        clients[0].socket.close()
        wait_until(loop.has_capacity, "there is capacity again")
        with rpc.connect() as client:
            assert ask(client, 1, "/Test/Slow") == b"second"


def test_refused_client_gets_the_reason_while_another_thread_is_sending() -> None:
    """The acceptor loop may still send its settings when the second one has no capacity."""
    is_sending, go_on = threading.Event(), threading.Event()
    with serving() as rpc, rpc.connect() as client:
        client.hear_now()
        (connection,) = rpc.server._connections
        connected = connection.socket

        def send(data: bytes, flags: int) -> int:
            is_sending.set()
            assert go_on.wait(10)
            return connected.send(data, flags)

        connection.socket = Mock(wraps=connected, send=send)
        other = threading.Thread(target=lambda: connection.write(frame(frames.PING, 0, 0, b"alive ? ")))
        other.start()
        assert is_sending.wait(10)
        connection.dismiss(0, "no capacity")
        go_on.set()
        other.join()
        assert [one.kind for one in client.hear_the_end()] == [frames.PING, frames.GOAWAY]


def test_first_loop_responds_while_another_loop_is_blocked() -> None:
    with serving() as rpc, second_loop(rpc) as loop, rpc.connect() as client:
        go_on, is_stuck = threading.Event(), threading.Event()
        loop.submit(lambda: is_stuck.set() or go_on.wait(30))  # type: ignore[func-returns-value, arg-type, return-value]
        assert is_stuck.wait(10)
        assert ask(client, 1, "/Test/Single") == b"x"
        go_on.set()


class Slow:
    """Always has something to read."""

    def __init__(self, read: list[Slow]) -> None:
        self.socket, self._other = socket.socketpair()
        self._other.send(b"x")
        self._read = read

    def fileno(self) -> int:
        return self.socket.fileno()

    def can_read(self, now: float) -> None:
        self._read.append(self)

    def can_write(self) -> None: ...

    def close(self) -> None:
        self.socket.close()
        self._other.close()


def test_busy_connections_are_read_in_turns_with_work_in_between(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each read takes longer than a round may read."""
    read: list[Slow] = []
    monkeypatch.setattr("raftkv.common.rpc.loop._LONGEST_READING_S", 0.0)
    counts: list[int] = []
    bugs: list[BaseException] = []
    with failures_to(bugs.append):
        loop = Loop("test", lambda: counts.append(len(read)))
    loop.start()
    slow = [Slow(read) for _ in range(3)]
    loop.submit(lambda: [loop.watch(one) for one in slow] and None)
    wait_until(lambda: len(read) >= 6, "each has been read twice")
    loop.stop()
    for one in slow:
        one.close()
    assert set(read[:3]) == set(read[3:6]) == set(slow)
    assert all(later - earlier <= 1 for earlier, later in pairwise(counts))
    assert not bugs
