"""What one end of an HTTP/2 connection receives, and the gRPC messages in it.

The first byte chooses the end, the second the size of the pieces in which the rest arrives.
"""

import gzip
from collections import defaultdict

from raftkv.common.rpc import frames, headers, messages
from raftkv.common.rpc.frames import END_HEADERS, END_STREAM, Outgoing, frame
from raftkv.common.rpc.hpack import Decoder
from raftkv.common.rpc.http2 import ERROR, Http2, Http2Stream

_MAX_STREAMS = 4
_MAX_MESSAGE_BYTES = 1000


def examples() -> list[bytes]:
    call = headers.begin_call("/a/b", "host", "agent")
    message, packed = messages.head(3) + b"abc", gzip.compress(b"x" * 100, mtime=0)
    control = [
        frames.settings((frames.INITIAL_WINDOW_SIZE, 4), (frames.HEADER_TABLE_SIZE, 0)),
        frame(frames.SETTINGS, frames.ACK, 0),
        frame(frames.PING, 0, 0, bytes(8)),
        frames.window_update(0, 100),
    ]
    requests = [
        frame(frames.HEADERS, END_HEADERS, 1, call),
        frame(frames.DATA, 0, 1, message),
        frames.window_update(1, 3),
        frame(frames.DATA, END_STREAM | frames.PADDED, 1, b"\2\1" + len(packed).to_bytes(4, "big") + packed + b"\0\0"),
        frame(frames.HEADERS, frames.HAS_PRIORITY, 3, bytes(5) + call[:9]),
        frame(frames.CONTINUATION, END_HEADERS, 3, call[9:]),
        frames.settings((frames.INITIAL_WINDOW_SIZE, 500), (frames.MAX_FRAME_SIZE, 20000)),
        frames.reset(3, frames.CANCEL),
    ]
    responses = [
        frame(frames.HEADERS, END_HEADERS, 1, headers.BEGIN_RESPONSE),
        frame(frames.DATA, 0, 1, message),
        frame(frames.HEADERS, END_HEADERS | END_STREAM, 1, headers.END_WELL),
        frames.goaway(1, frames.NO_ERROR, "bye"),
    ]
    return [b"\1\7" + b"".join(control + requests), b"\0\7" + b"".join(control + responses)]


def check(data: bytes) -> None:
    if len(data) < 3:
        return
    is_server, size, received = bool(data[0] & 1), data[1] + 1, data[2:]
    pieces = [received[at : at + size] for at in range(0, len(received), size)]
    whole, in_pieces = _events(is_server, [received]), _events(is_server, pieces)
    # Some limits are checked once for each piece, so an error may come at another place.
    common = min(len(whole), len(in_pieces)) - 1 if ERROR in whole[-1:] + in_pieces[-1:] else None
    assert whole[:common] == in_pieces[:common]
    _echo(is_server, pieces)


def _connect(is_server: bool) -> Http2:
    new_stream = (lambda id: Http2Stream(id, headers.BEGIN_RESPONSE)) if is_server else None
    end = Http2(Outgoing(), Decoder().decode, new_stream, 200, 1 << 17, _MAX_STREAMS)
    end.greet()
    if not is_server:
        end.begin(Http2Stream(1, headers.begin_call("/a/b", "host", "agent")))
    return end


def _events(is_server: bool, pieces: list[bytes]) -> list:
    end, events = _connect(is_server), []
    for piece in pieces:
        for kind, stream, value, has_ended in end.receive(piece):
            if kind == ERROR:
                return [*events, ERROR]
            events.append((kind, stream and stream.id, value, has_ended))
    return events


def _echo(is_server: bool, pieces: list[bytes]) -> None:
    """Send each message back, and check what goes out."""
    end = _connect(is_server)
    assemblies = defaultdict(lambda: messages.Assembly(_MAX_MESSAGE_BYTES, "gzip"))
    echoed = defaultdict(bytes)
    events = (event for piece in pieces for event in end.receive(piece))
    for kind, stream, value, has_ended in events:
        if kind == ERROR:
            break
        if kind == frames.RST_STREAM:
            end.close(stream)
        elif kind == frames.DATA and stream.id in end.streams:
            end.consumed(stream, len(value))
            try:
                for message in assemblies[stream.id].add(value):
                    assert len(message) <= _MAX_MESSAGE_BYTES
                    echoed[stream.id] += messages.head(len(message)) + message
                    end.send(stream, message)
            except messages.TooLarge, messages.Damaged:
                end.reset(stream, frames.CANCEL)
            if has_ended and is_server:
                end.end(stream, headers.END_WELL, lambda: None)
        assert len(end.streams) <= _MAX_STREAMS
        assert end.send_window >= 0
    _check_sent(b"".join(iter(end.out.next, b"")), echoed)


def _check_sent(data: bytes, echoed: dict[int, bytes]) -> None:
    at, ended, sent = 0, set(), defaultdict(bytes)
    while at < len(data):
        size, kind, flags, id = frames.head_at(data, at)
        at += frames.HEAD_BYTES + size
        if kind in (frames.DATA, frames.HEADERS):
            assert id not in ended
            if flags & END_STREAM:
                ended.add(id)
                assert sent[id] == echoed[id]
        if kind == frames.DATA:
            sent[id] += data[at - size : at]
        elif kind == frames.RST_STREAM:
            ended.add(id)
    assert at == len(data)
    assert all(echoed[id].startswith(part) for id, part in sent.items())
