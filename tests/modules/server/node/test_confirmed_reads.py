"""A leader without a lease gets its reads confirmed on the streams of peers/confirmer.py, in whole nodes."""

import threading
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from queue import SimpleQueue

import grpc
import pytest

from raftkv import Client
from raftkv.common.protocol.relay import HEADER
from raftkv.core.raft.configuration import Remove
from raftkv.core.replica.inputs import Applied, ConfigurationChange, NotLeader, Served
from raftkv.server.peers import confirmer
from raftkv.server.peers.transport.confirm_stream import METHOD
from raftkv.server.waiting import BlockingCaller
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.compiled import plain_only
from tests.support.long_tests import slow_test
from tests.support.nodes import STEADY, Members, stalled
from tests.support.processes import wait_until

pytestmark = pytest.mark.builtin_transport

PATIENT = replace(STEADY, heartbeat_interval=2.0)
"""Its leader waits four seconds for the response to a request, and tests need no heartbeats."""


def rounds_for_reads(node):
    """Changes whenever a read waits for a round of heartbeats."""
    return node._replica.raft.role.needed_round


def read(node):
    caller = BlockingCaller()
    node.server.proposer.linearize(lambda machine: machine.get(b"k"), lambda: caller)
    return caller


def connected(node):
    return sorted(node.confirmer._tracker._peers)


def connect(node, *peers):
    wait_until(lambda: read(node).wait(60) and connected(node) == [*peers], f"there are streams to {peers}")


def start(members):
    members.start()
    leader = members.elect(1)
    assert members.ask(leader, "SET k v").success
    connect(leader, *range(2, len(members.nodes) + 1))
    return members


def call(members, node, method, request, **options):
    begin = members.channel_to(node).unary_stream(method, type(request).SerializeToString)
    return begin(request, timeout=60, **options)


@contextmanager
def deaf(members, *ids):
    """Meanwhile these members read no request, and no heartbeat."""
    over = threading.Event()
    for id in ids:
        is_deaf = threading.Event()
        members.nodes[id].listener._rpc._acceptor_loop.submit(lambda is_deaf=is_deaf: (is_deaf.set(), over.wait()))
        assert is_deaf.wait(60)
    try:
        yield
    finally:
        over.set()


def await_request(leader):
    wait_until(lambda: leader.confirmer._tracker._request is not None, "a request is open")


@pytest.fixture(scope="module")
def members(tmp_path_factory):
    members = Members(tmp_path_factory.mktemp("members"), 3, PATIENT)
    try:
        yield start(members)
    finally:
        members.close()
    assert not any(members.failures.values())


@pytest.fixture
def leader(members):
    connect(members.nodes[1], 2, 3)
    return members.nodes[1]


@pytest.fixture(scope="module")
def client(members):
    with Client(members.addresses[1], timeout=60) as client:
        client.set("expiring", "v", ttl=600)
        yield client


NATIVE = {
    "get": (lambda client: client.get("k"), b"v"),
    "exists": (lambda client: client.exists("k"), True),
    "get_many": (lambda client: client.get_many(["k", "none"]), [b"v", None]),
    "keys": (lambda client: len(client.keys("k")), 1),
    "range": (lambda client: [entry.value for entry in client.range(prefix="k")], [b"v"]),
    "ttl": (lambda client: client.ttl("expiring") > 0, True),
}
OF_ETCD = {
    "key": ("KV/Range", rpc.RangeRequest(key=b"k")),
    "range": ("KV/Range", rpc.RangeRequest(key=b"k", range_end=b"l")),
    "transaction": ("KV/Txn", rpc.TxnRequest(success=[rpc.RequestOp(request_range=rpc.RangeRequest(key=b"k"))])),
    "renewal": ("Lease/LeaseKeepAlive", rpc.LeaseKeepAliveRequest(ID=7)),
    "time to live": ("Lease/LeaseTimeToLive", rpc.LeaseTimeToLiveRequest(ID=7)),
    "members": ("Cluster/MemberList", rpc.MemberListRequest(linearizable=True)),
}


@contextmanager
def confirmed(leader):
    """The block asks the voters, and waits for no round of heartbeats."""
    rounds, requests = rounds_for_reads(leader), leader.confirmer._tracker._number
    yield
    assert rounds_for_reads(leader) == rounds
    assert leader.confirmer._tracker._number > requests


@pytest.mark.parametrize("name", NATIVE)
def test_native_read_needs_no_round(leader, client, name):
    ask, expected = NATIVE[name]
    with confirmed(leader):
        assert ask(client) == expected


@pytest.mark.parametrize("id", [1, 2], ids=["leader", "follower"])
@pytest.mark.parametrize("name", OF_ETCD)
def test_read_of_etcds_api_needs_no_round(members, leader, name, id):
    method, request = OF_ETCD[name]
    with confirmed(leader):
        assert next(call(members, members.nodes[id], f"/etcdserverpb.{method}", request))


def test_text_command_backup_and_read_of_another_thread_need_no_round(members, leader, client, tmp_path):
    with confirmed(leader):
        assert members.ask(leader, "GET k").data == "v"
    with confirmed(leader):
        client.backup(tmp_path / "backup")
    with confirmed(leader):
        assert read(leader).wait(60) == Served(b"v")


def test_key_is_read_while_no_member_has_its_replicas_lock(members, leader, client):
    with ExitStack() as stack:
        for node in members.nodes.values():
            stack.enter_context(stalled(node))
        assert client.get("k") == b"v"
        assert b"v" in next(call(members, leader, "/etcdserverpb.KV/Range", rpc.RangeRequest(key=b"k")))


@pytest.mark.parametrize("silent", [2, 3])
def test_other_voter_is_asked_if_one_is_silent(members, leader, client, silent):
    with deaf(members, silent), confirmed(leader):
        assert [client.get("k") for _ in range(20)] == [b"v"] * 20


def test_reads_wait_for_a_quorum_within_the_budget_and_in_order(members, leader, client):
    budget, order = leader.server.leader_only.budget, []
    with deaf(members, 2, 3):
        value = client.get_async("k")
        wait_until(lambda: budget.used, "the read counts")
        await_request(leader)
        callers = [BlockingCaller() for _ in range(10)]
        for number, caller in enumerate(callers):
            leader.server.proposer.linearize(lambda _, number=number: order.append(number), lambda each=caller: each)
        assert (value.done(), order) == (False, [])
    assert value.result() == b"v"
    assert all(caller.wait(60) for caller in callers)
    assert (order, budget.used) == ([*range(10)], 0)


def test_follower_is_sent_the_commit_of_its_read_index(members, leader, client):
    found = SimpleQueue()
    client.set("latest", "v")
    members.nodes[2].server.proposer.read(lambda machine: machine.get(b"latest"), None, found.put)
    assert found.get(timeout=60) == b"v"
    progress = leader._replica.raft.role.progress[2]
    wait_until(lambda: progress.awaited_index >= leader.state.applied_index, "it need not wait for a heartbeat", 10)


def test_read_does_not_see_the_write_that_its_client_sends_after_it(members, leader, client):
    client.set("replaced", "old")
    with deaf(members, 2, 3):  # they still get entries
        value = client.get_async("replaced")
        await_request(leader)
        client.set("replaced", "new")
        assert not value.done()
    assert value.result() == b"old"


def test_relayed_read_needs_no_round(members, leader):
    request = wire.ServeClientRequest(request="GET k")
    with confirmed(leader):
        response = next(call(members, members.nodes[2], "/RaftNode/ServeClient", request, metadata=[(HEADER, "1")]))
    assert wire.ServeClientReply.FromString(response).data == "v"


def test_read_sees_the_pipelined_writes_that_have_returned(leader, client):
    writes = [client.set_async("counter", str(number)) for number in range(300)]
    for number in range(0, 300, 10):
        writes[number].result()
        assert int(client.get("counter")) >= number


@pytest.mark.parametrize(
    ("identity", "reason"),
    [({"cluster_id": b"x" * 16}, "belongs to another cluster"), ({"recipient": 3}, "not node 3")],
)
def test_voter_refuses_a_stream_that_is_not_meant_for_it(members, leader, identity, reason):
    request = wire.ConfirmRequest(leader_id=1, identity=leader.host.membership.identity_for(2), number=5)
    reply = wire.ConfirmReply.FromString(next(call(members, members.nodes[2], METHOD, request)))
    assert (reply.number, reply.term) == (5, leader.host.term)
    request.identity.MergeFrom(wire.Identity(**identity))
    with pytest.raises(grpc.RpcError, match=reason):
        next(call(members, members.nodes[2], METHOD, request))


def test_bug_in_one_read_fails_no_other(members, leader, client, caplog):
    assert leader.confirmer.confirm(lambda term: 1 / 0)
    assert client.get("k") == b"v"
    assert "ZeroDivisionError" in caplog.text


@slow_test
def test_five_members_need_two_voters(new_members):
    members = start(new_members(5, PATIENT))
    leader = members.nodes[1]
    with deaf(members, 2, 3), confirmed(leader):
        assert read(leader).wait(60) == Served(b"v")
    with deaf(members, 2, 3, 4):
        caller = read(leader)
        assert caller.wait(0.2) is None
    assert caller.wait(60) == Served(b"v")


@slow_test
def test_streams_follow_the_voters_and_the_leadership(new_members):
    members = start(new_members(4, STEADY))
    leader = members.nodes[1]
    members.stop(2)
    wait_until(lambda: connected(leader) == [3, 4], "the stream has ended")
    members.start(2)
    connect(leader, 2, 3, 4)

    caller = BlockingCaller()
    leader.host.submit(ConfigurationChange(Remove(4), caller))
    assert isinstance(caller.wait(60), Applied)
    wait_until(lambda: connected(leader) == [2, 3], "the removed member has no stream")

    assert leader.hand_over()
    wait_until(lambda: not leader.confirmer._senders, "the former leader has no streams")
    connect(successor := members.leader(), *sorted({1, 2, 3} - {successor.host.member_id}))


@slow_test
@plain_only
def test_streams_exist_only_while_reads_need_them(new_members, monkeypatch):
    members = new_members(3, STEADY)
    members.start()
    leader = members.elect(1)
    assert members.ask(leader, "SET k v").success
    assert [node.listener.methods.tallies[METHOD].started for node in members.nodes.values()] == [0, 0, 0]
    connect(leader, 2, 3)
    monkeypatch.setattr(confirmer, "UNUSED_S", 0.0)
    assert read(leader).wait(60) == Served(b"v")
    wait_until(lambda: not leader.confirmer._senders, "the streams are closed")


@slow_test
def test_voter_that_offers_no_stream_is_not_called(new_members):
    members = new_members(3, STEADY)
    members.open(2)._peer_calls.ping_reply = b""  # as on grpcio
    members.nodes[2].start()
    members.start(1, 3)
    connect(members.elect(1), 3)
    assert members.nodes[2].listener.methods.tallies[METHOD].started == 0


@slow_test
def test_silent_streams_are_replaced_and_a_round_serves_meanwhile(new_members):
    members = start(new_members(3, replace(STEADY, peer_timeout=1.0)))
    leader = members.nodes[1]
    silent = [*leader.confirmer._senders.values()]
    for sender in silent:  # as if a firewall dropped the responses on this connection
        sender._stream.received = lambda data: None
    rounds = rounds_for_reads(leader)
    assert read(leader).wait(60) == Served(b"v")
    assert rounds_for_reads(leader) > rounds
    wait_until(lambda: read(leader).wait(60) and not {*silent} & {*leader.confirmer._senders.values()}, "a new stream")
    connect(leader, 2, 3)


@slow_test
@pytest.mark.parametrize("how", ["stops", "steps down"])
def test_waiting_read_gets_a_response_when_the_leader_leaves(new_members, how):
    members = start(new_members(3, PATIENT))
    leader = members.nodes[1]
    senders = [*leader.confirmer._senders.values()]
    with deaf(members, 2, 3):
        caller = read(leader)
        await_request(leader)
        if how == "stops":
            members.stop(1)
        else:
            identity = members.nodes[2].host.membership.identity_for(1)
            heartbeat = wire.AppendEntriesRequest(term=leader.host.term + 1, leader_id=2, identity=identity)
            next(call(members, leader, "/RaftNode/AppendEntries", heartbeat))
        assert isinstance(caller.wait(2.0), NotLeader)
    assert [sender._stream.socket.fileno() for sender in senders] == [-1, -1]
