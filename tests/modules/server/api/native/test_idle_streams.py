"""An idle `Client` responds to no ping. It keeps its stream, unless other clients would suffer from that."""

import socket
import time

import pytest

from raftkv import Client
from raftkv.wire.raft_pb2 import WaitRequest
from tests.modules.server.node.conftest import new_members  # noqa: F401
from tests.support.processes import wait_until


@pytest.mark.builtin_transport
@pytest.mark.skipif(not hasattr(socket, "TCP_USER_TIMEOUT"), reason="TCP could not replace the pings")
@pytest.mark.parametrize("waits", [False, True])
def test_silent_client_keeps_its_stream_unless_it_waits_for_a_job(new_members, waits):  # noqa: F811
    members = new_members(1)
    members.start()
    node = members.leader()
    with Client(members.addresses[1], timeout=60) as client:
        client._run(client._store.ask(WaitRequest(name=b"queue", token=int(waits))))
        wait_until(lambda: client._driver._readable and not client._cluster.worker.is_running, "nobody reads")
        peer = "{}:{}".format(*client._driver._readable.socket.getsockname())
        [connection] = [each for each in [*node.listener._rpc._connections] if each.peer == peer]
        [call] = connection.http2.streams.values()
        wait_until(lambda: waits or call.receiver.is_idle, "the response counts as sent")
        for seconds in 20, 40, 60, 80:
            connection.check_liveness(time.monotonic() + seconds, 10)
        assert call.is_active() is not waits
        if not waits:
            assert connection.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT)
        client.set("key", "value")
