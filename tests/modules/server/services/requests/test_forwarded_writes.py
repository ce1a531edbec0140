"""A follower forwards a write to the leader, and responds once it has applied the write itself."""

import time

from raftkv.common.protocol.operations import REFUSED, Status, decode_batch
from raftkv.common.protocol.requests import put_operation
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.core.raft.types import Entry, EntryKind
from raftkv.core.state.hooks import Hooks
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.term_settings import encode_settings
from raftkv.server.services import failures
from raftkv.server.services.requests.forwarding import LeaderLink
from raftkv.server.services.server import Server
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.fake_host import LIMITS, FakeHost
from tests.support.processes import wait_until
from tests.support.request_machine import SETTINGS


class Connection:
    """A stream to the leader, which has lost what was sent on it when it ends."""

    def __init__(self, received, ended):
        self.received = received
        self.ended = ended
        self.requests = []

    def send(self, data):
        self.requests.append(wire.ClientRequest.FromString(data))

    def cancel(self):
        pass


class Cluster:
    """A leader that applies each request at once, and a follower that does so when a test calls `replicate`."""

    def __init__(self):
        self.log = []
        self.leader = StateMachine()
        self.follower = StateMachine(Hooks(session_observer=lambda: self.link))
        self.connections = []
        self.outcomes = []
        self.is_open = True
        self.link = LeaderLink(lambda: ["leader:1"], self.connect, lambda call: self.is_open, lambda: 1000, 100.0)
        self.append(EntryKind.SETTINGS, encode_settings(SETTINGS))

    def connect(self, address, received, ended):
        self.connections.append(Connection(received, ended))
        return self.connections[-1]

    def append(self, kind, payload):
        self.log.append(Entry(len(self.log) + 1, 1, kind, payload, 0))
        return self.leader.apply(self.log[-1])

    def put(self, key):
        self.link.write(put_operation(rpc.PutRequest(key=key)), self.outcomes.append, auth_revision=0, call=1)
        self.link.flush()

    def work(self, responds=True):
        """The leader works on all requests; if not `responds`, it is cut off before it can reply."""
        connection = self.connections[-1]
        while connection.requests:
            request = connection.requests.pop(0)
            results = self.append(EntryKind.BATCH, request.batch)
            reply = wire.ClientReply(id=request.id, statuses=bytes(result.status for result in results))
            if decode_batch(request.batch).session == 0:
                reply.session = results[0].value
            if responds:
                connection.received(reply.SerializeToString())

    def replicate(self):
        for entry in self.log[self.follower.applied_index :]:
            self.follower.apply(entry)

    def install_snapshot(self):
        self.follower.restore(self.leader.freeze())

    def lose_connection(self):
        self.connections[-1].ended(RpcError(StatusCode.UNAVAILABLE, ""))
        before = len(self.connections)
        wait_until(lambda: self.link.tick() or len(self.connections) > before, "the next connection")

    @property
    def statuses(self):
        return [outcome if isinstance(outcome, RpcError) else outcome.status for outcome in self.outcomes]


def test_write_gets_a_response_when_this_member_has_applied_it():
    cluster = Cluster()
    cluster.put(b"a")
    cluster.work()
    assert cluster.outcomes == []
    cluster.replicate()
    assert cluster.statuses == [Status.DONE]
    assert cluster.follower.find(b"a") is not None


def test_write_whose_reply_was_lost_is_applied_once():
    cluster = Cluster()
    cluster.put(b"a")
    cluster.work()
    cluster.put(b"b")
    cluster.work(responds=False)
    cluster.lose_connection()
    cluster.work()
    cluster.replicate()
    assert cluster.statuses == [Status.DONE] * 2
    assert cluster.follower.revision == 2


def test_refusal_at_a_limit_is_definite_only_for_a_first_attempt():
    cluster, full = Cluster(), RpcError(StatusCode.RESOURCE_EXHAUSTED, "too many leases")
    cluster.put(b"repeated")
    cluster.work()
    cluster.lose_connection()
    cluster.put(b"new")
    for request in (connection := cluster.connections[-1]).requests:
        refusal = {"statuses": bytes([REFUSED]), "refused": [full.details], "refusal_codes": [full.status]}
        connection.received(wire.ClientReply(id=request.id, **refusal).SerializeToString())
    repeated, new = cluster.outcomes
    assert (repeated, new.code, new.details) == (failures.TIMED_OUT_LEADER_LOST, full.code, full.details)


def test_write_that_came_with_a_snapshot_gets_a_response():
    """This member has not seen how it was applied, so it asks once more."""
    cluster = Cluster()
    cluster.put(b"a")
    cluster.work()
    cluster.replicate()
    cluster.put(b"b")
    cluster.work()
    cluster.install_snapshot()
    assert cluster.statuses == [Status.DONE]
    cluster.link.tick()
    cluster.work()
    cluster.replicate()
    assert cluster.statuses == [Status.DONE] * 2
    assert cluster.follower.revision == 2


def test_write_whose_call_has_ended_is_not_sent_again():
    cluster = Cluster()
    cluster.put(b"ended")
    cluster.is_open = False
    cluster.link.tick()
    cluster.is_open = True
    cluster.put(b"open")
    cluster.work()
    cluster.replicate()
    assert (cluster.statuses, cluster.follower.all_keys()) == ([Status.DONE], [b"open"])


def test_large_write_is_forwarded_for_as_long_as_its_call_waits(monkeypatch):
    host, now, timed_out = FakeHost(), 0.0, []
    monkeypatch.setattr(time, "monotonic", lambda: now)
    host.leader_id, host.etcd_api_enabled = 0, True
    server = Server(host, LIMITS, 1.0, print)
    for size in (1, 1 << 19):
        operation = put_operation(rpc.PutRequest(key=b"k", value=bytes(size)))
        server.proposer.write(operation, 0, lambda outcome, size=size: timed_out.append((size, outcome)))
    for waiting in (1, 0):
        now += server.timeout
        server.tick()
        assert len(server.link._writes) == waiting
    assert timed_out == [(1, failures.TIMED_OUT), (1 << 19, failures.TIMED_OUT)]
    server.stop()
