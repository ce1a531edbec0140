"""Raft dissertation, section 6.2: a leader without a majority steps down (CheckQuorum). Each test quotes its rule."""

import pytest

from raftkv.core.raft.configuration import Remove
from tests.support.lone_member import DEFAULTS, LoneMember
from tests.support.raft_cluster import Cluster

ELECTION_TIMEOUT, HEARTBEAT = DEFAULTS.election_timeout, DEFAULTS.heartbeat_interval


def test_leader_with_a_slow_disk_continues_if_replies_have_arrived() -> None:
    """CheckQuorum counts from the reply, not from the beginning of its round as the lease does."""
    leader = LoneMember()
    leader.serve()
    leader.wait(leader.config.heartbeat_interval)
    leader.oversleep(leader.config.election_timeout)
    leader.raft.step(leader.ack(2), leader.now)
    leader.tick()
    assert leader.role == "leader"
    leader.wait(leader.config.election_timeout * 0.99)
    assert leader.role == "leader"
    leader.wait(leader.config.election_timeout * 0.2)
    assert leader.role == "follower"


def test_leader_steps_down_when_no_majority_responds() -> None:
    """'A leader in Raft steps down if an election timeout elapses without a successful round of heartbeats to a
    majority of its cluster; this allows clients to retry their requests with another server.'"""
    lone = LoneMember()
    lone.serve()

    lone.wait(ELECTION_TIMEOUT + HEARTBEAT)

    assert lone.role == "follower"
    assert lone.raft.leader_id == 0
    assert any("CheckQuorum" in note for note in lone.notes)


def test_leader_that_steps_down_keeps_its_term_and_vote() -> None:
    """Figure 2: 'votedFor: candidateId that received vote in current term'."""
    lone = LoneMember()
    lone.serve()

    lone.wait(ELECTION_TIMEOUT + HEARTBEAT)
    sent = lone.step(lone.vote_request(2, term=1))

    assert (lone.term, lone.raft.voted_for) == (1, 1)
    assert [getattr(reply, "granted", None) for reply in sent] == [False]


@pytest.mark.parametrize(("size", "responding"), [(1, []), (2, [2]), (3, [2]), (5, [2, 3]), (7, [2, 3, 4])])
def test_leader_continues_while_a_majority_responds(size: int, responding: list[int]) -> None:
    """'[...] without a successful round of heartbeats to a majority of its cluster.'"""
    lone = LoneMember(size=size)
    lone.serve(by=responding)

    for _ in range(50):
        lone.wait(HEARTBEAT)
        lone.step(*(lone.ack(peer) for peer in responding))

    assert lone.role == "leader"


@pytest.mark.parametrize(("size", "responding"), [(2, []), (3, []), (4, [2]), (5, [2]), (7, [2, 3])])
def test_leader_steps_down_when_only_a_minority_responds(size: int, responding: list[int]) -> None:
    """'[...] to a majority of its cluster.'"""
    lone = LoneMember(size=size)
    lone.serve(by=range(2, size + 1))

    while lone.role == "leader" and lone.now < 10.0:
        lone.wait(HEARTBEAT)
        if lone.role == "leader":
            lone.step(*(lone.ack(peer) for peer in responding))

    assert lone.role == "follower"
    assert lone.now < 3 * ELECTION_TIMEOUT


def test_replies_to_old_requests_do_not_count() -> None:
    lone = LoneMember()
    lone.serve()
    old = lone.ack(2)

    while lone.role == "leader" and lone.now < 10.0:
        lone.wait(HEARTBEAT)
        lone.step(old)

    assert lone.role == "follower"
    assert lone.now < 3 * ELECTION_TIMEOUT + HEARTBEAT


def test_majority_is_one_of_the_current_configuration() -> None:
    lone = LoneMember()
    lone.serve(by=[2, 3])
    for responding in ([2, 3], [2, 3], [2], [2], []):
        lone.wait(HEARTBEAT)
        lone.step(*(lone.ack(peer) for peer in responding))

    lone.change(Remove(2))
    began = lone.now
    while lone.role == "leader" and lone.now < 10.0:
        lone.wait(HEARTBEAT / 2)

    assert lone.now - began < ELECTION_TIMEOUT - 2 * HEARTBEAT


def test_rejection_counts_as_a_reply() -> None:
    """A follower whose log has still to be repaired follows the leader, too."""
    lone = LoneMember([1, 1, 1])
    lone.lead()

    for _ in range(20):
        lone.wait(HEARTBEAT)
        lone.step(lone.rejection(2, 3, 0, 3, round=lone.leader.rounds.current))

    assert lone.role == "leader"


def test_resumed_leader_steps_down_at_once() -> None:
    """After SIGSTOP and SIGCONT."""
    cluster = Cluster(3)
    old = cluster.run_until_serving()

    cluster.pause(old.id)
    cluster.run(5.0)
    cluster.resume(old.id)

    assert not old.leads
    new = cluster.run_until_serving()
    assert new is not old


def test_partitioned_leader_is_replaced() -> None:
    cluster = Cluster(5)
    old = cluster.run_until_serving()

    cluster.isolate(old.id, *[i for i in cluster.members if i != old.id][:1])
    cluster.run(ELECTION_TIMEOUT + 2 * HEARTBEAT)

    assert not old.leads
    assert cluster.run_until_serving() is not old


def test_single_member_never_steps_down() -> None:
    """It is a majority itself, however long it was stopped."""
    lone = LoneMember(size=1)
    lone.serve(by=[])

    lone.oversleep(60.0)
    lone.tick()

    assert lone.role == "leader"
