"""Raft dissertation, section 4.2.1: new servers catch up. Each test quotes its rule."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from raftkv.core.raft.configuration import Add, Remove, encode_configuration
from raftkv.core.raft.messages import AppendEntries, RequestVote, RequestVoteReply, TimeoutNow
from raftkv.core.raft.tracker.progress import CatchingUp
from raftkv.core.raft.types import NO_MEMBERS, Config, Configuration, SnapshotMeta
from raftkv.core.replica.inputs import Applied
from tests.support.lone_member import DEFAULTS, LoneMember, at, members_entry, only
from tests.support.machines import digest_of
from tests.support.raft_cluster import Cluster
from tests.support.raft_member import Member

TIMEOUT = DEFAULTS.election_timeout


def test_round_ends_when_the_learner_has_the_entries_from_its_beginning() -> None:
    """'The replication of entries to the new server is split into rounds [...]. Each round replicates all the log
    entries present in the leader's log at the start of the round.'"""
    rounds = CatchingUp(target=100, began=0.0)

    assert not rounds.is_done(99, 150, 0.1, TIMEOUT)
    assert rounds.target == 100
    assert not rounds.is_done(100, 200, 2.0, TIMEOUT)
    assert (rounds.target, rounds.began) == (200, 2.0)


def test_learner_that_ends_a_round_within_an_election_timeout_has_caught_up() -> None:
    """'If the last round lasts less than an election timeout, then the leader adds the new server to the cluster, under
    the assumption that there are not enough unreplicated entries to create a significant availability gap.'"""
    assert CatchingUp(target=100, began=0.0).is_done(100, 150, TIMEOUT, TIMEOUT)
    assert not CatchingUp(target=100, began=0.0).is_done(100, 150, TIMEOUT + 0.001, TIMEOUT)


def test_learner_with_the_whole_log_has_caught_up() -> None:
    assert CatchingUp(target=100, began=0.0).is_done(150, 150, 99.0, TIMEOUT)


def test_new_member_gets_the_log_and_then_its_vote() -> None:
    """'[...] a new server joins the cluster as a non-voting member. The leader replicates log entries to it, but it is
    not yet counted towards majorities [...]. Once the new server has caught up [...], the reconfiguration can
    proceed.'"""
    cluster = Cluster(3)
    leader = cluster.run_until_serving()
    cluster.write(leader.id, *(f"SET k{i} {i}" for i in range(50)))

    added = cluster.add(4)

    assert added.raft.configuration.voters == {1, 2, 3, 4}
    cluster.run(1.0)
    assert digest_of(added.machine) == digest_of(leader.machine)


def test_member_that_does_not_start_gets_no_vote() -> None:
    cluster = Cluster(3)
    leader = cluster.run_until_serving()
    cluster.join(4)
    cluster.crash(4)

    add_learner(cluster, leader.id)
    cluster.run(5.0)

    assert leader.raft.configuration.learners == {4}
    write = cluster.write(leader.id, "SET k v")
    cluster.run(1.0)
    assert isinstance(write.outcome, Applied)


def add_learner(cluster: Cluster, leader: int) -> None:
    """Add member 4, which does not start."""
    response = cluster.change(leader, Add(4, "d"))
    cluster.run_until(lambda: response.outcome is not None, within=5.0)
    assert isinstance(response.outcome, Applied)


def test_next_leader_promotes_the_learners() -> None:
    cluster = Cluster(3)
    first = cluster.run_until_serving()
    cluster.join(4)
    cluster.isolate(4)
    add_learner(cluster, first.id)
    cluster.crash(first.id)
    second = cluster.run_until_serving()

    cluster.heal()
    cluster.run(3.0)

    assert second.raft.configuration.voters == {1, 2, 3, 4}


def test_promotion_waits_for_the_previous_change() -> None:
    lone = LoneMember(learners=[4])
    lone.serve()
    lone.change(Remove(3))
    lone.step(lone.ack(4))
    assert 4 in lone.raft.configuration.learners

    lone.step(lone.ack(2))
    lone.wait(DEFAULTS.heartbeat_interval)
    lone.step(lone.ack(4))

    assert lone.raft.configuration.voters == {1, 2, 4}


def test_progress_of_a_removed_member_is_forgotten() -> None:
    """It may have lost its disk."""
    lone = LoneMember()
    lone.serve(by=[2, 3])
    lone.change(Remove(3))
    lone.step(lone.ack(2), lone.ack(3))
    assert lone.leader.progress[3].match_index == 2

    lone.change(Add(3, "c:2"))

    assert lone.leader.progress[3].match_index == 0


def test_late_reply_of_a_removed_member_does_not_count_for_its_successor() -> None:
    """The disk on which the reply rests may be lost."""
    lone = LoneMember()
    lone.serve()
    late = lone.ack(3)
    lone.change(Remove(3))
    lone.step(lone.ack(2))

    asked = lone.change(Add(3, "c:2"))
    lone.step(lone.ack(2), late)
    assert lone.leader.progress[3].match_index == 0

    assert 3 in {message.recipient for message in only(AppendEntries, asked)}, "without waiting for a heartbeat"
    lone.step(lone.ack(3, match=1))
    assert lone.leader.progress[3].match_index == 1


def test_late_snapshot_reply_of_a_removed_member_does_not_count_for_its_successor() -> None:
    lone = LoneMember([1, 1, 1, 2], compacted=3)
    lone.serve(by=[2])
    lone.step(lone.rejection(3, rejected=4, conflicting_index=1))
    late = lone.installed(3, match=3)
    lone.change(Remove(3))
    lone.step(lone.ack(2))
    lone.change(Add(3, "c:2"))
    last, now = lone.raft.log.last_index, lone.leader.rounds.current
    lone.step(lone.ack(2), lone.rejection(3, rejected=last, conflicting_index=1, round=now))
    assert lone.leader.progress[3].state.value == "snapshot"

    lone.step(late)

    assert lone.leader.progress[3].match_index == 0
    assert lone.leader.progress[3].state.value == "probe", "the leader sends it no snapshot now"


def new_member(joined: int = 0) -> LoneMember:
    """Member 3, added again with an empty disk."""
    lone = LoneMember(me=3)
    lone.configuration = NO_MEMBERS
    lone.storage.identity = replace(lone.storage.identity, joined=joined)
    lone.restart()
    return lone


def test_member_without_a_configuration_has_no_vote() -> None:
    """Beyond the dissertation: it may have been a member before, and have voted in this term."""
    lone = new_member()

    replies = lone.step(lone.vote_request(1, term=5, pre_vote=True), lone.vote_request(1, term=5))

    assert [reply.granted for reply in only(RequestVoteReply, replies)] == [False, False]


def test_new_member_votes_for_no_other_candidate_in_its_first_term() -> None:
    """It may have voted under the same id before it lost its disk."""
    lone = new_member()
    lone.step(AppendEntries(2, 3, 5, at(0, 0), (members_entry(1, 1, 2, 3, term=1, joined={3: 1}),), 0, 0, 1))
    lone.restart()

    [refused] = only(RequestVoteReply, lone.step(lone.vote_request(1, term=5, last=at(9, 4))))
    [granted] = only(RequestVoteReply, lone.step(lone.vote_request(1, term=6, last=at(9, 4))))

    assert (refused.granted, granted.granted) == (False, True)


def test_new_member_is_not_the_founding_member_with_its_id() -> None:
    """The beginning of its log names a founding member with its id. As long as it has no later entries, it neither
    votes nor starts an election, not even after a restart."""
    lone = new_member()
    lone.step(AppendEntries(2, 3, 5, at(0, 0), (members_entry(1, 1, 2, 3, term=1),), 0, 0, 1))
    lone.restart()

    replies = lone.step(
        lone.vote_request(1, term=6, last=at(9, 4), pre_vote=True), lone.vote_request(1, term=6, last=at(9, 4))
    )

    assert [reply.granted for reply in only(RequestVoteReply, replies)] == [False, False]
    assert only(RequestVote, lone.wait(10.0)) == []


def test_new_member_is_not_the_earlier_one_with_its_id() -> None:
    """It votes as soon as its log has the entry that added it."""
    lone = new_member(joined=7)
    lone.step(AppendEntries(2, 3, 5, at(0, 0), (members_entry(1, 1, 2, 3, term=1, joined={3: 1}),), 0, 0, 1))
    lone.restart()

    replies = lone.step(
        lone.vote_request(1, term=6, last=at(9, 4), pre_vote=True), lone.vote_request(1, term=6, last=at(9, 4))
    )
    assert [reply.granted for reply in only(RequestVoteReply, replies)] == [False, False]
    assert only(RequestVote, lone.wait(10.0)) == []

    lone.step(AppendEntries(2, 3, 6, at(1, 1), (), 0, 0, 1), TimeoutNow(2, 3, 6))
    assert lone.role == "follower"

    own = members_entry(2, 1, 2, 3, term=1, joined={3: 7})
    lone.step(AppendEntries(2, 3, 6, at(1, 1), (own,), 0, 0, 1))
    lone.restart()
    [granted] = only(RequestVoteReply, lone.step(lone.vote_request(1, term=7, last=at(9, 4))))
    assert granted.granted


def test_new_member_is_not_removed_by_a_configuration_from_before_it_was_added() -> None:
    lone = new_member(joined=2)
    lone.step(AppendEntries(2, 3, 5, at(0, 0), (members_entry(1, 1, 2, term=1),), 1, 0, 1))
    assert not any("removed" in note for note in lone.notes)

    added, removed = members_entry(2, 1, 2, 3, term=1, joined={3: 2}), members_entry(3, 1, 2, term=1)
    lone.step(AppendEntries(2, 3, 5, at(1, 1), (added, removed), 3, 0, 2))
    assert any("removed by entry 3" in note for note in lone.notes)


def test_snapshot_that_names_an_earlier_member_with_its_id_gives_no_vote() -> None:
    lone = new_member(joined=7)
    configuration = Configuration(frozenset({1, 2, 3}), joined={3: 4})
    snapshot = SnapshotMeta(at(5, 1), configuration=encode_configuration(configuration))
    lone.step(lone.install(2, snapshot, term=5))
    assert lone.raft.configuration.voters == {1, 2, 3}

    [refused] = only(RequestVoteReply, lone.step(lone.vote_request(1, term=6, last=at(9, 4))))
    assert not refused.granted
    assert only(RequestVote, lone.wait(10.0)) == []


def assert_only_the_old_leader_can_lead(cluster: Cluster, leader: Member, new_members: Sequence[Member]) -> None:
    """Nobody is elected while it is down. When it is back, the cluster gets all three members."""
    cluster.crash(leader.id)

    cluster.run(10.0)
    assert not any(new_member.leads for new_member in new_members)

    cluster.heal()
    cluster.start(leader.id)
    assert cluster.run_until(lambda: leader.raft.configuration.voters == {1, 2, 3})
    cluster.run(3.0)
    cluster.check_logs()


def test_new_members_with_ids_of_founding_members_do_not_elect_each_other() -> None:
    """Two of three members are removed and added again with empty disks. When the leader stops, their logs have only
    the founding configuration, of which they are a majority. But they lack committed entries."""
    cluster = Cluster(3, config=Config(max_append_bytes=1, max_appends_in_flight=1), election_delay={1: 0.0})
    leader = cluster.run_until_serving()
    cluster.change(leader.id, Add(leader.id, "elsewhere"))  # a configuration with the founding members
    assert cluster.run_until(lambda: not leader.raft.is_changing_configuration)
    others = [id for id in cluster.members if id != leader.id]
    for id in others:
        cluster.remove(id)
        cluster.crash(id)
    cluster.write(leader.id, "SET key value")
    new_members = []
    for id in others:
        new_members.append(cluster.join(id))
        cluster.cut_between([leader.id], [id])
        cluster.change(leader.id, Add(id, f"address of {id}"))
    for new_member in new_members:
        cluster.cut -= {(leader.id, new_member.id), (new_member.id, leader.id)}
        cluster.run_until(partial(lambda raft: raft.configuration.voters == {1, 2, 3}, new_member.raft))
        cluster.cut_between([leader.id], [new_member.id])
        assert new_member.raft.configuration.joined == {}
    assert_only_the_old_leader_can_lead(cluster, leader, new_members)


def test_new_members_with_ids_of_earlier_ones_do_not_elect_each_other() -> None:
    """Two of three members lose their disks and are added again, for the second time. The beginning of the log names
    the members that were added the first time."""
    cluster = Cluster(3, config=Config(max_append_bytes=1, max_appends_in_flight=1), election_delay={1: 0.0})
    leader = cluster.run_until_serving()
    for id in (2, 3):
        cluster.remove(id)
        cluster.crash(id)
    for id in (2, 3):
        cluster.add(id)
    former = leader.raft.log.configurations.latest_index
    for id in (2, 3):
        cluster.remove(id)
        cluster.crash(id)
    cluster.write(leader.id, "SET key value")
    new_members = []
    for id in (2, 3):
        added = cluster.change(leader.id, Add(id, f"new address of {id}"))
        cluster.cut_between([leader.id], [id])
        new_members.append(cluster.join(id, joined=leader.raft.log.last_index))
        assert isinstance(added.outcome, Applied), "nobody else has a vote yet"
    for new_member in new_members:
        cluster.cut -= {(leader.id, new_member.id), (new_member.id, leader.id)}
        cluster.run_until(partial(lambda raft: raft.log.last_index >= former, new_member.raft))
        cluster.cut_between([leader.id], [new_member.id])
        assert new_member.raft.configuration.voters == {1, 2, 3}
        assert new_member.raft.log.last_index < new_member.storage.identity.joined
    assert_only_the_old_leader_can_lead(cluster, leader, new_members)
