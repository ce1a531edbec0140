"""The sender to one peer: its stream for entries and its stream for heartbeats."""

import threading
from dataclasses import replace
from typing import Any

import grpc

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.core.raft.messages import AppendEntries, AppendEntriesReply, RequestVoteReply
from raftkv.wire import raft_pb2 as wire
from tests.support.compiled import plain_only
from tests.support.long_tests import quick_test, slow_test
from tests.support.processes import wait_until
from tests.support.sending import BULK, HEARTBEAT, NONE, VOTE, Bench, agree, agree_after, peer_at

pytestmark = quick_test


def bulk(number: int) -> AppendEntries:
    return replace(BULK, round=number)


def test_entries_share_one_stream_and_get_a_response_in_order(bench: Bench) -> None:
    with peer_at(bench.address) as peer:
        for number in range(20):
            wait_until(lambda: bench.in_flight[True] < 2, "capacity")
            bench.sender.send(bulk(number))
        wait_until(lambda: len(bench.replies) == 20, "all replies")
        assert [reply.round for reply in bench.replies if isinstance(reply, AppendEntriesReply)] == list(range(20))
        assert len(peer.streams) == 1
    assert not bench.failures


def wait_for_replies(bench: Bench, count: int) -> None:
    wait_until(lambda: len(bench.replies) == count, f"{count} responds")


def test_heartbeats_have_a_stream_of_their_own(bench: Bench) -> None:
    with peer_at(bench.address) as peer:
        for number in range(10):
            bench.sender.send(replace(HEARTBEAT, round=number))
            bench.sender.send(replace(BULK, round=100 + number))
            wait_for_replies(bench, 2 * (number + 1))
        rounds = [reply.round for reply in bench.replies if isinstance(reply, AppendEntriesReply)]
        assert [round for round in rounds if round < 100] == list(range(10))
        assert (len(peer.streams), len(peer.heartbeat_streams), len(peer.requests)) == (1, 1, 20)
    assert not bench.failures


def test_heartbeats_that_wait_for_a_peer_to_start_are_no_round_trips() -> None:
    """Otherwise DOCTOR would blame the network for minutes after a restart."""
    bench, started = Bench(timeout=3600), threading.Event()
    bench.stop_clock()
    with peer_at(bench.address, agree_after(started)):
        for _ in range(4):
            bench.sender.send(HEARTBEAT)
            bench.ahead += 0.25
        started.set()
        wait_for_replies(bench, 4)
        assert sum(bench.sender.round_trips.counts) == 0
        bench.sender.send(HEARTBEAT)
        wait_for_replies(bench, 5)
        assert sum(bench.sender.round_trips.counts) == 1
    bench.sender.close()


def test_pending_heartbeat_delays_neither_the_next_one_nor_a_vote(bench: Bench) -> None:
    """After a pause, a member finds the later heartbeats and sees that there still is a leader."""
    with peer_at(bench.address) as peer:
        bench.send_until_served()
        wait_until(lambda: bench.in_flight == NONE, "all get a response")
        peer.is_mute = True
        before = len(peer.requests)
        for _ in range(20):
            bench.sender.send(HEARTBEAT)
        wait_until(lambda: len(peer.requests) - before == 20, "all heartbeats have arrived")
        bench.sender.send(VOTE)
        wait_until(lambda: any(isinstance(reply, RequestVoteReply) for reply in bench.replies), "the vote")
        assert not bench.failures


def test_malformed_response_counts_as_a_failure(bench: Bench) -> None:
    """Or a new stream would be opened at once for every request."""
    bench.stop_clock()
    with peer_at(bench.address) as peer:
        peer.garbage = True
        for count, request in enumerate((HEARTBEAT, BULK, HEARTBEAT, BULK), start=1):
            bench.sender.send(request)
            bench.wait_for_failures(count)
            assert bench.path_of(request).paused_until > bench.now()
            bench.ahead += 2.0
        peer.garbage = False
        bench.send_until_served()
        assert bench.notes == [
            f"node 2 at {bench.address} can't be reached",
            f"node 2 at {bench.address} can be reached again",
        ]


def test_no_heartbeat_is_sent_for_a_while_after_a_stream_has_ended(bench: Bench) -> None:
    bench.stop_clock()
    with peer_at(bench.address) as peer:
        peer.takes_another = lambda: False
        for count in (1, 2, 3):
            bench.sender.send(HEARTBEAT)
            bench.wait_for_failures(count)
            for _ in range(10):
                bench.sender.send(HEARTBEAT)
            assert len(peer.heartbeat_streams) == count
            bench.ahead += 2.0
        peer.takes_another = lambda: True
        bench.send_until_served()
        assert len(bench.failures) == 3


def test_failing_entries_stop_neither_heartbeats_nor_votes(bench: Bench) -> None:
    """A peer with a full disk, for example, refuses entries and still follows and votes."""

    def refuse_bulk(request: wire.AppendEntriesRequest, context: grpc.ServicerContext) -> wire.AppendEntriesReply:
        if request.entries:
            context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, "no capacity")
        return agree(request, context)

    with peer_at(bench.address, refuse_bulk):
        bench.sender.send(BULK)
        bench.wait_for_failures(1)
        bench.ahead -= 10.0  # the pause is not over
        bench.sender.send(BULK)
        assert len(bench.failures) == 2, "the request is dropped at once"
        bench.sender.send(HEARTBEAT)
        bench.sender.send(VOTE)
        wait_until(lambda: len(bench.replies) == 2, "both get a response")


@slow_test
def test_silence_ends_a_stream_and_is_one_failure() -> None:
    bench = Bench(timeout=2.0)
    held = threading.Event()
    with peer_at(bench.address, agree_after(held, bulk_alone=True)) as peer:
        bench.sender.send(bulk(1))
        bench.sender.send(bulk(2))
        wait_until(lambda: peer.requests, "the request has arrived")
        bench.wait_for_failures(1)
        assert bench.in_flight == NONE
        held.set()
        bench.ahead = 20.0
        bench.sender.send(bulk(3))
        wait_until(lambda: bench.replies, "the reply on a new stream")
        assert len(peer.streams) == 2
        assert [
            reply.round for reply in bench.replies if isinstance(reply, AppendEntriesReply) and reply.round > 1
        ] == [3], "responses to cancelled requests are ignored"
    assert bench.failures == [2]
    bench.sender.close()


def test_idle_stream_that_ends_is_replaced_without_a_failure(bench: Bench) -> None:
    with peer_at(bench.address) as peer:
        bench.sender.send(bulk(1))
        wait_until(lambda: len(bench.replies) == 1, "the first response")
        peer.streams[0].cancel()
        wait_until(lambda: not bench.sender._streams(), "the end of the stream")
        assert not bench.failures
        bench.sender.send(bulk(2))
        wait_until(lambda: len(bench.replies) == 2, "the second response")
        assert len(peer.streams) == 2
    assert not bench.failures
    assert not bench.notes


def test_stream_that_ends_without_a_response_is_a_failure(bench: Bench) -> None:
    with peer_at(bench.address) as peer:
        peer.takes_another = lambda: False
        bench.sender.send(bulk(1))
        bench.wait_for_failures(1)
        assert bench.in_flight == NONE
        peer.takes_another = lambda: True
        bench.ahead = 2.0
        bench.sender.send(bulk(2))
        wait_until(lambda: bench.replies, "the response")
    assert bench.failures == [2]


def test_each_lost_stream_is_a_failure(bench: Bench) -> None:
    """If the second failure were taken for an effect of the first, the leader would wait for a response in vain."""
    with peer_at(bench.address) as peer:
        peer.takes_another = lambda: False
        for count in (1, 2, 3):
            bench.ahead += 2.0
            bench.sender.send(bulk(count))
            bench.wait_for_failures(count)
        assert len(peer.streams) == 3


@plain_only
def test_request_sent_during_a_failure_does_not_count_as_another_failure(bench: Bench) -> None:
    open_stream = bench.sender._open_stream

    def open_as_another_is_lost(path: Any) -> Any:
        appends = open_stream(path)
        interruptions = path.interruptions
        bench.sender._interrupted(path, RpcError(StatusCode.UNAVAILABLE, ""), interruptions)
        return appends

    bench.sender._open_stream = open_as_another_is_lost  # type: ignore[method-assign]
    with peer_at(bench.address) as peer:
        peer.takes_another = lambda: False
        bench.sender.send(HEARTBEAT)
        wait_until(lambda: peer.requests, "the request has arrived")
        wait_until(lambda: bench.in_flight == NONE, "it is lost")
    assert bench.failures == [2]


def test_refusal_of_a_stream_is_logged_with_the_peers_reason(bench: Bench) -> None:
    def refuse(_: wire.AppendEntriesRequest, context: grpc.ServicerContext) -> wire.AppendEntriesReply:
        context.abort(grpc.StatusCode.FAILED_PRECONDITION, "belongs to another cluster")
        raise AssertionError

    with peer_at(bench.address, refuse) as peer:
        bench.sender.send(BULK)
        bench.wait_for_failures(1)
        assert bench.notes == [f"node 2 at {bench.address} refuses this node: belongs to another cluster"]
        peer.respond = agree
        bench.ahead = 2.0
        bench.sender.send(BULK)
        wait_until(lambda: bench.replies, "the response")
        assert bench.notes[1:] == [f"node 2 at {bench.address} can be reached again"]


def test_sender_with_pending_requests_closes_at_once() -> None:
    bench, held = Bench(timeout=3600), threading.Event()
    with peer_at(bench.address, lambda request, context: held.wait() and agree(request, context)) as peer:
        try:
            bench.sender.send(BULK)
            bench.sender.send(BULK)
            wait_until(lambda: peer.requests, "the request has arrived")
            closing = threading.Thread(target=bench.sender.close, daemon=True)
            closing.start()
            wait_until(lambda: not closing.is_alive(), "the sender is closed")
        finally:
            held.set()
    assert not bench.failures
    assert not bench.bugs
