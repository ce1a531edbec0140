"""Which ends of the control stream count as failed requests."""

from types import SimpleNamespace

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.server.peers.transport.control_stream import ControlStream
from raftkv.server.peers.transport.link import LinkEstimate
from raftkv.wire import raft_pb2 as wire


def test_pings_that_are_denied_for_the_same_reason_count_as_one_failure():
    ends, failures = [], []

    def open_stream(method, received, ended, silence_s):
        ends.append(ended)
        return SimpleNamespace(send=lambda data: None)

    def broken(status, counts):
        failures.append((status.details, counts))

    stream = ControlStream(open_stream, 1.0, LinkEstimate(), lambda: 0.0, lambda reply: None, lambda: None, broken)
    for reason in "one", "one", "other":
        stream.ping(wire.RequestVoteRequest())
        ends[-1](RpcError(StatusCode.PERMISSION_DENIED, reason))
    assert failures == [("one", True), ("other", True)]
