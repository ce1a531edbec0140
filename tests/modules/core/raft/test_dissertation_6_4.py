"""Raft dissertation, section 6.4: linearizable reads without writing to the log; 6.4.1: leases. Each test quotes its
rule.

Other rules have their tests in test_reads.py and test_leader_lease.py.
"""

from dataclasses import replace

import pytest

from raftkv.core.raft.core import NotLeaderError
from raftkv.core.raft.messages import AppendEntries
from tests.support.lone_member import DEFAULTS, NO_LEASES, LoneMember, Served, only
from tests.support.raft_cluster import Cluster


def test_step_1_a_leader_waits_until_it_has_committed_in_its_term() -> None:
    """'If the leader has not yet marked an entry from its current term committed, it waits until it has done so.'"""
    lone = LoneMember([1, 1], config=NO_LEASES)
    lone.lead()

    lone.read(7)
    lone.wait(DEFAULTS.heartbeat_interval)
    lone.step(lone.ack(2, match=2))  # of the round, but not of the NO-OP
    before = list(lone.served)
    lone.step(lone.ack(2, match=3))

    assert (before, lone.served) == ([], [7])


def test_step_2_the_read_index_is_what_is_committed_when_the_read_arrives() -> None:
    """'The leader saves its current commit index in a local variable readIndex. This will be used as a lower bound for
    the version of the state that the query operates against.'"""
    lone = LoneMember(config=NO_LEASES)
    lone.serve()
    lone.propose("SET a 1")
    lone.step(lone.ack(2))

    lone.read(7)

    assert [read.index for read in lone.leader.reads] == [2]


def test_step_2_the_read_index_of_a_new_leader_includes_its_no_op() -> None:
    """'As soon as this no-op entry is committed, the leader's commit index will be at least as large as any other
    servers' during its term.'"""
    lone = LoneMember([1, 1], committed=0, config=replace(NO_LEASES, max_apply_bytes=1))
    lone.lead()
    lone.read(7)

    lone.wait(DEFAULTS.heartbeat_interval)
    lone.step(lone.ack(2))

    assert [entry.index for entry in lone.applied] == [1, 2, 3]
    assert lone.events.index(Served(7)) > lone.events.index(lone.applied[-1])


def test_step_3_a_majority_has_to_acknowledge_a_new_round_of_heartbeats() -> None:
    """'The leader needs to make sure it hasn't been superseded by a newer leader of which it is unaware. It issues a
    new round of heartbeats and waits for their acknowledgments from a majority of the cluster.'"""
    lone = LoneMember(size=5, config=NO_LEASES)
    lone.serve(by=[2, 3, 4, 5])

    sent = lone.read(7)

    assert sorted(message.recipient for message in only(AppendEntries, sent)) == [2, 3, 4, 5]
    lone.step(lone.ack(2))
    assert lone.served == []
    lone.step(lone.ack(3))
    assert lone.served == [7]


def test_step_3_a_leader_that_was_superseded_does_not_serve() -> None:
    """'[...] the leader knows that there could not have existed a leader for a greater term at the moment it sent the
    heartbeats.'"""
    lone = LoneMember(config=NO_LEASES)
    lone.serve()
    lone.read(7)

    lone.step(lone.rejection(2, 1, term=2))
    lone.step(lone.ack(3, match=1, round=2, term=1))

    assert lone.served == []
    assert lone.lost_reads == [7]


def test_step_4_the_state_machine_advances_at_least_as_far_as_the_read_index() -> None:
    """'The leader waits for its state machine to advance at least as far as the readIndex; this is current enough to
    satisfy linearizability.'"""
    lone = LoneMember(size=1, config=NO_LEASES)
    lone.serve(by=[])

    lone.propose("SET a 1", "SET a 2")
    lone.read(7)

    events = lone.events[:]
    read = next(i for i, event in enumerate(events) if getattr(event, "token", None) == 7)
    assert lone.applied[-1].index == 3
    assert events.index(lone.applied[-1]) < read


def test_one_round_serves_all_reads_that_have_accumulated() -> None:
    """'[...] the leader can use a single round of heartbeats for any number of read-only queries that it has
    accumulated.'"""
    lone = LoneMember(config=NO_LEASES)
    lone.serve()

    for token in range(100):
        lone.raft.read(token, lone.now)
    sent = lone.settle()
    lone.step(lone.ack(2))

    assert len(sent) == 2
    assert lone.served == list(range(100))


def test_follower_refuses_a_read() -> None:
    lone = LoneMember(term=1)
    lone.step(lone.append(3))

    with pytest.raises(NotLeaderError) as refused:
        lone.raft.read(7, lone.now)

    assert refused.value.leader_id == 3


def test_single_member_serves_at_once() -> None:
    lone = LoneMember(size=1, config=NO_LEASES)
    lone.serve(by=[])

    sent = lone.read(7)

    assert sent == []
    assert lone.served == [7]


def test_6_4_1_with_a_lease_reads_need_no_communication() -> None:
    """'While the leader held its lease, it would service read-only queries without communication.' (6.4.1)"""
    lone = LoneMember()
    lone.serve()

    sent = lone.read(7)

    assert sent == []
    assert lone.served == [7]


def test_6_4_1_the_heartbeats_maintain_the_lease() -> None:
    """'[...] the leader would use the normal heartbeat mechanism to maintain a lease. Once the leader's heartbeats were
    acknowledged by a majority of the cluster, it would extend its lease.' (6.4.1)"""
    lone = LoneMember()
    lone.serve()

    for _ in range(20):
        lone.wait(DEFAULTS.heartbeat_interval)
        assert lone.has_lease()
        lone.step(lone.ack(2))

    lone.wait(DEFAULTS.lease_duration)
    assert not lone.has_lease()


def test_reads_see_all_committed_writes() -> None:
    """6.4: 'linearizability [...] requires the results of a read to reflect a state of the system sometime after the
    read was initiated.' `Cluster.query` checks this for each read."""
    cluster = Cluster(3)
    leader = cluster.run_until_serving()
    responses = []

    for i in range(100):
        cluster.write(leader.id, f"SET k {i}")
        responses += [cluster.read_key(member, b"k") for member in cluster.members]
        cluster.run(0.0007)
    cluster.run(1.0)

    assert all(response.outcome is not None for response in responses)
    assert leader.machine.get(b"k") == b"99"
