"""RPC methods that run in a thread of their own."""

import gc
import threading
from collections.abc import Callable, Iterator
from queue import SimpleQueue

import pytest
from google.protobuf.empty_pb2 import Empty

from raftkv.common.rpc import frames, messages
from raftkv.common.rpc.call import Call, Receiver
from raftkv.common.rpc.frames import END_STREAM
from raftkv.common.rpc.methods import BlockingStream, Methods
from tests.support.bare_rpc import Serving, message, serving
from tests.support.processes import wait_until

type Talk = Callable[[BlockingStream, Call], None]


@pytest.fixture
def rpc() -> Iterator[Serving]:
    with serving() as rpc:
        yield rpc


class Talking:
    """Has each call of a method be served by a thread."""

    def __init__(self, rpc: Serving, talk: Talk) -> None:
        self.over: SimpleQueue[None] = SimpleQueue()
        """The thread has come to the end."""
        self._talk = talk
        rpc.methods["Talk"] = self._begin

    def _begin(self, call: Call) -> Receiver:
        requests = BlockingStream(call)
        threading.Thread(target=self._run, args=(requests, call)).start()
        return requests

    def _run(self, requests: BlockingStream, call: Call) -> None:
        self._talk(requests, call)
        self.over.put(None)


def echo(requests: BlockingStream, call: Call) -> None:
    for request in requests:
        if not requests.send(request):
            return
    assert not list(requests), "it stays at its end"
    call.finish()


def test_conversation_iterates_until_the_client_half_closes(rpc: Serving) -> None:
    talking = Talking(rpc, echo)
    with rpc.connect() as client:
        client.begin(1, "/Test/Talk")
        client.say(message(1, b"1"), message(1, b"22"), message(1, b"333", END_STREAM))
        data, fields = client.read_response(1)
        assert data == b"".join(messages.head(len(one)) + one for one in (b"1", b"22", b"333"))
        assert fields["grpc-status"] == "0"
    talking.over.get(timeout=10)


def test_cancelled_call_ends_the_iteration(rpc: Serving) -> None:
    talking = Talking(rpc, echo)
    with rpc.connect() as client:
        client.begin(1, "/Test/Talk")
        client.say(message(1, b"1"))
        client.hear_until(frames.DATA, 1)
        client.say(frames.reset(1, frames.CANCEL))
        talking.over.get(timeout=10)


def test_response_waits_for_the_clients_window(rpc: Serving) -> None:
    said: SimpleQueue[bool] = SimpleQueue()

    def talk(requests: BlockingStream, call: Call) -> None:
        for _ in range(3):
            said.put(requests.send(bytes(95)))

    talking = Talking(rpc, talk)
    with rpc.connect((frames.INITIAL_WINDOW_SIZE, 150)) as client:
        client.begin(1, "/Test/Talk")
        assert said.get(timeout=10)
        client.hear_until(frames.DATA, 1)
        assert len(client.hear_until(frames.DATA, 1).payload) == 50
        assert said.empty()
        client.say(frames.window_update(1, 50))
        assert said.get(timeout=10)
        client.say(frames.reset(1, frames.CANCEL))
        assert not said.get(timeout=10), "the client has gone"
        talking.over.get(timeout=10)


@pytest.mark.parametrize("size", [495, 0])
def test_unread_requests_are_limited_by_the_window(rpc: Serving, monkeypatch: pytest.MonkeyPatch, size: int) -> None:
    monkeypatch.setattr("raftkv.common.rpc.call.STREAM_WINDOW", 1000)
    go_on = threading.Event()

    def talk(requests: BlockingStream, call: Call) -> None:
        go_on.wait(10)
        echo(requests, call)

    Talking(rpc, talk)
    with rpc.connect() as client:
        client.begin(1, "/Test/Talk")
        client.say(*[message(1, bytes(size))] * (1000 // (size + messages.HEAD_BYTES)))
        assert not client.hear_now()
        go_on.set()
        for _ in range(2):
            assert client.hear_until(frames.WINDOW_UPDATE, 1).number == 500
        client.say(message(1, b"", END_STREAM))
        client.read_response(1)


def test_cancelled_calls_that_wait_for_a_thread_are_limited(rpc: Serving, monkeypatch: pytest.MonkeyPatch) -> None:
    """Else a client that begins and cancels calls could fill the memory."""
    monkeypatch.setattr("raftkv.common.rpc.methods._MAX_QUEUED", 2)
    queue: list[Callable[[], None]] = []
    methods = Methods(rpc.bugs.append)
    methods.unary("/Test/Slow", Empty, lambda request, _: request, queue.append)
    method = methods.find("/Test/Slow")
    assert method is not None
    rpc.methods["Slow"] = method.begin
    with rpc.connect() as client:
        for stream in (1, 3):
            client.begin(stream, "/Test/Slow")
            client.say(message(stream, b""))
            client.hear_now()
            client.say(frames.reset(stream, frames.CANCEL))
        client.begin(5, "/Test/Slow")
        client.say(message(5, b"", END_STREAM))
        assert client.read_response(5)[1]["grpc-status"] == "8"
        while queue:
            queue.pop()()
        client.begin(7, "/Test/Slow")
        client.say(message(7, b"", END_STREAM))
        client.hear_now()
        queue.pop()()
        assert client.read_response(7)[1]["grpc-status"] == "0"


def test_memory_of_an_ended_call_does_not_wait_for_the_garbage_collector(rpc: Serving) -> None:
    """The next call then finds it in the processor's caches."""
    methods = Methods(rpc.bugs.append)
    methods.unary("/Test/Echo", Empty, lambda request, _: request)
    method = methods.find("/Test/Echo")
    assert method is not None
    rpc.methods["Echo"] = method.begin

    def calls():
        # `isinstance` would evaluate the lazy objects of other tests, such as Django's.
        return {id(each) for each in gc.get_objects() if issubclass(type(each), Call)}

    gc.collect()
    gc.disable()
    earlier = calls()
    try:
        with rpc.connect() as client:
            for stream in (1, 3):
                client.begin(stream, "/Test/Echo")
                client.say(message(stream, b"", END_STREAM))
                client.read_response(stream)
        wait_until(lambda: calls() <= earlier, "no call is left")
    finally:
        gc.enable()
