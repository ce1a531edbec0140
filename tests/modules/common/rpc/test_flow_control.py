"""Flow control (RFC 9113, section 5.2), and the limits on requests that wait."""

import threading
from collections.abc import Iterator

import pytest

from raftkv.common.rpc import frames, messages
from raftkv.common.rpc.call import STREAM_WINDOW, WIDE_STREAM_WINDOW, Call
from raftkv.common.rpc.frames import END_STREAM, frame
from tests.support.bare_rpc import Bare, Noted, Serving, message, payloads, serving
from tests.support.long_tests import quick_test
from tests.support.processes import wait_until

pytestmark = quick_test

WINDOW = 1000
"""Bytes of a call that may be under way to the server."""


@pytest.fixture
def rpc() -> Iterator[Serving]:
    with serving() as rpc:
        yield rpc


@pytest.fixture
def narrow(monkeypatch: pytest.MonkeyPatch, rpc: Serving) -> Serving:
    monkeypatch.setattr("raftkv.common.rpc.call.STREAM_WINDOW", WINDOW)
    return rpc


def set_window(client: Bare, size: int) -> None:
    """For what the server sends on a stream."""
    client.say(frames.settings((frames.INITIAL_WINDOW_SIZE, size)))
    client.hear_now()


def begin(rpc: Serving, client: Bare, stream: int = 1) -> Call:
    client.begin(stream)
    return rpc.next_call().call


# ---- to the client ---------------------------------------------------------------------------------------------------


def test_stream_window_of_the_client_is_respected(rpc: Serving) -> None:
    with rpc.connect() as client:
        set_window(client, 10)
        call, sent = begin(rpc, client), threading.Event()
        data = messages.head(100) + bytes(range(100))
        call.send(bytes(range(100)), sent.set)
        call.send(b"behind")
        assert payloads(client.hear_now(), 1) == data[:10]
        client.say(frames.window_update(1, 5))
        assert payloads(client.hear_now(), 1) == data[10:15]
        client.say(frames.window_update(0, 1000))
        assert not client.hear_now()
        assert not sent.is_set()
        client.say(frames.window_update(1, 90))
        assert payloads(client.hear_now(), 1) == data[15:]
        assert sent.wait(10)
        client.say(frames.window_update(1, 11))
        assert payloads(client.hear_now(), 1) == messages.head(6) + b"behind"


def test_connection_window_of_the_client_is_respected(rpc: Serving) -> None:
    with rpc.connect() as client:
        set_window(client, 1 << 20)
        calls = [begin(rpc, client, stream) for stream in (1, 3, 5)]
        for call in calls:
            call.send(bytes(40_000))
        heard = client.hear_now()
        assert [len(payloads(heard, call.id)) for call in calls] == [40_005, 65_535 - 40_005, 0]
        client.say(frames.window_update(0, 3 * 40_005 - 65_535))
        heard = client.hear_now()
        assert [len(payloads(heard, call.id)) for call in calls] == [0, 2 * 40_005 - 65_535, 40_005]


def test_client_may_reduce_its_window_below_what_is_in_transit(rpc: Serving) -> None:
    with rpc.connect() as client:
        set_window(client, 1000)
        call = begin(rpc, client)
        call.send(bytes(795))
        assert len(payloads(client.hear_now(), 1)) == 800
        set_window(client, 100)  # 700 too many
        client.say(frames.window_update(1, 700))
        call.send(b"12345")
        assert not client.hear_now()
        client.say(frames.window_update(1, 3))
        assert len(payloads(client.hear_now(), 1)) == 3
        client.say(frames.settings((frames.INITIAL_WINDOW_SIZE, 107)))
        assert payloads(client.hear_now(), 1) == messages.head(5)[3:] + b"12345"
        later = begin(rpc, client, 3)
        later.send(bytes(200))
        assert len(payloads(client.hear_now(), 3)) == 107


def test_settings_are_acknowledged_before_the_data_that_they_allow(rpc: Serving) -> None:
    """Before, the client would take it for too much."""
    with rpc.connect() as client:
        set_window(client, 10)
        call = begin(rpc, client)
        call.send(bytes(20))
        assert len(payloads(client.hear_now(), 1)) == 10
        client.say(frames.settings((frames.INITIAL_WINDOW_SIZE, 100)))
        first, second = client.hear(), client.hear()
        assert first == (frames.SETTINGS, frames.ACK, 0, b"")
        assert second is not None
        assert (second.kind, len(second.payload)) == (frames.DATA, 15)


def test_trailers_wait_for_the_messages_before_them(rpc: Serving) -> None:
    with rpc.connect() as client:
        set_window(client, 10)
        client.begin(1, "/Test/Single")
        client.say(message(1, bytes(20), END_STREAM))
        client.begin(3, "/Test/Echo")
        client.say(message(3, bytes(20), END_STREAM))
        assert [one.kind for one in client.hear_now()] == [frames.HEADERS, frames.DATA] * 2
        for stream in (1, 3):
            client.say(frames.window_update(stream, 15))
            assert client.read_response(stream)[1]["grpc-status"] == "0"


def test_frames_respect_the_clients_maximum_size(rpc: Serving) -> None:
    with rpc.connect() as client:
        call = begin(rpc, client)
        call.send(bytes(40_000))
        sizes = [len(one.payload) for one in client.hear_now() if one.kind == frames.DATA]
        assert sizes == [16_384, 16_384, 40_005 - 2 * 16_384]
        client.say(frames.settings((frames.MAX_FRAME_SIZE, 20_000)), frames.window_update(0, 1 << 20))
        client.say(frames.window_update(1, 1 << 20))
        client.hear_now()
        call.send(bytes(30_000))
        assert [len(one.payload) for one in client.hear_now()] == [20_000, 10_005]


# ---- to the server ---------------------------------------------------------------------------------------------------


def granted(client: Bare, stream: int = 1) -> int:
    """What the server has just allowed to be sent on a stream."""
    return sum(one.number for one in client.hear_now() if (one.kind, one.stream) == (frames.WINDOW_UPDATE, stream))


def test_window_is_updated_after_half_of_it_has_been_consumed(narrow: Serving) -> None:
    with narrow.connect() as client:
        client.begin(1)
        client.say(message(1, bytes(395)))
        assert granted(client) == 0, "it would not be worth a frame"
        flags = frames.PADDED | frames.HAS_PRIORITY  # of which the second means nothing here
        client.say(frame(frames.DATA, flags, 1, b"\xc7" + messages.head(0) + bytes(199)))
        assert granted(client) == 605, "padding counts"
        client.say(message(1, bytes(995), END_STREAM))
        assert granted(client) == 0, "it has no more to say"


def test_window_is_not_extended_for_requests_that_are_still_held(narrow: Serving) -> None:
    class Holding(Noted):
        def received(self, data: bytes) -> None:
            self.call.hold(len(data))
            super().received(data)

    calls: list[Holding] = []
    narrow.methods["Holding"] = lambda call: calls.append(Holding(call)) or calls[-1]  # type: ignore[func-returns-value]
    with narrow.connect() as client:
        client.begin(1, "/Test/Holding")
        for _ in range(2):
            client.say(message(1, bytes(495)))
        assert granted(client) == 0
        calls[0].call.release(495)
        assert granted(client) == 505
        calls[0].call.release(495)
        assert granted(client) == 0
        client.say(message(1, b""))
        assert granted(client) == 500


def test_request_that_is_held_after_it_was_received_extends_the_window_once(narrow):
    with narrow.connect() as client:
        client.begin(1)
        call = narrow.next_call().call
        for _ in range(3):
            client.say(message(1, bytes(495)))
            extended = granted(client)
            call.hold(500)
            call.release(500)
            total = extended + granted(client)
        assert total == 500


def test_message_larger_than_the_window_is_received(narrow: Serving) -> None:
    with narrow.connect() as client:
        client.begin(1)
        data, send_window = messages.head(5000) + bytes(5000), WINDOW
        while data:
            client.say(frame(frames.DATA, 0, 1, data[:send_window]))
            data = data[send_window:]
            send_window = granted(client)
            assert send_window or not data
        assert narrow.next_call().requests.get(timeout=10) == bytes(5000)


def test_flow_control_error_of_a_stream_resets_only_that_stream(narrow: Serving) -> None:
    with narrow.connect() as client:
        client.begin(1)
        client.begin(3, "/Test/Single")
        client.say(message(1, bytes(WINDOW)))
        assert client.hear_until(frames.RST_STREAM, 1).number == frames.FLOW_CONTROL_ERROR
        narrow.next_call().over.get(timeout=10)
        client.say(message(3, b"x", END_STREAM))
        assert client.read_response(3)[0] == messages.head(1) + b"x"


def test_connection_window_is_updated_for_data_of_ended_calls(rpc: Serving, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.common.rpc.call.CONNECTION_WINDOW", frames.DEFAULT_WINDOW + 1)
    with rpc.connect() as client:
        client.begin(1)
        rpc.next_call().call.cancel()
        client.hear_until(frames.RST_STREAM, 1)
        for _ in range(2):
            client.say(frame(frames.DATA, 0, 1, bytes(16_384)))
        assert client.hear_until(frames.WINDOW_UPDATE).number == 32_768


# ---- too much for all ------------------------------------------------------------------------------------------------


def test_incomplete_messages_of_all_clients_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.common.rpc.server._ARRIVING_BYTES", 1000)
    with serving(max_message_bytes=1000) as rpc, rpc.connect() as client, rpc.connect() as other:
        part = messages.head(1000) + bytes(895)
        for stream in (1, 3):
            client.begin(stream)
            client.say(frame(frames.DATA, 0, stream, part))
        client.hear_now()
        other.begin(1)
        other.say(frame(frames.DATA, 0, 1, part))
        _, fields = other.read_response(1)
        assert fields["grpc-status"] == "8"
        assert "too much arrives at once" in fields["grpc-message"]
        # There is capacity again as soon as one is complete, or given up.
        client.say(frame(frames.DATA, 0, 1, bytes(105)))
        client.hear_now()
        other.begin(3)
        other.say(frame(frames.DATA, 0, 3, part))
        client.say(frames.reset(3, frames.CANCEL))
        client.hear_now()
        other.begin(5, "/Test/Single")
        other.say(frame(frames.DATA, 0, 5, part), frame(frames.DATA, END_STREAM, 5, bytes(105)))
        assert other.read_response(5)[1]["grpc-status"] == "0"
        other.say(frames.reset(3, frames.CANCEL))
        other.hear_now()
        wait_until(lambda: not rpc.server.limits.arriving._bytes, "all is given back")


@pytest.mark.parametrize("earlier", [0, 1])
def test_refused_call_tells_whether_earlier_requests_may_have_been_carried_out(
    monkeypatch: pytest.MonkeyPatch, earlier: int
) -> None:
    monkeypatch.setattr("raftkv.common.rpc.server._ARRIVING_BYTES", 100)
    with serving(max_message_bytes=100) as rpc, rpc.connect() as client:
        rpc.server.limits.arriving.change(150)
        client.begin(1)
        client.say(*[message(1, b"x")] * earlier, frame(frames.DATA, 0, 1, messages.head(100) + bytes(90)))
        _, fields = client.read_response(1)
        assert fields["grpc-status"] == "8"
        assert ("nothing has been done" in fields["grpc-message"]) == (not earlier)


def test_requests_that_wait_are_limited_for_all_clients_together(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.common.rpc.server._ARRIVING_BYTES", 1000)

    class Holding(Noted):
        def received(self, data: bytes) -> None:
            self.call.hold(len(data))
            super().received(data)

    with serving(max_message_bytes=500) as rpc, rpc.connect() as client, rpc.connect() as other:
        rpc.methods["Holding"] = Holding
        client.begin(1, "/Test/Holding")
        client.say(message(1, bytes(400)), message(1, bytes(400)))
        client.hear_now()
        other.begin(1, "/Test/Holding")
        other.say(message(1, bytes(400)))
        assert other.read_response(1)[1]["grpc-status"] == "8"
        client.say(frames.reset(1, frames.CANCEL))
        client.hear_now()
        other.begin(3, "/Test/Holding")
        other.say(message(3, bytes(400)))
        assert not [one for one in other.hear_now() if one.stream == 3]


def test_refused_message_is_not_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    """Though its response can't be sent yet, and so the call is not over."""
    with serving(max_message_bytes=1000) as rpc, rpc.connect() as client:
        set_window(client, 1)
        client.begin(1, "/Test/Echo")
        client.say(message(1, b"x"))
        client.say(frame(frames.DATA, 0, 1, messages.head(1000) + bytes(500)))
        client.hear_now()
        assert rpc.server.limits.arriving._bytes == 505
        client.say(frame(frames.DATA, 0, 1, bytes(500) + messages.head(1001) + bytes(800)))
        client.hear_now()
        assert rpc.server.limits.arriving._bytes == 0


def test_widened_window_lets_a_client_fill_a_long_link(rpc: Serving) -> None:
    with rpc.connect() as client:
        call = begin(rpc, client)
        client.hear_now()
        call.widen_window()
        update = client.hear_until(frames.WINDOW_UPDATE, 1)
        assert frames.number_in(update.payload) == WIDE_STREAM_WINDOW - STREAM_WINDOW
