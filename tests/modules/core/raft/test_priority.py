"""The leadership moves to the healthy voter with the highest priority."""

from dataclasses import replace

import pytest

from raftkv.core.raft.messages import AppendEntries, AppendEntriesReply, RequestVote, TimeoutNow
from raftkv.core.raft.types import ORIGIN, Config
from raftkv.core.replica.inputs import TransferRequest
from raftkv.server.peers.transport.conversion import reply_from_wire, reply_to_wire, request_from_wire, request_to_wire
from raftkv.wire import raft_pb2 as wire
from tests.modules.core.raft.test_sick_member import write
from tests.modules.core.raft.test_slow_conditions import HEARTBEAT, serving, sync
from tests.support.lone_member import LoneMember, only
from tests.support.raft_cluster import Cluster


def cluster_with(*priorities):
    """Member 1 leads."""
    configs = {id: Config(priority=priority, transfer_hold=10) for id, priority in enumerate(priorities, 1)}
    cluster = Cluster(len(configs), config=configs, election_delay={id: (id - 1) / 5 for id in configs})
    assert cluster.run_until_serving().id == 1
    return cluster


def leaders(cluster):
    return list(cluster.leaders.values())


def attempts(lone, seconds, peer=3, **reply):
    """`peer` reports a higher priority, but never takes over. Returns after how many seconds each transfer begins."""
    began, times = lone.now, []
    while lone.now < began + seconds:
        lone.wait_until(lone.leader.heartbeat_due)
        was_transferring = lone.raft.is_transferring
        lone.step(lone.ack(2), replace(lone.ack(peer), priority=1, **reply))
        if lone.raft.is_transferring and not was_transferring:
            times.append(lone.now - began)
    return times


# ---- the leader hands over -------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("priorities", "expected"), [((0, 2, 1), [1, 2]), ((-1, 0, 0), [1, 3]), ((4, 4, 0), [1])])
def test_leadership_moves_to_the_highest_priority_and_stays(priorities, expected):
    cluster = cluster_with(*priorities)
    cluster.run(4.5)
    assert leaders(cluster) == [1]
    for seconds in (2, 7):
        cluster.run(seconds)
        assert leaders(cluster) == expected


@pytest.mark.parametrize(
    "reply", [{"own_delay_ms": 300}, {"has_resigned": True}, {"match_index": 1}, {"round": 1}], ids=str
)
def test_voter_that_is_slow_or_behind_has_to_recover_first(reply):
    lone = serving()
    lone.propose("SET k v")
    assert not attempts(lone, 7, **reply)
    assert attempts(lone, 7) == pytest.approx([5.5], abs=0.7)


def test_voter_that_is_no_slower_than_the_leader_is_healthy():
    lone = serving()
    lone.propose("SET k v")
    sync(lone, 0.3)
    assert attempts(lone, 7, own_delay_ms=300)


def test_failed_call_restarts_the_wait():
    lone = serving()
    assert not attempts(lone, 4)
    lone.raft.unreachable(3, lone.now)
    assert not attempts(lone, 5)
    assert attempts(lone, 2)


def test_priority_of_a_learner_does_not_count():
    lone = LoneMember()
    lone.configuration = replace(lone.configuration, learners=frozenset({4}), held=frozenset({4}))
    lone.restart()
    lone.serve()
    assert not attempts(lone, 7, peer=4)


def test_member_reports_for_a_minute_that_it_has_resigned_as_slow():
    lone = serving()
    for _ in range(3):
        write(lone, 0.3, {2: 0, 3: 0})
    for seconds, has_resigned in ((59, True), (2, False)):
        lone.oversleep(seconds)
        (reply,) = lone.step(lone.append(term=2))
        assert reply.has_resigned == has_resigned


def test_failed_attempts_back_off():
    assert attempts(serving(), 40) == pytest.approx([6, 16, 36], abs=1.5)


@pytest.mark.parametrize(("lasted", "wait"), [(50, 10.5), (61, 5.5)])
def test_back_off_ends_only_once_the_voter_has_led_for_a_minute(lasted, wait):
    lone = serving()
    assert attempts(lone, 7)
    lone.step(lone.append(3, term=2))
    lone.oversleep(lasted)
    lone.step(lone.append(3))
    lone.serve()
    assert attempts(lone, 12) == pytest.approx([wait], abs=0.8)


@pytest.mark.parametrize(("by_operator", "hold"), [(True, 10), (False, 5)])
def test_only_an_operators_transfer_holds(by_operator, hold):
    cluster = cluster_with(1, 0, 0)
    cluster.run_round(cluster.members[1], [TransferRequest(2, lambda outcome: None, by_operator)])
    cluster.run(hold - 0.1)
    assert leaders(cluster) == [1, 2]
    cluster.run(1.5)
    assert leaders(cluster) == [1, 2, 1]
    assert [each.raft.operator_transfers for each in cluster.members.values()] == [by_operator] * 3


def handing_over(**reply):
    """The leader may choose. Member 2 has the lower priority, but responds first. Also returns what is sent then."""
    lone = serving()
    lone.step(replace(lone.ack(2), priority=-1), replace(lone.ack(3), **reply))
    lone.raft.transfer(0, lone.now)
    lone.step()
    return lone, lone.step(replace(lone.ack(2), priority=-1))


def targets(messages):
    return {request.recipient for request in only(TimeoutNow, messages)}


def test_transfer_without_a_target_waits_for_the_higher_priority():
    lone, sent = handing_over()
    assert not targets(sent)
    assert targets(lone.step(lone.ack(3))) == {3}


def test_transfer_without_a_target_waits_only_until_the_next_heartbeat():
    lone, _ = handing_over()
    assert targets(lone.wait_until(lone.leader.heartbeat_due)) == {2}


def test_transfer_without_a_target_does_not_wait_for_a_voter_that_is_slow_or_gone():
    assert targets(handing_over(has_resigned=True)[1]) == {2}
    lone, _ = handing_over()
    lone.raft.unreachable(3, lone.now)
    assert targets(lone.step()) == {2}


# ---- elections -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("delay", [0.001, 0.04])
@pytest.mark.parametrize(("priorities", "successor"), [((0, 0, -1), 2), ((0, 0, 0), 3), ((2, 1, 1), 3)])
def test_priority_orders_the_election_after_the_leader_has_stopped(priorities, successor, delay):
    """With the longer delay, both followers ask for pre-votes before they hear of each other."""
    cluster = cluster_with(*priorities)
    cluster.run(1.05)
    cluster.crash(1)
    cluster.network = lambda message: (delay,)
    for id in (2, 3):
        cluster.members[id].raft.seems_stopped(1, cluster.now)
    cluster.run(0.45)
    assert leaders(cluster) == [1, successor]


def test_lowest_priority_is_elected_if_no_other_member_has_the_log():
    cluster = cluster_with(1, 1, -1)
    cluster.run(1)
    cluster.isolate(2)
    cluster.write(1, "SET k v")
    cluster.run(0.2)
    cluster.crash(1)
    cluster.heal()
    assert cluster.run_until_serving().id == 3
    cluster.run(7)
    assert leaders(cluster) == [1, 3, 2]


@pytest.mark.parametrize(("rank", "role"), [(1, "follower"), (0, "pre-candidate")])
def test_ids_decide_against_a_pre_candidate_of_a_release_without_ranks(rank, role):
    lone = LoneMember(me=3, term=1)
    lone.step(replace(lone.append(1), rank=3))
    lone.time_out()
    (reply,) = lone.step(replace(lone.vote_request(2, 2, pre_vote=True), rank=rank))
    assert reply.granted
    assert lone.role == role


def test_equal_priorities_give_no_ranks_although_a_voter_is_silent():
    lone = LoneMember(config=Config(priority=5))
    lone.lead()
    lone.step(replace(lone.ack(2), priority=5))
    assert {request.rank for request in only(AppendEntries, lone.wait(HEARTBEAT))} == {0}


def test_priorities_and_ranks_are_transmitted():
    for request in (
        AppendEntries(2, 1, 3, ORIGIN, (), 0, 0, 1, rank=2),
        RequestVote(2, 1, 3, ORIGIN, rank=2, by_operator=True),
        TimeoutNow(2, 1, 3, by_operator=True),
    ):
        assert request_from_wire(request_to_wire(request, wire.Identity()), 1, 0) == request
    reply = AppendEntriesReply(2, 1, 3, True, 4, priority=-7, has_resigned=True)
    assert reply_from_wire(reply_to_wire(reply), 2, 1) == reply
