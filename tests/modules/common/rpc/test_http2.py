"""Both ends of an HTTP/2 connection in memory: no sockets, no threads."""

import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.common.rpc import frames, headers, http2, messages
from raftkv.common.rpc.frames import Outgoing, frame
from raftkv.common.rpc.hpack import Decoder
from raftkv.common.rpc.http2 import ERROR, Event, Http2, Http2Stream


class End:
    """One end, and what it has received on each stream."""

    def __init__(self, is_server: bool, stream_window: int = 65535, connection_window: int = 1 << 17) -> None:
        self.out = Outgoing()
        make = (lambda id: Http2Stream(id, headers.BEGIN_RESPONSE)) if is_server else None
        self.http2 = Http2(self.out, Decoder().decode, make, stream_window, connection_window, 100)
        self.http2.greet()
        self.data: dict[int, bytes] = {}
        self.events: list[Event] = []

    def take(self) -> bytes:
        """All that it sends."""
        parts = list(iter(self.out.next, b""))
        for part in parts:
            self.out.sent(part, len(part))
        return b"".join(parts)

    def receive(self, data: bytes) -> None:
        for event in self.http2.receive(data):
            kind, stream, value, _ = event
            self.events.append(event)
            if kind == frames.DATA:
                self.data[stream.id] = self.data.get(stream.id, b"") + value
                self.http2.consumed(stream, len(value))


def exchange(client: End, server: End, sizes: list[int]) -> None:
    """Deliver everything in both directions, in pieces of these sizes and then of any, until nothing is left."""
    pieces = iter(sizes)
    under_way = [(client.take(), server), (server.take(), client)]
    while any(data for data, _ in under_way):
        for data, end in under_way:
            while data:
                size = next(pieces, len(data))
                end.receive(data[:size])
                data = data[size:]
        under_way = [(client.take(), server), (server.take(), client)]


@given(
    st.lists(st.tuples(st.sampled_from([1, 3, 5]), st.binary(max_size=300)), max_size=12),
    st.integers(20, 500),
    st.lists(st.integers(1, 200), max_size=60),
)
def test_messages_arrive_whole_through_any_window_in_any_pieces(
    sent: list[tuple[int, bytes]], window: int, sizes: list[int]
) -> None:
    client, server = End(is_server=False), End(is_server=True, stream_window=window)
    streams = {id: Http2Stream(id, headers.begin_call("/a", "b", "c")) for id in (1, 3, 5)}
    for stream in streams.values():
        client.http2.begin(stream)
    exchange(client, server, sizes[:20])
    for id, data in sent:
        client.http2.send(streams[id], data)
    exchange(client, server, sizes[20:])
    for id in streams:
        expected = b"".join(messages.head(len(data)) + data for to, data in sent if to == id)
        assert server.data.get(id, b"") == expected
    assert not [event for event in client.events + server.events if event[0] in (ERROR, frames.RST_STREAM)]


def test_callbacks_run_once_their_bytes_have_been_sent() -> None:
    out, left = Outgoing(), list[str]()

    def send(size: int) -> None:
        out.sent(out.next(), size)
        while out.due:
            out.due.popleft()()

    out.write(bytes(1000), lambda: left.append("small"))
    out.write(bytes(100_000), lambda: left.append("large"))
    out.write(bytes(10), lambda: left.append("last"))
    send(50_000)
    assert left == ["small"], "it counts as sent at once, since little waits"
    send(51_000)
    assert left == ["small", "large"]
    send(10)
    assert left == ["small", "large", "last"]


def server_with_an_unread_response(size: int) -> tuple[End, Http2Stream]:
    """Its client does not read."""
    server = End(is_server=True)
    server.take()
    begin = frame(frames.HEADERS, frames.END_HEADERS, 1, headers.begin_call("/a", "b", "c"))
    server.receive(frames.settings() + begin + frames.window_update(0, 1 << 30))
    server.take()
    stream = server.http2.streams[1]
    server.http2.send(stream, bytes(size))
    server.out.sent(server.out.next(), 1000)
    assert server.out.is_blocked
    return server, stream


def test_ack_of_a_measuring_ping_after_few_bytes_waits_for_the_next_ping_or_a_long_message() -> None:
    server = End(is_server=True)
    begin = frame(frames.HEADERS, frames.END_HEADERS, 1, headers.begin_call("/a", "b", "c"))
    server.receive(frames.settings() + begin)
    server.take()
    ping, reply = (frame(frames.PING, flags, 0, http2._MEASURING_PING) for flags in (0, frames.ACK))
    server.receive(ping)
    assert server.take() == b""
    server.receive(ping)
    assert server.take() == 2 * reply
    server.receive(ping)
    server.http2.send(server.http2.streams[1], bytes(100_000))
    assert server.take().startswith(reply)
    server.receive(ping)
    assert server.take() == reply, "there is something to measure now"


def test_other_pings_get_a_response_at_once() -> None:
    server = End(is_server=True)
    server.receive(frames.settings())
    server.take()
    server.receive(frame(frames.PING, 0, 0, bytes(8)))
    assert server.take() == frame(frames.PING, frames.ACK, 0, bytes(8))


def test_pings_of_a_client_that_reads_slowly_do_not_add_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http2, "_MAX_ACKS", 10)
    server, stream = server_with_an_unread_response(1000)
    for _ in range(50):
        server.receive(frame(frames.PING, 0, 0, bytes(8)))
        server.out.unblock()
        server.take()
        server.http2.send(stream, bytes(1000))
        server.out.sent(server.out.next(), 500)
    assert server.out.is_blocked
    assert ERROR not in [event[0] for event in server.events]
    server.receive(frame(frames.PING, 0, 0, bytes(8)) * 11)
    assert server.events[-1][0] == ERROR


def test_nothing_is_cut_into_frames_while_the_client_does_not_read() -> None:
    """Frames of one byte, which its window asks for, would take fifty times as much memory."""
    server, _ = server_with_an_unread_response(100_000)
    written = server.out.written
    for _ in range(1000):
        server.receive(frames.window_update(1, 1))
    assert server.out.written == written
    server.out.unblock()
    assert server.out.written == written + 1000 + frames.HEAD_BYTES


def test_frame_that_arrives_in_tiny_pieces_takes_no_more_memory_than_in_large_ones() -> None:
    server = End(is_server=True)
    data = frames.settings() + frame(frames.PING, 0, 0, bytes(http2.MAX_FRAME_BYTES))
    tracemalloc.start()
    try:
        for start in range(0, len(data) - 2, 2):
            server.receive(data[start : start + 2])
        # Other threads of this process allocate, too.
        files = [tracemalloc.Filter(True, file) for file in (__file__, http2.__file__, frames.__file__)]
        kept = sum(trace.size for trace in tracemalloc.take_snapshot().filter_traces(files).traces)
        assert http2.MAX_FRAME_BYTES / 2 < kept < 2 * http2.MAX_FRAME_BYTES
    finally:
        tracemalloc.stop()
    assert not server.events
    server.receive(data[-2:])
    assert server.events[-1][0] == ERROR, "the ping is too long"


def test_settings_that_arrive_together_cause_one_attempt_to_send() -> None:
    """Each costs time for every stream, and a client can send thousands at once."""

    def window(size: int) -> bytes:
        return frames.settings((frames.INITIAL_WINDOW_SIZE, size))

    server = End(is_server=True)
    begin = frame(frames.HEADERS, frames.END_HEADERS, 1, headers.begin_call("/a", "b", "c"))
    server.receive(window(10) + begin)
    server.http2.send(server.http2.streams[1], bytes(100))
    server.take()
    confirmed = frame(frames.SETTINGS, frames.ACK, 0)
    server.receive((window(50) + window(10)) * 100)
    assert server.take() == confirmed * 200
    server.receive(window(0) + frames.window_update(1, 10))
    assert server.take() == confirmed
    server.receive(window(2) + frames.window_update(1, 1))
    assert server.take() == confirmed + frame(frames.DATA, 0, 1, bytes(3))


def test_small_response_does_not_wait_for_the_end_of_a_large_one() -> None:
    """Though the client grants little capacity for all streams together."""
    server = End(is_server=True)
    server.receive(frames.settings((frames.INITIAL_WINDOW_SIZE, 1 << 20)))
    for id in (1, 3):
        server.receive(frame(frames.HEADERS, frames.END_HEADERS, id, headers.begin_call("/a", "b", "c")))
    server.http2.send(server.http2.streams[1], bytes(200_000))
    server.http2.send(server.http2.streams[3], b"small")
    server.take()
    server.receive(frames.window_update(0, 1000))
    assert server.take() == frame(frames.DATA, 0, 1, bytes(1000))
    server.receive(frames.window_update(0, 1000))
    assert server.take() == frame(frames.DATA, 0, 3, messages.head(5) + b"small") + frame(frames.DATA, 0, 1, bytes(990))


def test_error_is_the_last_event_and_the_earlier_ones_are_kept() -> None:
    client, server = End(is_server=False), End(is_server=True)
    client.http2.begin(Http2Stream(1, headers.begin_call("/a", "b", "c")))
    server.receive(client.take() + frame(frames.PUSH_PROMISE, 0, 1, bytes(4)) + frame(frames.PING, 0, 0, bytes(8)))
    assert [event[0] for event in server.events] == [frames.HEADERS, ERROR]


def begin_streams(server: End, *ids: int) -> list[Http2Stream]:
    for id in ids:
        server.receive(frame(frames.HEADERS, frames.END_HEADERS, id, headers.begin_call("/a", "b", "c")))
    return [server.http2.streams[id] for id in ids if id in server.http2.streams]


def test_client_may_have_more_streams_while_long_ones_take_up_places(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http2, "_MAX_LONG_STREAMS", 500)
    server = End(is_server=True)
    server.receive(frames.settings())
    long = [stream for id in range(1, 1001, 2) for stream in begin_streams(server, id)]
    assert len(long) == 100, "none of them is known to be long"
    server.take()
    for stream in long:
        assert server.http2.keep_open(stream)
    assert server.take() == frames.settings((frames.MAX_CONCURRENT_STREAMS, 140))
    for id in range(1001, 1801, 2):
        long += begin_streams(server, id)
        assert server.http2.keep_open(long[-1])
    short = begin_streams(server, *range(1801, 2801, 2))
    assert 50 <= len(short) <= 100
    assert not server.http2.keep_open(short[0])
    for _ in range(2):
        server.http2.close(long[0])  # it may be closed twice
    assert server.http2.keep_open(long[0]), "it has ended"
    assert server.http2.keep_open(short[0])
    assert not server.http2.keep_open(short[1])


def test_ended_long_streams_do_not_raise_the_limit_for_short_ones() -> None:
    server = End(is_server=True)
    server.receive(frames.settings())
    long = []
    for id in range(1, 1001, 2):
        long += begin_streams(server, id)
        assert server.http2.keep_open(long[-1])
    for stream in long:
        server.http2.close(stream)
    server.take()
    short = begin_streams(server, *range(1001, 2001, 2))
    assert len(short) == 100
    assert server.take().startswith(frames.settings((frames.MAX_CONCURRENT_STREAMS, 90)))


def test_new_stream_has_the_window_that_was_set_just_before() -> None:
    server = End(is_server=True)
    begin = [frame(frames.HEADERS, frames.END_HEADERS, id, headers.begin_call("/a", "b", "c")) for id in (1, 3, 5)]
    windows = [frames.settings((frames.INITIAL_WINDOW_SIZE, size)) for size in (100, 300, 200)]
    server.receive(b"".join(part for pair in zip(windows, begin, strict=True) for part in pair))
    assert [stream.send_window for stream in server.http2.streams.values()] == [200, 200, 200]


def test_response_has_one_header_block_if_another_thread_begins_it_first() -> None:
    client, server = End(is_server=False), End(is_server=True)
    client.http2.begin(Http2Stream(1, headers.begin_call("/a", "b", "c")))
    exchange(client, server, [])
    stream = server.http2.streams[1]
    head = stream.head
    server.http2.send(stream, b"first")
    server.http2.send_plain(stream, head, b"second", is_last=False, sent=None, is_partial=False)
    exchange(client, server, [])
    assert [kind for kind, *_ in client.events] == [frames.HEADERS, frames.DATA, frames.DATA]
