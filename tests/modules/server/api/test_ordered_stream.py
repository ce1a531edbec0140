"""Streams whose requests get a response in order."""

from raftkv.common.rpc import frames
from raftkv.common.rpc.frames import END_STREAM
from raftkv.common.rpc.messages import head
from raftkv.server.api.ordered_stream import OrderedStreamHandler
from raftkv.server.services.methods import Respond
from raftkv.wire.etcd.rpc_pb2 import LeaseKeepAliveRequest, LeaseKeepAliveResponse
from tests.support.bare_rpc import HUGE, message, serving


def test_requests_that_wait_for_their_turn_are_limited_by_the_window() -> None:
    """A client that asks faster than it gets a response would fill the memory."""
    replies: list[Respond] = []

    def keep_alive(_: LeaseKeepAliveRequest, reply: Respond) -> None:
        replies.append(reply)

    data = LeaseKeepAliveRequest(ID=1 << 40).SerializeToString()
    with serving() as rpc, rpc.connect() as client:
        rpc.methods["KeepAlive"] = lambda call: OrderedStreamHandler(call, LeaseKeepAliveRequest, keep_alive)
        client.begin(1, "/Test/KeepAlive")
        client.say(message(1, data) * 50_000)  # more than half of the window
        assert not client.hear_now()
        held = rpc.server.limits.arriving._bytes
        assert held == 49_999 * (len(data) + 5)
        replies[0](LeaseKeepAliveResponse(ID=1))
        client.hear_now()
        assert rpc.server.limits.arriving._bytes < held


def test_responses_that_the_client_does_not_read_hold_up_its_requests() -> None:
    """They would fill the memory."""
    asked: list[int] = []

    def keep_alive(request: LeaseKeepAliveRequest, reply: Respond) -> None:
        asked.append(request.ID)
        reply(LeaseKeepAliveResponse(ID=request.ID))

    with serving() as rpc, rpc.connect((frames.INITIAL_WINDOW_SIZE, 0)) as client:
        rpc.methods["KeepAlive"] = lambda call: OrderedStreamHandler(call, LeaseKeepAliveRequest, keep_alive)
        client.begin(1, "/Test/KeepAlive")
        requests = [LeaseKeepAliveRequest(ID=id).SerializeToString() for id in range(1, 5001)]
        client.say(*(message(1, data) for data in requests[:-1]), message(1, requests[-1], END_STREAM))
        client.hear_now()
        assert asked == [1]
        client.say(HUGE)
        _, end = client.read_response(1)
        assert end["grpc-status"] == "0"
        assert asked == [*range(1, 5001)], "they do not recurse either"


def test_several_requests_begin_at_once_and_get_their_responses_in_order() -> None:
    replies: list[Respond] = []
    with serving() as rpc, rpc.connect() as client:
        rpc.methods["KeepAlive"] = lambda call: OrderedStreamHandler(
            call, LeaseKeepAliveRequest, lambda _, reply: replies.append(reply), at_once=3
        )
        client.begin(1, "/Test/KeepAlive")
        client.say(*[message(1, b"")] * 3, message(1, b"", END_STREAM))
        client.hear_now()
        assert len(replies) == 3
        for number in 2, 1, 0, 3:
            replies[number](LeaseKeepAliveResponse(ID=number))
        responses, end = client.read_response(1)
        expected = [LeaseKeepAliveResponse(ID=id).SerializeToString() for id in range(4)]
        assert responses == b"".join(head(len(data)) + data for data in expected)
        assert end["grpc-status"] == "0"
