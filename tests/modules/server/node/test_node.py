"""Whole nodes: a cluster at work, a node that stops, and errors that have to stop a node."""

import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import grpc
import pytest

from raftkv.common.protocol.operations import Batch, Code, Operation, encode_batch, encode_operations
from raftkv.common.protocol.requests import RequestKind, put_operation, request_operation
from raftkv.common.rpc.errors import RpcError
from raftkv.core.raft.messages import AppendEntries, InstallSnapshot
from raftkv.core.raft.types import ORIGIN, Entry, EntryKind, HardState, LogPosition, SnapshotMeta
from raftkv.core.replica.inputs import Input, NotLeader, Unreachable, Write
from raftkv.core.state.etcd import responses
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.snapshot_format import encode, meta_of
from raftkv.core.state.term_settings import encode_settings
from raftkv.core.storage.interface import StorageError
from raftkv.server.config import NodeConfig
from raftkv.server.node.loading import recover
from raftkv.server.node.node import NodeRuntime
from raftkv.server.node.settings import listener_limits
from raftkv.server.peers.transport.conversion import request_to_wire
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.compiled import plain_only
from tests.support.long_tests import slow_test
from tests.support.memory_disk import MemoryDisk
from tests.support.nodes import STEADY, Members, stalled
from tests.support.processes import free_addresses, wait_until
from tests.support.request_machine import SETTINGS
from tests.support.storages import append, entries, open_storage, save_snapshot

# ---- a cluster ------------------------------------------------------------------------------------------------------


def test_write_is_read_at_the_leader_and_reaches_all_members(steady: Members) -> None:
    steady.start()
    leader = steady.elect(1)
    assert steady.ask(leader, "SET k v").success
    assert steady.ask(leader, "GET k").data == "v"
    assert steady.ask(leader, "KEYS").data == "k"
    steady.wait_until_equal()
    for id in (2, 3):
        reply = steady.ask(steady.nodes[id], "SET k w")
        assert (reply.success, reply.leader_id) == (False, 1)


def test_open_snapshot_refuses_a_snapshot_that_was_replaced(steady: Members) -> None:
    steady.start()
    assert steady.nodes[1].host.open_snapshot(SnapshotMeta(LogPosition(1, 1))) is None


def test_progress_of_the_replay_counts_only_entries_after_the_snapshot() -> None:
    storage, machine, log = open_storage(MemoryDisk()), StateMachine(), entries(1, 9)
    append(storage, log, commit_index=9)
    for entry in log[:6]:
        machine.apply(entry)
    state = machine.freeze()
    storage.adopt_snapshot(meta_of(state, b""), save_snapshot(storage, b"".join(encode(state, b""))), 7)
    shown = []
    recover(storage, lambda done, total: shown.append((done, total)))
    assert shown == [(1, 3), (2, 3), (3, 3)]


def replayed(*batches: Sequence[Operation]) -> StateMachine:
    """The state of a node that starts with these entries in its log."""
    storage, log = open_storage(MemoryDisk()), [Entry(1, 1, EntryKind.SETTINGS, encode_settings(SETTINGS))]
    for operations in batches:
        log.append(Entry(len(log) + 1, 1, EntryKind.BATCH, encode_operations(operations, 0, 0)))
    append(storage, log, commit_index=len(log))
    return recover(storage, lambda done, total: None)


def test_replay_sorts_the_keys_once_a_write_needs_a_range() -> None:
    """Otherwise each lock in the log would search all keys again, and the start would take minutes."""
    puts = [Operation(Code.SET, b"%d" % number) for number in range(3000)]
    deletion = request_operation(RequestKind.DELETE_RANGE, rpc.DeleteRangeRequest(key=b"1", range_end=b"2"))
    machine = replayed(puts, [deletion])
    assert len(machine) == 3000 - 1111
    assert machine.index.changed == []


def test_replay_leaves_out_the_reads_of_transactions(monkeypatch: pytest.MonkeyPatch) -> None:
    reads: list[Any] = []
    monkeypatch.setattr(responses, "select_range", lambda *read: reads.append(read))
    put = rpc.RequestOp(request_put=rpc.PutRequest(key=b"k"))
    read = rpc.RequestOp(request_range=rpc.RangeRequest(key=b"\0", range_end=b"\0"))
    machine = replayed([request_operation(RequestKind.TXN, rpc.TxnRequest(success=[put, read]))])
    assert (len(machine), reads) == (1, [])


def test_each_member_has_random_numbers_of_its_own(steady: Members) -> None:
    """With equal election timeouts, votes would be split again and again (paper, 5.2)."""
    numbers = [steady.open(id)._replica.raft._rng.random() for id in steady.addresses]
    assert len(set(numbers)) == len(numbers)


def test_only_voter_does_not_forward_its_first_requests_to_itself(tmp_path: Path, monkeypatch) -> None:
    """It need not listen at its advertised address: launchers of etcd change only the port at which it listens."""

    def serve_at_once() -> None:
        serve()
        proposer.write(Operation(Code.SET, b"k", b"v"), 0, outcomes.append)
        proposer.read(lambda _: "read", None, outcomes.append)

    with closing(Members(tmp_path, 1)) as members:
        members.start()
        wait_until(lambda: members.nodes[1].host.etcd_api_enabled, "it has written its settings")
        assert members.ask_leader("SET k v").success  # makes the commit index durable
        members.stop()
        node, outcomes = members.open(1, listen=free_addresses(1)[0]), list[object]()
        serve, proposer = node.apis.start, node.server.proposer
        monkeypatch.setattr(node.apis, "start", serve_at_once)
        node.start()
        wait_until(lambda: len(outcomes) == 2, "the outcomes", 60)
    assert not any(isinstance(outcome, RpcError) for outcome in outcomes), outcomes


def test_bug_in_the_background_work_of_an_etcd_call_is_logged_and_counted_and_the_node_goes_on(
    new_members, caplog: pytest.LogCaptureFixture
) -> None:
    members = new_members(1)
    members.start()
    node = members.nodes[1]
    node.server.run_in_background(lambda: 1 / 0)  # type: ignore[arg-type, return-value]
    wait_until(lambda: members.listeners[1].pools.bugs == 1, "the bug is counted")
    assert "a call has failed" in caplog.text  # as `doctor` says
    assert "ZeroDivisionError" in caplog.text


def test_calls_of_etcds_api_time_out_while_the_disk_hangs(new_members) -> None:
    """A thread then holds the replica's lock, and the keys that have changed can't be merged."""
    members = new_members(1)
    members.start()
    node, outcomes = members.leader(), list[object]()
    proposer = node.server.proposer
    proposer._timeout = 0.5
    with stalled(node):
        node.state.index.changed.append(b"k")
        proposer.read(lambda _: None, None, outcomes.append)
        wait_until(lambda: outcomes, "the call has timed out")
    assert isinstance(outcomes[0], RpcError)


@plain_only
def test_watches_follow_new_changes_before_the_same_entry_compacts_them(
    new_members, monkeypatch: pytest.MonkeyPatch
) -> None:
    members = new_members(1)
    members.start()
    node, outcomes, compacted = members.leader(), list[object](), list[int]()
    wait_until(lambda: node.host.etcd_api_enabled, "the history has begun")
    monkeypatch.setattr(node.server.watches, "follow", lambda machine, _: compacted.append(machine.history.compacted))
    proposer, revision = node.server.proposer, node.host.revision + 2
    for _ in range(2):
        proposer.write(put_operation(rpc.PutRequest(key=b"k")), 0, outcomes.append)
    compaction = rpc.CompactionRequest(revision=revision + 1)
    proposer.write(request_operation(RequestKind.COMPACT, compaction), 0, outcomes.append)
    wait_until(lambda: len(outcomes) == 3, "all are applied")
    members.close()
    assert node.state.history.compacted == revision
    assert compacted[-1] < revision


def test_stopped_leader_is_replaced_and_catches_up_later(three: Members) -> None:
    three.start()
    three.wait_until_settled()
    three.ask_leader("SET a 1")
    old = three.leader().host.membership.me
    three.stop(old)
    three.ask_leader("SET b 2")
    assert three.ask_leader("GET a").data == "1"
    three.start(old)
    three.ask_leader("SET c 3")
    three.wait_until_equal()


def test_acknowledged_writes_survive_a_stop_of_the_whole_cluster(steady: Members) -> None:
    steady.start()
    leader = steady.elect(1)
    for i in range(20):
        assert steady.ask(leader, f"SET k{i} {i}").success
    steady.stop()
    steady.start()
    leader = steady.elect(steady.most_up_to_date())
    assert [steady.ask(leader, f"GET k{i}").data for i in range(20)] == [str(i) for i in range(20)]


def test_all_concurrent_writes_get_a_response(steady: Members) -> None:
    steady.start()
    leader = steady.elect(1)
    calls = [steady.begin(leader, f"SET k{i} v") for i in range(300)]
    assert all(call.result().success for call in calls)
    assert len(leader.state) == 300
    steady.wait_until_equal()


def test_every_member_remembers_the_id_of_its_cluster(steady: Members) -> None:
    steady.start()
    assert steady.ask(steady.elect(1), "SET k v").success
    wait_until(
        lambda: all(node.host.membership.cluster_id for node in steady.nodes.values()), "all members know the id"
    )
    ids = [node.host.membership.cluster_id for node in steady.nodes.values()]
    assert len(set(ids)) == 1
    assert len(ids[0]) == 16
    steady.stop()
    assert [steady.open(id).host.membership.cluster_id for id in steady.addresses] == ids


def test_refused_peer_is_logged_once_for_each_reason_and_again_after_an_hour(
    three: Members, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = three.open(1)
    for why in ("another cluster", "another cluster", "another list", "another list"):
        node.host.note_misdirected(2, "ipv4:1.2.3.4:5", why)
    for claimed in range(4, 1000):
        node.host.note_misdirected(claimed, "ipv4:1.2.3.4:5", f"no peer with id {claimed}")
    much_later = node.host.now() + 3600
    monkeypatch.setattr(node.host, "now", lambda: much_later)
    node.host.note_misdirected(2, "ipv4:1.2.3.4:5", "another list")
    lines = [record.getMessage() for record in caplog.records]
    assert lines == [
        "refuses node 2 at ipv4:1.2.3.4:5: another cluster",
        "refuses node 2 at ipv4:1.2.3.4:5: another list",
        "refuses node 4 at ipv4:1.2.3.4:5: no peer with id 4",
        "refuses node 2 at ipv4:1.2.3.4:5: another list",
    ]


# ---- sizes -----------------------------------------------------------------------------------------------------------


@slow_test
def test_follower_that_was_away_gets_the_largest_batches(steady: Members) -> None:
    """Each has 4 MiB, gRPC's default limit for a message, and they need more than one request."""
    steady.start()
    leader = steady.elect(1)
    steady.stop(3)
    operations = [Operation(Code.SET, b"k%d" % i, bytes(1 << 20)) for i in range(3)]
    operations.append(Operation(Code.SET, b"rest", bytes((1 << 20) - 200)))
    data = encode_batch(Batch(operations))
    assert STEADY.max_batch_bytes - 200 < len(data) <= STEADY.max_batch_bytes
    calls = [steady.begin_fields(leader, 30, batch=data) for _ in range(2)]
    assert all(call.result().success for call in calls)
    steady.start(3)
    steady.wait_until_equal()


def test_follower_that_was_away_gets_many_of_the_shortest_entries(new_members) -> None:
    """The leader counts payloads, and these entries are much larger on the wire."""
    members = new_members(3, replace(STEADY, max_append_bytes=1 << 10))
    members.start()
    leader = members.elect(1)
    members.stop(3)
    assert all(call.result() for call in [members.begin(leader, "DEL k") for _ in range(300)])
    members.start(3)
    members.wait_until_equal()


def test_members_with_the_highest_append_limit_accept_each_others_replies(new_members) -> None:
    members = new_members(3, replace(STEADY, max_append_bytes=1 << 30))
    members.start()
    assert members.ask(members.elect(1), "SET k v").success


def test_entry_takes_at_most_ten_times_its_payload_on_the_wire() -> None:
    """The limit for the size of a message assumes it."""
    shortest = Entry(1, 2**64 - 1, EntryKind.TEXT, b"DEL k", time_ms=2**64 - 1)
    requests = [AppendEntries(1, 2, 1, ORIGIN, entries, 0, 0, 0) for entries in ((), (shortest,))]
    empty, full = (request_to_wire(request, wire.Identity()).ByteSize() for request in requests)
    assert full - empty <= 10 * len(shortest.payload)


def test_message_limit_has_space_for_the_shortest_entries_and_one_batch() -> None:
    config = NodeConfig(max_append_bytes=1 << 24)
    assert listener_limits(config).max_message_bytes >= 10 * config.max_append_bytes + config.max_batch_bytes


# ---- stopping --------------------------------------------------------------------------------------------------------


def cut_off(members: Members) -> NodeRuntime:
    """A leader whose followers have stopped, and which does not know it yet."""
    members.start()
    leader = members.elect(1)
    members.stop(*(node.host.membership.me for node in members.followers()))
    return leader


def stop_without_hanging(node: NodeRuntime, grace: float) -> None:
    """The callers give an hour to all that the node must not wait for."""
    stopping = threading.Thread(target=node.stop, args=(grace,), daemon=True)
    stopping.start()
    wait_until(lambda: not stopping.is_alive(), "the node has stopped")


def test_write_without_a_quorum_ends_as_unknown_when_the_node_stops(steady: Members) -> None:
    leader = cut_off(steady)
    last = leader.status().last_log_index
    calls = [steady.begin(leader, f"SET k{i} v", timeout=3600) for i in range(5)]
    wait_until(lambda: leader.status().last_log_index == last + 5, "the writes are proposed")
    stop_without_hanging(steady.nodes.pop(leader.host.membership.me), grace=0.1)
    for call in calls:
        error = call.exception(timeout=5)
        assert error.code() is grpc.StatusCode.UNAVAILABLE
        assert "the node is stopping; whether the write was or will be applied is unknown" in error.details()


@plain_only
def test_call_that_has_not_begun_ends_as_not_leader_when_the_node_stops(new_members) -> None:
    members = new_members(3, replace(STEADY, client_threads=2))
    leader = cut_off(members)
    done = threading.Event()

    def wait() -> None:
        done.wait(30)

    for _ in range(2):
        members.listeners[1].run_in_background(wait)
    change: Any = members.channel_to(leader).unary_unary(
        "/RaftNode/ChangeMembership",
        wire.ChangeMembershipRequest.SerializeToString,
        wire.ChangeMembershipReply.FromString,
    )
    calls = [change.future(wire.ChangeMembershipRequest(remove=3), timeout=30) for _ in range(4)]
    wait_until(lambda: members.listeners[1].calls.count == 4, "the calls wait for a thread")
    abandon, enqueue = leader._replica.abandon, leader.host.enqueue

    def enqueue_late(item: Input) -> None:
        wait()
        enqueue(item)

    leader.host.enqueue = enqueue_late  # type: ignore[method-assign]
    calls.append(members.begin(leader, "SET k v", timeout=30))
    wait_until(lambda: members.listeners[1].calls.count == 5, "a write has arrived")

    def abandon_and_go_on(reason: str) -> None:
        abandon(reason)
        done.set()

    leader._replica.abandon = abandon_and_go_on  # type: ignore[method-assign]
    members.stop(1)
    replies = [call.result(timeout=5) for call in calls]
    assert [(reply.success, reply.leader_id) for reply in replies] == [(False, 0)] * 5


def test_read_without_a_quorum_gets_a_response_when_the_node_stops(steady: Members) -> None:
    leader = cut_off(steady)
    call = steady.begin(leader, "GET k", timeout=3600)
    wait_until(lambda: steady.listeners[1].calls.count == 1, "the read has arrived")
    stop_without_hanging(steady.nodes.pop(leader.host.membership.me), grace=0.1)
    wait_until(call.done, "the response", seconds=5)
    wait_until(lambda: steady.listeners[1].calls.count == 0, "the call is over", seconds=5)


def test_node_completes_writes_before_it_stops(steady: Members) -> None:
    steady.start()
    leader = steady.elect(1)
    calls = [steady.begin(leader, f"SET k{i} v", timeout=10) for i in range(50)]
    wait_until(lambda: leader.status().last_log_index > 10, "some writes are under way")
    steady.nodes.pop(1).stop(grace=30)
    done = [call.exception() is None and call.result().success for call in calls]
    assert any(done)
    steady.stop()
    steady.start()  # a follower that remembers the leader would not vote
    leader = steady.elect(steady.most_up_to_date())
    written = {f"k{i}" for i in range(50) if done[i]}
    assert written <= set(steady.ask(leader, "KEYS").data.split())


def test_node_that_stops_waits_for_the_quorum_of_a_write(steady: Members) -> None:
    steady.start()
    leader = steady.elect(1)
    last = leader.status().last_log_index
    with ExitStack() as held:
        for follower in steady.followers():
            held.enter_context(stalled(follower))
        call = steady.begin(leader, "SET k v")
        wait_until(lambda: leader.status().last_log_index > last, "the write is under way")
        stopping = threading.Thread(target=steady.nodes.pop(1).stop, args=(10.0,))
        stopping.start()
        with pytest.raises(grpc.FutureTimeoutError):
            call.exception(timeout=0.3)
    assert call.result(timeout=5).success
    stopping.join()


def test_idle_client_is_served_at_once_after_a_restart_of_its_node(new_members) -> None:
    members = new_members(1)
    members.start()
    for _ in range(3):
        assert members.ask_leader("SET k v").success
    asked_at = time.monotonic()
    members.stop(1)
    members.start(1)
    leader = members.leader()
    wait_until(lambda: time.monotonic() - asked_at > 0.5, "gRPC has looked whether the connection is there")
    assert members.ask(leader, "GET k").data == "v"


def test_idle_node_does_not_wait_for_its_grace_period(three: Members) -> None:
    three.start()
    three.leader()
    for id in list(three.nodes):
        stop_without_hanging(three.nodes.pop(id), grace=3600)


def test_open_streams_do_not_delay_a_stop(steady: Members) -> None:
    steady.start()
    leader = steady.elect(1)
    assert steady.ask(leader, "SET k v").success
    steady.wait_until_equal()
    followers = [node for node in steady.nodes.values() if node is not leader]
    assert all(node.apis.peers.streams for node in followers), "the leader's streams to them"
    channel = grpc.insecure_channel(steady.addresses[1])
    begin: Any = channel.stream_stream("/RaftNode/ServeClientStream")
    requests: SimpleQueue[bytes | None] = SimpleQueue()
    responses = begin(iter(requests.get, None))
    requests.put(wire.ClientRequest(id=7, get=[b"k"]).SerializeToString())
    assert wire.ClientReply.FromString(next(responses)).values == [b"v"]
    for id in (3, 1, 2):
        stop_without_hanging(steady.nodes.pop(id), grace=3600)
    with suppress(grpc.RpcError):  # the node has ended the stream
        assert not list(responses)
    requests.put(None)
    channel.close()


# ---- errors that stop a node -----------------------------------------------------------------------------------------


@pytest.fixture
def doomed(tmp_path: Path) -> Iterator[Members]:
    with closing(Members(tmp_path, 3, STEADY)) as members:
        yield members


class Sabotage:
    """Makes the replica raise as soon as a thread of that name runs it."""

    def __init__(self, node: NodeRuntime, thread: str) -> None:
        self.bug = ZeroDivisionError(f"in the thread {thread}")
        self._thread = thread
        self._run_round = node._replica.run_round
        node._replica.run_round = self.run_round  # type: ignore[method-assign]

    def run_round(self, inputs: Iterable[Input], now: float) -> bool:
        if threading.current_thread().name == self._thread:
            raise self.bug
        return self._run_round(inputs, now)


@pytest.mark.parametrize(
    ("thread", "is_followers"),
    [("clients", False), ("entries", True), ("timer", False), ("stream", False)],
    ids=["client's connection", "leader's connection", "timer", "stream to a follower"],
)
@plain_only
def test_exception_in_any_thread_stops_the_node(doomed: Members, thread: str, is_followers: bool) -> None:
    doomed.start()
    leader = doomed.elect(1)
    victim = doomed.followers()[0] if is_followers else leader
    sabotage = Sabotage(victim, thread)
    calls = []  # grpcio cancels a call that is dropped

    def has_failed() -> bool:
        calls.append(doomed.begin(leader, "SET k v", timeout=0.2))
        return bool(doomed.failures[victim.host.membership.me])

    wait_until(has_failed, "the node is told to stop")
    assert doomed.failures[victim.host.membership.me] == [sabotage.bug]


@plain_only
def test_node_sends_nothing_after_a_failed_write_to_the_disk(doomed: Members) -> None:
    """The leader may send entries before the write (dissertation, 10.2.1), but no acknowledgement."""
    doomed.start()
    leader, id = doomed.elect(1), 1
    sent: list[object] = []
    writes = 0

    def persist(hard_state: HardState | None, entries: Sequence[Entry], commit_index: int) -> None:
        nonlocal writes
        writes += 1
        sent.clear()
        raise StorageError("log-1: no space left; free some, then start the node again")

    leader._storage.persist = persist  # type: ignore[method-assign]
    for sender in leader._peers.senders.values():
        sender.send = sent.append  # type: ignore[assignment, method-assign]
    leader._replica.send = sent.append
    codes = set()

    def has_failed() -> bool:
        calls = [doomed.begin(leader, "SET k v", timeout=0.3) for _ in range(3)]
        assert [call.result() for call in calls if call.exception() is None] == []
        codes.update(call.code() for call in calls)
        return bool(doomed.failures[id])

    wait_until(has_failed, "the node is told to stop", 60)
    assert codes == {grpc.StatusCode.DEADLINE_EXCEEDED}
    assert [str(error) for error in doomed.failures[id]] == [
        "log-1: no space left; free some, then start the node again"
    ]
    assert writes == 1, "a failed write must not be repeated"
    assert not sent


@plain_only
def test_snapshot_for_a_member_without_an_address_fails_at_once(new_members, monkeypatch: pytest.MonkeyPatch) -> None:
    """Or the leader would wait for the end of a transfer that never began."""
    members = new_members(1)
    node, submitted = members.open(1), list[Input]()
    monkeypatch.setattr(node.host, "submit", submitted.append)

    node._replica.send(InstallSnapshot(1, 9, 1, SnapshotMeta(LogPosition(1, 1))))

    assert submitted == [Unreachable(9)]
    monkeypatch.undo()


@plain_only
@pytest.mark.parametrize(("last_index", "reachable"), [(0, [2]), (1, [])])
def test_vote_request_of_an_empty_member_counts_like_its_ping(
    new_members, monkeypatch: pytest.MonkeyPatch, last_index: int, reachable: list[int]
) -> None:
    node, noted = new_members(3).open(1), list[int]()
    monkeypatch.setattr(node.host, "note_reachable", noted.append)

    node.host.note_admitted(wire.RequestVoteRequest(term=1, candidate_id=2, last_log_index=last_index))

    assert noted == reachable


def test_node_responds_unless_a_thread_holds_the_replica_lock_for_long(steady: Members) -> None:
    steady.start()
    node = steady.elect(1)
    assert node.responds(10)
    with stalled(node):
        assert not node.responds(0.02)
    assert node.responds(10)


def test_settings_are_not_proposed_again_while_they_wait_for_their_commit(new_members, monkeypatch) -> None:
    members = new_members(1)
    node, proposed = members.open(1), []
    delegate = node.host.delegate
    monkeypatch.setattr(
        node.host, "delegate", lambda item: (proposed.append if isinstance(item, Write) else delegate)(item)
    )
    node.start()
    wait_until(lambda: len(proposed) >= 3, "the oldest version, the latest one and the limits are proposed")
    node._sizer.tick()
    assert len(proposed) == 3
    for write in proposed[:3]:
        write.caller.respond(NotLeader(0))
    wait_until(lambda: len(proposed) == 6, "they are proposed again after a failure")
