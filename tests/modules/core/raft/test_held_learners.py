"""A held learner gets the log, and its vote only on request, as a learner of etcd does."""

import pytest

from raftkv.core.raft.configuration import (
    Add,
    ChangeRefused,
    Promote,
    Remove,
    decode_configuration,
    encode_configuration,
)
from raftkv.core.replica.inputs import Applied, Refused
from tests.support.lone_member import LoneMember
from tests.support.machines import digest_of
from tests.support.raft_cluster import Cluster

PROMOTE = Promote(4, is_requested=True)


def outcome_of(cluster, change):
    response = cluster.change(cluster.run_until_serving().id, change)
    assert cluster.run_until(lambda: response.outcome is not None)
    return response.outcome


def with_held_learner(size):
    cluster = Cluster(size, has_incarnations=True)
    cluster.join(4)
    assert isinstance(outcome_of(cluster, Add(4, "d", is_held=True)), Applied)
    cluster.run(3.0)
    return cluster


def test_single_member_does_not_need_its_learner():
    cluster = with_held_learner(1)
    assert digest_of(cluster.members[4].machine) == digest_of(cluster.members[1].machine)
    cluster.crash(4)
    cluster.restart(1)
    write = cluster.write(cluster.run_until_serving().id, "SET k v")
    cluster.run(1.0)
    assert isinstance(write.outcome, Applied)


def test_held_learner_stays_held_after_a_move_a_new_incarnation_and_a_new_leader():
    cluster = with_held_learner(3)
    assert isinstance(outcome_of(cluster, Add(4, "elsewhere")), Applied)
    cluster.crash(4)
    cluster.join(4)
    cluster.run(3.0)
    for id in 1, 2, 3:
        cluster.restart(id)
    cluster.run(5.0)
    configuration = cluster.run_until_serving().raft.configuration
    assert (configuration.voters, configuration.held) == ({1, 2, 3}, {4})


def test_promotion_binds_the_vote_to_the_learners_incarnation():
    cluster = with_held_learner(3)
    leader = cluster.run_until_serving()
    cluster.change(leader.id, PROMOTE)
    configuration = leader.raft.configuration
    assert (configuration.voters, configuration.held) == ({1, 2, 3, 4}, set())
    assert configuration.incarnation_of(4) == cluster.members[4].raft.incarnation != b""
    cluster.run(1.0)
    assert isinstance(outcome_of(cluster, PROMOTE), Refused)


def test_learner_votes_for_a_leader_that_crashed_before_it_sent_the_promotion():
    cluster = with_held_learner(1)
    cluster.isolate(4)
    cluster.change(1, PROMOTE)
    cluster.run(0.1)
    cluster.restart(1)
    cluster.heal()
    assert cluster.run_until_serving().raft.configuration.voters == {1, 4}


def test_learner_that_does_not_respond_is_not_promoted():
    cluster = with_held_learner(3)
    cluster.crash(4)
    cluster.run(1.0)
    assert outcome_of(cluster, PROMOTE) == Refused("learner 4 has not caught up", try_again=False)


def test_learner_that_responds_but_lacks_entries_is_not_promoted():
    lone = LoneMember()
    lone.serve()
    lone.change(Add(4, "d", is_held=True))
    lone.step(lone.ack(2))
    lone.step(lone.ack(4, 1))
    with pytest.raises(ChangeRefused, match="has not caught up"):
        lone.change(PROMOTE)
    lone.step(lone.ack(4))
    lone.change(PROMOTE)
    assert 4 in lone.raft.configuration.voters


def test_learner_may_respond_as_slowly_as_the_election_timeout_has_grown():
    lone = LoneMember()
    lone.serve()
    lone.change(Add(4, "d", is_held=True))
    lone.step(lone.ack(2))
    lone.step(lone.ack(4))
    lone.raft.back_off()
    lone.wait(1.2 * lone.raft.config.election_timeout)
    lone.step(lone.ack(2))
    lone.change(PROMOTE)
    assert 4 in lone.raft.configuration.voters


def test_member_that_is_added_again_without_being_held_is_promoted():
    cluster = with_held_learner(3)
    assert isinstance(outcome_of(cluster, Remove(4)), Applied)
    cluster.crash(4)
    assert cluster.add(4).raft.configuration.held == set()


def test_held_learner_is_encoded_in_a_line_that_earlier_versions_accept():
    data = b"raftkv configuration 1\n1 voter 0 a:1\n4 learner 7/ d:1\n5 learner 8 e:1"
    assert decode_configuration(data).held == {4}
    assert encode_configuration(decode_configuration(data)) == data
