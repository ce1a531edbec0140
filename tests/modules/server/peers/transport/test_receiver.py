"""The RPCs between members, with a fake algorithm."""

from collections.abc import Callable
from dataclasses import replace
from queue import SimpleQueue
from types import SimpleNamespace
from typing import Any

import grpc
import pytest

from raftkv.core.raft.messages import AppendEntries, RequestVote, TimeoutNow, TimeoutNowReply
from raftkv.core.raft.types import ORIGIN, Entry, EntryKind
from raftkv.core.replica.inputs import Input, SeemsStopped
from raftkv.server.peers.membership import Membership
from raftkv.server.peers.transport import probe
from raftkv.server.peers.transport.conversion import request_to_wire
from raftkv.wire import raft_pb2 as wire
from tests.support.fake_host import FakeNode, fake_node
from tests.support.long_tests import quick_test
from tests.support.ports import free_port
from tests.support.processes import wait_until

pytestmark = quick_test

INVALID = grpc.StatusCode.INVALID_ARGUMENT


@pytest.fixture
def node():
    with fake_node() as node:
        yield node
        assert not node.bugs


SENDER = Membership(2, {1: "one:1", 2: "two:2", 3: "three:3"}, b"c" * 16)


def ask_as(sender: Membership, node: FakeNode, message: AppendEntries | RequestVote, timeout: float = 10.0) -> Any:
    method = type(message).__name__
    reply_type = wire.AppendEntriesReply if method == "AppendEntries" else wire.RequestVoteReply
    return node.begin(method, request_to_wire(message, sender.identity_for(1)), reply_type, timeout)


def test_each_call_gets_its_own_reply(node: FakeNode) -> None:
    held: list[Input] = []
    node.host.submit_instead = held.append
    calls = [ask_as(SENDER, node, AppendEntries(2, 1, 1, ORIGIN, (), 0, 0, round=n)) for n in range(4)]
    wait_until(lambda: len(held) == 4, "all requests have arrived")
    for item in reversed(held):
        assert isinstance(item, AppendEntries)
        node.host.reply(item)
    assert [call.result().round for call in calls] == [0, 1, 2, 3]


def test_call_without_a_reply_times_out_and_frees_its_thread(node: FakeNode) -> None:
    node.host.submit_instead = lambda item: None
    # More than there are threads.
    calls = [ask_as(SENDER, node, RequestVote(2, 1, 1, ORIGIN), timeout=0.2) for _ in range(40)]
    assert {call.exception().code() for call in calls} == {grpc.StatusCode.DEADLINE_EXCEEDED}
    node.host.submit_instead = None
    assert ask_as(SENDER, node, RequestVote(2, 1, 1, ORIGIN)).result().vote_granted
    wait_until(lambda: not (node.count_calls() or node.peer_calls._waiting), "all calls are over")


def test_peer_of_another_cluster_is_refused_and_logged(node: FakeNode) -> None:
    foreign = Membership(2, SENDER.addresses, b"x" * 16)
    error = ask_as(foreign, node, RequestVote(2, 1, 9, ORIGIN)).exception()
    assert error.code() is grpc.StatusCode.FAILED_PRECONDITION
    assert "another cluster" in error.details()
    ((claimed, where, why),) = node.host.misdirected
    assert (claimed, why) == (2, error.details())
    assert "127.0.0.1" in where
    assert not node.host.submitted


def test_caller_has_to_prove_its_membership_if_members_have_tls(node: FakeNode) -> None:
    node.peer_calls.needs_proof = lambda: True
    error = ask_as(SENDER, node, RequestVote(2, 1, 9, ORIGIN)).exception()
    assert error.code() is grpc.StatusCode.PERMISSION_DENIED
    assert not node.host.submitted


def test_malformed_request_does_not_reach_the_algorithm(node: FakeNode) -> None:
    error = ask_as(SENDER, node, RequestVote(2, 1, 0, ORIGIN)).exception()
    assert error.code() is INVALID
    assert not node.host.submitted


class PeerStream:
    """A peer's stream of AppendEntries."""

    def __init__(self, node: FakeNode) -> None:
        self._requests: SimpleQueue[bytes | None] = SimpleQueue()
        begin: Any = node.channel.stream_stream("/RaftNode/AppendEntriesStream")
        self.call = begin(iter(self._requests.get, None))

    def send(self, round: int = 0, sender: Membership = SENDER, term: int = 1, entries: tuple[Entry, ...] = ()) -> None:
        message = AppendEntries(2, 1, term, ORIGIN, entries, 0, 0, round=round)
        self._requests.put(request_to_wire(message, sender.identity_for(1)).SerializeToString())

    def send_bytes(self, data: bytes) -> None:
        self._requests.put(data)

    def next(self) -> wire.AppendEntriesReply:
        return wire.AppendEntriesReply.FromString(next(self.call))

    def refusal(self) -> tuple[grpc.StatusCode, str]:
        with pytest.raises(grpc.RpcError) as caught:
            next(self.call)
        error: Any = caught.value
        return error.code(), error.details()


def test_responses_of_a_stream_are_in_order(node: FakeNode) -> None:
    stream = PeerStream(node)
    for round in range(20):
        stream.send(round)
    assert [stream.next().round for _ in range(20)] == list(range(20))
    stream.call.cancel()
    wait_until(lambda: node.count_calls() == 0, "the stream has ended")


def test_abandoned_request_ends_its_stream(node: FakeNode) -> None:
    """Otherwise the leader would pair each later reply with the request before its own."""
    waiting: list[Input] = []
    node.host.submit_instead = waiting.append
    stream = PeerStream(node)
    stream.send()
    wait_until(lambda: bool(waiting), "the request has arrived")
    assert isinstance(waiting[0], AppendEntries)
    node.peer_calls.abandon(waiting[0].call)
    assert stream.refusal()[0] is grpc.StatusCode.UNAVAILABLE


def test_refused_request_ends_its_stream_with_the_reason(node: FakeNode, capfd: pytest.CaptureFixture[str]) -> None:
    foreign = Membership(2, SENDER.addresses, b"x" * 16)
    cases: list[tuple[Callable[[PeerStream], None], grpc.StatusCode, str]] = [
        (lambda stream: stream.send(sender=foreign), grpc.StatusCode.FAILED_PRECONDITION, "another cluster"),
        (lambda stream: stream.send(term=0), INVALID, "terms are counted from 1"),
        (lambda stream: stream.send_bytes(b"\xff\xff"), INVALID, "this is no AppendEntriesRequest"),
    ]
    for send, code, says in cases:
        stream = PeerStream(node)
        send(stream)
        refusal = stream.refusal()
        assert refusal[0] is code
        assert says in refusal[1]
    assert not node.host.submitted
    assert not node.peers.streams
    assert "Traceback" not in capfd.readouterr().err


def test_later_request_of_a_stream_is_checked_too(node: FakeNode) -> None:
    stream = PeerStream(node)
    stream.send(1)
    assert stream.next().round == 1
    stream.send(2, term=0)
    code, why = stream.refusal()
    assert (code, "terms are counted from 1" in why) == (INVALID, True)


def test_stream_is_checked_again_after_a_change_of_the_cluster(node: FakeNode) -> None:
    stream = PeerStream(node)
    for round in (1, 2):
        stream.send(round)
        assert stream.next().round == round
    node.host.membership = replace(node.host.membership, cluster_id=b"x" * 16)
    stream.send(3)
    code, why = stream.refusal()
    assert (code, "another cluster" in why) == (grpc.StatusCode.FAILED_PRECONDITION, True)


def test_new_stream_of_a_peer_ends_the_old_one(node: FakeNode) -> None:
    """The peer may have ended the old one, and the network lost that."""
    streams = []
    for _ in range(30):
        streams.append(PeerStream(node))
        streams[-1].send(7)
        assert streams[-1].next().round == 7
    wait_until(lambda: node.count_calls() == 1, "the older streams have ended")
    streams[-1].send(8)
    assert streams[-1].next().round == 8
    streams[-1].call.cancel()


def test_heartbeat_is_processed_by_another_thread(node: FakeNode) -> None:
    """Or a slow disk would delay the next heartbeats. The first entries of a stream are read by the same thread."""
    entries, heartbeats = PeerStream(node), PeerStream(node)
    for round in (1, 2):
        heartbeats.send(round)
        entries.send(round + 10, entries=(Entry(1, 1, EntryKind.TEXT, b"SET k v"),))
        assert (heartbeats.next().round, entries.next().round) == (round, round + 10)
    assert sorted(item.round for item in node.host.delegated if isinstance(item, AppendEntries)) == [1, 2, 11]
    assert len(node.host.submitted) == 4
    for stream in (entries, heartbeats):
        stream.call.cancel()


def test_stopping_server_ends_both_streams_of_a_peer(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """A server that waited for a stream would outlast the test."""
    monkeypatch.setattr("raftkv.server.api.listener._LAST_RESPONSES_S", 3600.0)
    entries, heartbeats = PeerStream(node), PeerStream(node)
    entries.send(1, entries=(Entry(1, 1, EntryKind.TEXT, b"SET k v"),))
    heartbeats.send(2)
    assert (entries.next().round, heartbeats.next().round) == (1, 2)
    wait_until(lambda: len(node.peers.streams) == 2, "both streams are open")
    ended: list[None] = []
    for context in node.peers.streams.values():
        context.add_callback(lambda: ended.append(None))
    node.server.drain(0.0)
    node.server.stop()
    wait_until(lambda: len(ended) == 2, "both streams have ended")


def test_peer_may_have_one_stream_for_entries_and_one_for_heartbeats(node: FakeNode) -> None:
    entries, heartbeats = PeerStream(node), PeerStream(node)
    for round in (1, 2):
        entries.send(round, entries=(Entry(1, 1, EntryKind.TEXT, b"SET k v"),))
        heartbeats.send(round)
        assert (entries.next().round, heartbeats.next().round) == (round, round)
    assert node.count_calls() == 2
    again = PeerStream(node)
    again.send(3)
    assert again.next().round == 3
    assert heartbeats.refusal()[0] is grpc.StatusCode.CANCELLED
    entries.send(4)
    assert entries.next().round == 4
    for stream in (entries, again):
        stream.call.cancel()


def test_end_of_a_stopped_leaders_stream_is_reported(node: FakeNode) -> None:
    follow(node, 2, f"127.0.0.1:{free_port()}")
    stream = PeerStream(node)
    stream.send(1)
    assert stream.next().round == 1
    stream.call.cancel()
    wait_until(lambda: SeemsStopped(2) in node.host.submitted, "the algorithm gets the hint")


def test_end_of_a_stream_is_not_reported_if_the_leader_runs_or_another_member_leads(node: FakeNode) -> None:
    follow(node, 2, node.address)
    node.peer_calls.check_leader(2)
    follow(node, 3, f"127.0.0.1:{free_port()}")
    node.peer_calls.check_leader(2)
    assert not node.host.submitted


def test_leader_that_still_listens_at_its_former_address_is_not_taken_for_stopped(node: FakeNode) -> None:
    follow(node, 2, f"127.0.0.1:{free_port()}")
    node.host.membership = replace(node.host.membership, former_addresses={2: (node.address,)})
    node.peer_calls.check_leader(2)
    assert not node.host.submitted


def test_leader_that_has_stopped_is_reported_though_its_former_machine_is_switched_off(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    follow(node, 2, "new:1")
    node.host.membership = replace(node.host.membership, former_addresses={2: ("former:1",)})

    def connect(address: tuple[str, int], _: float) -> None:
        raise ConnectionRefusedError if address[0] == "new" else TimeoutError

    monkeypatch.setattr(probe, "stream", SimpleNamespace(connect=connect))
    node.peer_calls.check_leader(2)
    assert node.host.submitted == [SeemsStopped(2)]


def follow(node: FakeNode, leader: int, address: str) -> None:
    """The node's algorithm knows this leader, at this address."""
    node.host.leader_id = leader
    node.host.membership = replace(node.host.membership, addresses={1: node.address, 2: address})


def test_stream_accepts_requests_while_earlier_ones_wait(node: FakeNode) -> None:
    """So a member with a slow disk processes them together."""
    waiting: list[Input] = []
    node.host.submit_instead = waiting.append
    stream = PeerStream(node)
    for round in (1, 2, 3):
        stream.send(round)
    wait_until(lambda: len(waiting) == 3, "all requests have arrived")
    for item in waiting:
        assert isinstance(item, AppendEntries)
        node.host.reply(item)
    assert [stream.next().round for _ in range(3)] == [1, 2, 3]
    assert not node.peer_calls._waiting


def test_exception_on_a_stream_ends_the_stream_and_not_the_node() -> None:
    def fail(_: Input) -> None:
        raise ZeroDivisionError

    with fake_node() as node:
        node.host.submit_instead = fail
        stream = PeerStream(node)
        stream.send()
        assert stream.refusal()[0] is grpc.StatusCode.UNKNOWN
        wait_until(lambda: node.server.pools.bugs == 1, "the bug is noted")
        assert not node.bugs


# ---- TimeoutNow ------------------------------------------------------------------------------------------------------


def test_timeout_now_gets_a_response(node: FakeNode) -> None:
    request = request_to_wire(TimeoutNow(2, 1, 1), SENDER.identity_for(1))
    reply = node.call("TimeoutNow", request, wire.TimeoutNowReply)
    assert (reply.term, reply.accepted) == (2, True)
    [message] = node.host.submitted
    assert isinstance(message, TimeoutNow)
    assert (message.sender, message.term) == (2, 1)


def test_timeout_now_of_another_cluster_is_refused(node: FakeNode) -> None:
    foreign = Membership(2, SENDER.addresses, b"x" * 16)
    request = request_to_wire(TimeoutNow(2, 1, 1), foreign.identity_for(1))
    error = node.begin("TimeoutNow", request, wire.TimeoutNowReply).exception()
    assert error.code() is grpc.StatusCode.FAILED_PRECONDITION
    assert not node.host.submitted


def test_each_timeout_now_gets_its_own_reply(node: FakeNode) -> None:
    held: list[Input] = []
    node.host.submit_instead = held.append
    request = request_to_wire(TimeoutNow(2, 1, 1), SENDER.identity_for(1))
    calls = [node.begin("TimeoutNow", request, wire.TimeoutNowReply) for _ in range(3)]
    wait_until(lambda: len(held) == 3, "all requests have arrived")
    for term, item in enumerate(reversed(held), start=5):
        assert isinstance(item, TimeoutNow)
        node.peer_calls.deliver(TimeoutNowReply(1, 2, term, accepted=False, call=item.call))
    assert sorted(call.result().term for call in calls) == [5, 6, 7]
