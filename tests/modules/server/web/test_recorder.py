"""How a member records its events and messages, and describes its state."""

import json

import pytest

from raftkv.core.raft.messages import RequestVote
from raftkv.core.raft.types import LogPosition
from raftkv.server.web.member_view import describe_member, encode_view, terms_of
from raftkv.server.web.observed import ATTENTION_S, EVENT_KINDS
from raftkv.server.web.recorder import MAX_EVENTS, Recorder
from raftkv.wire.raft_pb2 import ViewRequest
from tests.support.raft_cluster import Cluster


@pytest.fixture
def cluster():
    return Cluster(3, election_delay={1: 0.0, 2: 1.0, 3: 1.0})


@pytest.fixture
def recorders(cluster):
    return {id: recorder_of(member.running) for id, member in cluster.members.items()}


def recorder_of(replica):
    """Joins them as a node does."""
    recorder, send = Recorder(replica), replica.send

    def count_and_send(message):
        if recorder.is_counting:
            recorder.count(message)
        send(message)

    replica.send = count_and_send
    return recorder


def kinds(recorder):
    return [event.kind for event in recorder.events]


def view(cluster, recorder, id=1, **request):
    return json.loads(encode_view(cluster.members[id].running, recorder, "here:1", cluster.now, ViewRequest(**request)))


def test_election_is_noted_by_all_who_take_part(cluster, recorders):
    leader = cluster.run_until_serving()
    assert leader.id == 1
    assert kinds(recorders[1]) == ["start", "timeout", "candidate", "leader", "serving"]
    assert kinds(recorders[2]) == ["start", "term", "vote"]
    assert recorders[2].events[-1][3:5] == (1, 1)


def test_deposed_leader_and_its_lost_entries_are_noted(cluster, recorders):
    cluster.run_until_serving()
    cluster.isolate(1)
    cluster.write(1, "SET k lost")
    cluster.run(3.0)
    cluster.write(cluster.run_until_serving().id, "SET k kept")
    cluster.heal()
    cluster.run(1.0)
    after = kinds(recorders[1])[5:]
    assert after[0] == "step down"
    assert "truncation" in after
    assert set(after) <= EVENT_KINDS.keys()


@pytest.mark.parametrize(
    ("term", "last", "reason"),
    [
        (5, LogPosition(1, 1), "the voter's log is more up-to-date"),
        (1, LogPosition(3, 9), "term 1 is over"),
        (2, LogPosition(3, 9), "the voter has voted for 3"),
    ],
)
def test_refused_vote_has_a_reason(term, last, reason):
    voter = Cluster(3, logs={2: [1, 1]}, term=2).members[2].running
    voter.run_round([RequestVote(3, 2, 2, LogPosition(1, 2))], 0.0)
    recorder = Recorder(voter)
    voter.run_round([RequestVote(1, 2, term, last)], 0.0)
    assert recorder.events[-1][2:] == ("no vote", max(term, 2), 1, {"reason": reason})


def test_repeated_event_is_stored_once(recorders):
    recorder = recorders[1]
    for _ in range(3):
        recorder.note("rejection", 2, {"index": 7})
    recorder.note("rejection", 2, {"index": 6})
    assert [event.details for event in recorder.events][1:] == [{"index": 7, "times": 3}, {"index": 6}]
    assert [event.number for event in recorder.events] == [1, 4, 5]


def test_snapshots_do_not_push_out_other_events(cluster, recorders):
    leader = cluster.run_until_serving()
    for _ in range(3):
        leader.raft.snapshot_saved(leader.raft.committed_index)
        saved = leader.raft.committed_index
        cluster.write(1, "SET k v")
        cluster.run(1.0)
    assert kinds(recorders[1])[-2:] == ["serving", "snapshot saved"]
    assert recorders[1].events[-1].details == {"index": saved, "times": 3}


def test_member_remembers_a_limited_number_of_events(recorders):
    for index in range(2 * MAX_EVENTS):
        recorders[1].note("rejection", 2, {"index": index})
    assert len(recorders[1].events) == MAX_EVENTS
    assert recorders[1].events[-1].details == {"index": 2 * MAX_EVENTS - 1}


def test_view_has_only_the_events_that_the_reader_lacks(cluster, recorders):
    cluster.run_until_serving()
    first = view(cluster, recorders[1])
    assert len(first["events"]) == 5
    assert view(cluster, recorders[1], run=first["run"], after=3)["events"] == first["events"][3:]
    assert view(cluster, recorders[1], run="an earlier run", after=3)["events"] == first["events"]


def test_messages_are_counted_only_while_a_page_is_open(cluster, recorders):
    cluster.run_until_serving()
    cluster.run(1.0)
    assert view(cluster, recorders[1])["sent"] == []
    cluster.run(1.0)
    sent = view(cluster, recorders[1])["sent"]
    assert {(recipient, kind) for recipient, kind, *_ in sent} == {(2, "heartbeat"), (3, "heartbeat")}
    assert all(8 < count < 12 for *_, count, _ in sent)
    cluster.run(ATTENTION_S + 1)
    assert not recorders[1].is_counting


def test_counts_restart_when_a_page_is_opened_again(cluster, recorders):
    cluster.run_until_serving()
    before = view(cluster, recorders[1])["counted_since"]
    cluster.run(ATTENTION_S + 1)
    again = view(cluster, recorders[1])
    assert (again["sent"], again["counted_since"] > before) == ([], True)


def test_leader_describes_its_lease_its_voters_and_its_followers(cluster):
    leader = cluster.run_until_serving()
    cluster.run(1.0)
    found = describe_member(leader.running, "here:1", cluster.now)
    assert (found["role"], found["serving"], found["leader"], found["votes"]) == ("leader", True, 1, [1, 2, 3])
    assert 0 < found["lease"] <= found["lease_duration"]
    assert found["election"] is None
    assert {peer: progress["match"] for peer, progress in found["peers"].items()} == {"2": 1, "3": 1}


def test_follower_describes_when_it_starts_an_election(cluster):
    cluster.run_until_serving()
    cluster.run(1.0)
    found = describe_member(cluster.members[2].running, "here:2", cluster.now)
    assert (found["role"], found["leader"], found["voted_for"], found["lease"]) == ("follower", 1, 1, None)
    assert 0 < found["election"] <= found["election_timeout"]


def test_joining_member_is_a_learner_before_it_has_the_entry_that_adds_it(cluster):
    assert describe_member(cluster.join(4, joined=2).running, "here:4", cluster.now)["membership"] == "learner"


def test_terms_of_a_log_begin_after_what_was_compacted():
    cluster = Cluster(1, logs={1: [1, 1, 2, 5, 5, 5]})
    cluster.run_until_serving()
    log = cluster.members[1].running.raft.log
    assert terms_of(log) == [(1, 1), (2, 3), (5, 4), (6, 7)]
    cluster.compact(1, keep_from=5)
    assert terms_of(log) == [(5, 5), (6, 7)]
