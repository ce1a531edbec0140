"""The server closes the connection of a client that violates the protocol, and serves all others."""

from collections.abc import Callable, Iterator
from contextlib import suppress

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from raftkv.common.rpc import frames, http2, messages
from raftkv.common.rpc.frames import END_HEADERS, END_STREAM, frame
from tests.support.bare_rpc import Bare, Busy, Serving, message, serving
from tests.support.long_tests import slow_test


@pytest.fixture(scope="module")
def rpc() -> Iterator[Serving]:
    with serving() as rpc:
        yield rpc


@pytest.fixture
def another(rpc: Serving) -> Iterator[Bare]:
    """A client that has done nothing, and gets a response after all that happens to the others."""
    with rpc.connect() as client:
        yield client
        client.begin(1, "/Test/Single")
        client.say(message(1, b"x", END_STREAM))
        assert client.read_response(1)[0] == messages.head(1) + b"x"
        assert not rpc.bugs


@pytest.mark.parametrize("garbage", [b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", bytes(24), b"\x16\x03\x01", b"PRI * HTTP/1"])
def test_connection_with_another_protocol_is_closed(rpc: Serving, another: Bare, garbage: bytes) -> None:
    with rpc.connect_silently() as client:
        client.say(garbage)
        client.hear_the_end()


def data_on(stream: int) -> Callable[[Bare], bytes]:
    return lambda _: message(stream, b"x")


ERRORS: dict[str, tuple[Callable[[Bare], bytes], int]] = {
    "a frame that is too large": (
        lambda _: bytes.fromhex("400001 00 00 00000001"),
        frames.FRAME_SIZE_ERROR,
    ),
    "data of a call that has not begun": (data_on(3), frames.PROTOCOL_ERROR),
    "data of no call": (data_on(0), frames.PROTOCOL_ERROR),
    "a call with an even number": (
        lambda client: frame(frames.HEADERS, END_HEADERS, 2, client.block()),
        frames.PROTOCOL_ERROR,
    ),
    "a call with number 0": (
        lambda client: frame(frames.HEADERS, END_HEADERS, 0, client.block()),
        frames.PROTOCOL_ERROR,
    ),
    "a call with a lower number than the last": (
        lambda client: b"".join([frame(frames.HEADERS, END_HEADERS, id, client.block()) for id in (5, 3)]),
        frames.PROTOCOL_ERROR,
    ),
    "headers that are interrupted": (
        lambda _: frame(frames.HEADERS, 0, 3) + frame(frames.PING, 0, 0, bytes(8)),
        frames.PROTOCOL_ERROR,
    ),
    "headers that go on somewhere else": (
        lambda _: frame(frames.HEADERS, 0, 3) + frame(frames.CONTINUATION, 0, 5),
        frames.PROTOCOL_ERROR,
    ),
    "headers that go on without a beginning": (lambda _: frame(frames.CONTINUATION, 0, 3), frames.PROTOCOL_ERROR),
    "headers without end": (
        lambda _: frame(frames.HEADERS, 0, 3) + frame(frames.CONTINUATION, 0, 3, bytes(16_000)) * 17,
        frames.ENHANCE_YOUR_CALM,
    ),
    "headers that can't be read": (
        lambda _: frame(frames.HEADERS, END_HEADERS, 3, b"\xff\xff\xff\xff\xff\xff"),
        frames.COMPRESSION_ERROR,
    ),
    "more padding than there is space for": (
        lambda _: frame(frames.DATA, frames.PADDED, 1, b"\x05x"),
        frames.PROTOCOL_ERROR,
    ),
    "a ping of any length": (lambda _: frame(frames.PING, 0, 0, bytes(9)), frames.FRAME_SIZE_ERROR),
    "settings of any length": (lambda _: frame(frames.SETTINGS, 0, 0, bytes(5)), frames.FRAME_SIZE_ERROR),
    "a window that grows by nothing": (lambda _: frames.window_update(0, 0), frames.PROTOCOL_ERROR),
    "a connection's window that is too large": (
        lambda _: frames.window_update(0, frames.LARGEST_WINDOW),
        frames.FLOW_CONTROL_ERROR,
    ),
    "a window that begins too large": (
        lambda _: frames.settings((frames.INITIAL_WINDOW_SIZE, 1 << 31)),
        frames.FLOW_CONTROL_ERROR,
    ),
    "a promise that is neither allowed nor forbidden": (
        lambda _: frames.settings((frames.ENABLE_PUSH, 2)),
        frames.PROTOCOL_ERROR,
    ),
    "frames of a size that there is not": (
        lambda _: frames.settings((frames.MAX_FRAME_SIZE, 100)),
        frames.PROTOCOL_ERROR,
    ),
    "a promise": (lambda _: frame(frames.PUSH_PROMISE, 0, 1, bytes(4)), frames.PROTOCOL_ERROR),
}


@pytest.mark.parametrize("what", ERRORS)
def test_protocol_error_ends_the_connection_with_its_code(rpc: Serving, another: Bare, what: str) -> None:
    say, code = ERRORS[what]
    with rpc.connect() as client:
        client.begin(1)
        noted = rpc.next_call()
        client.say(say(client))
        *_, last = client.hear_the_end()
        assert (last.kind, last.payload[:8]) == (frames.GOAWAY, bytes([0, 0, 0, last.payload[3], 0, 0, 0, code]))
        noted.over.get(timeout=10)


@slow_test
def test_client_that_pings_without_reading_is_disconnected(
    rpc: Serving, another: Bare, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What waits for it is bounded, though it costs the client next to nothing."""
    monkeypatch.setattr(http2, "_MAX_ACKS", 1000)
    pings = frame(frames.PING, 0, 0, bytes(8)) * 500

    def ask_and_ask(client: Bare) -> None:
        for _ in range(5000):  # more than the system takes
            client.say(pings)

    with rpc.connect() as client, pytest.raises(ConnectionError):
        ask_and_ask(client)


def test_client_that_pings_and_reads_stays_connected(rpc: Serving, another: Bare) -> None:
    """Nor does it count what waits for others: responses to calls are counted elsewhere."""
    with rpc.connect() as client:
        for stream in range(1, 4001, 2):
            client.begin(stream, "/Test/Single")
        client.say(*[message(stream, b"x", END_STREAM) for stream in range(1, 4001, 2)])
        client.say(frame(frames.PING, 0, 0, bytes(8)) * 2000)
        heard = [client.hear_until(frames.PING) for _ in range(2000)]
        assert len(heard) == 2000


def test_client_of_http_1_that_sends_without_end_before_it_gets_a_response_is_disconnected(
    rpc: Serving, another: Bare, monkeypatch: pytest.MonkeyPatch
) -> None:
    busy: list[Busy] = []
    monkeypatch.setattr(rpc.server, "speak_http1", lambda connection: busy.append(Busy(connection)) or busy[0])
    with rpc.connect_silently() as client:
        client.say(b"GET / HTTP/1.1\r\n\r\n")
        with suppress(ConnectionError):
            client.say(bytes(16 << 20))
        client.hear_the_end()
    assert busy[0].received_bytes <= 2 << 20


def any_frame(client: Bare) -> st.SearchStrategy[bytes]:
    streams = st.sampled_from([0, 1, 3, 5, 7])
    anything = st.builds(frame, st.integers(0, 11), st.integers(0, 255), streams, st.binary(max_size=30))
    block = st.sampled_from(["Noted", "Single", "Echo"]).map(lambda method: client.block(f"/Test/{method}"))
    flags = st.sampled_from([END_HEADERS, END_HEADERS | END_STREAM])
    calls = st.builds(frame, st.just(frames.HEADERS), flags, streams, block)
    data = st.builds(message, streams, st.binary(max_size=30), st.sampled_from([0, END_STREAM]))
    updates = st.builds(frames.window_update, streams, st.integers(0, 1000))
    windows = st.integers(0, 100).map(lambda size: frames.settings((frames.INITIAL_WINDOW_SIZE, size)))
    return st.one_of(calls, calls, data, data, updates, windows, anything)


@given(st.data())
@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@slow_test
def test_random_frames_do_not_stop_the_server(rpc: Serving, data: st.DataObject) -> None:
    with rpc.connect() as client:
        said = data.draw(st.lists(any_frame(client), max_size=30))
        client.say(*said)
        client.socket.shutdown(1)
        client.hear_the_end()
    assert not rpc.bugs
