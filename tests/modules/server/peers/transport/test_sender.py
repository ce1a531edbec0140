"""The sender to one peer: calls, failures and pauses."""

import errno
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

import grpc
import pytest

from raftkv.common.rpc import stream
from raftkv.common.rpc.call import Call
from raftkv.common.rpc.connection import RpcMethod
from raftkv.common.rpc.server import RpcServer
from raftkv.common.rpc.sockets.listening import ServerSockets
from raftkv.common.system import clock
from raftkv.common.system.threads import failures_to
from raftkv.core.raft.messages import AppendEntries, AppendEntriesReply, Reply, RequestVote, RequestVoteReply
from raftkv.server.peers.membership import Membership
from raftkv.server.peers.transport import control_stream
from raftkv.server.peers.transport.link import SilenceTimeout
from raftkv.wire import raft_pb2 as wire
from tests.support.fake_host import fake_node
from tests.support.long_tests import slow_test, slow_variants
from tests.support.processes import free_port, wait_until
from tests.support.sending import BULK, HEARTBEAT, NONE, VOTE, Bench, agree, agree_after, peer_at
from tests.support.stalling_proxy import StallingProxy, stalling_proxy

each_kind = pytest.mark.parametrize("request_", [VOTE, HEARTBEAT, BULK], ids=["call", "heartbeats' stream", "stream"])


def test_reply_names_the_peer(bench: Bench) -> None:
    with peer_at(bench.address):
        bench.sender.send(BULK)
        wait_until(lambda: bench.replies, "the reply")
        assert bench.replies == [AppendEntriesReply(2, 1, 1, success=True, round=2, match_index=1)]
        bench.sender.send(VOTE)
        wait_until(lambda: len(bench.replies) == 2, "the vote")
        assert bench.replies[1] == RequestVoteReply(2, 1, 1, granted=True)
    assert not bench.failures


def test_every_request_names_its_sender_and_recipient(bench: Bench) -> None:
    with peer_at(bench.address) as peer:
        bench.sender.send(HEARTBEAT)
        wait_until(lambda: len(bench.replies) == 1, "the first response")
        bench.sender.update_identity(Membership(1, {1: "127.0.0.1:1", 2: bench.address}, b"c" * 16, b"i" * 16))
        bench.sender.send(VOTE)
        bench.sender.send(HEARTBEAT)
        bench.sender.send(BULK)
        wait_until(lambda: len(bench.replies) == 4, "the other responses")
        first, *others = (request.identity for request in peer.requests)
    assert (first.sender, first.recipient, first.cluster_id) == (1, 2, b"")
    assert len(others) == 2, "the call and the request on the stream"
    for later in others:
        assert (later.sender, later.recipient, later.cluster_id, later.incarnation) == (1, 2, b"c" * 16, b"i" * 16)


@pytest.fixture
def earlier_version_supported(monkeypatch) -> None:
    """Peers below the oldest supported version are refused before their operations matter."""
    monkeypatch.setattr("raftkv.server.peers.transport.sender.OLDEST_PEER_VERSION", 10)


@pytest.mark.usefixtures("earlier_version_supported")
def test_peer_that_lacks_operations_of_the_log_gets_no_entries(bench: Bench) -> None:
    bench.needed_version = 11
    with peer_at(bench.address) as peer:
        bench.sender.send(BULK)
        wait_until(lambda: bench.replies, "the first response")
        bench.sender.state_version = 10
        bench.sender.send(BULK)
        bench.sender.send(HEARTBEAT)
        wait_until(lambda: len(bench.replies) == 2, "the response to the heartbeat")
        assert [bool(request.entries) for request in peer.requests] == [True, False]
    assert "lacks operations" in bench.notes[0]


@pytest.mark.usefixtures("earlier_version_supported")
def test_version_from_an_earlier_term_is_checked_again_before_the_peer_is_called_outdated(bench: Bench) -> None:
    bench.needed_version = 11
    with peer_at(bench.address) as peer:
        bench.sender.send(BULK)
        wait_until(lambda: bench.replies, "the first response")
        bench.sender.state_version = 10
        for count, requests in enumerate([(BULK, HEARTBEAT), (BULK,)], 2):
            for request in requests:
                bench.sender.send(replace(request, term=3))
            wait_until(lambda count=count: len(bench.replies) == count, "the next response")
        assert [bool(request.entries) for request in peer.requests] == [True, False, True]
    assert not bench.notes


def test_unreachable_peer_is_reported_once_and_not_called_for_a_while(bench: Bench) -> None:
    bench.stop_clock()
    bench.sender.send(HEARTBEAT)
    wait_until(lambda: bench.failures, "the failure")
    for _ in range(50):
        bench.sender.send(HEARTBEAT)
    assert bench.failures == [2]
    bench.sender.send(BULK)
    assert bench.failures == [2, 2], "the leader must learn of a dropped request with entries"
    bench.ahead = 10
    bench.sender.send(HEARTBEAT)
    bench.wait_for_failures(3)
    assert bench.notes == [f"node 2 at {bench.address} can't be reached"]


def test_pauses_grow_up_to_the_limit(bench: Bench) -> None:
    bench.stop_clock()
    pauses = []
    for attempt in range(1, 9):
        bench.sender.send(HEARTBEAT)
        bench.wait_for_failures(attempt)
        pauses.append(bench.sender._heartbeats.paused_until - bench.now())
        bench.ahead += 2
    assert pauses == pytest.approx([0.05, 0.1, 0.2, 0.4, 0.8, 1, 1, 1], abs=0.001)


@pytest.mark.parametrize("request_", [VOTE, HEARTBEAT], ids=["call", "heartbeats' stream"])
@slow_variants
def test_restarted_peer_is_reached_soon(request_: AppendEntries | RequestVote) -> None:
    """The pauses of grpcio would grow up to two minutes."""
    bench = Bench(max_backoff=0.2)

    def sixth_attempt_failed() -> bool:
        bench.sender.send(request_)
        return len(bench.failures) >= 6

    wait_until(sixth_attempt_failed, "six attempts fail")
    with peer_at(bench.address):
        back_at = clock.now()
        bench.send_until_served(request_)
        assert clock.now() - back_at < 10
        assert bench.notes[1:] == [f"node 2 at {bench.address} can be reached again"]
        bench.sender.close()


@pytest.mark.parametrize("has_voted", [False, True])
def test_peer_that_is_heard_again_gets_both_connections_at_once(bench: Bench, has_voted: bool) -> None:
    bench.sender.send(HEARTBEAT)
    bench.wait_for_failures(1)
    behind = f"127.0.0.1:{free_port()}"
    with peer_at(behind), stalling_proxy(behind, int(bench.address.rpartition(":")[2])) as proxy:
        bench.sender.resume()
        if has_voted:  # on a connection of its own
            bench.sender.send(VOTE)
            wait_until(lambda: bench.replies, "the vote")
        bench.sender.send(HEARTBEAT)
        wait_until(lambda: proxy.connections == has_voted + 2, "the connection for entries, before there are any")
        bench.sender.send(BULK)
        wait_until(lambda: len(bench.replies) == has_voted + 2, "both replies")
        assert proxy.connections == has_voted + 2


@each_kind
def test_link_may_be_slower_than_the_longest_pause(
    monkeypatch: pytest.MonkeyPatch, request_: AppendEntries | RequestVote
) -> None:
    connect = stream.connect

    def connect_slowly(place: tuple[str, int], seconds: float) -> socket.socket:
        if seconds < 0.3:
            raise TimeoutError
        return connect(place, seconds)

    monkeypatch.setattr(stream, "connect", connect_slowly)
    bench = Bench(max_backoff=0.1)
    with peer_at(bench.address):
        bench.sender.send(request_)
        wait_until(lambda: bench.replies or bench.failures, "the outcome")
        bench.sender.close()
    assert not bench.failures


class OtherProcess:
    """A peer that agrees to everything. Not on grpcio, which shares connections within a process."""

    def __init__(self, call: Call) -> None:
        self._call = call

    def received(self, _: bytes) -> None:
        if self._call.path == "/RaftNode/RequestVote":
            self._call.respond(wire.RequestVoteReply(term=1, vote_granted=True).SerializeToString())
        else:
            self._call.send(wire.AppendEntriesReply(term=1, success=True).SerializeToString())

    def closed(self) -> None: ...


def test_first_call_reaches_a_restarted_peer(bench: Bench) -> None:
    """Or a leader that was elected before the peer started could not hand over to it."""
    bench.sender.send(VOTE)
    bench.wait_for_failures(1)
    sockets = ServerSockets()
    sockets.listen(bench.address)
    with failures_to(bench.bugs.append):
        server = RpcServer(sockets, lambda _: RpcMethod(OtherProcess), bench.bugs.append, 1 << 20, 1000, 1000)
    server.start()
    bench.ahead = 2.0
    bench.send_until_served()
    wait_until(lambda: bench.in_flight == NONE, "all get a response")
    failures, responses = len(bench.failures), len(bench.replies)
    bench.sender.send(VOTE)
    wait_until(lambda: len(bench.replies) > responses or len(bench.failures) > failures, "the outcome of the vote")
    assert len(bench.failures) == failures
    bench.sender.close()
    server.go_away()
    server.close()
    assert not bench.bugs


def test_stream_without_a_free_file_descriptor_counts_as_failed(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> socket.socket:
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(socket, "socket", fail)
    bench.sender.send(HEARTBEAT)
    bench.wait_for_failures(1)
    assert not bench.bugs


@pytest.mark.parametrize("request_", [HEARTBEAT, BULK], ids=["heartbeats", "entries"])
def test_stream_without_a_thread_counts_as_failed(
    bench: Bench, monkeypatch: pytest.MonkeyPatch, request_: AppendEntries
) -> None:
    def start(thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    bench.stop_clock()
    with monkeypatch.context() as patches:
        patches.setattr(threading.Thread, "start", start)
        bench.sender.send(request_)

    assert bench.failures == [2]
    assert bench.path_of(request_).paused_until > bench.now()
    assert not bench.bugs


def test_first_vote_request_imports_no_module() -> None:
    """An import could fail for want of a file descriptor, and would stop the node."""
    program = """
import sys
from raftkv.core.raft.messages import RequestVote
from raftkv.core.raft.types import ORIGIN
from raftkv.server.peers.transport.sender import PeerSender, SendingLimits
from raftkv.server.peers.membership import PROTOCOL, Membership

membership = Membership(1, {1: "127.0.0.1:1", 2: "127.0.0.1:1"})
sys.meta_path.clear()
sender = PeerSender(2, membership, SendingLimits(1, 1, 1000), lambda: 1.0, print, print, print, print, int)
sender.send(RequestVote(1, 2, 1, ORIGIN))
sender.close()
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=30)


def test_lost_connection_is_one_failure(bench: Bench) -> None:
    held = threading.Event()
    with peer_at(bench.address, agree_after(held)) as peer:
        for request in (BULK, BULK, HEARTBEAT):
            bench.sender.send(request)
        wait_until(lambda: len(peer.requests) == 2, "the heartbeat and the first entries have arrived")
        assert bench.in_flight == {True: 2, False: 1}
        peer.server.stop(None)  # before the requests get a response
        wait_until(lambda: bench.in_flight == NONE, "all have failed")
        held.set()
        wait_until(lambda: bench.sender.failures == 2, "one failure for each connection")
        wait_until(lambda: bench.failures, "the leader learns of it")
    assert len(bench.failures) <= 2


def test_heartbeats_and_votes_pass_pending_entries(bench: Bench) -> None:
    held = threading.Event()
    with peer_at(bench.address, agree_after(held, bulk_alone=True)) as peer:
        for _ in range(5):
            bench.sender.send(BULK)
        wait_until(lambda: peer.requests, "the first request")
        bench.send_until_served()
        bench.sender.send(VOTE)
        wait_until(lambda: any(isinstance(reply, RequestVoteReply) for reply in bench.replies), "the vote")
        assert sum(bool(request.entries) for request in peer.requests) == 1, "the peer reads them in order"
        held.set()
        wait_until(lambda: bench.response_count(BULK) == 5, "all get a response")
        assert not bench.failures


def test_silent_stream_ends_and_the_next_one_gets_more_time() -> None:
    bench = Bench(timeout=0.2)
    with peer_at(bench.address) as peer:
        peer.is_mute = True
        for attempt, timeout in enumerate((0.2, 0.4, 0.8), 1):
            sent_at = time.monotonic()
            bench.sender.send(HEARTBEAT)
            bench.wait_for_failures(attempt)
            assert time.monotonic() - sent_at >= 0.9 * timeout
            bench.ahead += 2.0
        bench.sender.close()


def test_failed_heartbeat_does_not_make_the_leader_repeat_entries_in_flight(bench: Bench) -> None:
    held = threading.Event()
    with peer_at(bench.address, agree_after(held, bulk_alone=True)) as peer:
        bench.sender.send(BULK)
        wait_until(lambda: peer.requests, "the entries have arrived")
        peer.takes_another = lambda: False
        bench.sender.send(HEARTBEAT)
        wait_until(lambda: bench.notes, "the heartbeat has failed")
        held.set()
        wait_until(lambda: bench.response_count(BULK), "the reply")
    assert not bench.failures


def test_vote_times_out() -> None:
    bench = Bench(timeout=0.2)
    host, _, port = bench.address.rpartition(":")
    with socket.create_server((host, int(port))):  # accepts the connection and never responds
        bench.sender.send(VOTE)
        wait_until(lambda: bench.failures, "the failure", seconds=5)
    assert (bench.failures, bench.in_flight) == ([2], {True: 0, False: 0})
    bench.sender.close()


def test_entries_of_an_earlier_term_are_abandoned(bench: Bench) -> None:
    """On a thin link, the entries of the member's next term as the leader would wait behind them."""
    with peer_at(bench.address) as peer:
        peer.is_mute = True
        bench.sender.send(BULK)
        wait_until(lambda: peer.requests, "it has arrived")
        bench.sender.keep_connected(term=1)
        assert bench.in_flight[True] == 1
        bench.sender.keep_connected(term=2)
        wait_until(lambda: not peer.streams[0].is_active(), "the end of the stream")
    assert (bench.failures, bench.notes) == ([], [])


def test_leader_that_is_elected_again_does_not_send_behind_its_earlier_entries(bench: Bench) -> None:
    with peer_at(bench.address) as peer:
        peer.is_mute = True
        bench.sender.send(BULK)
        wait_until(lambda: peer.requests, "it has arrived")
        bench.sender.send(replace(BULK, term=2))
        wait_until(lambda: len(peer.requests) == 2, "the second has arrived")
        assert len(peer.streams) == 2
        assert (bench.in_flight[True], bench.failures) == (1, [])


@pytest.mark.parametrize(("cluster_id", "has_response"), [(b"c" * 16, True), (b"x" * 16, False)])
def test_only_the_member_that_is_meant_responds_to_a_ping(cluster_id: bytes, has_response: bool) -> None:
    """The sender would otherwise take a node of another cluster for its peer."""
    identity = Membership(2, {1: "one:1", 2: "two:2"}, cluster_id).identity_for(1)
    ping = wire.ControlRequest(ping=wire.RequestVoteRequest(candidate_id=2, identity=identity))
    with fake_node() as node:
        replies = node.channel.stream_stream(control_stream.METHOD)(iter([ping.SerializeToString()]), timeout=10)
        if has_response:
            assert wire.ControlReply.FromString(next(replies)) == wire.ControlReply(confirms_reads=True)
        else:
            assert replies.code() == grpc.StatusCode.FAILED_PRECONDITION


def test_refusal_is_logged_once_with_the_peers_reason(bench: Bench) -> None:
    def refuse(_: wire.AppendEntriesRequest, context: grpc.ServicerContext) -> wire.AppendEntriesReply:
        context.abort(grpc.StatusCode.FAILED_PRECONDITION, "belongs to another cluster")
        raise AssertionError

    with peer_at(bench.address, refuse) as peer:
        for attempt in range(1, 4):
            bench.sender.send(HEARTBEAT)
            bench.wait_for_failures(attempt)
            bench.ahead += 2
        assert bench.notes == [f"node 2 at {bench.address} refuses this node: belongs to another cluster"]
        peer.respond = agree
        bench.send_until_served()
        assert bench.notes[1:] == [f"node 2 at {bench.address} can be reached again"]


@each_kind
def test_exception_while_a_reply_is_handled_stops_the_node(bench: Bench, request_: AppendEntries | RequestVote) -> None:
    """The thread of the stream must not log it and continue."""
    bug = ZeroDivisionError("in the replica")

    def take_reply(_: Reply) -> None:
        raise bug

    bench.sender._replied = take_reply
    with peer_at(bench.address):
        bench.sender.send(request_)
        wait_until(lambda: bench.bugs, "the exception is reported")
    assert bench.bugs == [bug]


@each_kind
def test_exception_while_a_failure_is_handled_stops_the_node(
    bench: Bench, request_: AppendEntries | RequestVote
) -> None:
    bug = ZeroDivisionError("in the replica")

    def take_failure(_: int) -> None:
        raise bug

    bench.sender._report_unreachable = take_failure
    with peer_at(bench.address) as peer:
        peer.takes_another = lambda: False
        peer.refuses_votes = True
        bench.sender.send(request_)
        wait_until(lambda: bench.bugs, "the exception is reported")
    assert bench.bugs == [bug]


def test_closed_sender_reports_no_failure(bench: Bench) -> None:
    held = threading.Event()
    with peer_at(bench.address, agree_after(held)) as peer:
        bench.sender.send(HEARTBEAT)
        wait_until(lambda: peer.requests, "the heartbeat has arrived")
        bench.sender.close()
        wait_until(lambda: bench.in_flight == NONE, "the heartbeat is cancelled")
        held.set()
    assert not bench.failures
    assert not bench.notes
    assert not bench.bugs


def test_entries_have_a_connection_of_their_own(bench: Bench) -> None:
    """On a slow network, heartbeats and votes would wait behind them in TCP."""
    with peer_at(bench.address) as peer:
        bench.sender.send(BULK)
        bench.sender.send(HEARTBEAT)
        bench.sender.send(VOTE)
        wait_until(lambda: len(bench.replies) == 3, "the responses")
        assert peer.connections["entries"] not in (peer.connections["heartbeat"], peer.connections["vote"])


@contextmanager
def peer_behind_proxy(bench: Bench) -> Iterator[StallingProxy]:
    real = f"127.0.0.1:{free_port()}"
    with peer_at(real), stalling_proxy(real, int(bench.address.rpartition(":")[2])) as proxy:
        yield proxy


@slow_test
def test_dead_connection_for_entries_is_replaced_while_heartbeats_pass() -> None:
    """The leader stays the leader as long as its heartbeats pass, so its entries must get through too."""
    bench = Bench(timeout=60)
    with peer_behind_proxy(bench) as proxy:
        bench.sender.send(BULK)
        wait_until(lambda: bench.replies, "the first response")
        proxy.stall()
        bench.sender.send(HEARTBEAT)
        wait_until(lambda: len(bench.replies) == 2, "the response to the heartbeat")
        path = bench.path_of(BULK)
        usual, path.timeout = path.timeout, SilenceTimeout(0.3)  # only for the dead connection
        bench.sender.send(BULK)
        path.timeout = usual

        def has_response() -> bool:
            heartbeats = bench.response_count(HEARTBEAT)
            bench.sender.send(HEARTBEAT)
            wait_until(lambda: bench.response_count(HEARTBEAT) > heartbeats, "heartbeats always get a response")
            if bench.failures:
                bench.sender.send(BULK)
            return bench.response_count(BULK) > 1

        since = clock.now()
        wait_until(has_response, "entries get a response")
        assert clock.now() - since < 10.0, "not only after gRPC's own timeout"
        bench.sender.close()
    name = f"node 2 at {bench.address}"
    assert bench.notes == [f"{name} can't be reached", f"{name} can be reached again"]


def test_call_on_a_dead_connection_is_followed_by_a_new_connection() -> None:
    bench = Bench()
    with peer_behind_proxy(bench) as proxy:
        bench.sender.send(VOTE)
        wait_until(lambda: bench.replies, "the first response")
        proxy.stall()
        since = clock.now()

        def has_response() -> bool:
            bench.sender.send(VOTE)
            return len(bench.replies) > 1

        wait_until(has_response, "a response")
        assert clock.now() - since < 5.0, "not only after gRPC's own timeout"
        bench.sender.close()
