"""Elections: votes that must not be lost or counted twice, and leaders that must be replaced."""

import random

import pytest

from raftkv.core.raft.messages import RequestVoteReply
from raftkv.core.raft.types import Config, HardState
from tests.support.lone_member import DEFAULTS, LoneMember, Persisted, at
from tests.support.long_tests import LONG, slow_test, slow_variants
from tests.support.raft_cluster import Cluster

HEARTBEAT = DEFAULTS.heartbeat_interval


def test_vote_is_durable_before_the_reply() -> None:
    lone = LoneMember()

    lone.step(lone.vote_request(2, term=1))

    persisted, reply = lone.events
    assert persisted == Persisted(HardState(1, voted_for=2), ())
    assert isinstance(reply, RequestVoteReply)


@pytest.mark.parametrize("how", ["append", "vote reply", "pre-vote"])
def test_vote_stays_when_a_candidate_becomes_a_follower_in_its_term(how: str) -> None:
    lone = LoneMember()
    lone.stand()
    assert (lone.role, lone.term) == ("candidate", 1)

    if how == "append":
        lone.step(lone.append(2, term=1))
    elif how == "vote reply":
        lone.step(lone.vote(2, granted=False), lone.vote(3, granted=False))
    else:
        lone.time_out()
    [reply] = lone.step(lone.vote_request(3, term=1, last=at(9, 9)))

    assert isinstance(reply, RequestVoteReply)
    assert not reply.granted
    assert lone.raft.voted_for == 1


@pytest.mark.parametrize("pre_vote", [False, True])
def test_repeated_vote_counts_once(pre_vote: bool) -> None:
    lone = LoneMember(size=5)
    if pre_vote:
        lone.time_out()
        lone.step(*[lone.pre_vote(2)] * 5)
        assert lone.role == "pre-candidate"
    else:
        lone.stand(by=[2, 3])
        lone.step(*[lone.vote(2)] * 5)
        assert lone.role == "candidate"


@pytest.mark.parametrize("size", [3, 5, 7])
@slow_variants
def test_stuck_leader_is_replaced_within_two_election_timeouts(size: int) -> None:
    """For example, because a sync of its disk does not return."""
    for seed in range(30 if LONG else 8):
        cluster = Cluster(size, seed=seed)
        leader = cluster.run_until_serving()
        cluster.run(0.3 + seed * 0.0037)
        cluster.write(leader.id, "SET k v")
        cluster.pause(leader.id)
        stuck_at = cluster.now
        cluster.run_until(lambda: cluster.serving() not in (None, leader))  # noqa: B023
        assert cluster.now - stuck_at <= 2 * Config().election_timeout, f"seed {seed}"


def test_slow_leader_transfers_its_leadership() -> None:
    """Each of its rounds takes a little longer than an election timeout. The others have long timeouts, so they never
    start an election."""
    long_timeout = Config(election_timeout=2.0)
    cluster = Cluster(3, config={1: Config(), 2: long_timeout, 3: long_timeout}, election_delay={1: 0.0})
    leader = cluster.run_until_serving()
    assert leader.id == 1
    cluster.run(0.3)
    round = leader.leader.rounds.current
    cluster.run_until(lambda: leader.leader.rounds.current > round)
    cluster.pause(1)  # its last heartbeats have been sent; the replies wait until it resumes
    cluster.run(0.6)
    cluster.resume(1)
    cluster.run(0.1)

    assert cluster.serving() not in (None, leader)


@slow_test
def test_members_with_any_terms_elect_a_leader() -> None:
    """PreVote and CheckQuorum must not keep each other from electing a leader, whatever terms the members have."""
    for seed in range(30 if LONG else 8):
        rng = random.Random(seed)
        size = rng.choice([2, 3, 5])
        cluster = Cluster(size, seed=seed)
        for member in cluster.members.values():
            cluster.crash(member.id)
            member.storage.persist(HardState(rng.randint(0, 9), rng.choice([0, member.id])), [], 0)
        for id in cluster.members:
            cluster.start(id)

        leader = cluster.run_until_serving(within=10.0)

        cluster.run(3.0)
        assert cluster.serving() is leader, f"seed {seed}\n{cluster.tail()}"


def test_member_with_a_later_term_rejoins_the_cluster() -> None:
    """It refuses the leader's term, so the leader learns of the later one, and all agree on a new term."""
    cluster = Cluster(3)
    cluster.run_until_serving()
    away = next(m for m in cluster.members.values() if not m.leads)
    cluster.crash(away.id)
    away.storage.persist(HardState(term=50, voted_for=away.id), [], 0)

    cluster.start(away.id)
    cluster.run(5.0)
    leader = cluster.run_until_serving()

    assert leader.raft.current_term > 50
    assert {m.raft.leader_id for m in cluster.members.values()} == {leader.id}
