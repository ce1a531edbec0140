"""The inputs with which a driver tells a member about its cluster, or controls its timers."""

import math

import pytest

from raftkv.core.raft.messages import RequestVote
from tests.support.lone_member import DEFAULTS, LoneMember, only
from tests.support.raft_cluster import Cluster

LONG = 3 * DEFAULTS.election_timeout


def stands_within(lone: LoneMember, seconds: float) -> bool:
    return bool(only(RequestVote, lone.wait(seconds)))


def test_listening_member_does_not_stand() -> None:
    lone = LoneMember()
    lone.raft.listen_for_cluster(True)
    assert not stands_within(lone, LONG)
    lone.raft.listen_for_cluster(False)
    assert stands_within(lone, LONG)


def test_member_that_expects_no_leader_stands_at_once() -> None:
    lone = LoneMember()
    lone.raft.expect_no_leader(lone.now)
    assert stands_within(lone, 0.001)


def test_abstaining_member_neither_votes_nor_stands() -> None:
    lone = LoneMember()
    lone.raft.abstain(True, lone.now)
    assert not stands_within(lone, LONG)
    assert not lone.step(lone.vote_request(2, term=1))[0].granted
    lone.raft.abstain(False, lone.now)
    assert lone.step(lone.vote_request(2, term=2))[0].granted


@pytest.mark.parametrize("size", [1, 3])
def test_only_a_single_voter_stands_at_once_after_abstaining(size: int) -> None:
    lone = LoneMember(size=size)
    lone.raft.abstain(True, lone.now)
    lone.wait(0.001)
    lone.raft.abstain(False, lone.now)
    assert (lone.raft.deadline() == lone.now) == (size == 1)


def test_member_that_leaves_its_cluster_forgets_its_removal() -> None:
    raft = LoneMember().raft
    raft.recover(removed_by=7, caught_up_at=0)
    assert raft.is_removed
    raft.leave_cluster()
    assert not raft.is_removed


def test_election_timer_can_be_stopped_and_started() -> None:
    lone = LoneMember()
    lone.raft.set_election_deadline(math.inf, lone.now)
    assert not stands_within(lone, LONG)
    lone.raft.set_election_deadline(None, lone.now)
    assert stands_within(lone, LONG)


def test_lengthened_timeout_can_be_reset() -> None:
    raft = LoneMember().raft
    raft.back_off()
    assert raft.election_timeout > DEFAULTS.election_timeout
    raft.reset_election_timeout()
    assert raft.election_timeout == DEFAULTS.election_timeout


def test_campaign_asks_for_no_pre_votes() -> None:
    lone = LoneMember()
    lone.raft.campaign(lone.now)
    assert [(request.term, request.pre_vote) for request in lone.raft.ready().messages] == [(1, False)] * 2


def test_only_the_heartbeat_timer_of_a_leader_can_be_changed() -> None:
    raft = Cluster(3).run_until_serving().raft
    role, due = raft.role, raft.role.heartbeat_due
    raft.expect_no_leader(raft.now)
    raft.set_election_deadline(raft.now, raft.now)
    raft.campaign(raft.now)
    raft.skip_heartbeat()
    assert raft.role is role
    assert role.heartbeat_due == due + raft.config.heartbeat_interval
