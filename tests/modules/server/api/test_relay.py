"""The relay of clients' calls, as a program with its own stubs sees it."""

import threading
from contextlib import closing, contextmanager
from dataclasses import replace
from queue import SimpleQueue

import grpc
import pytest

from raftkv.common.protocol.relay import HEADER
from raftkv.server.api.relay import follower, leader
from raftkv.server.services.auth.callers import proof_of_membership
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.raft_pb2_grpc import RaftNodeStub
from tests.modules.server.api.auth.members import members_with_users, token_of
from tests.support.long_tests import slow_test
from tests.support.nodes import STEADY, Members
from tests.support.processes import wait_until

RELAY = (HEADER, "1")
SET = wire.ServeClientRequest(request="SET a/key value")
READ = wire.ClientRequest(id=1, get=[b"a/key"])


@pytest.fixture(scope="module")
def members():
    """Member 1 leads."""
    with members_with_users(3) as members:
        yield members


def stub(members, id):
    return RaftNodeStub(members.channel_to(members.nodes[id]))


def as_user(members, user):
    return [RELAY, ("token", token_of(members, user))]


def open_stream(members, id, metadata):
    """A stream with one request that stays open."""
    requests = SimpleQueue()
    requests.put(READ)
    call = stub(members, id).ServeClientStream(iter(requests.get, None), 60, metadata)
    call.add_done_callback(lambda _: requests.put(None))
    return call


def test_follower_relays_only_on_request(members):
    relay, token = as_user(members, "alice")
    refused = stub(members, 2).ServeClient(SET, 60, [token])
    assert (refused.success, refused.leader_id) == (False, 1)
    assert stub(members, 2).ServeClient(SET, 60, [relay, token]).success


def test_follower_refuses_as_before_if_the_leader_lacks_the_rpc(members, monkeypatch):
    monkeypatch.setattr(follower, "PATH", "/RaftNode/Unknown")
    refused = stub(members, 2).ServeClient(SET, 60, as_user(members, "alice"))
    assert (refused.success, refused.leader_id) == (False, 1)
    (reply,) = stub(members, 2).ServeClientStream(iter([READ]), 60, as_user(members, "alice"))
    assert reply.code == grpc.StatusCode.FAILED_PRECONDITION.value[0]


def test_follower_refuses_as_before_if_the_leaders_reply_cannot_be_decoded(members, monkeypatch):
    monkeypatch.setattr(leader.IncomingRelay, "received", lambda relay, _: relay._call.send(b"\xff"))
    refused = stub(members, 2).ServeClient(SET, 10, as_user(members, "alice"))
    assert (refused.success, refused.leader_id) == (False, 1)


def test_relay_lends_no_rights_of_a_member(members):
    with pytest.raises(grpc.RpcError, match="user name is empty"):
        stub(members, 2).ServeClient(SET, 60, [RELAY])
    request = wire.ClientRequest(id=1, read_index=True)
    (reply,) = stub(members, 2).ServeClientStream(iter([request]), 60, as_user(members, "root"))
    assert reply.details.startswith("permission denied")


@pytest.mark.parametrize(
    ("is_member", "id", "method", "refusal"),
    [(False, 1, "Backup", "only members"), (True, 2, "Backup", "does not lead"), (True, 1, "Relay", "not relayed")],
)
def test_relay_leads_only_from_a_member_to_the_leaders_methods_for_clients(members, is_member, id, method, refusal):
    metadata = proof_of_membership(members.nodes[1].state.auth) if is_member else as_user(members, "alice")
    begin = wire.RelayRequest.Begin(path=f"/RaftNode/{method}", common_name="root")
    with pytest.raises(grpc.RpcError, match=refusal):
        next(stub(members, id).Relay(iter([wire.RelayRequest(begin=begin)]), 60, metadata))


def test_watch_is_relayed_with_the_callers_rights(members):
    watch = members.channel_to(members.nodes[2]).stream_stream(
        "/etcdserverpb.Watch/Watch", rpc.WatchRequest.SerializeToString, rpc.WatchResponse.FromString
    )
    requests = [rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=key)) for key in (b"a/none", b"b")]
    call = watch(iter(requests), 60, as_user(members, "alice"))
    responses = next(call), next(call)
    call.cancel()
    assert [(each.header.member_id, each.canceled) for each in responses] == [(1, False), (1, True)]


@slow_test
def test_relay_counts_at_both_members_and_ends_with_the_leader(tmp_path):
    with closing(Members(tmp_path, 3, replace(STEADY, max_client_streams=4, max_share_per_address=0.25))) as members:
        members.start()
        members.elect(1)
        wait_until(lambda: all(node.status().leader_id for node in members.nodes.values()), "all know the leader")
        relayed = open_stream(members, 2, [RELAY])
        assert next(relayed).code == 0
        for id, metadata in (1, []), (2, []), (3, [RELAY]):
            with pytest.raises(grpc.RpcError, match=r"127\.0\.0\.1, which has used up the share"):
                next(open_stream(members, id, metadata))
        stub(members, 1).TransferLeadership(wire.TransferLeadershipRequest(target=3), 60)
        with pytest.raises(grpc.RpcError, match="the leader has changed"):
            list(relayed)
        assert relayed.code() is grpc.StatusCode.UNAVAILABLE
        wait_until(lambda: not any(each.streams.count for each in members.listeners.values()), "no stream counts")


@contextmanager
def late_response(directory, monkeypatch, method, request, call_timeout):
    """Yields a call that member 2 has relayed to member 1, once member 2 has noticed that 1 no longer leads. The
    response is held back until the event, which is also yielded, is set."""
    may_respond, respond = threading.Event(), leader._RelayedCall.respond

    def respond_late(call, data):
        may_respond.wait()
        respond(call, data)

    monkeypatch.setattr(leader._RelayedCall, "respond", respond_late)
    with closing(Members(directory, 3, replace(STEADY, call_timeout=60.0))) as members:
        members.start(1, 3)
        members.config = replace(STEADY, call_timeout=call_timeout)
        members.start(2)
        members.elect(1)
        witness = open_stream(members, 2, [RELAY])
        assert next(witness).code == 0
        try:
            call = getattr(stub(members, 2), method).future(request, 60, [RELAY])
            with pytest.raises(grpc.RpcError, match="the leader has changed"):
                list(witness)
            yield call, may_respond
        finally:
            may_respond.set()


replacing_the_leader = pytest.mark.parametrize(
    ("method", "message"),
    [
        ("TransferLeadership", wire.TransferLeadershipRequest(target=3)),
        ("TransferLeadership", wire.TransferLeadershipRequest(target=2)),
        ("ChangeMembership", wire.ChangeMembershipRequest(remove=1)),
    ],
    ids=["transfer", "transfer to the relaying member", "removal"],
)


@slow_test
@replacing_the_leader
def test_call_that_replaces_the_leader_gets_its_response(tmp_path, monkeypatch, method, message):
    with late_response(tmp_path, monkeypatch, method, message, call_timeout=60.0) as (call, may_respond):
        may_respond.set()
        assert call.result().success


@slow_test
@replacing_the_leader
def test_call_that_replaces_the_leader_ends_if_the_former_leader_is_silent(tmp_path, monkeypatch, method, message):
    with late_response(tmp_path, monkeypatch, method, message, call_timeout=0.5) as (call, _):
        assert call.code() is grpc.StatusCode.UNAVAILABLE
        assert call.details().endswith("the leader has changed")


@slow_test
def test_follower_does_not_wait_for_a_former_leader_that_has_not_accepted_the_relay(tmp_path, monkeypatch):
    has_arrived = threading.Event()
    monkeypatch.setattr(leader.IncomingRelay, "received", lambda *_: has_arrived.set())
    with closing(Members(tmp_path, 3, replace(STEADY, call_timeout=3600.0))) as members:
        members.start()
        members.elect(1)
        call = stub(members, 2).ChangeMembership.future(wire.ChangeMembershipRequest(remove=1), 60, [RELAY])
        assert has_arrived.wait(60)
        stub(members, 1).TransferLeadership(wire.TransferLeadershipRequest(target=3), 60)
        assert not call.result().success
