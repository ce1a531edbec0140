"""One member is much slower than the others, gets so gradually, or has been so."""

from dataclasses import replace

import pytest

from raftkv.core.raft.messages import RequestVote, TimeoutNow
from raftkv.core.raft.types import Leadership
from tests.modules.core.raft.test_slow_conditions import HEARTBEAT, TIMEOUT, serving, sync
from tests.support.lone_member import LoneMember, at, only

WORSENING = [0.3, 0.3, 0.6, 0.6, 1.2, 1.2, 2.4, 2.4]


def respond(lone, delays):
    """The followers acknowledge everything, and report these delays. Returns the targets of TimeoutNow."""
    for peer, delay in delays.items():
        lone.raft.step(replace(lone.ack(peer), own_delay_ms=int(delay * 1000)), lone.now)
    return [message.recipient for message in only(TimeoutNow, lone.tick())]


def write(lone, seconds, delays):
    lone.propose("SET k v")
    sync(lone, seconds)
    return respond(lone, delays)


def pause(lone, seconds, delays):
    lone.oversleep(seconds)
    lone.raft.was_paused(seconds, lone.now)
    return respond(lone, delays)


def patient():
    """A leader whose timeout has grown, so that no single stall makes it hand over."""
    lone = serving()
    lone.raft.timeout.back_off(4.0, lone.now)
    return lone


# ---- the leader hands over -------------------------------------------------------------------------------------------


def test_slow_leader_hands_over_to_the_fastest_follower():
    lone = serving()
    assert [write(lone, 0.3, {2: 0.02, 3: 0.001}) for _ in range(3)] == [[], [], [3]]


def test_leader_hands_over_although_it_pauses_for_heartbeats_after_each_sync():
    lone = serving()
    for _ in range(3):
        lone.propose("SET k v")
        lone.oversleep(0.3)
        lone.raft.heartbeat_during_apply([], lone.now)
        sync(lone, 0.001)
        respond(lone, {2: 0, 3: 0})
    lone.wait(HEARTBEAT)
    assert lone.raft.is_transferring


def test_leader_hands_over_if_only_some_of_its_syncs_are_slow():
    lone = patient()
    assert [write(lone, seconds, {2: 0, 3: 0}) for seconds in (1, 0.001, 1, 0.001, 1)] == [[], [], [], [], [2]]


def test_leader_whose_process_is_paused_again_and_again_hands_over():
    lone = patient()
    assert [pause(lone, 1.0, {2: 0, 3: 0}) for _ in range(3)] == [[], [], [2]]


def test_rare_pauses_do_not_add_up():
    lone = patient()
    for _ in range(4):
        lone.raft.timeout.back_off(4.0, lone.now)
        assert not pause(lone, 1.0, {2: 0, 3: 0})
        for _ in range(200):
            lone.wait(HEARTBEAT)
            assert not respond(lone, {2: 0, 3: 0})


@pytest.mark.parametrize("shares", [{2: 1, 3: 1}, {2: 0.5, 3: 0.3}, {2: 1, 3: 0}, {2: 0}])
def test_leader_stays_unless_a_majority_without_it_is_much_faster(shares):
    lone = serving()
    for seconds in WORSENING:
        write(lone, seconds, {peer: share * seconds for peer, share in shares.items()})
        assert not lone.raft.is_transferring


def test_report_of_a_follower_that_lacks_the_entries_does_not_count():
    lone = serving()
    for _ in range(4):
        lone.propose("SET k v")
        sync(lone, 0.3)
        lone.step(lone.ack(2), lone.ack(3, match=1))
        lone.tick()
    assert not lone.raft.is_transferring


def test_leader_of_a_quiet_cluster_with_slow_disks_stays():
    lone = serving()
    for seconds in WORSENING:
        write(lone, seconds, {2: seconds, 3: seconds})
    for _ in range(1000):
        lone.wait(HEARTBEAT)
        respond(lone, {2: 2.4, 3: 2.4})
    assert lone.raft.election_timeout == TIMEOUT
    write(lone, 2.4, {2: 2.4, 3: 2.4})
    assert (lone.role, lone.raft.is_transferring) == ("leader", False)


@pytest.mark.parametrize(("delay", "hands_over"), [(0.0, True), (0.3, True), (1.5, False)])
def test_leader_that_stalls_once_stays_if_the_others_have_stalled_too(delay, hands_over):
    lone = serving()
    lone.wait(HEARTBEAT)
    write(lone, 2.0, {2: delay, 3: delay})
    assert lone.raft.is_transferring == hands_over


def test_writes_go_on_after_a_failed_transfer():
    lone = serving()
    assert [write(lone, 0.3, {2: 0, 3: 0}) for _ in range(3)][-1] == [2]
    while lone.raft.is_transferring:
        lone.wait(HEARTBEAT)
        respond(lone, {2: 0, 3: 0})
    assert [bool(write(lone, 0.3, {2: 0, 3: 0})) for _ in range(3)] == [False, False, True]


def test_member_that_has_resigned_and_is_handed_the_leadership_again_keeps_it_for_a_minute():
    lone = serving()
    for _ in range(3):
        write(lone, 0.3, {2: 0, 3: 0})
    resigned_at = lone.now
    lone.step(lone.append(2, term=lone.term + 1))
    [request, _] = only(RequestVote, lone.step(TimeoutNow(2, lone.me, lone.term)))
    assert request.released == Leadership(2, lone.term - 1)
    lone.step(lone.vote(2))
    lone.step(lone.ack(2), lone.ack(3))
    while not write(lone, 0.3, {2: 0, 3: 0}):
        assert lone.now < resigned_at + 62
    assert lone.now > resigned_at + 60


# ---- a follower ------------------------------------------------------------------------------------------------------


def follower_after(*syncs):
    lone = LoneMember(term=1)
    for index, seconds in enumerate(syncs):
        lone.step(lone.append(2, prev=at(index, min(index, 1)), terms=[1]))
        sync(lone, seconds)
    return lone


def hear_heartbeats(lone, seconds):
    """Returns the last reply."""
    for _ in range(round(seconds / HEARTBEAT)):
        lone.wait(HEARTBEAT)
        [reply] = lone.step(lone.append(2))
    return reply


def test_follower_reports_a_single_slow_sync_for_a_while():
    lone = follower_after(1.5, 0.0, 0.0)
    assert hear_heartbeats(lone, 1).own_delay_ms == pytest.approx(1500, abs=1)
    assert hear_heartbeats(lone, 20).own_delay_ms == 0


def test_timeout_after_slow_syncs_shrinks_without_writes():
    lone = follower_after(2.0, 2.0)
    assert lone.raft.election_timeout == 16 * TIMEOUT
    hear_heartbeats(lone, 41)
    assert lone.raft.election_timeout == TIMEOUT


def test_follower_with_a_slow_disk_does_not_hold_back_an_election():
    lone = follower_after(2.0, 2.0)
    lone.wait(TIMEOUT + HEARTBEAT)
    [reply] = lone.step(RequestVote(3, lone.me, 2, lone.raft.log.last, pre_vote=True))
    assert reply.granted


def test_timeout_after_failed_elections_shrinks_while_the_member_is_partitioned():
    lone = LoneMember()
    lone.raft.timeout.back_off(4.0, lone.now)
    lone.wait(120)
    assert lone.raft.election_timeout == TIMEOUT
