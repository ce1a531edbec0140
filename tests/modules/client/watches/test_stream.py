"""The connection to the member that serves a client's watches."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.client.watches import stream as module
from raftkv.client.watches.stream import MemberStream, StreamEnded
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.wire.etcd.rpc_pb2 import WatchResponse


class Connection:
    """In the place of rpc.stream.Stream."""

    def __init__(self, address, method, received, ended, connect_s):
        self.received, self.ended, self.is_cancelled = received, ended, False

    def cancel(self):
        self.is_cancelled = True


@pytest.fixture
def run(monkeypatch):
    """Runs a coroutine with a stream, its connection, and a function that lets two responses arrive, of which only one
    has capacity."""
    monkeypatch.setattr(module, "_CHECK_INTERVAL_S", 0.05)
    monkeypatch.setattr(module, "_MAX_WAITING_BYTES", 100)
    responses = [WatchResponse(watch_id=id, cancel_reason="x" * 90) for id in (1, 2)]

    def arrive(connection):
        for response in responses:
            connection.received(response.SerializeToString())

    async def begin(test):
        stream = MemberStream("a", Connection)
        await asyncio.wait_for(test(stream, stream._stream, arrive), 20)
        return stream._stream

    return lambda test: asyncio.run(begin(test))


def test_connection_is_not_read_while_the_loop_takes_nothing(run):
    async def test(stream, connection, arrive):
        with ThreadPoolExecutor() as threads:
            arriving = threads.submit(arrive, connection)
            while len(stream._arrived) < 2:
                await asyncio.sleep(0)
            assert not arriving.done()
            assert [response.watch_id for response in await stream.receive()] == [1, 2]
            arriving.result(20)

    run(test)


def test_end_of_a_stream_frees_the_thread_that_waits_for_capacity(run):
    async def test(stream, connection, arrive):
        with ThreadPoolExecutor() as threads:
            arriving = threads.submit(arrive, connection)
            while not stream._arrived:
                await asyncio.sleep(0)
            stream.cancel()
            arriving.result(20)
        assert connection.is_cancelled

    run(test)


def test_responses_received_before_the_end_are_returned_first(run):
    async def test(stream, connection, arrive):
        connection.received(WatchResponse(watch_id=1).SerializeToString())
        connection.ended(RpcError(StatusCode.UNAVAILABLE, "the connection was closed"))
        assert [response.watch_id for response in await stream.receive()] == [1]
        with pytest.raises(StreamEnded, match="the connection was closed"):
            await stream.receive()

    run(test)


@pytest.mark.parametrize("unread", [0, 1])
def test_connection_ends_when_something_arrives_for_a_loop_that_is_closed(run, unread):
    async def test(stream, connection, arrive):
        for _ in range(unread):
            connection.received(b"")

    connection = run(test)
    connection.received(b"")
    assert connection.is_cancelled
