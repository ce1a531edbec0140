"""What a leadership transfer means for leases. The transfer itself has its tests in test_dissertation_3_10.py."""

from collections.abc import Sequence

import pytest

from raftkv.core.raft.messages import Message, RequestVote, RequestVoteReply, TimeoutNow
from raftkv.core.raft.transfer import TransferRefused
from raftkv.core.raft.types import Config, HardState, Leadership
from tests.support.lone_member import DEFAULTS, LoneMember, at, only
from tests.support.raft_cluster import Cluster

HEARTBEAT, ELECTION_TIMEOUT = DEFAULTS.heartbeat_interval, DEFAULTS.election_timeout

NO_DRIFT = Config(lease_duration=0.4, clock_drift=0.0)

LONG = Config(lease_duration=5.0)
"""Longer than any transfer or election takes."""


def handing_over(config: Config = LONG) -> LoneMember:
    """A leader with a lease that has sent TimeoutNow to member 3."""
    lone = LoneMember(config=config)
    lone.serve(by=[2, 3])
    lone.wait(HEARTBEAT)
    lone.step(lone.ack(2), lone.ack(3))
    assert lone.has_lease()
    assert only(TimeoutNow, lone.transfer(3))
    return lone


def vote_of(replies: Sequence[Message]) -> RequestVoteReply:
    [reply] = only(RequestVoteReply, replies)
    return reply


def test_lease_ends_before_timeout_now_is_sent() -> None:
    lone = LoneMember(config=LONG)
    lone.serve(by=[2, 3])
    assert lone.has_lease()
    lone.raft.transfer(3, lone.now)
    as_long_as_nothing_is_sent = lone.has_lease()

    ready = lone.raft.ready()

    assert ready is not None
    assert only(TimeoutNow, ready.messages)
    assert as_long_as_nothing_is_sent
    assert lone.raft.lease is None


def test_replies_do_not_renew_a_released_lease() -> None:
    lone = handing_over()

    lone.step(lone.ack(2), lone.ack(3))
    lone.wait(HEARTBEAT)
    lone.step(lone.ack(2), lone.ack(3))

    assert lone.raft.lease is None


def test_released_lease_stays_released_after_a_failed_transfer() -> None:
    """TimeoutNow may still arrive."""
    lone = handing_over()
    while lone.raft.is_transferring:
        lone.wait(HEARTBEAT)
        lone.step(lone.ack(2))

    lone.propose("SET k v")
    lone.step(lone.ack(2), lone.ack(3))
    lone.wait(HEARTBEAT)
    lone.step(lone.ack(2), lone.ack(3))

    assert lone.raft.committed_index == lone.raft.log.last_index
    assert lone.raft.lease is None


def test_reads_after_the_release_need_a_round() -> None:
    lone = handing_over()

    lone.read(7)
    before = list(lone.served)
    lone.step(lone.ack(2))

    assert (before, lone.served) == ([], [7])


def test_transfer_that_fails_before_timeout_now_keeps_the_lease() -> None:
    lone = LoneMember(config=LONG)
    lone.serve(by=[2, 3])
    lone.propose("SET k v")
    lone.step(lone.ack(2))
    lone.transfer(3)

    while lone.raft.is_transferring:
        lone.wait(HEARTBEAT)
        lone.step(lone.ack(2))

    assert lone.has_lease()


def test_prior_leader_can_hold_a_lease_in_a_later_term() -> None:
    lone = handing_over()
    lone.step(lone.append(3, at(1, 1), term=2))

    lone.serve(by=[2, 3])

    assert lone.has_lease()


def test_timeout_now_has_the_leader_and_its_term() -> None:
    lone = handing_over()

    sent = lone.wait(HEARTBEAT)

    assert {(m.sender, m.term) for m in only(TimeoutNow, sent)} == {(1, lone.term)}


def test_vote_requests_after_timeout_now_name_the_released_leader() -> None:
    lone = LoneMember(term=4)
    lone.step(lone.append(2))

    sent = lone.step(lone.timeout_now(2))

    assert [request.released for request in only(RequestVote, sent)] == [Leadership(2, 4)] * 2


def test_vote_requests_of_a_later_election_release_nothing() -> None:
    lone = LoneMember(term=4)
    lone.step(lone.append(2))
    lone.step(lone.timeout_now(2))

    sent = lone.time_out()
    sent += lone.step(lone.pre_vote(2), lone.pre_vote(3))

    assert [request.released for request in only(RequestVote, sent)] == [None] * 4


def test_voter_votes_for_the_target_of_its_leader() -> None:
    lone = LoneMember(term=4)
    lone.step(lone.append(2))

    reply = vote_of(lone.step(lone.vote_request(3, 5, released=Leadership(2, 4))))

    assert reply.granted
    assert lone.term == 5


@pytest.mark.parametrize("released", [None, Leadership(2, 3), Leadership(3, 4), Leadership(1, 4)])
def test_voter_refuses_other_candidates_while_it_hears_its_leader(released: Leadership | None) -> None:
    lone = LoneMember(term=4)
    lone.step(lone.append(2))

    reply = vote_of(lone.step(lone.vote_request(3, 5, released=released)))

    assert not reply.granted
    assert lone.term == 4


@pytest.mark.parametrize("released", [None, Leadership(1, 7), Leadership(3, 1)])
def test_working_leader_refuses_other_candidates(released: Leadership | None) -> None:
    lone = LoneMember()
    lone.serve(by=[2, 3])

    reply = vote_of(lone.step(lone.vote_request(3, 9, at(9, 9), released=released)))

    assert not reply.granted
    assert lone.role == "leader"


def test_vote_reply_ignores_the_promise_to_the_released_leader() -> None:
    lone = LoneMember(term=4, config=NO_DRIFT)
    lone.step(lone.append(2, lease_ms=1000))

    reply = vote_of(lone.step(lone.vote_request(3, 5, released=Leadership(2, 4))))

    assert (reply.granted, reply.remaining_lease_ms) == (True, 0)


@pytest.mark.parametrize("other", [Leadership(3, 3), Leadership(2, 3)])
def test_vote_reply_includes_promises_to_other_leaders(other: Leadership) -> None:
    lone = LoneMember(term=3, config=NO_DRIFT)
    lone.step(lone.append(other.leader, term=other.term, lease_ms=1000))
    lone.step(lone.append(2, term=4, lease_ms=2000))

    reply = vote_of(lone.step(lone.vote_request(3, 5, released=Leadership(2, 4))))

    assert reply.granted
    assert 1000 <= reply.remaining_lease_ms <= 1001


def test_vote_reply_includes_the_promise_assumed_after_a_restart() -> None:
    """The member does not know to which leader it had given that promise."""
    lone = LoneMember(term=4, longest_promise_ms=1000, config=NO_DRIFT)
    lone.step(lone.append(2, lease_ms=400))

    reply = vote_of(lone.step(lone.vote_request(3, 5, released=Leadership(2, 4))))

    assert reply.granted
    assert 1000 <= reply.remaining_lease_ms <= 1001


def test_released_promise_still_counts_for_other_candidates() -> None:
    """Only a candidate that the leader has asked to take over may ignore the promise."""
    lone = LoneMember(term=4, config=NO_DRIFT)
    lone.step(lone.append(2, lease_ms=1000))
    first = vote_of(lone.step(lone.vote_request(3, 5, released=Leadership(2, 4))))

    second = vote_of(lone.step(lone.vote_request(3, 5)))

    assert first.remaining_lease_ms == 0
    assert second.remaining_lease_ms >= 1000


def test_target_ignores_its_own_promise_to_the_released_leader() -> None:
    lone = LoneMember(term=4, config=NO_DRIFT)
    lone.step(lone.append(2, lease_ms=1000))
    lone.step(lone.timeout_now(2))

    lone.step(lone.vote(3))

    assert lone.role == "leader"
    assert lone.leader.serve_from <= lone.now


def test_target_waits_for_its_promises_to_other_leaders() -> None:
    lone = LoneMember(term=3, config=NO_DRIFT)
    lone.step(lone.append(3, lease_ms=1000))
    lone.step(lone.append(2, term=4, lease_ms=2000))
    lone.step(lone.timeout_now(2))

    lone.step(lone.vote(3))

    assert lone.leader.serve_from == pytest.approx(lone.now + 1.0)


def test_target_waits_for_its_voters_promises_to_other_leaders() -> None:
    lone = LoneMember(term=4, config=NO_DRIFT)
    lone.step(lone.append(2, lease_ms=400))
    lone.step(lone.timeout_now(2))

    lone.step(lone.vote(3, remaining_lease_ms=700))

    assert lone.leader.serve_from == pytest.approx(lone.now + 0.7)


def test_waiting_leader_refuses_a_transfer() -> None:
    lone = LoneMember()
    lone.lead(remaining_lease_ms=350)
    end = lone.now + 0.35
    lone.step(lone.ack(2), lone.ack(3))

    with pytest.raises(TransferRefused, match="the leader still waits for an earlier leader's lease"):
        lone.raft.transfer(3, lone.now)
    while lone.now < end:
        lone.wait(HEARTBEAT)
        lone.step(lone.ack(2), lone.ack(3))

    assert only(TimeoutNow, lone.transfer(3))


@pytest.mark.parametrize("size", [2, 3, 5])
def test_successor_serves_at_once_in_spite_of_a_long_lease(size: int) -> None:
    """The cluster checks after each step that leases do not overlap, and that nothing is committed during an older
    lease."""
    cluster = Cluster(size, config=LONG)
    first = cluster.run_until_serving()
    cluster.run(1.0)
    began = cluster.now
    assert first.has_lease(cluster.now)

    first.raft.transfer(first.id % size + 1, cluster.now)
    cluster.run_round(first, [])
    assert cluster.run_until(lambda: cluster.serving() not in (None, first), within=2.0)

    assert cluster.now - began < HEARTBEAT


@pytest.mark.parametrize("seed", range(5))
def test_partitioned_prior_leader_serves_no_stale_read(seed: int) -> None:
    """It hears nobody any more, and by its clock the lease would last for a long time."""
    cluster = Cluster(3, config=LONG, seed=seed)
    first = cluster.run_until_serving()
    cluster.run(1.0)
    target = first.id % 3 + 1
    first.raft.transfer(target, cluster.now)
    cluster.run_round(first, [])
    cluster.cut |= {(other, first.id) for other in cluster.members}

    assert cluster.run_until(lambda: cluster.serving() is cluster.members[target], within=2.0)
    write = cluster.write(target, "SET k new")
    cluster.run_until(lambda: write.outcome is not None)

    assert first.leads
    assert not first.has_lease(cluster.now)
    assert first.replica.read_without_lock([b"k"], lambda: first.clock(cluster.now)) is None


def test_released_promise_stays_in_the_hard_state() -> None:
    lone = LoneMember(term=4)
    lone.step(lone.append(2, lease_ms=1000))

    lone.step(lone.timeout_now(2))

    assert lone.storage.hard_state == HardState(5, voted_for=1, longest_promise_ms=1000)
