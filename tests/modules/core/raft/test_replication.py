"""Replication with requests and replies that are lost, late or repeated."""

import random

import pytest

from raftkv.core.raft.core import NotLeaderError
from raftkv.core.raft.messages import AppendEntries, AppendEntriesReply, Message
from raftkv.core.raft.replication import MAX_APPEND_ENTRIES
from raftkv.core.raft.tracker.progress import ProgressState
from raftkv.core.raft.types import ORIGIN
from raftkv.core.storage.interface import StorageError
from tests.support.lone_member import DEFAULTS, NO_LEASES, LoneMember, at, only, text
from tests.support.raft_cluster import Cluster

HEARTBEAT = DEFAULTS.heartbeat_interval


def entries_in(sent: list[Message]) -> list[int]:
    return [entry.index for message in sent if isinstance(message, AppendEntries) for entry in message.entries]


def test_single_member_commits_nothing_before_it_is_durable() -> None:
    lone = LoneMember(size=1)
    lone.serve(by=[])

    lone.raft.propose(*text("SET k v"), lone.now)
    lone.raft.tick(lone.now + lone.config.heartbeat_interval)

    assert lone.raft.committed_index == 1
    lone.settle()
    assert lone.raft.committed_index == 2


def test_deposed_leader_appends_nothing() -> None:
    lone = LoneMember()
    lone.serve()
    lone.raft.step(lone.append(3, at(1, 1), term=2), lone.now)

    with pytest.raises(NotLeaderError):
        lone.raft.propose(*text("SET k v"), lone.now)
    lone.settle()

    assert lone.log_terms == [1]


def test_late_request_truncates_nothing() -> None:
    lone = LoneMember(term=1)
    older, newer = lone.append(2, ORIGIN, [1, 1]), lone.append(2, ORIGIN, [1, 1, 1, 1])

    lone.step(newer)
    [reply] = lone.step(older)

    assert lone.log_terms == [1, 1, 1, 1]
    assert isinstance(reply, AppendEntriesReply)
    assert reply.match_index == 2, "and it acknowledges only what it was asked about"


def test_heartbeat_verifies_only_entries_up_to_its_position() -> None:
    lone = LoneMember([1, 1, 2, 2, 2], term=3)

    lone.step(lone.append(3, at(2, 1), commit=5))

    assert lone.raft.committed_index == 2
    lone.step(lone.append(3, at(2, 1), [3, 3, 3], commit=5))
    assert [entry.term for entry in lone.applied] == [1, 1, 3, 3, 3]


def test_entry_keeps_the_term_in_which_it_was_appended() -> None:
    lone = LoneMember()
    lone.serve()
    positions = [lone.raft.propose(write, lone.now) for write in text("SET a 1", "SET b 2")]
    lone.raft.step(lone.rejection(2, 1, term=5), lone.now)
    lone.settle()

    assert positions == [at(2, 1), at(3, 1)]
    assert (lone.role, lone.term, lone.log_terms) == ("follower", 5, [1, 1, 1])


def test_reelected_leader_begins_with_new_match_indexes() -> None:
    lone = LoneMember()
    lone.serve()
    lone.propose("SET a 1", "SET b 2")
    lone.step(lone.ack(2), lone.ack(3))
    assert lone.raft.committed_index == 3
    lone.step(lone.append(3, at(3, 1), term=2))

    lone.lead()
    lone.propose("SET c 3")

    assert {p.match_index for p in lone.leader.progress.values()} == {0}
    assert lone.raft.committed_index == 3
    lone.step(lone.ack(2, match=5, term=1, round=1))
    assert lone.raft.committed_index == 3, "an acknowledgement of the first term says nothing of the second"


def test_late_rejection_changes_nothing() -> None:
    lone = LoneMember([1, 1, 1], config=NO_LEASES)
    lone.lead()
    lone.step(lone.rejection(2, 3, 0, 2))  # it was too short
    lone.step(lone.ack(2, match=4))
    before = lone.leader.progress[2]
    assert (before.state, before.match_index, before.next_index) == (ProgressState.REPLICATE, 4, 5)

    sent = lone.step(lone.rejection(2, 3, 0, 2), lone.rejection(2, 1, 0, 1))

    assert sent == []
    assert lone.leader.progress[2] == before
    assert (before.state, before.match_index, before.next_index) == (ProgressState.REPLICATE, 4, 5)


def test_late_rejection_of_an_overtaken_probe_sends_no_entry_twice() -> None:
    lone = LoneMember([1, 1, 1], config=NO_LEASES)
    lone.lead()
    of_the_probe = lone.rejection(2, 3, 0, 2, round=1)
    lone.wait(HEARTBEAT)
    assert entries_in(lone.step(lone.rejection(2, 3, 0, 2, round=2))) == [2, 3, 4]
    lone.wait(HEARTBEAT)
    lone.step(lone.ack(2, match=1))

    assert entries_in(lone.step(of_the_probe)) == []
    assert entries_in(lone.step(lone.rejection(2, 4, 0, 2, round=3))) == [2, 3, 4], "unless they are lost"


def test_late_reply_to_a_heartbeat_does_not_end_a_probe() -> None:
    lone = LoneMember([1, 1, 1], config=NO_LEASES)
    lone.lead()
    assert entries_in(lone.step(lone.rejection(2, 3, 0, 3))) == [3, 4]

    assert entries_in(lone.step(lone.ack(2, match=0))) == []
    assert lone.leader.progress[2].state is ProgressState.PROBE
    assert entries_in(lone.step(lone.ack(2, match=2))) == []
    assert entries_in(lone.step(lone.rejection(2, 4, 0, 3))) == [3, 4], "unless they are lost"


def test_repeated_rejection_moves_the_probe_once() -> None:
    lone = LoneMember([1, 1, 1, 2, 2, 3])
    lone.lead()

    lone.step(lone.rejection(2, 6, 2, 4))
    place = lone.leader.progress[2].next_index
    sent = lone.step(lone.rejection(2, 6, 1, 1))

    assert sent == []
    assert lone.leader.progress[2].next_index == place


def test_follower_that_was_stopped_catches_up() -> None:
    cluster = Cluster(3)
    leader = cluster.run_until_serving()
    stalled = next(m for m in cluster.members.values() if m is not leader)
    cluster.pause(stalled.id)
    for i in range(50):
        cluster.write(leader.id, f"SET k {i}")
        cluster.run(0.05)
    cluster.cut_between([leader.id], [stalled.id])  # what was sent meanwhile is lost, and so are the responses
    cluster.resume(stalled.id)
    cluster.run(0.4)
    cluster.heal()

    cluster.write(leader.id, "SET k last")
    caught_up = cluster.run_until(lambda: stalled.machine.get(b"k") == b"last", within=2.0)

    assert caught_up, cluster.tail()
    assert leader.leads


def test_pending_requests_are_limited() -> None:
    lone = LoneMember()
    lone.serve(by=[2, 3])
    sent = []
    for _ in range(100):
        sent += lone.propose("SET k v")
        sent += lone.wait(0.01)
        lone.step(lone.ack(2))

    to_3 = [m for m in only(AppendEntries, sent) if m.recipient == 3 and m.entries]
    assert len(to_3) <= 1 + DEFAULTS.max_appends_in_flight + 2


def test_request_has_a_limited_number_of_small_entries() -> None:
    """While the leader reads and encodes them, it sends no heartbeats."""
    lone = LoneMember([1] * (2 * MAX_APPEND_ENTRIES))
    lone.lead()

    sent = only(AppendEntries, lone.step(lone.rejection(3, 2 * MAX_APPEND_ENTRIES, 0, 1)))

    assert [len(request.entries) for request in sent] == [MAX_APPEND_ENTRIES]


def test_lost_entries_are_sent_again_during_constant_reads() -> None:
    lone = LoneMember(config=NO_LEASES)
    lone.serve(by=[2, 3])
    sent = []
    for token in range(2 * round(DEFAULTS.append_timeout / DEFAULTS.heartbeat_interval) + 4):
        sent += lone.propose("SET k v")
        sent += lone.wait(DEFAULTS.heartbeat_interval / 2)
        sent += lone.read(token)
        lone.step(lone.ack(2))

    to_3 = [m for m in only(AppendEntries, sent) if m.recipient == 3 and m.entries]
    assert len(to_3) == DEFAULTS.max_appends_in_flight
    [check] = [m for m in only(AppendEntries, sent) if m.recipient == 3 and m.is_notice]
    assert check.prev == to_3[-1].entries[-1].position
    [again] = only(AppendEntries, lone.step(lone.rejection(3, check.prev.index, 0, 2)))
    assert again.entries[0] == to_3[0].entries[0]


def test_leader_that_can_not_read_its_log_sends_nothing() -> None:
    lone = LoneMember([1, 1, 1])
    lone.lead()
    lone.storage.failure = "input/output error"
    events = len(lone.events)

    lone.raft.step(lone.rejection(2, 3, 0, 1), lone.now)
    with pytest.raises(StorageError):
        lone.settle()

    assert len(lone.events) == events


def test_match_and_commit_index_never_decrease() -> None:
    rng = random.Random(29)
    lone = LoneMember(size=5)
    lone.serve(by=[2, 3])
    for _ in range(300):
        lone.propose("SET k v")
        matches = {peer: progress.match_index for peer, progress in lone.leader.progress.items()}
        committed = lone.raft.committed_index
        last = lone.raft.log.last_index
        for peer in lone.leader.progress:  # responses to anything that was ever sent, in any order
            lone.step(lone.ack(peer, match=rng.randint(0, last), round=rng.randint(0, lone.leader.rounds.current)))
        assert all(progress.match_index >= matches[peer] for peer, progress in lone.leader.progress.items())
        assert lone.raft.committed_index >= committed


def test_follower_that_lost_its_log_is_probed_once_per_heartbeat() -> None:
    leader = LoneMember()
    leader.serve(by=(2, 3))
    leader.propose("SET k v")
    leader.step(leader.ack(2), leader.ack(3))
    progress = leader.leader.progress[3]
    progress.probe(progress.match_index + 1)
    leader.propose("SET k w")
    for _ in range(3):
        responses = leader.step(leader.rejection(3, progress.match_index, 0, 1))
        assert not only(AppendEntries, responses)
    assert len([m for m in only(AppendEntries, leader.wait(0.1)) if m.recipient == 3]) == 1


def test_reply_to_an_earlier_term_acknowledges_no_round() -> None:
    """Rounds are counted anew in each term. A follower replies to a request of an earlier term with its own term. If
    the sender leads again by then, it must not take the reply for an acknowledgement of a round of its new term."""
    follower = LoneMember([1], term=2)
    (response,) = only(AppendEntriesReply, follower.step(follower.append(sender=2, term=1, round=14)))
    assert (response.term, response.success, response.round) == (2, False, 0)

    leader = LoneMember([1], term=1)
    leader.serve()
    assert leader.term == response.term
    for _ in range(20):
        leader.wait(leader.config.heartbeat_interval / 2)
        leader.step(leader.ack(2))
    next_index = leader.leader.progress[3].next_index
    heard_at = leader.leader.rounds.quorum_round_began_at(leader.configuration.voters)
    leader.wait(leader.config.heartbeat_interval)
    late = AppendEntriesReply(3, 1, response.term, response.success, response.round, rejected_index=at(1, 1).index)
    leader.step(late)
    assert leader.leader.rounds.quorum_round_began_at(leader.configuration.voters) == heard_at
    assert leader.leader.progress[3].next_index == next_index
