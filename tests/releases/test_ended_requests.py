"""Unary calls end their requests, and a client pings through proxies."""

from queue import SimpleQueue

import pytest

from raftkv.common.protocol.member_call import MemberCall
from raftkv.common.protocol.relay import PING
from raftkv.common.rpc import StatusCode
from raftkv.wire import raft_pb2 as wire
from tests.support.long_tests import slow_test
from tests.support.processes import Cluster
from tests.support.releases import LAST_RELEASE, program_of


@slow_test
@pytest.mark.parametrize("release", [None, LAST_RELEASE])
def test_node_responds_to_ended_requests_and_to_a_ping(release, tmp_path):
    def call(method, request=b""):
        ends = SimpleQueue()
        MemberCall(cluster.addresses[0], method, request, lambda *end: ends.put(end))
        response, status = ends.get(timeout=60)
        assert status.code is StatusCode.OK, status.details
        return response

    def on_stream(method):
        request = wire.ClientRequest(id=7, call=method).SerializeToString()
        return wire.ClientReply.FromString(call("ServeClientStream", request))

    with Cluster(tmp_path / "cluster", 1, is_forked=not release) as cluster:
        if release:
            cluster.program = [str(program_of(release, tmp_path / "release"))]
        cluster.start()
        with cluster.client(timeout=60) as client:
            client.put("key", "value")
            client.backup(tmp_path / "backup")
        assert wire.StatusReply.FromString(call("Status")).id == 1
        assert call("Identify")
        assert [result.status for result in on_stream("LeaseLeases").results] == [0]
        reply = on_stream(PING)
        assert (reply.id, reply.code, reply.details, reply.status.role) == (7, 0, "", "leader")
