"""A trailer, not the text of an error, says whether a failed call has had no effect."""

from queue import SimpleQueue

import pytest

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError, no_effect
from raftkv.common.rpc.headers import status_in
from raftkv.common.rpc.transports import stream_type
from tests.support.fake_host import fake_node

TRANSPORTS = "builtin", "grpcio"


@pytest.mark.parametrize("of_client", TRANSPORTS)
@pytest.mark.parametrize("of_server", TRANSPORTS)
def test_trailer_decides_whatever_the_text_says(of_server, of_client):
    def refuse(call):
        raise error

    with fake_node(transport=of_server) as node:
        node.server.methods.bidirectional("/Test/Refuse", refuse, node.server.client_loop)
        for error in (
            no_effect(StatusCode.UNAVAILABLE, "busy"),
            RpcError(StatusCode.UNAVAILABLE, "in other words", had_no_effect=True),
            RpcError(StatusCode.UNAVAILABLE, "the key '; nothing has been done' may be set"),
        ):
            ends = SimpleQueue()
            stream = stream_type(of_client)(node.address, "/Test/Refuse", print, ends.put)
            received = ends.get(timeout=30)
            stream.cancel()
            assert (received.details, received.had_no_effect) == (error.details, error.had_no_effect)


def test_effect_is_unknown_without_the_trailer():
    fields = [(b"grpc-status", b"14"), (b"grpc-message", b"busy; nothing has been done: try again later")]
    assert not status_in(fields).had_no_effect
