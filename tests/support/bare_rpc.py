"""An HTTP/2 client that sends exactly the frames that a test gives it, and a server for it to connect to."""

import ctypes
import socket
import struct
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from queue import SimpleQueue
from types import TracebackType
from typing import NamedTuple, Self

import hpack

from raftkv.common.rpc import frames, messages
from raftkv.common.rpc.call import Call, Receiver
from raftkv.common.rpc.connection import RpcMethod, ServerConnection
from raftkv.common.rpc.frames import END_HEADERS, END_STREAM, frame
from raftkv.common.rpc.server import SILENCE_S, RpcServer
from raftkv.common.rpc.sockets.listening import ServerSockets
from raftkv.common.rpc.tls.server import ServerTls
from raftkv.common.system.threads import failures_to
from tests.support.processes import wait_until

HUGE = frames.settings((frames.INITIAL_WINDOW_SIZE, frames.LARGEST_WINDOW)) + frames.window_update(
    0, frames.LARGEST_WINDOW - frames.DEFAULT_WINDOW
)
"""Frames that say: send as much as you like."""


class Frame(NamedTuple):
    kind: int
    flags: int
    stream: int
    payload: bytes

    @property
    def number(self) -> int:
        return int.from_bytes(self.payload[-4:], "big")


class Bare:
    """The end that speaks nothing by itself."""

    def __init__(self, connected: socket.socket) -> None:
        connected.settimeout(10)
        self.socket = connected
        self._rest = bytearray()
        self._encoder = hpack.Encoder()
        self._decoder = hpack.Decoder()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None) -> None:
        self.socket.close()

    def say(self, *data: bytes) -> None:
        self.socket.sendall(b"".join(data))

    def read(self, size: int) -> bytes:
        """So many bytes; fewer if the connection ends."""
        while len(self._rest) < size:
            try:
                data = self.socket.recv(1 << 20)
            except ConnectionResetError:
                data = b""
            if not data:
                break
            self._rest += data
        data = bytes(self._rest[:size])
        del self._rest[:size]
        return data

    def hear(self) -> Frame | None:
        """The next frame; None: the connection has ended."""
        head = self.read(frames.HEAD_BYTES)
        if len(head) < frames.HEAD_BYTES:
            return None
        size, kind, flags, stream = frames.head_at(head, 0)
        return Frame(kind, flags, stream, self.read(size))

    def hear_until(self, kind: int, stream: int = 0) -> Frame:
        """The next of a kind on a stream."""
        return self.hear_all_until(kind, stream)[-1]

    def hear_all_until(self, kind: int, stream: int = 0) -> list[Frame]:
        heard: list[Frame] = []
        while not heard or (heard[-1].kind, heard[-1].stream) != (kind, stream):
            one = self.hear()
            assert one is not None, f"the connection has ended after {heard}"
            heard.append(one)
        return heard

    def hear_now(self) -> list[Frame]:
        """What has been said so far, but for settings."""
        heard = []
        for _ in range(2):  # the first response may overtake those to calls that came with the question
            self.say(frame(frames.PING, 0, 0, b"so far ?"))
            heard += self.hear_all_until(frames.PING)
            assert heard.pop().payload == b"so far ?"
        return [one for one in heard if one.kind != frames.SETTINGS and (one.kind, one.stream) != (8, 0)]

    def hear_the_end(self) -> list[Frame]:
        """All until the connection ends."""
        return list(iter(self.hear, None))

    def fields(self, heard: Frame) -> dict[str, str]:
        return {str(name): str(value) for name, value in self._decoder.decode(heard.payload)}

    def block(self, path: str = "/Test/Noted", *more: tuple[str, str]) -> bytes:
        """The headers of a call."""
        usual = [(":method", "POST"), (":scheme", "http"), (":path", path), ("te", "trailers")]
        return self._encoder.encode([*usual, ("content-type", "application/grpc"), *more])

    def begin(self, stream: int, path: str = "/Test/Noted", *more: tuple[str, str], flags: int = 0) -> None:
        self.say(frame(frames.HEADERS, END_HEADERS | flags, stream, self.block(path, *more)))

    def read_response(self, stream: int) -> tuple[bytes, dict[str, str]]:
        """The response to a call: the messages with their heads, and how it ended."""
        data = bytearray()
        while True:
            one = self.hear()
            assert one is not None, "the connection has ended"
            if one.stream != stream:
                continue
            assert one.kind in (frames.DATA, frames.HEADERS), one
            if one.kind == frames.DATA:
                data += one.payload
            else:
                fields = self.fields(one)
                if one.flags & END_STREAM:
                    return bytes(data), fields


def message(stream: int, data: bytes, flags: int = 0) -> bytes:
    """As a frame of its own."""
    return frame(frames.DATA, flags, stream, messages.head(len(data)) + data)


class Noted:
    """A call at the server that a test looks at, and responds by itself."""

    def __init__(self, call: Call) -> None:
        self.call = call
        self.requests: SimpleQueue[bytes] = SimpleQueue()
        self.said_all: SimpleQueue[None] = SimpleQueue()
        self.over: SimpleQueue[None] = SimpleQueue()
        assert call.add_callback(lambda: self.over.put(None))

    def received(self, data: bytes) -> None:
        self.requests.put(data)

    def closed(self) -> None:
        self.said_all.put(None)


class Single:
    def __init__(self, call: Call) -> None:
        self._call = call

    def received(self, data: bytes) -> None:
        self._call.respond(data)

    def closed(self) -> None: ...


class Echo(Single):
    def received(self, data: bytes) -> None:
        self._call.send(data)

    def closed(self) -> None:
        self._call.finish()


class Busy:
    """Takes long for a response in HTTP/1.1."""

    def __init__(self, connection: ServerConnection) -> None:
        self.connection = connection
        self.received_bytes = 0
        connection.set_responding(True)

    def received(self, data: bytes) -> None:
        self.received_bytes += len(data)

    def closed(self) -> None: ...


class Serving:
    """A server with the methods Noted, Single and Echo, and others that a test has."""

    def __init__(self, max_message_bytes: int, max_calls: int, tls: ServerTls | None) -> None:
        self.bugs: list[BaseException] = []
        self.calls: SimpleQueue[Noted] = SimpleQueue()
        """Of Noted."""
        self.methods: dict[str, Callable[[Call], Receiver]] = {"Noted": self._note, "Single": Single, "Echo": Echo}
        sockets = ServerSockets()
        self.port = sockets.listen("127.0.0.1:0")
        note = self.bugs.append
        with failures_to(note):
            self.server = RpcServer(sockets, self._find, note, max_message_bytes, max_calls, 1000, tls)
        self.address = f"127.0.0.1:{self.port}"
        self.server.start()

    def _find(self, path: str) -> RpcMethod | None:
        begin = self.methods.get(path.rpartition("/")[2])
        return None if begin is None else RpcMethod(begin)

    def _note(self, call: Call) -> Noted:
        noted = Noted(call)
        self.calls.put(noted)
        return noted

    def connect(self, *settings: tuple[int, int]) -> Bare:
        """A client that has said hello."""
        bare = self.connect_silently()
        bare.say(frames.PREFACE, frames.settings(*settings))
        return bare

    def connect_silently(self) -> Bare:
        return Bare(socket.create_connection(("127.0.0.1", self.port)))

    def next_call(self) -> Noted:
        return self.calls.get(timeout=10)

    def skip_long_silence(self) -> None:
        """Check the connections as if their clients were silent for ten times as long as one with a call may be."""
        connections = [*self.server._connections]
        assert connections
        for periods in range(1, 11):
            for connection in connections:
                connection.check_liveness(connection.heard_at + periods * SILENCE_S, SILENCE_S)

    def wait_for_the_end_of_connections(self) -> None:
        wait_until(lambda: not self.server._connections, "all connections are over")


@contextmanager
def serving(max_message_bytes: int = 1 << 20, max_calls: int = 1000, tls: ServerTls | None = None) -> Iterator[Serving]:
    serving = Serving(max_message_bytes, max_calls, tls)
    try:
        yield serving
    finally:
        serving.server.go_away()
        serving.server.close()
    assert not serving.bugs


@contextmanager
def bare_server(talk: Callable[[Bare], None]) -> Iterator[str]:
    """The address of a server that talks with its first caller as a test wants, once the caller has said hello."""
    ended: SimpleQueue[BaseException | None] = SimpleQueue()

    def serve() -> None:
        try:
            connected, _ = listening.accept()
            with Bare(connected) as bare:
                assert bare.read(len(frames.PREFACE)) == frames.PREFACE
                talk(bare)
            ended.put(None)
        except BaseException as error:
            ended.put(error)

    with socket.create_server(("127.0.0.1", 0)) as listening:
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield f"127.0.0.1:{listening.getsockname()[1]}"
        finally:
            with suppress(OSError):
                listening.shutdown(socket.SHUT_RDWR)
            thread.join()
    error = ended.get()
    if error is not None:
        raise error


def ignore_all_packets(connected: socket.socket) -> None:
    """Have the system drop what comes in, without an acknowledgement, as if the machine were dead."""
    drop = ctypes.create_string_buffer(struct.pack("HBBI", 0x06, 0, 0, 0))  # a program that returns: 0 bytes to keep
    program = struct.pack("HP", 1, ctypes.addressof(drop))
    so_attach_filter = 26
    connected.setsockopt(socket.SOL_SOCKET, so_attach_filter, program)


def payloads(heard: Sequence[Frame], stream: int) -> bytes:
    """Of all messages on a stream."""
    return b"".join(one.payload for one in heard if (one.kind, one.stream) == (frames.DATA, stream))
