"""In which order a replica carries out what the algorithm returns; its start, status and leadership transfers."""

from dataclasses import replace

import pytest

from raftkv.common.protocol.operations import Code, Operation
from raftkv.core.raft.log import InvariantBroken
from raftkv.core.raft.messages import (
    AppendEntries,
    RequestVote,
    TimeoutNow,
    TimeoutNowReply,
)
from raftkv.core.raft.tracker.lease import LeaderLease
from raftkv.core.raft.types import ORIGIN, Entry, EntryKind, HardState, LogPosition
from raftkv.core.replica.inputs import (
    Applied,
    NotLeader,
    NotTransferred,
    Served,
    TransferOutcome,
    Transferred,
    TransferRequest,
    Unknown,
)
from raftkv.core.state.copy_on_write_dict import CopyOnWriteDict
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.record import KEY_OVERHEAD_BYTES
from raftkv.core.state.term_settings import TermSettings, encode_settings
from raftkv.core.storage.interface import StorageError
from tests.support.lone_replica import DONE, NO_LEASES, LoneReplica, leading
from tests.support.raft_cluster import Cluster
from tests.support.raft_member import entries_of

# ---- the order of steps --------------------------------------------------------------------------------------------


def test_order_of_a_write() -> None:
    lone = leading()
    write, response = lone.write()

    lone.run_round(write)
    lone.run_round(lone.ack(3))

    assert lone.events == [
        "send AppendEntries",
        "send AppendEntries",
        "persist 1 entries",
        "apply 2",
        "response Applied",
    ]
    assert response.outcome == Applied([DONE])
    assert lone.replica.machine.get(b"k") == b"v"


def test_vote_is_written_before_the_reply_is_sent() -> None:
    lone = LoneReplica()

    lone.run_round(RequestVote(2, 1, 1, ORIGIN))

    assert lone.events == ["persist the hard state", "send RequestVoteReply"]


def test_follower_writes_entries_before_it_acknowledges_and_applies_them() -> None:
    lone = LoneReplica()

    lone.run_round(lone.append_of_term_2(ORIGIN, [1, 2], commit=2))

    assert lone.events == ["persist 2 entries", "send AppendEntriesReply", "apply 1", "apply 2"]
    assert lone.storage.hard_state == HardState(2)


def test_writes_of_one_round_share_one_disk_write() -> None:
    """Group commit."""
    lone = leading()
    writes = [lone.write(f"SET k{i} v") for i in range(100)]

    lone.run_round(*(write for write, _ in writes))
    lone.run_round(lone.ack(2))

    assert [event for event in lone.events if event.startswith("persist")] == ["persist 100 entries"]
    assert all(response.outcome == Applied([DONE]) for _, response in writes)


def test_read_is_served_after_the_entries_committed_before_it() -> None:
    lone = leading()
    write, _ = lone.write()
    query, response = lone.query()
    lone.run_round(write)
    lone.events.clear()

    lone.run_round(lone.ack(2), query)
    lone.run_round(lone.ack(2))

    assert lone.events == ["send AppendEntries"] * 2 + ["apply 2", "response Applied", "response Served"]
    assert response.outcome == Served(b"v")


def test_rounds_follow_until_nothing_is_ready() -> None:
    lone = leading(size=1)
    write, response = lone.write()

    first = lone.replica.run_round([write], lone.now)
    outcome = response.outcome
    second = lone.replica.run_round([], lone.now)

    assert (first, outcome) == (True, None), "the entry is committed now, and has to be applied"
    assert (second, response.outcome) == (False, Applied([DONE]))
    assert lone.replica.raft.ready() is None


def test_replies_are_processed_before_timeouts() -> None:
    """After a stall, the queue may hold the replies that a timeout would miss."""
    lone = leading()
    lone.now = lone.replica.deadline()
    lone.run_round()  # a round of heartbeats
    late_response = lone.ack(2)

    lone.now += NO_LEASES.election_timeout - 0.001
    lone.run_round(late_response)

    assert lone.replica.status().role == "leader"


def test_disk_failure_stops_a_voter_before_it_replies() -> None:
    lone = LoneReplica()
    lone.storage.failure = "no space left on device"

    with pytest.raises(StorageError, match="no space left"):
        lone.run_round(RequestVote(2, 1, 1, ORIGIN))

    assert lone.events == []


def test_leader_whose_disk_fails_commits_nothing_and_responds_to_no_caller() -> None:
    lone = leading(size=1)
    write, response = lone.write()
    lone.storage.failure = "no space left on device"

    with pytest.raises(StorageError):
        lone.run_round(write)

    assert response.outcome is None
    assert lone.events == []
    lone.replica.abandon("the disk failed")
    assert response.outcome == Unknown("the disk failed")


def test_broken_invariant_is_raised() -> None:
    lone = leading()

    with pytest.raises(InvariantBroken, match="member 3 leads term 1 too"):
        lone.run_round(AppendEntries(3, 1, 1, ORIGIN, (), 0, 0, 1))


def test_broken_invariant_is_raised_before_a_reply_is_sent() -> None:
    lone = LoneReplica()
    lone.replica.raft.lease = LeaderLease(term=1, until=99.0, wall_from=0.0, wall_until=1.0)

    with pytest.raises(InvariantBroken, match="only a leader may hold a lease"):
        lone.run_round(lone.append_of_term_2(ORIGIN, [1], commit=1))

    assert lone.events == ["persist 1 entries"]


# ---- start and status ----------------------------------------------------------------------------------------------


def test_machine_must_have_applied_the_committed_entries() -> None:
    lone = LoneReplica()
    lone.storage.persist(HardState(1), entries_of([1, 1, 1]), 2)
    machine = StateMachine()
    with pytest.raises(ValueError, match="applied index 0 differs from commit index 2"):
        lone.start(machine)

    for entry in lone.storage.replay():
        machine.apply(entry)
    lone.start(machine)

    assert lone.replica.status().applied_index == lone.replica.status().commit_index == 2


def test_applied_entries_are_not_applied_again_after_a_restart() -> None:
    cluster = Cluster(3)
    leader = cluster.run_until_serving()
    cluster.write(leader.id, *(f"SET k {i}" for i in range(10)))
    cluster.run(1.0)
    revision = leader.machine.revision

    for id in cluster.members:
        cluster.restart(id)
    cluster.run_until_serving()
    cluster.run(1.0)

    assert {m.machine.revision for m in cluster.members.values()} == {revision} == {10}


def test_only_an_up_to_date_leader_reports_lack_of_space() -> None:
    settings = encode_settings(TermSettings(b"c" * 16, 10, 1000, 10, max_state_bytes=KEY_OVERHEAD_BYTES + 2))
    lone = leading(config=replace(NO_LEASES, term_settings=settings))
    write, _ = lone.write("SET a 1")
    lone.run_round(write)
    more = Operation(Code.SET, b"b", b"1")
    assert not lone.replica.lacks_space_for(more), "it is not committed yet"
    lone.run_round(lone.ack(2))
    assert lone.replica.lacks_space_for(more)
    assert not lone.replica.lacks_space_for(Operation(Code.SET, b"a", b"2"))
    lone.replica.machine.applied_index -= 1
    assert not lone.replica.lacks_space_for(more), "an entry that is not applied yet may make space"
    lone.replica.machine.applied_index += 1
    lone.run_round(lone.append_of_term_2(LogPosition(1, 2)))
    assert not lone.replica.lacks_space_for(more), "it does not lead any more"


def test_entry_that_is_applied_during_the_check_for_space_does_not_refuse_a_write(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The check finds no key `a`, and then the size of a state with this key."""
    settings = encode_settings(TermSettings(b"c" * 16, 10, 1000, 10, max_state_bytes=KEY_OVERHEAD_BYTES + 2))
    lone = leading(config=replace(NO_LEASES, term_settings=settings))
    get = CopyOnWriteDict.get

    def get_before_the_write(records: CopyOnWriteDict, key: bytes) -> bytes | None:
        monkeypatch.setattr(CopyOnWriteDict, "get", get)  # applying the write reads the key too
        found = get(records, key)
        lone.run_round(lone.write("SET a 1")[0])
        lone.run_round(lone.ack(2))
        return found

    monkeypatch.setattr(CopyOnWriteDict, "get", get_before_the_write)
    assert not lone.replica.lacks_space_for(Operation(Code.SET, b"a", b"2"))


def test_status_describes_the_replica() -> None:
    lone = LoneReplica()
    before = lone.replica.status()
    lone.lead()
    lone.run_round(lone.write()[0])
    leader = lone.replica.status()
    lone.run_round(lone.append_of_term_2(LogPosition(1, 2), commit=2))
    follower = lone.replica.status()

    assert (before.role, before.term, before.leader_id, before.serving) == ("follower", 0, 0, False)
    assert (leader.role, leader.term, leader.leader_id, leader.serving) == ("leader", 1, 1, True)
    assert (leader.commit_index, leader.applied_index, leader.last_log_index) == (1, 1, 2)
    assert (follower.role, follower.term, follower.leader_id, follower.serving) == ("follower", 2, 3, False)
    assert (follower.commit_index, follower.applied_index, follower.last_log_index) == (2, 2, 2)


def test_status_can_be_read_during_a_disk_write() -> None:
    """`status` does not need the replica's lock."""
    lone = leading()
    log = lone.replica.raft.log
    log.append([Entry(2, 1, EntryKind.TEXT)])
    assert lone.replica.status().last_log_index == 2
    lone.storage.persist(None, log.pending(), 1)
    assert lone.replica.status().last_log_index == 2
    log.persisted(log.pending())
    assert lone.replica.status().last_log_index == 2


def test_notes_of_the_algorithm_are_passed_on() -> None:
    lone = leading()

    assert lone.notes == [
        "hears no leader in term 0, asks for pre-votes",
        "stands for election in term 1",
        "leads term 1, elected by 1, 2",
    ]


# ---- leadership transfer -------------------------------------------------------------------------------------------


def ask_to_transfer(lone: LoneReplica, target: int = 0) -> list[TransferOutcome]:
    """Request a transfer. The list returned gets the response."""
    responses: list[TransferOutcome] = []
    lone.run_round(TransferRequest(target, responses.append))
    return responses


def test_transfer_gets_a_response_once_another_member_leads() -> None:
    lone = leading()
    responses = ask_to_transfer(lone, 3)
    told = [message for message in lone.sent if isinstance(message, TimeoutNow)]

    lone.run_round(TimeoutNowReply(3, 1, 2, accepted=True))
    before = list(responses)
    lone.run_round(lone.append_of_term_2(LogPosition(1, 1)))

    assert told == [TimeoutNow(1, 3, 1)]
    assert (before, responses) == ([], [Transferred(3)])


def test_write_during_a_transfer_is_refused_and_names_the_target() -> None:
    lone = leading()
    ask_to_transfer(lone, 3)
    write, response = lone.write()

    lone.run_round(write)

    assert response.outcome == NotLeader(3)
    assert lone.storage.last_index() == 1


def test_write_before_a_transfer_gets_a_response_before_timeout_now_is_sent() -> None:
    lone = leading()
    write, response = lone.write()
    lone.run_round(write)
    ask_to_transfer(lone, 3)
    lone.run_round(lone.ack(3))
    lone.events.clear()

    lone.run_round(TimeoutNowReply(3, 1, 2, accepted=True))

    assert response.outcome == Applied([DONE])
    assert lone.replica.status().role == "follower"


def test_refused_transfer_gets_a_response_at_once() -> None:
    lone = leading()

    assert ask_to_transfer(lone, 7) == [NotTransferred("node 7 is not a voting member", was_refused=True)]
    assert not lone.replica.raft.is_transferring


def test_second_transfer_gets_its_own_response() -> None:
    lone = leading()
    first, second = ask_to_transfer(lone, 3), ask_to_transfer(lone, 2)

    lone.run_round(lone.append_of_term_2(LogPosition(1, 1)))

    assert first == [Transferred(3)]
    assert second == [NotTransferred("leadership is being handed over to node 3 already", was_refused=True)]


def test_follower_refuses_a_transfer_and_names_the_leader() -> None:
    lone = LoneReplica()
    lone.run_round(lone.append_of_term_2(ORIGIN))

    assert ask_to_transfer(lone) == [NotLeader(3)]


def test_failed_transfer_gets_a_response_after_its_timeout() -> None:
    lone = leading()
    responses = ask_to_transfer(lone, 3)
    while not responses:
        lone.now = lone.replica.deadline()
        lone.run_round(lone.ack(2))

    [outcome] = responses
    assert isinstance(outcome, NotTransferred)
    assert not outcome.was_refused
    assert outcome.reason == "node 3 has not taken over in time, node 1 goes on leading"
    assert lone.now < 2 * lone.config.election_timeout + 1.0


def test_transfer_gets_a_response_if_the_member_stops() -> None:
    lone = leading()
    responses = ask_to_transfer(lone, 3)

    lone.replica.abandon("the node is stopping")

    assert responses == [Unknown("the node is stopping")]
