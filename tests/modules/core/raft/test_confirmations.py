"""Who can confirm a leader's reads, what a member reports, and what a confirmation allows."""

import copy

import pytest

from raftkv.core.raft.configuration import Add, Remove
from raftkv.core.raft.tracker.confirmation import Confirmation
from tests.modules.core.raft.test_incarnations import all_vote, put_back, running, wipe, written
from tests.support.lone_member import DEFAULTS, NO_LEASES, LoneMember, at
from tests.support.raft_cluster import Cluster


def serving(size=3, **options):
    lone = LoneMember(size=size, **{"config": NO_LEASES, **options})
    lone.serve(by=range(2, size + 1))
    return lone


def confirming(cluster, leader=1):
    """The members whose responses would count now."""
    quorum = cluster.members[leader].raft.read_quorum
    return {id for id, member in cluster.members.items() if quorum.counts(id, member.raft.confirmation())}


# ---- who can confirm -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("config", [DEFAULTS, NO_LEASES])
@pytest.mark.parametrize(("size", "needed"), [(2, 1), (3, 1), (4, 2), (5, 2), (7, 3)])
def test_leader_needs_the_rest_of_a_majority_with_or_without_a_lease(config, size, needed):
    lone = serving(size, config=config)

    quorum = lone.raft.read_quorum

    assert (quorum.term, set(quorum.voters), quorum.needed) == (lone.term, set(range(2, size + 1)), needed)


def test_single_voter_needs_nobody():
    quorum = Cluster(1).run_until_serving().raft.read_quorum

    assert (quorum.voters, quorum.needed) == ({}, 0)


def test_nobody_confirms_a_leader_that_waits_for_an_earlier_lease():
    lone = LoneMember(config=NO_LEASES)
    lone.lead(by=[2], remaining_lease_ms=100)
    lone.step(lone.ack(2), lone.ack(3))
    assert lone.raft.read_quorum is None

    lone.wait(0.2)

    assert set(lone.raft.read_quorum.voters) == {2, 3}


def test_voter_counts_once_it_has_responded_in_this_term():
    lone = LoneMember()
    lone.serve(by=[2])
    assert set(lone.raft.read_quorum.voters) == {2}

    lone.step(lone.ack(3))

    assert set(lone.raft.read_quorum.voters) == {2, 3}


def test_learner_does_not_count():
    lone = serving()
    lone.change(Add(4, "four", is_held=True))

    lone.step(lone.ack(2), lone.ack(4))

    assert (set(lone.raft.read_quorum.voters), lone.raft.read_quorum.needed) == ({2, 3}, 1)


def test_removal_counts_before_it_is_committed():
    lone = serving(4)

    lone.change(Remove(4))

    assert lone.raft.is_changing_configuration
    assert (set(lone.raft.read_quorum.voters), lone.raft.read_quorum.needed) == ({2, 3}, 1)


def test_leader_that_removes_itself_needs_a_majority_of_the_others():
    lone = serving()

    lone.change(Remove(1))
    assert lone.raft.read_quorum.needed == 2

    lone.step(lone.ack(2), lone.ack(3))
    assert lone.raft.read_quorum is None


def test_heartbeats_and_writes_leave_the_read_quorum_alone():
    """A new object would cancel the open request."""
    lone = serving()
    before = lone.raft.read_quorum

    lone.wait(DEFAULTS.heartbeat_interval)
    lone.propose("SET k v")
    lone.step(lone.ack(2), lone.ack(3))

    assert lone.raft.read_quorum is before


def test_leader_that_steps_down_cannot_be_confirmed():
    lone = serving()

    lone.step(lone.append(2, term=lone.term + 1))

    assert lone.raft.read_quorum is None


def test_leader_that_has_given_up_its_lease_for_a_transfer_can_still_be_confirmed():
    lone = serving(config=DEFAULTS)

    lone.transfer(2)
    lone.step(lone.ack(2))

    assert not lone.has_lease()
    assert lone.raft.read_quorum.term == lone.term


def test_wiped_voter_counts_only_when_it_has_its_vote_again():
    cluster = running()
    term = cluster.members[1].raft.current_term
    wipe(cluster, 3)
    new = cluster.members[3].raft
    assert not cluster.members[1].raft.read_quorum.counts(3, Confirmation(term, new.incarnation))

    assert cluster.run_until(lambda: 3 in confirming(cluster))

    assert cluster.members[1].raft.configuration.incarnation_of(3) == new.incarnation


def test_voter_that_was_put_back_counts_only_after_its_repair():
    cluster = running()
    old = copy.deepcopy(cluster.members[3].storage)
    assert written(cluster, "SET k v")
    cluster.run(0.5)
    assert confirming(cluster) == {2, 3}

    put_back(cluster, 3, old)
    assert confirming(cluster) == {2}
    assert cluster.run_until(lambda: 3 not in cluster.members[1].raft.read_quorum.voters)

    assert cluster.run_until(lambda: all_vote(cluster) and confirming(cluster) == {2, 3})


# ---- what a member reports -------------------------------------------------------------------------------------------


def following():
    lone = LoneMember([1])
    lone.step(lone.append(2, at(1, 1)))
    assert lone.raft.confirmation().term == 1
    return lone


def test_member_stops_confirming_before_its_vote_is_durable():
    lone = following()
    lone.oversleep(2 * DEFAULTS.election_timeout)

    lone.raft.step(lone.vote_request(3, 2, at(1, 1)), lone.now)

    assert lone.storage.hard_state.term == 1
    assert lone.raft.confirmation().term == 0


def test_target_of_a_transfer_stops_confirming_when_it_stands():
    lone = following()

    lone.raft.step(lone.timeout_now(2), lone.now)

    assert lone.raft.confirmation().term == 0


def test_restarted_member_confirms_only_after_it_has_accepted_a_request():
    lone = following()
    lone.restart()
    assert lone.raft.confirmation().term == 0

    lone.step(lone.append(2, at(5, 1)))
    assert lone.raft.confirmation().term == 0

    lone.step(lone.append(2, at(1, 1)))
    assert lone.raft.confirmation().term == 1


# ---- what a confirmation allows --------------------------------------------------------------------------------------


def test_confirmed_read_needs_no_round():
    lone = serving()

    lone.raft.read(7, lone.now, confirmed_in=lone.term)

    assert lone.settle() == []
    assert lone.served == [7]


def test_read_that_was_confirmed_in_an_earlier_term_needs_a_round():
    lone = serving(term=3)

    lone.raft.read(7, lone.now, confirmed_in=lone.term - 1)
    lone.settle()
    assert lone.served == []

    lone.step(lone.ack(2))
    assert lone.served == [7]
