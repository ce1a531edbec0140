"""Hints that the leader's process has ended (docs/maintaining/divergences.md). They shorten the time without a leader,
and must not depose a working one."""

import pytest

from raftkv.core.raft.messages import Message, RequestVote, RequestVoteReply
from raftkv.core.replica.inputs import SeemsStopped
from tests.support.lone_member import DEFAULTS, LoneMember, only
from tests.support.raft_cluster import Cluster
from tests.support.raft_member import Member

HEARTBEAT = DEFAULTS.heartbeat_interval


def following(me: int = 1, size: int = 3) -> LoneMember:
    """A follower that has just heard member 2, its leader."""
    lone = LoneMember(me=me, size=size, term=1)
    lone.step(lone.append(2))
    return lone


def requests_within(lone: LoneMember, seconds: float) -> list[RequestVote]:
    return only(RequestVote, lone.wait(seconds))


def test_follower_of_a_stopped_leader_asks_for_pre_votes_after_the_time_of_two_heartbeats() -> None:
    lone = following()
    lone.oversleep(HEARTBEAT / 2)

    lone.raft.seems_stopped(2, lone.now)

    assert not requests_within(lone, 1.5 * HEARTBEAT - 0.001)
    assert [request.pre_vote for request in requests_within(lone, HEARTBEAT + 0.002)] == [True, True]


@pytest.mark.parametrize("pre_vote", [False, True])
def test_follower_votes_once_its_stopped_leader_is_silent_for_two_heartbeats(pre_vote: bool) -> None:
    granted = []
    for silence in (2 * HEARTBEAT - 0.001, 2 * HEARTBEAT):
        lone = following()
        lone.raft.seems_stopped(2, lone.now)
        lone.oversleep(silence)
        [reply] = lone.step(lone.vote_request(3, term=2, pre_vote=pre_vote))
        assert isinstance(reply, RequestVoteReply)
        granted.append(reply.granted)

    assert granted == [False, True]


def test_message_of_the_leader_refutes_the_hint() -> None:
    lone = following()
    lone.raft.seems_stopped(2, lone.now)

    lone.step(lone.append(2, round=2))
    lone.oversleep(4 * HEARTBEAT)
    [reply] = lone.step(lone.vote_request(3, term=2, pre_vote=True))

    assert isinstance(reply, RequestVoteReply)
    assert not reply.granted
    assert lone.follower.election_deadline >= DEFAULTS.election_timeout


def test_hint_about_another_member_changes_nothing() -> None:
    lone = following()
    before = lone.raft.deadline()

    lone.raft.seems_stopped(3, lone.now)

    assert lone.raft.deadline() == before


def test_voter_lets_the_pre_candidate_win_before_it_stands_itself() -> None:
    """On a slow disk, the pre-candidate's own vote takes longer than until the voter's turn. Both would split the
    votes."""
    lone = following()
    lone.raft.seems_stopped(2, lone.now)
    lone.oversleep(2 * HEARTBEAT)

    lone.step(lone.vote_request(3, term=2, pre_vote=True))

    assert lone.raft.deadline() >= lone.now + DEFAULTS.election_timeout


@pytest.mark.parametrize("size", [3, 5])
def test_crashed_leader_is_replaced_when_its_lease_ends(size: int) -> None:
    for seed in range(20):
        cluster = Cluster(size, seed=seed)
        leader = cluster.run_until_serving()
        cluster.run(0.3 + seed * 0.0037)
        cluster.write(leader.id, "SET k v")
        cluster.crash(leader.id)
        crashed_at = cluster.now
        cluster.run(0.002)  # its last messages arrive
        tell_followers(cluster, leader)

        cluster.run_until_serving()

        assert cluster.now - crashed_at < DEFAULTS.lease_duration + 0.02, f"seed {seed}\n{cluster.tail()}"


def test_false_hints_do_not_depose_a_working_leader() -> None:
    def slow(message: Message) -> list[float]:
        return [0.02]

    cluster = Cluster(5, network=slow)
    leader = cluster.run_until_serving()

    for _ in range(100):
        tell_followers(cluster, leader)
        cluster.run(0.037)

    assert cluster.serving() is leader
    assert cluster.max_term() == leader.raft.current_term


def tell_followers(cluster: Cluster, stopped: Member) -> None:
    for id in cluster.members.keys() - {stopped.id}:
        cluster.hand_in(id, SeemsStopped(stopped.id))
