"""The server's side of calls, tested with gRPC's own client and with single frames."""

import errno
import select
import socket
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any
from unittest.mock import Mock

import grpc
import pytest

from raftkv.common.rpc import StatusCode, frames, messages, server
from raftkv.common.rpc.call import Call
from raftkv.common.rpc.channel import SentTogether
from raftkv.common.rpc.frames import END_HEADERS, END_STREAM, frame
from tests.support.bare_rpc import HUGE, Bare, Busy, Echo, Noted, Serving, message, serving
from tests.support.processes import wait_until


@pytest.fixture
def rpc() -> Iterator[Serving]:
    with serving() as rpc:
        yield rpc


@pytest.fixture
def channel(rpc: Serving) -> Iterator[grpc.Channel]:
    with grpc.insecure_channel(rpc.address, options=[("grpc.use_local_subchannel_pool", 1)]) as channel:
        yield channel


def single(channel: grpc.Channel) -> Any:
    return channel.unary_unary("/Test/Single")


# ---- gRPC's own client -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("size", [0, 1, 16_379, 16_380, 100_000, 1 << 20])
def test_messages_of_any_size_get_a_response(channel: grpc.Channel, size: int) -> None:
    data = bytes(range(256)) * (size // 256 + 1)
    assert single(channel)(data[:size], timeout=10) == data[:size]


def test_concurrent_calls_get_their_own_responses(channel: grpc.Channel) -> None:
    requests = [b"%d" % i * (i % 50) for i in range(1000)]
    calls = [single(channel).future(request, timeout=10) for request in requests]
    assert [call.result() for call in calls] == requests


def test_messages_of_a_stream_get_their_responses_in_order(channel: grpc.Channel) -> None:
    requests = [b"%d" % i * (i % 50) * 40 for i in range(500)]
    echo: Any = channel.stream_stream("/Test/Echo")
    assert list(echo(iter(requests), timeout=10)) == requests


def test_status_and_details_reach_the_client(rpc: Serving, channel: grpc.Channel) -> None:
    begin: Any = channel.unary_unary("/Test/Noted")
    future = begin.future(b"x", timeout=10)
    rpc.next_call().call.finish(StatusCode.NOT_FOUND, "100 % größer")
    assert (future.exception().code(), future.exception().details()) == (grpc.StatusCode.NOT_FOUND, "100 % größer")
    assert single(channel)(b"x", timeout=10) == b"x"


def test_status_may_follow_messages(rpc: Serving, channel: grpc.Channel) -> None:
    begin: Any = channel.unary_stream("/Test/Noted")
    responses = begin(b"x", timeout=10)
    call = rpc.next_call().call
    call.send(b"1")
    call.send(b"2")
    call.finish(StatusCode.ABORTED, "enough")
    assert [next(responses), next(responses)] == [b"1", b"2"]
    with pytest.raises(grpc.RpcError):
        next(responses)
    assert (responses.code(), responses.details()) == (grpc.StatusCode.ABORTED, "enough")


def test_call_knows_its_peer_and_deadline(rpc: Serving, channel: grpc.Channel) -> None:
    begin: Any = channel.unary_unary("/Test/Noted")
    for timeout in (20, None):
        response = begin.future(b"x", timeout=timeout)
        call = rpc.next_call().call
        remaining = call.time_remaining()
        # grpcio rounds the timeout that it sends up to three digits.
        assert remaining is None if timeout is None else remaining is not None and 10 < remaining <= 20.1
        assert call.peer().startswith("127.0.0.1:")
        call.respond(b"y")
        assert response.result() == b"y"


def test_cancellation_by_the_client_ends_the_call(rpc: Serving, channel: grpc.Channel) -> None:
    begin: Any = channel.unary_unary("/Test/Noted")
    future = begin.future(b"x", timeout=10)
    noted = rpc.next_call()
    assert noted.call.is_active()
    future.cancel()
    noted.over.get(timeout=10)
    assert not noted.call.is_active()
    noted.call.respond(b"late")
    assert single(channel)(b"x", timeout=10) == b"x"


def test_a_message_beyond_the_limit_is_refused_and_one_below_it_is_not() -> None:
    with serving(max_message_bytes=1000) as rpc, grpc.insecure_channel(rpc.address) as channel:
        assert single(channel)(bytes(1000), timeout=10) == bytes(1000)
        for size in (1001, 100_000):
            error = single(channel).future(bytes(size), timeout=10).exception()
            assert error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
            assert f"larger than max ({size} vs. 1000)" in error.details()


@pytest.mark.parametrize("compression", [grpc.Compression.Gzip, grpc.Compression.Deflate])
def test_compressed_messages_are_taken(channel: grpc.Channel, compression: grpc.Compression) -> None:
    assert single(channel)(bytes(10_000), timeout=10, compression=compression) == bytes(10_000)


def test_a_message_that_becomes_too_large_when_decompressed_is_refused(channel: grpc.Channel) -> None:
    error = single(channel).future(bytes(2 << 20), timeout=10, compression=grpc.Compression.Gzip).exception()
    assert error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED


def test_calls_end_normally_after_goaway(rpc: Serving, channel: grpc.Channel) -> None:
    begin: Any = channel.unary_unary("/Test/Noted")
    future = begin.future(b"x", timeout=10)
    call = rpc.next_call().call
    rpc.server.go_away()
    call.respond(b"done")
    assert future.result() == b"done"


# ---- frame by frame --------------------------------------------------------------------------------------------------


def test_a_response_is_headers_a_message_and_trailers(rpc: Serving) -> None:
    with rpc.connect() as client:
        client.begin(1, "/Test/Single")
        client.say(message(1, b"hello", END_STREAM))
        heard = [one for one in client.hear_now() if one.stream == 1]
        assert [(one.kind, one.flags) for one in heard] == [
            (frames.HEADERS, END_HEADERS),
            (frames.DATA, 0),
            (frames.HEADERS, END_HEADERS | END_STREAM),
        ]
        assert heard[1].payload == messages.head(5) + b"hello"
        assert client.fields(heard[2])["grpc-status"] == "0"


def test_early_response_resets_the_stream_without_error(rpc: Serving) -> None:
    with rpc.connect() as client:
        client.begin(1, "/Test/Single")
        client.say(message(1, b"hello"))
        last = [one for one in client.hear_now() if one.stream == 1][-1]
        assert (last.kind, last.number) == (frames.RST_STREAM, frames.NO_ERROR)


def test_padding_priority_and_continuation_are_understood(rpc: Serving) -> None:
    with rpc.connect() as client:
        block = client.block("/Test/Single")
        padded = b"\x03" + bytes(5) + block[:10] + b"pad"
        client.say(
            frame(frames.HEADERS, frames.PADDED | frames.HAS_PRIORITY, 1, padded),
            frame(frames.CONTINUATION, 0, 1, block[10:20]),
            frame(frames.CONTINUATION, END_HEADERS, 1, block[20:]),
            frame(frames.PRIORITY, 0, 1, bytes(5)),
            frame(77, 255, 1, b"of a kind that nobody knows yet"),
            frame(frames.DATA, frames.PADDED, 1, b"\x04" + messages.head(5) + b"he" + b"pad!"),
            frame(frames.DATA, frames.PADDED | END_STREAM, 1, b"\x00llo"),
        )
        data, fields = client.read_response(1)
        assert (data, fields["grpc-status"]) == (messages.head(5) + b"hello", "0")


def test_messages_need_not_match_frames(rpc: Serving) -> None:
    with rpc.connect() as client:
        client.begin(1)
        data = b"".join(messages.head(len(one)) + one for one in (b"1", b"", b"333", b"4444"))
        for part in (data[:17], data[17:19], b"", data[19:]):
            client.say(frame(frames.DATA, 0, 1, part))
        client.say(frame(frames.DATA, END_STREAM, 1))
        noted = rpc.next_call()
        assert [noted.requests.get(timeout=10) for _ in range(4)] == [b"1", b"", b"333", b"4444"]
        noted.said_all.get(timeout=10)


def test_trailers_of_a_client_end_its_stream(rpc: Serving) -> None:
    with rpc.connect() as client:
        client.begin(1)
        trailers = hpack_of(client, ("x-note", "remember"))
        client.say(message(1, b"x"), frame(frames.HEADERS, END_HEADERS | END_STREAM, 1, trailers))
        noted = rpc.next_call()
        noted.said_all.get(timeout=10)
        noted.call.finish()
        # Also when they come too late: what they put into HPACK's memory counts for the next call.
        client.begin(3)
        rpc.next_call().call.finish()
        client.read_response(3)
        trailers = hpack_of(client, ("x-other", "remember"))
        client.say(frame(frames.HEADERS, END_HEADERS | END_STREAM, 3, trailers))
        client.begin(5, "/Test/Single", ("x-other", "remember"))
        client.say(message(5, b"x", END_STREAM))
        assert client.read_response(5)[0] == messages.head(1) + b"x"


def hpack_of(client: Bare, *fields: tuple[str, str]) -> bytes:
    return bytes(client._encoder.encode(fields))


def test_ping_is_acknowledged_with_its_payload(rpc: Serving) -> None:
    with rpc.connect() as client:
        client.say(frame(frames.PING, 0, 0, b"12345678"))
        assert client.hear_until(frames.PING)[1:] == (frames.ACK, 0, b"12345678")
        client.say(frame(frames.PING, frames.ACK, 0, b"12345678"))
        assert not client.hear_now()


def test_other_http2_request_gets_status_415(rpc: Serving) -> None:
    with rpc.connect() as client:
        block = hpack_of(client, (":method", "GET"), (":scheme", "http"), (":path", "/Test/Single"))
        client.say(frame(frames.HEADERS, END_HEADERS | END_STREAM, 1, block))
        heard = client.hear_until(frames.HEADERS, 1)
        assert client.fields(heard) == {":status": "415"}


def test_concurrent_streams_are_announced_and_limited() -> None:
    with serving(max_calls=2) as rpc, rpc.connect() as client:
        settings = frames.settings_in(client.hear_until(frames.SETTINGS).payload)
        assert (frames.MAX_CONCURRENT_STREAMS, 2) in settings
        for stream in (1, 3, 5):
            client.begin(stream)
        assert client.hear_until(frames.RST_STREAM, 5).number == frames.REFUSED_STREAM
        rpc.next_call().call.finish()
        client.hear_until(frames.HEADERS, 1)
        client.begin(7)
        assert rpc.next_call().call.id == 3
        assert rpc.next_call().call.id == 7


def test_oldest_idle_connection_is_closed_when_there_are_too_many(
    rpc: Serving, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rpc.server, "_max_connections", 3)
    with rpc.connect() as busy, rpc.connect() as idle, rpc.connect() as later:
        busy.begin(1)
        noted = rpc.next_call()
        later.hear_now()
        with rpc.connect() as last:
            assert idle.hear_the_end()[-1].kind == frames.GOAWAY
            last.hear_now()
            later.hear_now()
            noted.call.respond(b"answer")
            assert busy.read_response(1)[0] == messages.head(6) + b"answer"


def test_connection_that_gets_a_call_just_before_it_is_closed_as_idle_stays(
    rpc: Serving, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The client would repeat the call if it were told that it was not accepted."""
    with rpc.connect() as client:
        client.hear_now()
        (connection,) = rpc.server._connections
        dismiss = connection.dismiss
        calls: list[Call] = []

        def dismiss_late(*arguments: Any) -> bool:
            client.begin(1)
            calls.append(rpc.next_call().call)
            return dismiss(*arguments)

        monkeypatch.setattr(connection, "dismiss", dismiss_late)
        rpc.server._close_idle_connections(1, time.monotonic(), [connection])
        calls[0].respond(b"answer")
        assert client.read_response(1)[0] == messages.head(6) + b"answer"
        assert connection in connection.origin.connections


def test_idle_connections_are_closed_when_there_are_no_descriptors(rpc: Serving) -> None:
    class Exhausted:
        def accept(self) -> None:
            raise OSError(errno.EMFILE, "Too many open files")

    server: Any = rpc.server
    with rpc.connect() as busy, rpc.connect() as idle:
        busy.begin(1)
        noted = rpc.next_call()
        idle.hear_now()
        later = time.monotonic() + 1
        server._acceptor_loop.run(lambda: server._accept(Mock(socket=Exhausted()), later))
        assert idle.hear_the_end()[-1].kind == frames.GOAWAY
        with rpc.connect() as last:
            last.hear_now()
        noted.call.respond(b"answer")
        assert busy.read_response(1)[0] == messages.head(6) + b"answer"


def test_two_addresses_may_run_out_of_descriptors_at_once(rpc: Serving) -> None:
    """`localhost` has one for IPv4 and one for IPv6."""
    server: Any = rpc.server
    exhausted = Mock(accept=Mock(side_effect=OSError(errno.EMFILE, "Too many open files")))

    def accept() -> None:
        for _ in range(2):
            server._accept(Mock(socket=exhausted), time.monotonic())

    server._acceptor_loop.submit(accept)
    with rpc.connect() as client:
        client.hear_now()


def test_client_of_http_1_that_waits_for_a_response_is_not_idle(rpc: Serving, monkeypatch: pytest.MonkeyPatch) -> None:
    busy: list[Busy] = []
    monkeypatch.setattr(rpc.server, "speak_http1", lambda connection: busy.append(Busy(connection)) or busy[0])
    monkeypatch.setattr(rpc.server, "_max_connections", 1)
    with rpc.connect_silently() as client:
        client.say(b"GET / HTTP/1.1\r\n\r\n")
        wait_until(lambda: busy, "the request is there")
        with rpc.connect() as another:
            another.hear_now()
        busy[0].connection.write(b"answer")
        assert client.read(6) == b"answer"


@pytest.mark.parametrize("cause", ["limit", "silence"])
def test_half_closed_connection_of_http_1_does_not_keep_its_place(
    rpc: Serving, monkeypatch: pytest.MonkeyPatch, cause: str
) -> None:
    half_closed, closed = threading.Event(), threading.Event()

    class HalfOpen(Busy):
        def half_closed(self) -> None:
            half_closed.set()

        def closed(self) -> None:
            closed.set()

    monkeypatch.setattr(rpc.server, "speak_http1", HalfOpen)
    monkeypatch.setattr(rpc.server, "_max_connections", 1)
    with rpc.connect_silently() as client:
        client.say(b"GET / HTTP/1.1\r\n\r\n")
    assert half_closed.wait(10)
    if cause == "limit":
        with rpc.connect() as another:
            another.hear_now()
    else:
        rpc.skip_long_silence()
    assert closed.wait(10)


def test_shutdown_accepts_calls_in_transit_and_names_the_last_one(
    rpc: Serving, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "_GRACE_PERIOD_S", 30.0)
    with rpc.connect() as client:
        client.begin(1)
        client.begin(3)
        calls = [rpc.next_call().call, rpc.next_call().call]
        rpc.server.go_away()
        assert client.hear_until(frames.GOAWAY).payload == b"\x7f\xff\xff\xff" + bytes(4)
        client.begin(5)
        calls.append(rpc.next_call().call)
        for call in calls:
            call.respond(b"done")
            assert client.read_response(call.id)[0] == messages.head(4) + b"done"
        with pytest.raises(ConnectionRefusedError):
            rpc.connect_silently()
        with ThreadPoolExecutor(1) as pool:
            closing = pool.submit(rpc.server.close)
            assert client.hear_until(frames.GOAWAY).payload == bytes([0, 0, 0, 5, 0, 0, 0, 0])
            client.begin(7)
            assert client.hear_until(frames.RST_STREAM, 7).number == frames.REFUSED_STREAM
            client.socket.close()
            closing.result()


# ---- the end of a call -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("end", ["answered", "finished", "cancelled", "given up", "disconnected"])
def test_callbacks_run_once_at_the_end_of_a_call(rpc: Serving, end: str) -> None:
    with rpc.connect() as client:
        client.begin(1)
        noted = rpc.next_call()
        call = noted.call
        match end:
            case "answered":
                call.respond(b"")
            case "finished":
                call.finish()
            case "cancelled":
                call.cancel()
            case "given up":
                client.say(frames.reset(1, frames.CANCEL))
            case "disconnected":
                client.socket.close()
        noted.over.get(timeout=10)
        assert not call.is_active()
        assert not call.add_callback(lambda: noted.over.put(None))
        call.cancel()
        call.finish()
        call.respond(b"")
        if end != "disconnected":
            client.say(frames.reset(1, frames.CANCEL))
            client.hear_now()
    rpc.wait_for_the_end_of_connections()
    assert noted.over.empty()


def test_call_cancelled_with_an_unsent_response_ends_once(rpc: Serving) -> None:
    with rpc.connect() as client:
        client.begin(1)
        noted = rpc.next_call()
        with SentTogether():
            noted.call.respond(b"late")
            client.say(frames.reset(1, frames.CANCEL))
            noted.over.get(timeout=10)
        client.hear_now()
        assert noted.over.empty()


def test_nothing_follows_trailers_that_wait_for_the_window(rpc: Serving) -> None:
    """A thread that sends a message may not know yet that another thread has ended the stream."""
    with rpc.connect((frames.INITIAL_WINDOW_SIZE, 8)) as client:
        client.begin(1)
        call = rpc.next_call().call
        wait_until(lambda: call.send_window == 8, "the settings")
        call.send(b"12345")
        call.finish(StatusCode.ABORTED, "first")
        call.send(b"late")
        call.finish(StatusCode.OK)
        call.respond(b"late")
        client.say(frames.window_update(1, 1000))
        data, fields = client.read_response(1)
        assert (data, fields["grpc-status"]) == (messages.head(5) + b"12345", "10")
        assert [one.kind for one in client.hear_now()] == [frames.RST_STREAM]


def test_headers_precede_messages_of_concurrent_threads(rpc: Serving) -> None:
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        with rpc.connect() as client, ThreadPoolExecutor(2) as pool:
            for stream in range(1, 401, 2):
                client.begin(stream)
                call = rpc.next_call().call
                both = threading.Barrier(2)

                def send(data: bytes, call: Call = call, both: threading.Barrier = both) -> None:
                    both.wait(10)
                    call.send(data)

                for sending in [pool.submit(send, data) for data in (b"1", b"2")]:
                    sending.result()
                kinds = [one.kind for one in client.hear_now() if one.stream == stream]
                assert kinds == [frames.HEADERS, frames.DATA, frames.DATA]
    finally:
        sys.setswitchinterval(interval)


# ---- together --------------------------------------------------------------------------------------------------------


def is_silent(client: Bare) -> bool:
    return not select.select([client.socket], [], [], 0)[0]


def test_responses_are_sent_together_at_the_end(rpc: Serving) -> None:
    """Unless an exception ends the node: nothing may leave it then."""
    with rpc.connect() as client:
        for stream in (1, 3, 5):
            client.begin(stream)
        calls = [rpc.next_call().call for _ in range(3)]
        client.hear_now()
        with SentTogether():
            calls[0].respond(b"first")
            with SentTogether():
                calls[1].respond(b"second")
            assert client.read_response(1)[0] == messages.head(5) + b"first"
            assert client.read_response(3)[0] == messages.head(6) + b"second"
        with suppress(ZeroDivisionError), SentTogether():
            calls[2].respond(b"third")
            raise ZeroDivisionError
        assert is_silent(client)


def test_urgent_message_is_sent_with_the_delayed_ones_of_another_thread(rpc: Serving) -> None:
    """Who holds back responses may have to write to a slow disk first."""
    with rpc.connect() as client:
        client.begin(1)
        client.begin(3)
        first, second = rpc.next_call(), rpc.next_call()
        client.hear_now()
        with SentTogether():
            first.call.respond(b"answer")
            with ThreadPoolExecutor(1) as pool:
                pool.submit(second.call.send, b"now").result()
            assert client.hear_until(frames.DATA, 3).payload == messages.head(3) + b"now"
            first.over.get(timeout=10)


def test_responses_given_by_callbacks_are_sent_too(rpc: Serving) -> None:
    """On the same connection, and on another one."""
    with rpc.connect() as client, rpc.connect() as another:
        client.begin(1)
        first = rpc.next_call()
        client.begin(3)
        second = rpc.next_call()
        another.begin(1)
        third = rpc.next_call()
        for each in (client, another):
            each.hear_now()
        assert first.call.add_callback(second.call.finish)
        assert first.call.add_callback(third.call.finish)
        with SentTogether():
            first.call.respond(b"answer")
        assert client.read_response(1)[0] == messages.head(6) + b"answer"
        assert client.read_response(3)[1]["grpc-status"] == "0"
        assert another.read_response(1)[1]["grpc-status"] == "0"


# ---- clients that do not read, and those that have gone --------------------------------------------------------------

LARGE = bytes(range(256)) * (16 << 12)
"""16 MiB: more than the system takes for a client that does not read."""


def begin_and_do_not_read(rpc: Serving, client: Bare) -> Noted:
    client.say(HUGE)
    client.hear_now()
    client.begin(1)
    return rpc.next_call()


def test_a_message_counts_as_sent_when_the_system_has_taken_its_last_byte(rpc: Serving) -> None:
    """And what its end brings about may be the next one, again and again."""
    with rpc.connect() as client:
        noted = begin_and_do_not_read(rpc, client)
        left = [b"third", LARGE, b"second"]

        def sent() -> None:
            if left:
                noted.call.send(left.pop(), sent)
            else:
                noted.call.finish()

        noted.call.send(LARGE, sent)
        assert len(left) == 3
        data, _ = client.read_response(1)
        expected = [LARGE, b"second", LARGE, b"third"]
        assert data == b"".join(messages.head(len(one)) + one for one in expected)


def test_cancelled_call_counts_until_its_unread_response_is_sent(
    rpc: Serving,
) -> None:
    """It would count no more, and the client could have the next one kept, and the next."""
    with rpc.connect() as client:
        noted = begin_and_do_not_read(rpc, client)
        noted.call.respond(LARGE)
        client.say(frames.reset(1, frames.CANCEL))
        client.begin(3)
        rpc.next_call()  # by now it has been seen
        assert noted.over.empty()
        client.hear_now()
        noted.over.get(timeout=10)


def test_cancelling_a_blocked_call_frees_its_response(rpc: Serving) -> None:
    with rpc.connect() as client:
        noted = begin_and_do_not_read(rpc, client)
        sent = threading.Event()
        noted.call.send(LARGE, sent.set)
        noted.call.cancel()
        noted.over.get(timeout=10)
        rpc.wait_for_the_end_of_connections()
        assert not sent.is_set()


def test_cancelling_a_call_without_window_keeps_its_connection(rpc: Serving) -> None:
    with rpc.connect() as client:
        client.begin(1)
        noted = rpc.next_call()
        sent = threading.Event()
        noted.call.send(LARGE, sent.set)
        assert noted.call.waiting
        noted.call.cancel()
        noted.over.get(timeout=10)
        assert not noted.call.waiting
        assert client.hear_until(frames.RST_STREAM, 1).number == frames.CANCEL
        client.say(frames.window_update(0, 1 << 20), frames.window_update(1, 1 << 20))
        assert not client.hear_now()
        assert not sent.is_set()


def test_calls_of_a_silent_client_end_and_its_connection_stays(rpc: Serving, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its connection stays: a client that was suspended finds it again. One that has never said anything has none."""
    with rpc.connect_silently() as mute, rpc.connect() as client:
        client.begin(1)
        noted = rpc.next_call()
        monkeypatch.setattr(server, "SILENCE_S", 0.05)
        noted.over.get(timeout=10)
        client.hear_until(frames.PING)
        assert client.read_response(1)[1]["grpc-status"] == "14"
        mute.hear_the_end()
        monkeypatch.undo()
        client.begin(3, "/Test/Single")
        client.say(message(3, b"x", END_STREAM))
        assert client.read_response(3)[0] == messages.head(1) + b"x"


def test_call_of_a_silent_client_ends_without_the_response_that_its_window_blocks(
    rpc: Serving, monkeypatch: pytest.MonkeyPatch
) -> None:
    with rpc.connect((frames.INITIAL_WINDOW_SIZE, 0)) as client:  # after a part of a message, the stream is reset
        client.hear_until(frames.SETTINGS)
        client.begin(1)
        noted = rpc.next_call()
        noted.call.respond(b"answer")
        monkeypatch.setattr(server, "SILENCE_S", 0.05)
        data, fields = client.read_response(1)
        assert (len(data), fields["grpc-status"]) == (0, "14")
        noted.over.get(timeout=10)


def test_client_that_keeps_sending_after_its_error_is_disconnected(
    rpc: Serving, monkeypatch: pytest.MonkeyPatch
) -> None:

    def talk_on(client: Bare) -> None:
        deadline = time.monotonic() + 10
        while time.monotonic() < deadline:
            client.say(b"x")

    with rpc.connect() as client:
        client.say(frame(frames.PING, 0, 0, b"short"))
        monkeypatch.setattr(server, "SILENCE_S", 0.05)
        with pytest.raises(ConnectionError):
            talk_on(client)


def test_client_that_responds_to_pings_keeps_its_calls(rpc: Serving) -> None:
    with rpc.connect() as client:
        client.begin(1, "/Test/Single")
        client.hear_until(frames.SETTINGS)
        (connection,) = rpc.server._connections
        wait_until(lambda: connection.has_calls, "the call has arrived")
        for _ in range(5):
            let_time_pass(rpc, 12.0)
            ping = client.hear_until(frames.PING)
            client.say(frame(frames.PING, frames.ACK, 0, ping.payload))
            wait_until(lambda: connection.heard_at > connection.asked_at, "the response is heard")
        client.say(message(1, b"x", END_STREAM))
        assert client.read_response(1)[0] == messages.head(1) + b"x"


def test_response_to_a_ping_counts_if_a_coarse_clock_has_not_advanced(rpc: Serving) -> None:
    with rpc.connect() as client:
        client.begin(1)
        noted = rpc.next_call()
        client.hear_now()
        (connection,) = rpc.server._connections
        connection.asked_at = connection.heard_at
        connection.check_liveness(connection.heard_at + 12, 10)
        assert noted.call.is_active()


def test_client_whose_response_to_a_ping_is_not_read_yet_keeps_its_calls(rpc: Serving) -> None:
    """The disk may hold up the thread that reads."""
    go_on, is_stuck = threading.Event(), threading.Event()
    with rpc.connect() as client:
        client.begin(1)
        noted = rpc.next_call()
        client.hear_until(frames.SETTINGS)
        (connection,) = rpc.server._connections
        now = time.monotonic()
        rpc.server._acceptor_loop.submit(lambda: is_stuck.set() or (go_on.wait(10) and None))
        assert is_stuck.wait(10)
        connection.check_liveness(now + 20, 10)
        client.say(frame(frames.PING, frames.ACK, 0, client.hear_until(frames.PING).payload))
        connection.check_liveness(now + 40, 10)
        go_on.set()
        assert noted.call.is_active()


def test_slow_reader_is_not_disconnected(rpc: Serving) -> None:
    """The question whether it is there stands behind the response."""
    with rpc.connect() as client:
        noted = begin_and_do_not_read(rpc, client)
        # So that little is under way between the two.
        client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
        noted.call._connection.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 16)
        noted.call.send(LARGE)
        for _ in range(7):
            assert len(client.read(2 << 20)) == 2 << 20, "the connection has ended"
            let_time_pass(rpc, 12.0)
        assert len(client.read(2 << 20)) == 2 << 20
        assert noted.call.is_active()


def let_time_pass(rpc: Serving, seconds: float) -> None:
    """Make the server's only connection older, and have the server look whether its client is still there."""
    (connection,) = rpc.server._connections
    connection.heard_at -= seconds
    connection.asked_at -= seconds
    connection.check_liveness(time.monotonic(), server.SILENCE_S)


# ---- bugs ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("where", ["a method", "a receiver", "a callback at the end", "a callback of a slow response"])
def test_exception_of_a_handler_is_reported(rpc: Serving, where: str) -> None:

    def fail(*_: object) -> None:
        raise ZeroDivisionError(where)

    failing: Any = type("Failing", (Echo,), {"received": fail, "closed": fail})
    method: Any = fail if where == "a method" else failing
    rpc.methods["Failing"] = method
    with rpc.connect() as client:
        if where == "a callback at the end":
            client.begin(1)
            assert rpc.next_call().call.add_callback(fail)
        elif where == "a callback of a slow response":
            begin_and_do_not_read(rpc, client).call.send(LARGE, fail)
            client.read(len(LARGE))
        else:
            client.begin(1, "/Test/Failing")
            client.say(message(1, b"x"))
        if where != "a callback of a slow response":
            with suppress(OSError):  # the server may have closed it already
                client.socket.shutdown(socket.SHUT_WR)
        (bug,) = wait_until(lambda: rpc.bugs, "the bug")
        assert str(bug) == where
    rpc.wait_for_the_end_of_connections()
    rpc.bugs.clear()


def test_nothing_more_of_a_connection_is_processed_after_an_exception(rpc: Serving) -> None:
    has_begun, has_said_more = threading.Event(), threading.Event()

    def fail(_: Call) -> Any:
        has_begun.set()
        has_said_more.wait(10)
        raise ZeroDivisionError

    rpc.methods["Failing"] = fail
    with rpc.connect() as client:
        client.begin(1, "/Test/Failing")
        has_begun.wait(10)
        client.say(message(1, b"x"))
        client.begin(3, "/Test/Noted")
        has_said_more.set()
        wait_until(lambda: rpc.bugs, "the exception")
        rpc.wait_for_the_end_of_connections()
    assert rpc.calls.empty()
    assert [type(bug) for bug in rpc.bugs] == [ZeroDivisionError]
    rpc.bugs.clear()


def test_exception_at_the_end_of_a_client_of_http_1_ends_nothing_else(
    rpc: Serving, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Failing(Busy):
        def closed(self) -> None:
            raise ZeroDivisionError

    monkeypatch.setattr(rpc.server, "speak_http1", Failing)
    with rpc.connect_silently() as client:
        client.say(b"GET / HTTP/1.1\r\n\r\n")
    wait_until(lambda: rpc.bugs, "the exception")
    with rpc.connect() as client:
        client.hear_now()
    assert [type(bug) for bug in rpc.bugs] == [ZeroDivisionError]
    rpc.bugs.clear()
