"""The client's side of a stream: connected to gRPC's own server, to ours, and to one that sends what a test gives
it."""

import errno
import os
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from queue import SimpleQueue
from typing import Any

import grpc
import pytest

from raftkv.common.rpc import StatusCode, frames, headers, messages
from raftkv.common.rpc.call import Call
from raftkv.common.rpc.frames import END_HEADERS, END_STREAM, frame
from raftkv.common.rpc.stream import Stream
from raftkv.common.system import clock
from tests.support.bare_rpc import Bare, Echo, bare_server, ignore_all_packets, message, payloads, serving
from tests.support.long_tests import slow_test
from tests.support.processes import free_port, wait_until
from tests.support.slow_link import slow_link
from tests.support.stalling_proxy import stalling_proxy

type Ended = tuple[StatusCode, str]
DETAILS = "as you wish: 100 % größer"


def echo(requests: Iterator[bytes], context: grpc.ServicerContext) -> Iterator[bytes]:
    for request in requests:
        if request == b"end":
            context.abort(grpc.StatusCode.FAILED_PRECONDITION, DETAILS)
        yield request


class Ending(Echo):
    """The same at our own server."""

    def received(self, data: bytes) -> None:
        if data == b"end":
            self._call.finish(StatusCode.FAILED_PRECONDITION, DETAILS)
        else:
            super().received(data)


@contextmanager
def grpc_server() -> Iterator[str]:
    pool = ThreadPoolExecutor(4)
    server = grpc.server(pool, options=[("grpc.max_receive_message_length", -1)])
    handlers: Any = {"Echo": grpc.stream_stream_rpc_method_handler(echo)}
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("Test", handlers),))
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    yield f"127.0.0.1:{port}"
    server.stop(None).wait()
    pool.shutdown()


@contextmanager
def own_server() -> Iterator[str]:
    with serving(max_message_bytes=32 << 20) as rpc:
        rpc.methods["Echo"] = Ending
        yield rpc.address


@pytest.fixture(params=[grpc_server, own_server], ids=["gRPC's server", "our server"])
def address(request: pytest.FixtureRequest) -> Iterator[str]:
    with request.param() as address:
        yield address


class Opened:
    """A stream, and what comes out of it."""

    def __init__(self, address: str, **options: Any) -> None:
        self.received: SimpleQueue[bytes] = SimpleQueue()
        self.ended: SimpleQueue[Ended] = SimpleQueue()
        self.stream = Stream(
            address, "/Test/Echo", self.received.put, lambda end: self.ended.put((end.code, end.details)), **options
        )

    def take(self, count: int) -> list[bytes]:
        return [self.received.get(timeout=10) for _ in range(count)]

    def end(self) -> Ended:
        """How it has ended, once."""
        ended = self.ended.get(timeout=10)
        self.stream.cancel()
        self.stream.send(b"late")
        assert self.ended.empty()
        return ended

    def leave(self) -> None:
        self.stream.cancel()
        assert self.end()[0] is StatusCode.CANCELLED


# ---- at a real server ------------------------------------------------------------------------------------------------


def test_messages_stay_in_order(address: str) -> None:
    opened = Opened(address)
    sent = [str(i).encode() * (i % 50) * 20 for i in range(500)]
    for one in sent:
        opened.stream.send(one)
    assert opened.take(500) == sent
    opened.leave()


def test_node_may_listen_at_the_source_port_of_a_stream(address: str) -> None:
    """Another program's connection may have the same source port, but hardly five times in a row."""

    def can_listen() -> bool:
        opened = Opened(address)
        opened.stream.send(b"hello")
        opened.take(1)
        try:
            socket.create_server(opened.stream.socket.getsockname()).close()
        except OSError:
            return False
        finally:
            opened.leave()
        return True

    assert any(can_listen() for _ in range(5))


def test_large_messages_are_transferred(address: str) -> None:
    opened = Opened(address)
    sent = [bytes(range(256)) * 256 * size for size in (1, 100, 5, 300, 0)]
    for one in sent:
        opened.stream.send(one)
    assert opened.take(5) == sent
    opened.leave()


def test_messages_of_each_thread_stay_in_order(address: str) -> None:
    opened = Opened(address)

    def send(name: bytes) -> None:
        for i in range(200):
            opened.stream.send((name + b"%d " % i) * (i % 7 * 1000 + 1))

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(send, (b"a", b"b", b"c")))
    arrived = [one.partition(b" ")[0] for one in opened.take(600)]
    for name in (b"a", b"b", b"c"):
        assert [one for one in arrived if one.startswith(name)] == [name + b"%d" % i for i in range(200)]
    opened.leave()


def test_messages_after_the_end_are_dropped(address: str) -> None:
    opened = Opened(address)
    opened.stream.send(b"end")
    assert opened.end() == (StatusCode.FAILED_PRECONDITION, DETAILS)
    for _ in range(100):
        opened.stream.send(bytes(100_000))
    assert not opened.stream._call.waiting, "they would be kept for ever"


def test_a_cancelled_call_ends_once(address: str) -> None:
    opened = Opened(address)
    opened.stream.send(b"1")
    assert opened.take(1) == [b"1"]
    opened.stream.cancel()
    assert opened.end() == (StatusCode.CANCELLED, "cancelled")


def test_interrupted_send_ends_the_connection() -> None:
    """Ctrl-C, while the system has taken a part."""
    with serving() as rpc:
        opened = Opened(rpc.address)
        opened.stream.send(b"first")
        assert opened.take(1) == [b"first"]
        connected = opened.stream.socket

        class Interrupted:
            def __getattr__(self, name: str) -> Any:
                return getattr(connected, name)

            def send(self, data: bytes, flags: int = 0) -> int:
                connected.send(data[: len(data) // 2], flags)
                raise KeyboardInterrupt

        opened.stream.socket = Interrupted()  # type: ignore[assignment]
        with pytest.raises(KeyboardInterrupt):
            opened.stream.send(b"a" * 100)
        opened.stream.socket = connected
        opened.stream.send(b"b" * 100)
        assert opened.end()[0] is StatusCode.UNAVAILABLE
        assert opened.received.empty()


def test_call_can_be_cancelled_before_it_is_connected() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listening:  # which says nothing
        opened = Opened(f"127.0.0.1:{listening.getsockname()[1]}")
        opened.leave()


def test_cancellation_reaches_the_server() -> None:
    calls: list[Call] = []
    with serving() as rpc:
        rpc.methods["Echo"] = lambda call: calls.append(call) or Echo(call)  # type: ignore[func-returns-value]
        opened = Opened(rpc.address)
        opened.stream.send(b"1")
        opened.take(1)
        opened.leave()
        wait_until(lambda: not calls[0].is_active(), "the server knows")


def test_thread_that_learns_late_that_the_socket_is_full_does_not_wait_for_space() -> None:
    """It was suspended after the socket had taken a part of its message, and the connection has ended since."""
    with bare_server(after_settings(END)) as address:
        opened = Opened(address)
        assert opened.end()[0] is StatusCode.OK
    opened.stream._await_writable()
    assert not opened.stream._has_writer


def test_socket_stays_open_while_a_thread_waits_for_space(monkeypatch: pytest.MonkeyPatch) -> None:
    polls, may_return = threading.Event(), threading.Event()
    with own_server() as address:
        opened = Opened(address)
        opened.stream.send(b"1")
        opened.take(1)
        monkeypatch.setattr("raftkv.common.rpc.stream.wait_for", lambda *_, **__: polls.set() or may_return.wait(60))
        opened.stream.out.is_blocked = True
        opened.stream._await_writable()
        assert polls.wait(10)
        opened.stream.cancel()
        assert opened.end()[0] is StatusCode.CANCELLED
        assert opened.stream.socket.fileno() >= 0
        may_return.set()
        wait_until(lambda: opened.stream.socket.fileno() < 0, "that thread has closed the socket")


def test_call_ends_although_another_thread_keeps_the_lock() -> None:
    with own_server() as address:
        opened = Opened(address)
        opened.stream.send(b"1")
        opened.take(1)
        with opened.stream.lock:
            opened.stream.cancel()
            assert opened.end()[0] is StatusCode.CANCELLED


# ---- no server -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("address", "says"),
    [
        ("127.0.0.1:{port}", "refused"),
        ("no-such-host.invalid:1", "cannot resolve no-such-host.invalid"),
        ("127.0.0.1:http/1", "cannot resolve 127.0.0.1:http/1"),
        ("a" * 70 + ".b:1", "cannot resolve a"),
    ],
)
def test_unreachable_server_ends_the_call(address: str, says: str) -> None:
    opened = Opened(address.format(port=free_port()))
    opened.stream.send(b"1")
    code, details = opened.end()
    assert code is StatusCode.UNAVAILABLE
    assert says in details


def test_silent_connection_is_closed_when_a_response_is_due(monkeypatch: pytest.MonkeyPatch) -> None:
    """Though TCP sees nothing wrong with it. After twelve seconds; here, after a third of one."""
    monkeypatch.setattr(Stream, "_listen_s", 0.05)
    with own_server() as address, stalling_proxy(address) as proxy:
        with monkeypatch.context() as patient:
            patient.setattr(Stream, "_max_silent_intervals", 1000)
            opened = Opened(proxy.address)
            opened.stream.send(b"1")
            opened.take(1)
        since = clock.now()
        wait_until(lambda: clock.now() - since > 0.5 or not opened.ended.empty(), "more than its timeout")
        assert opened.ended.empty(), "the server gives a sign of life"
        proxy.stall()
        opened.stream.send(b"2")
        assert opened.end() == (StatusCode.UNAVAILABLE, "the connection carries nothing any more")


@pytest.mark.skipif(sys.platform != "linux", reason="needs a filter for a socket's packets")
@slow_test
def test_machine_that_dies_after_its_response_to_the_ping_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    """No other ping may follow for minutes."""
    monkeypatch.setattr(Stream, "_listen_s", 0.05)
    monkeypatch.setattr(Stream, "_max_silent_intervals", 1000)
    monkeypatch.setattr("raftkv.common.rpc.stream._CUT_S", 0.5)
    is_over = threading.Event()

    def talk(server: Bare) -> None:
        server.say(frames.settings(), BEGIN)
        ping = server.hear_until(frames.PING)
        server.say(frame(frames.PING, frames.ACK, 0, ping.payload), frame(frames.PING, 0, 0, b"got it ?"))
        server.hear_until(frames.PING)  # or TCP would repeat what the client has not confirmed
        ignore_all_packets(server.socket)
        is_over.wait(20)

    with bare_server(talk) as address:
        opened = Opened(address)
        opened.stream.send(b"1")
        code, details = opened.end()
        is_over.set()
        assert (code, details) == (StatusCode.UNAVAILABLE, os.strerror(errno.ETIMEDOUT))


def test_idle_stream_without_a_thread_sends_no_keep_alive_probes(monkeypatch: pytest.MonkeyPatch) -> None:
    """A late response switches them on."""
    monkeypatch.setattr(Stream, "_listen_s", 0.05)
    monkeypatch.setattr(Stream, "_max_silent_intervals", 1000)
    threads, has_probed = SimpleQueue[threading.Thread](), threading.Event()

    def talk(server: Bare) -> None:
        server.hear_until(frames.DATA, 1)
        server.say(frames.settings(), BEGIN, message(1, b"prompt"))
        has_probed.wait(20)
        server.say(message(1, b"late"))
        server.hear_the_end()

    def is_probing() -> bool:
        return bool(stream.socket.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE))

    with bare_server(talk) as address:
        stream = Opened(address).stream
        stream.received = lambda _: stream.hand_over(lambda: threads.put(threading.current_thread()))
        stream.send(b"1")
        threads.get(timeout=10).join()
        stream.received = (responses := list[bytes]()).append
        stream.send(b"2")
        wait_until(lambda: stream.read() or is_probing(), "the response is late")
        has_probed.set()
        wait_until(lambda: stream.read() or responses, "the response arrives")
        probes_when_idle = is_probing()
        stream.finish()
    assert not probes_when_idle


def test_server_without_pending_calls_is_not_pinged(monkeypatch: pytest.MonkeyPatch) -> None:
    """Servers and proxies end connections that ask too often. One ping is sent for a response that is late."""
    monkeypatch.setattr(Stream, "_listen_s", 0.05)
    monkeypatch.setattr(Stream, "_max_silent_intervals", 1000)
    count_silence, silent, heard = Stream._count_silence, list[str](), SimpleQueue[list[int]]()
    monkeypatch.setattr(
        Stream, "_count_silence", lambda self, n: silent.append(self._address) or count_silence(self, n)
    )

    def stay_silent() -> None:
        silent.clear()
        wait_until(lambda: silent.count(address) > 10, "the client has listened in vain ten times")

    def talk(server: Bare) -> None:
        server.hear_until(frames.HEADERS, 1)
        server.say(frames.settings(), BEGIN)
        server.hear_until(frames.DATA, 1)
        server.say(message(1, b"answer"))
        server.hear_now()  # a ping, if this response was late
        stay_silent()
        server.say(message(1, b"unasked"))
        assert frames.PING not in [one.kind for one in server.hear_all_until(frames.DATA, 1)]
        ping = server.hear_until(frames.PING)
        server.say(frame(frames.PING, frames.ACK, 0, ping.payload))
        stay_silent()
        server.say(END)
        heard.put([one.kind for one in server.hear_the_end()])

    with bare_server(talk) as address:
        opened = Opened(address)
        opened.stream.send(b"1")
        assert opened.take(2) == [b"answer", b"unasked"]
        opened.stream.send(b"2")
        assert opened.end()[0] is StatusCode.OK
        assert frames.PING not in heard.get(timeout=10)


# ---- frame by frame --------------------------------------------------------------------------------------------------

BEGIN = frame(frames.HEADERS, END_HEADERS, 1, headers.BEGIN_RESPONSE)
END = frame(frames.HEADERS, END_HEADERS | END_STREAM, 1, headers.END_WELL)


def test_request_headers_follow_grpc() -> None:
    def talk(server: Bare) -> None:
        assert server.hear_until(frames.SETTINGS)
        begin = server.hear_until(frames.HEADERS, 1)
        fields = server.fields(begin)
        assert begin.flags == END_HEADERS
        assert fields[":path"] == "/Test/Echo"
        assert (fields[":method"], fields["te"], fields["content-type"]) == ("POST", "trailers", "application/grpc")
        server.say(frames.settings(), BEGIN, END)

    with bare_server(talk) as address:
        assert Opened(address).end() == (StatusCode.OK, "")


def test_window_of_the_server_is_respected() -> None:
    def talk(server: Bare) -> None:
        server.say(frames.settings((frames.INITIAL_WINDOW_SIZE, 10)))
        server.hear_until(frames.HEADERS, 1)
        server.say(BEGIN)
        server.hear_until(frames.SETTINGS)  # that it has heard of the window
        go_on.set()
        data, expected = b"", messages.head(100) + bytes(100) + messages.head(3) + b"end"
        assert payloads(server.hear_now(), 1) in (b"", expected[:10])
        server.say(frames.window_update(1, 50))
        while len(data) < 50:
            data += server.hear_until(frames.DATA, 1).payload
        server.say(frames.window_update(1, 1000))
        assert server.hear_until(frames.DATA, 1)
        server.say(END)

    go_on = threading.Event()
    with bare_server(talk) as address:
        opened = Opened(address)
        assert go_on.wait(10)
        opened.stream.send(bytes(100))
        opened.stream.send(b"end")
        assert opened.end()[0] is StatusCode.OK


def test_responses_may_arrive_in_any_parts() -> None:
    def talk(server: Bare) -> None:
        data = b"".join(messages.head(len(one)) + one for one in (b"1", b"", b"333", b"4444"))
        parts = [frame(frames.DATA, 0, 1, part) for part in (data[:17], data[17:19], b"", data[19:])]
        padded = frame(frames.DATA, frames.PADDED, 1, b"\x02" + messages.head(1) + b"5" + b"xx")
        server.say(frames.settings(), BEGIN, *parts, padded, END)
        server.hear_the_end()

    with bare_server(talk) as address:
        opened = Opened(address)
        assert opened.take(5) == [b"1", b"", b"333", b"4444", b"5"]
        assert opened.end()[0] is StatusCode.OK


def status(code: str, details: str) -> bytes:
    block = headers._encode([(":status", "200"), ("grpc-status", code), ("grpc-message", details)])
    return frame(frames.HEADERS, END_HEADERS | END_STREAM, 1, block)


def informational(status: str) -> bytes:
    return frame(frames.HEADERS, END_HEADERS, 1, headers._encode([(":status", status)]))


ENDS: dict[str, tuple[bytes, StatusCode, str]] = {
    "a status": (status("5", "100 %25 gr%C3%B6%C3%9Fer"), StatusCode.NOT_FOUND, "100 % größer"),
    "a status that nobody knows": (status("99", "new"), StatusCode.UNKNOWN, "new"),
    "no status": (
        frame(frames.HEADERS, END_HEADERS | END_STREAM, 1, headers.BEGIN_RESPONSE),
        StatusCode.INTERNAL,
        "without a status",
    ),
    "an end without trailers": (
        BEGIN + frame(frames.DATA, END_STREAM, 1),
        StatusCode.INTERNAL,
        "without a status",
    ),
    "another protocol's response": (
        frame(frames.HEADERS, END_HEADERS, 1, headers._encode([(":status", "404")])),
        StatusCode.UNIMPLEMENTED,
        "HTTP status 404",
    ),
    "a proxy's error after informational headers": (
        informational("103") + frame(frames.HEADERS, END_HEADERS, 1, headers._encode([(":status", "502")])),
        StatusCode.UNAVAILABLE,
        "HTTP status 502",
    ),
    "a status after informational headers": (informational("100") + BEGIN + END, StatusCode.OK, ""),
    "refused": (frames.reset(1, frames.REFUSED_STREAM), StatusCode.UNAVAILABLE, "nothing has been done"),
    "cancelled": (frames.reset(1, frames.CANCEL), StatusCode.CANCELLED, "by the server"),
    "overloaded": (frames.reset(1, frames.ENHANCE_YOUR_CALM), StatusCode.RESOURCE_EXHAUSTED, "overloaded"),
    "failed": (frames.reset(1, frames.INTERNAL_ERROR), StatusCode.INTERNAL, "error 2"),
    "leaving": (frames.goaway(0, frames.NO_ERROR), StatusCode.UNAVAILABLE, "nothing has been done"),
    "broken": (frame(frames.PING, 0, 0, b"?"), StatusCode.INTERNAL, "the PING frame has a wrong length"),
    "a message that is too large": (
        BEGIN + message(1, bytes(1001)),
        StatusCode.RESOURCE_EXHAUSTED,
        "larger than max (1001 vs. 1000)",
    ),
    "a compressed message": (
        BEGIN + frame(frames.DATA, 0, 1, b"\1" + messages.head(1)[1:] + b"x"),
        StatusCode.INTERNAL,
        "a compressed message",
    ),
}


def after_settings(says: bytes) -> Callable[[Bare], None]:
    def talk(server: Bare) -> None:
        server.hear_until(frames.HEADERS, 1)
        server.say(frames.settings(), says)
        server.hear_the_end()

    return talk


@pytest.mark.parametrize("what", ENDS)
def test_reason_for_the_end_is_reported(what: str) -> None:
    says, code, details = ENDS[what]
    with bare_server(after_settings(says)) as address:
        ended = Opened(address, max_message_bytes=1000).end()
        assert ended[0] is code
        assert details in ended[1]


def test_response_of_http_1_is_reported() -> None:
    response = b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n"
    with bare_server(lambda server: server.say(response)) as address:
        code, details = Opened(address).end()
        assert code is StatusCode.UNAVAILABLE
        assert "503 Service Unavailable" in details


def test_call_continues_after_goaway() -> None:
    with bare_server(after_settings(frames.goaway(1, frames.NO_ERROR) + BEGIN + message(1, b"x") + END)) as address:
        opened = Opened(address)
        assert opened.take(1) == [b"x"]
        assert opened.end()[0] is StatusCode.OK


def test_messages_after_the_end_take_no_memory() -> None:
    with bare_server(after_settings(BEGIN + END)) as address:
        opened = Opened(address)
        assert opened.end()[0] is StatusCode.OK
        written = opened.stream.out.written
        opened.stream.send(b"late")
        assert opened.stream.out.written == written


def test_closed_connection_ends_the_call() -> None:
    with bare_server(lambda server: server.say(frames.settings())) as address:
        assert Opened(address).end()[0] is StatusCode.UNAVAILABLE


@slow_test
def test_message_that_takes_longer_than_the_silence_timeout_arrives() -> None:
    with own_server() as target, slow_link(target, rate=400_000) as address:
        opened = Opened(address, silence_s=2.0)
        opened.stream.send(bytes(1_500_000))
        assert opened.received.get(timeout=60) == bytes(1_500_000)
        opened.leave()
