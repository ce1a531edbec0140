"""What the senders report about entries and snapshots that are on their way, and what the members tell each other."""

from dataclasses import replace

import pytest

from raftkv.common.rpc.stream import Stream
from raftkv.core.raft.messages import AppendEntriesReply, Stall
from raftkv.core.raft.types import Entry, EntryKind
from raftkv.server.peers.transport import append_format
from raftkv.server.peers.transport.conversion import reply_from_wire, reply_to_wire, request_from_wire
from raftkv.wire import raft_pb2 as wire
from tests.modules.server.peers.snapshot.test_streams import CHUNKS, Leader, two_nodes
from tests.support.fake_host import fake_node
from tests.support.processes import free_port, wait_until
from tests.support.sending import BULK, HEARTBEAT, peer_at

MEBIBYTE = replace(BULK, entries=(Entry(1, 1, EntryKind.TEXT, b"x" * (1 << 20)),))


def test_replies_to_small_requests_are_no_progress(bench):
    with peer_at(bench.address):
        bench.send_until_served(HEARTBEAT)
        bench.sender.send(BULK)
        wait_until(lambda: bench.response_count(BULK), "the reply")
        assert bench.sender.measure_delivery() == (False, 0.0)


def test_reply_to_a_large_request_is_progress_once(bench):
    with peer_at(bench.address):
        bench.sender.send(MEBIBYTE)
        wait_until(lambda: bench.replies, "the reply")
        assert [bench.sender.measure_delivery()[0] for _ in range(2)] == [True, False]


def test_request_to_a_peer_on_grpcio_gets_its_time_on_the_slowest_link(bench):
    with peer_at(bench.address) as peer:
        peer.is_mute = True
        bench.sender.send(MEBIBYTE)
        wait_until(lambda: peer.requests, "the request arrives")
        assert bench.sender.measure_delivery() == (False, pytest.approx(16, abs=0.1))


def test_no_op_goes_with_the_heartbeats_while_the_stream_for_entries_fails(bench):
    no_op = replace(BULK, term=2, entries=(Entry(1, 2, EntryKind.NO_OP),), round=7)
    with peer_at(bench.address) as peer:
        peer.takes_another = lambda: len(peer.requests) != 2
        bench.sender.send(HEARTBEAT)
        wait_until(lambda: bench.replies, "the reply")
        bench.sender.send(BULK)
        bench.wait_for_failures(1)
        bench.sender.send(no_op)
        wait_until(lambda: bench.response_count(no_op), "the reply to the NO-OP")
        assert peer.connections["entries"] == peer.connections["heartbeat"]


def test_entries_that_an_old_peer_must_not_get_are_no_stall(bench):
    bench.needed_version = 10
    bench.sender.state_version = 9
    assert bench.sender.measure_delivery() == (True, 0.0)


def test_stream_to_a_node_counts_the_frames_of_a_long_message_but_not_the_handshake():
    responses = []
    with fake_node() as node:
        stream = Stream(node.address, "/RaftNode/Identify", responses.append, responses.append)
        stream.send(b"", is_last=True)
        wait_until(lambda: responses, "the response")
        assert stream.delivered_frames == 0
        assert stream.unseen_s(1 << 20) == 8
        stream = Stream(node.address, "/RaftNode/AppendEntriesStream", responses.append, responses.append)
        stream.send(bytes(200_000))
        wait_until(lambda: stream.delivered_frames, "the node reports progress")
        stream.cancel()


def test_snapshot_makes_progress_while_chunks_are_acknowledged():
    with two_nodes() as (leader, node):
        gate = leader.send_part(node, 2)
        wait_until(lambda: leader.senders.measure_delivery(1)[0], "progress")
        wait_until(lambda: not leader.senders.measure_delivery(1)[0], "no more progress")
        gate.open(CHUNKS)
        leader.wait()
        assert leader.senders.measure_delivery(1)[0]


def test_failed_connection_is_no_progress_of_a_snapshot():
    leader = Leader(f"127.0.0.1:{free_port()}")
    leader.send_and_wait()
    assert leader.senders.measure_delivery(1) == (False, 0.0)


def test_snapshot_that_is_refused_or_put_off_is_no_stall():
    with two_nodes(b"no snapshot") as (leader, _):
        leader.send_and_wait()
        assert leader.senders.measure_delivery(1)[0]
        leader.senders.close()
        leader.send_and_wait()
        assert [leader.senders.measure_delivery(1)[0] for _ in range(2)] == [True, False]


@pytest.mark.parametrize("is_compiled", [False, True])
@pytest.mark.parametrize("stall", Stall)
@pytest.mark.parametrize("size", [0, 1 << 16])
def test_stall_survives_the_wire(size, stall, is_compiled, monkeypatch):
    monkeypatch.setattr(append_format, "IS_COMPILED", is_compiled)
    entries = (Entry(1, 1, EntryKind.BATCH, bytes(size)),) if size else ()
    data = append_format.encode_request(replace(HEARTBEAT, entries=entries, stall=stall), b"")
    decoded = append_format.decode_request(data, 2, 0, append_format.KnownLeader(1, b"", b"", 0, None))
    assert (decoded or request_from_wire(wire.AppendEntriesRequest.FromString(data), 2, 0)).stall is stall


def test_unknown_stall_of_a_later_release_is_ignored():
    assert request_from_wire(wire.AppendEntriesRequest(term=1, leader_id=1, stall=9), 2, 0).stall is Stall.NONE


@pytest.mark.parametrize("is_busy", [False, True])
def test_reply_has_the_earlier_stalls_and_a_long_apply(is_busy):
    reply = AppendEntriesReply(2, 1, 1, True, 1, earlier_stalls=3, is_busy=is_busy)
    data = reply_to_wire(reply, b"", 0).SerializeToString()
    assert reply_from_wire(wire.AppendEntriesReply.FromString(data), 2, 1) == reply
