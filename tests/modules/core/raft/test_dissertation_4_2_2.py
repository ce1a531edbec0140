"""Raft dissertation, section 4.2.2: servers are removed, the leader included. Each test quotes its rule."""

import pytest

from raftkv.core.raft.configuration import Add, Promote, Remove
from raftkv.core.raft.messages import AppendEntries, TimeoutNow
from raftkv.core.raft.types import Config
from raftkv.core.replica.inputs import Applied, NotLeader
from tests.support.lone_member import DEFAULTS, LoneMember, at, only
from tests.support.machines import digest_of
from tests.support.raft_cluster import Cluster

TIMEOUT = DEFAULTS.election_timeout


# ---- 4.2.2: removing the current leader ------------------------------------------------------------------------------


def test_removed_leader_does_not_count_itself() -> None:
    """'[...] there will be a period of time (while it is committing Cnew) when a leader can manage a cluster that does
    not include itself; it replicates log entries but does not count itself in majorities.'"""
    lone = LoneMember()
    lone.serve()
    lone.step(lone.ack(2), lone.ack(3))

    lone.change(Remove(1))
    lone.step(lone.ack(2))
    assert (lone.role, lone.raft.is_changing_configuration) == ("leader", True)
    lone.step(lone.ack(3))

    assert lone.role == "follower"
    assert lone.raft.committed_index == 2


def test_removed_leader_steps_down_once_its_removal_is_committed() -> None:
    """'[...] a leader that is removed from the configuration steps down once the Cnew entry is committed.'"""
    lone = LoneMember()
    lone.serve()
    lone.step(lone.ack(2), lone.ack(3))
    lone.change(Remove(1))

    sent = lone.step(lone.ack(2), lone.ack(3))

    assert {message.recipient for message in only(AppendEntries, sent) if message.leader_commit == 2} == {2, 3}
    assert lone.raft.lease is None
    assert lone.wait(10.0) == [], "it is quiet from now on"


def test_removed_leader_first_returns_all_entries_to_apply() -> None:
    """Otherwise its callers would learn that the outcome of their writes is unknown."""
    lone = LoneMember(config=Config(max_apply_bytes=1))
    lone.serve()
    lone.step(lone.ack(2), lone.ack(3))
    lone.propose(*(f"SET k{i} {i}" for i in range(3)))
    lone.change(Remove(1))
    removed_at = lone.raft.log.last_index
    for ack in (lone.ack(2), lone.ack(3)):
        lone.raft.step(ack, lone.now)
    assert lone.raft.committed_index == removed_at

    while (ready := lone.raft.ready()) is not None:
        assert lone.role == "leader"
        lone.raft.advance(ready)
        assert (lone.role == "leader") is (lone.raft.applying_index < removed_at)
        if lone.role == "follower":
            break

    assert lone.raft.applying_index == removed_at


def test_removed_leader_transfers_its_leadership() -> None:
    """3.10: 'Leadership transfer is useful [...] when the leader must step down [...] when it is removed from the
    cluster.' Its lease does not delay the successor."""
    cluster = Cluster(3, config=Config(lease_duration=5.0))
    leader = cluster.run_until_serving()
    cluster.run(0.3)
    began = cluster.now

    cluster.remove(leader.id)
    cluster.run_until(lambda: cluster.serving() not in (None, leader))

    assert cluster.now - began < DEFAULTS.heartbeat_interval


def test_removed_leader_does_not_transfer_to_an_incomplete_log() -> None:
    """3.10: 'The prior leader fully updates the target server's log.'"""
    lone = LoneMember()
    lone.serve()
    lone.step(lone.ack(2), lone.ack(3))
    lone.change(Remove(1))
    lone.propose("SET k v")

    sent = lone.step(lone.ack(2, match=2), lone.ack(3, match=2))

    assert lone.role == "follower"
    assert only(TimeoutNow, sent) == []


def test_cluster_continues_without_a_removed_leader() -> None:
    cluster = Cluster(3)
    leader = cluster.run_until_serving()

    cluster.remove(leader.id)

    assert not leader.leads
    successor = cluster.run_until_serving()
    assert successor is not leader
    assert successor.raft.configuration.voters == {1, 2, 3} - {leader.id}
    assert isinstance(cluster.write(leader.id, "SET k v").outcome, NotLeader)
    write = cluster.write(successor.id, "SET k v")
    cluster.run(1.0)
    assert isinstance(write.outcome, Applied)


def test_server_that_is_not_in_its_latest_configuration_still_starts_elections() -> None:
    """'[...] a server that is not part of its own latest configuration should still start new elections, as it might
    still be needed until the Cnew entry is committed (as in Figure 4.6). It does not count its own vote in elections
    unless it is part of its latest configuration.'"""
    cluster = Cluster(2, election_delay={1: 0.0, 2: 1.0})
    assert cluster.run_until_serving().id == 1
    cluster.isolate(2)
    cluster.change(1, Remove(1))
    cluster.crash(1)
    cluster.heal()

    cluster.run(3.0)
    assert not cluster.members[2].leads, "its log lacks what the first one has"
    cluster.start(1)
    cluster.run_until(lambda: cluster.members[2].leads)

    assert cluster.members[2].raft.configuration.voters == {2}
    assert not cluster.members[1].leads


def test_removed_member_starts_no_elections_once_its_removal_is_committed() -> None:
    lone = LoneMember(term=1)
    lone.step(lone.append_members(2, 3))
    assert only(AppendEntries, lone.wait(3.0)) == []
    assert lone.role == "pre-candidate"

    lone.step(lone.append(2, prev=at(1, 1), commit=1))

    assert lone.wait(10.0) == []
    assert lone.role == "follower"
    assert any("is no member of the cluster any more" in note for note in lone.notes)


# ---- removed members -----------------------------------------------------------------------------------------------


def test_removed_follower_learns_of_its_removal() -> None:
    cluster = Cluster(3)
    leader = cluster.run_until_serving()
    gone = next(i for i in cluster.members if i != leader.id)

    cluster.remove(gone)
    cluster.run(10.0)

    removed = cluster.members[gone]
    assert gone not in removed.raft.configuration.members
    assert not removed.raft.is_changing_configuration
    assert (removed.replica.status().role, cluster.max_term()) == ("follower", leader.raft.current_term)
    assert set(leader.leader.progress) == {1, 2, 3} - {leader.id, gone}, "the others stop sending to it"


def test_removed_member_that_does_not_know_it_disturbs_nobody() -> None:
    """4.2.3: it times out again and again, and the others go on hearing their leader."""
    cluster = Cluster(5)
    leader = cluster.run_until_serving()
    gone = next(i for i in cluster.members if i != leader.id)
    cluster.isolate(gone)
    cluster.remove(gone)
    cluster.run(5.0)
    term = leader.raft.current_term

    cluster.heal()
    cluster.run(20.0)

    assert cluster.serving() is leader
    assert leader.raft.current_term == term
    assert cluster.members[gone].raft.current_term <= term


def test_leader_stops_sending_to_a_removed_member_that_is_down() -> None:
    cluster = Cluster(3)
    leader = cluster.run_until_serving()
    gone = next(i for i in cluster.members if i != leader.id)
    cluster.crash(gone)

    cluster.remove(gone)
    cluster.run(5 * TIMEOUT)

    assert gone not in leader.leader.progress


@pytest.mark.parametrize("size", [1, 2, 3])
def test_each_member_is_replaced_in_turn(size: int) -> None:
    cluster = Cluster(size)
    for old in range(1, size + 1):
        leader = cluster.run_until_serving()
        cluster.write(leader.id, f"SET before {old}")
        cluster.add(old + size)
        cluster.remove(old)
        cluster.crash(old)
    leader = cluster.run_until_serving()
    assert leader.raft.configuration.voters == set(range(size + 1, 2 * size + 1))
    write = cluster.write(leader.id, "SET after v")
    cluster.run(1.0)
    assert isinstance(write.outcome, Applied)
    up = [member for member in cluster.members.values() if member.is_up]
    assert {digest_of(member.machine) for member in up} == {digest_of(leader.machine)}
    assert leader.machine.get(b"before") == b"%d" % size


def test_member_added_again_during_its_removal_is_a_learner() -> None:
    lone = LoneMember()
    lone.serve()
    lone.change(Remove(3))
    lone.step(lone.ack(2))

    lone.change(Add(3, "c:1"))

    assert not lone.leader.removed
    assert lone.raft.configuration.learners == {3}
    assert Promote(3).member in lone.leader.catching_up
