"""grpcio does not show the progress of a message, so its length decides when a stream counts as silent."""

from queue import SimpleQueue

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.call import DISCARD
from raftkv.common.rpc.grpcio.stream import GrpcioStream
from tests.support.fake_host import fake_node


def test_long_message_gets_the_time_that_a_slow_link_needs():
    ends = SimpleQueue()
    with fake_node(max_message_bytes=8 << 20) as node:
        node.server.methods.bidirectional("/Test/Mute", lambda call: DISCARD, node.server.client_loop)
        long = GrpcioStream(node.address, "/Test/Mute", print, lambda end: ends.put(("long", end.code)), silence_s=0.1)
        long.send(bytes(4 << 20))
        short = GrpcioStream(node.address, "/Test/Mute", print, lambda end: ends.put(("short", end.code)), silence_s=1)
        short.send(b"")
        assert ends.get(timeout=30) == ("short", StatusCode.UNAVAILABLE)
        long.cancel()
        assert ends.get(timeout=30) == ("long", StatusCode.CANCELLED)
