"""The RPCs Status, TransferLeadership and ChangeMembership, with a fake algorithm."""

from collections.abc import Callable
from typing import Any

import grpc
import pytest

from raftkv.core.raft.configuration import Add, Remove
from raftkv.core.replica.inputs import (
    Applied,
    ConfigurationChange,
    Input,
    NotLeader,
    NotTransferred,
    Outcome,
    Refused,
    TransferOutcome,
    Transferred,
    TransferRequest,
    Unknown,
)
from raftkv.wire import raft_pb2 as wire
from tests.support.fake_host import FakeNode
from tests.support.processes import wait_until

ADD_4 = wire.ChangeMembershipRequest(add=wire.Member(id=4, address="h:4"))


# ---- Status ----------------------------------------------------------------------------------------------------------


def test_status_describes_the_member_and_its_cluster(node: FakeNode) -> None:
    node.serve(request="SET k v")
    status = node.call("Status", wire.StatusRequest(), wire.StatusReply)
    assert (status.id, status.role, status.leader_id, status.keys, status.revision) == (1, "leader", 1, 1, 1)
    assert [(member.id, member.address) for member in status.members] == [(1, "one:1"), (2, "two:2"), (3, "three:3")]
    assert status.cluster_id == b"c" * 16
    assert status.serving


# ---- ChangeMembership ------------------------------------------------------------------------------------------------


def respond_to_change(outcome: Outcome) -> Callable[[Input], None]:
    def submit(item: Input) -> None:
        assert isinstance(item, ConfigurationChange)
        assert item.caller.is_waiting()
        item.caller.respond(outcome)

    return submit


def begin_change(node: FakeNode, request: wire.ChangeMembershipRequest, timeout: float = 5.0) -> Any:
    return node.begin("ChangeMembership", request, wire.ChangeMembershipReply, timeout)


def test_change_gets_a_response_when_it_is_applied(node: FakeNode) -> None:
    node.host.submit_instead = respond_to_change(Applied([]))
    reply = begin_change(node, ADD_4).result()
    assert reply == wire.ChangeMembershipReply(success=True, leader_id=1, leader_address="one:1")
    begin_change(node, wire.ChangeMembershipRequest(remove=2)).result()
    changes = [item.change for item in node.host.submitted if isinstance(item, ConfigurationChange)]
    assert changes == [Add(4, "h:4"), Remove(2)]


def test_change_at_a_follower_names_the_leader(node: FakeNode) -> None:
    node.host.submit_instead = respond_to_change(NotLeader(3))
    reply = begin_change(node, ADD_4).result()
    assert reply == wire.ChangeMembershipReply(success=False, leader_id=3, leader_address="three:3")


@pytest.mark.parametrize(
    ("outcome", "code", "details"),
    [
        (Refused("it makes no sense", try_again=False), grpc.StatusCode.FAILED_PRECONDITION, "it makes no sense"),
        (Refused("not now", try_again=True), grpc.StatusCode.RESOURCE_EXHAUSTED, "not now"),
        (
            Unknown("leadership was lost"),
            grpc.StatusCode.UNAVAILABLE,
            "leadership was lost; the change may have been made: look at the list of members",
        ),
    ],
)
def test_status_code_shows_whether_a_change_may_have_been_made(
    node: FakeNode, outcome: Outcome, code: grpc.StatusCode, details: str
) -> None:
    node.host.submit_instead = respond_to_change(outcome)
    error = begin_change(node, ADD_4).exception()
    assert (error.code(), error.details()) == (code, details)


def test_change_without_a_response_times_out(node: FakeNode) -> None:
    node.host.submit_instead = lambda item: None
    assert begin_change(node, ADD_4, timeout=0.1).exception().code() is grpc.StatusCode.DEADLINE_EXCEEDED


@pytest.mark.parametrize(
    ("request_", "details"),
    [
        (wire.ChangeMembershipRequest(), "the request must name a member to add or one to remove"),
        (wire.ChangeMembershipRequest(add=wire.Member(address="h:4")), "id from 1 on"),
        (wire.ChangeMembershipRequest(add=wire.Member(id=4)), "is not of the form <host>:<port>"),
    ],
)
def test_malformed_change_is_refused(node: FakeNode, request_: wire.ChangeMembershipRequest, details: str) -> None:
    error = begin_change(node, request_).exception()
    assert error.code() is grpc.StatusCode.INVALID_ARGUMENT
    assert details in error.details()
    assert not node.host.submitted


# ---- TransferLeadership ----------------------------------------------------------------------------------------------


def respond_to_transfer(outcome: TransferOutcome) -> Callable[[Input], None]:
    def submit(item: Input) -> None:
        assert isinstance(item, TransferRequest)
        item.respond(outcome)

    return submit


def begin_transfer(node: FakeNode, target: int = 0, timeout: float = 10.0) -> Any:
    request = wire.TransferLeadershipRequest(target=target)
    return node.begin("TransferLeadership", request, wire.TransferLeadershipReply, timeout)


def test_transfer_names_the_new_leader(node: FakeNode) -> None:
    node.host.submit_instead = respond_to_transfer(Transferred(3))
    reply = begin_transfer(node, 3).result()
    assert (reply.success, reply.leader_id, reply.leader_address) == (True, 3, "three:3")
    [request] = node.host.submitted
    assert isinstance(request, TransferRequest)
    assert request.target == 3


@pytest.mark.parametrize(("leader_id", "address"), [(2, "two:2"), (0, "")])
def test_transfer_at_a_follower_names_the_leader(node: FakeNode, leader_id: int, address: str) -> None:
    node.host.submit_instead = respond_to_transfer(NotLeader(leader_id))
    reply = begin_transfer(node).result()
    assert (reply.success, reply.leader_id, reply.leader_address) == (False, leader_id, address)


@pytest.mark.parametrize(
    ("outcome", "code", "details"),
    [
        (NotTransferred("no", was_refused=True), grpc.StatusCode.FAILED_PRECONDITION, "no; nothing has been done"),
        (NotTransferred("in vain", was_refused=False), grpc.StatusCode.ABORTED, "in vain"),
        (Unknown("it stops"), grpc.StatusCode.UNAVAILABLE, "it stops; another member may lead by now"),
    ],
)
def test_failed_transfer_gives_the_reason(
    node: FakeNode, outcome: NotTransferred | Unknown, code: grpc.StatusCode, details: str
) -> None:
    node.host.submit_instead = respond_to_transfer(outcome)
    error = begin_transfer(node).exception()
    assert (error.code(), error.details()) == (code, details)


def test_transfer_without_a_response_frees_its_thread(node: FakeNode) -> None:
    node.host.submit_instead = lambda item: None
    assert begin_transfer(node, timeout=0.1).exception().code() is grpc.StatusCode.DEADLINE_EXCEEDED
    wait_until(lambda: node.server.calls.count == 0, "the call is over")
