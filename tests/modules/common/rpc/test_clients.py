"""Other gRPC clients do things that this project's client never does. See also tests/grpc_interop."""

import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue

import grpc
import pytest

from raftkv.common.rpc import StatusCode, frames, messages
from raftkv.common.rpc.connection import ServerConnection
from raftkv.common.rpc.frames import END_HEADERS, END_STREAM, frame
from tests.support.bare_rpc import Bare, Noted, Serving, message, serving
from tests.support.long_tests import slow_test


@pytest.fixture
def rpc() -> Iterator[Serving]:
    with serving() as rpc:
        yield rpc


def call(client: Bare, stream: int, data: bytes = b"x") -> tuple[bytes, dict[str, str]]:
    client.begin(stream, "/Test/Single")
    client.say(message(stream, data, END_STREAM))
    return client.read_response(stream)


def test_too_much_metadata_ends_its_call_and_no_other(rpc: Serving) -> None:
    with rpc.connect() as client:
        client.begin(1)
        noted = rpc.next_call()
        block = client.block("/Test/Single", ("x-large", "y" * 30_000), ("x-kept", "z"))
        client.say(frame(frames.HEADERS, 0, 3, block[:16_000]))
        client.say(frame(frames.CONTINUATION, END_HEADERS, 3, block[16_000:]))
        _, fields = client.read_response(3)
        assert fields["grpc-status"] == str(grpc.StatusCode.RESOURCE_EXHAUSTED.value[0])
        client.begin(5, "/Test/Single", ("x-kept", "z"))  # refers to the block that was refused
        client.say(message(5, b"x", END_STREAM))
        assert client.read_response(5)[1]["grpc-status"] == "0"
        noted.call.respond(b"done")
        assert client.read_response(1)[0] == messages.head(4) + b"done"


@slow_test
def test_five_thousand_calls_at_once_all_succeed() -> None:
    with serving(max_calls=100) as rpc, grpc.insecure_channel(rpc.address) as channel:
        single = channel.unary_unary("/Test/Single")
        calls = [single.future(b"%d" % i, timeout=60) for i in range(5000)]
        assert [call.result() for call in calls] == [b"%d" % i for i in range(5000)]


def test_a_client_that_was_frozen_goes_on_with_its_connection(rpc: Serving) -> None:
    with rpc.connect() as client:
        assert call(client, 1)[1]["grpc-status"] == "0"
        rpc.skip_long_silence()
        assert call(client, 3)[1]["grpc-status"] == "0"


def test_a_client_of_http_1_may_wait_long_for_its_response() -> None:
    waiting = SimpleQueue[ServerConnection]()

    class Waiting:
        def __init__(self, connection: ServerConnection) -> None:
            self._connection = connection

        def received(self, data: bytes) -> None:
            self._connection.set_responding(True)
            waiting.put(self._connection)

        def closed(self) -> None: ...

    with serving() as rpc:
        rpc.server.speak_http1 = Waiting
        with socket.create_connection(("127.0.0.1", rpc.port)) as plain:
            plain.sendall(b"GET /slow HTTP/1.1\r\nHost: x\r\n\r\n")
            connection = waiting.get(timeout=60)
            rpc.skip_long_silence()
            connection.write(b"HTTP/1.1 200 OK\r\n\r\n")
            assert plain.recv(1000).startswith(b"HTTP/1.1 200 OK")


@pytest.mark.parametrize("sizes", [[0], [100], [0, 4096]])
def test_a_client_that_reduces_hpacks_table_is_told_that_it_is_not_used(rpc: Serving, sizes: list[int]) -> None:
    with rpc.connect(*[(frames.HEADER_TABLE_SIZE, size) for size in sizes]) as client:
        client.begin(1, "/Test/Single")
        client.say(message(1, b"x", END_STREAM))
        assert client.hear_until(frames.HEADERS, 1).payload[:1] == b"\x20"
        assert client.hear_until(frames.HEADERS, 1).payload[:1] == b"\0"


@pytest.mark.parametrize("said", [b"\0", messages.head(5) + b"half"])
def test_a_message_that_is_cut_off_is_an_error(rpc: Serving, said: bytes) -> None:
    with rpc.connect() as client:
        client.begin(1)
        client.say(frame(frames.DATA, END_STREAM, 1, said))
        assert client.read_response(1)[1]["grpc-status"] == str(grpc.StatusCode.INTERNAL.value[0])


def test_http_1_client_gets_an_http_1_error(rpc: Serving) -> None:
    with socket.create_connection(("127.0.0.1", rpc.port)) as plain:
        plain.sendall(b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n")
        response = b"".join(iter(lambda: plain.recv(1000), b""))
    assert response.startswith(b"HTTP/1.1 400 Bad Request\r\n")
    assert response.endswith(b"gRPC, which needs HTTP/2.\n")


def test_the_first_bytes_may_come_one_by_one(rpc: Serving) -> None:
    with rpc.connect_silently() as client:
        for byte in frames.PREFACE + frames.settings():
            client.say(bytes([byte]))
        assert call(client, 1)[1]["grpc-status"] == "0"


def test_a_deadline_that_has_passed_ends_the_call(rpc: Serving) -> None:
    """Though its client does nothing."""
    with rpc.connect() as client:
        began = time.monotonic()
        client.begin(1, "/Test/Noted", ("grpc-timeout", "200m"))
        noted = rpc.next_call()
        assert noted.call.deadline <= time.monotonic() + 0.2
        assert client.read_response(1)[1]["grpc-status"] == str(grpc.StatusCode.DEADLINE_EXCEEDED.value[0])
        assert time.monotonic() - began >= 0.2
        noted.over.get(timeout=10)


@pytest.mark.parametrize("window", [0, messages.HEAD_BYTES + len(b"first")])
def test_a_deadline_ends_a_call_whose_response_the_client_does_not_take(rpc: Serving, window: int) -> None:
    class Responding(Noted):
        def received(self, data: bytes) -> None:
            """In the thread that checks the deadlines, so that it is never too late."""
            self.call.send(b"first")
            self.call.respond(b"answer")
            rpc.calls.put(self)

    rpc.methods["Responding"] = Responding
    with rpc.connect((frames.INITIAL_WINDOW_SIZE, window)) as client:
        client.hear_until(frames.SETTINGS)
        block = client.block("/Test/Responding", ("grpc-timeout", "200m"))
        client.say(frame(frames.HEADERS, END_HEADERS, 1, block), message(1, b"x"))
        noted = rpc.next_call()
        data, fields = client.read_response(1)
        assert (len(data), fields["grpc-status"]) == (window, str(grpc.StatusCode.DEADLINE_EXCEEDED.value[0]))
        noted.over.get(timeout=10)
        client.say(frames.settings((frames.INITIAL_WINDOW_SIZE, 100)))
        assert call(client, 3)[0] == messages.head(1) + b"x"


@pytest.mark.parametrize(
    ("window", "send"),
    [
        (1, lambda call: call.respond(b"answer")),
        (frames.DEFAULT_FRAME, lambda call: call.send(bytes(2 * frames.DEFAULT_FRAME))),
        (100, lambda call: call.send_piece(messages.head(6) + b"ans", lambda: None)),
    ],
    ids=["in a frame", "between frames", "between pieces"],
)
def test_a_deadline_in_the_middle_of_a_message_resets_the_stream(rpc: Serving, window, send) -> None:
    """After trailers, Go's client would report "Internal: unexpected EOF"."""
    with rpc.connect((frames.INITIAL_WINDOW_SIZE, window)) as client:
        client.hear_until(frames.SETTINGS)
        client.begin(1, "/Test/Noted", ("grpc-timeout", "3600S"))
        noted = rpc.next_call()
        send(noted.call)
        noted.call.end_early(StatusCode.DEADLINE_EXCEEDED, "too late")
        *before, reset = client.hear_all_until(frames.RST_STREAM, 1)
        assert reset.number == frames.CANCEL
        assert not any(one.flags & frames.END_STREAM for one in before if one.stream == 1)
        noted.over.get(timeout=10)
        assert noted.call.code is StatusCode.DEADLINE_EXCEEDED


def test_an_exception_on_one_connection_ends_it_and_no_other(rpc: Serving, monkeypatch: pytest.MonkeyPatch) -> None:
    with rpc.connect() as client, rpc.connect() as other:
        client.begin(1, "/Test/Single")
        client.hear_now()
        (connection, _) = rpc.server._connections
        with monkeypatch.context() as patches:
            patches.setattr(connection.http2, "receive", lambda _: 1 // 0)
            client.say(message(1, b"x", END_STREAM))
            client.hear_the_end()
        assert [type(bug) for bug in rpc.bugs] == [ZeroDivisionError]
        rpc.bugs.clear()
        assert call(other, 1)[1]["grpc-status"] == "0"


def test_calls_of_several_threads_get_their_responses_in_any_order(rpc: Serving) -> None:
    with grpc.insecure_channel(rpc.address) as channel, ThreadPoolExecutor(8) as pool:
        single = channel.unary_unary("/Test/Single")
        requests = [b"%d" % i for i in range(500)]
        assert list(pool.map(lambda data: single(data, timeout=20), requests)) == requests
