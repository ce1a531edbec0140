"""A leader hands over if its disk stays much slower than those of a quorum, although it causes no timeout."""

from dataclasses import replace

import pytest

from raftkv.server.peers.transport.conversion import reply_from_wire, reply_to_wire
from tests.modules.core.raft.test_slow_conditions import serving
from tests.support.lone_member import LoneMember

FAST = {2: {"own_delay_ms": 3}, 3: {"own_delay_ms": 2}}
STEP = 0.25


def work(lone, seconds, sync=0.03, replies=FAST, steps_per_write=1):
    """Write on a disk with such syncs. Returns the seconds until a transfer begins, or None."""
    began = lone.now
    for step in range(round(seconds / STEP)):
        was_transferring = lone.raft.is_transferring
        if not was_transferring and not step % steps_per_write:
            lone.propose("SET k v")
            lone.raft.carried_out(lone.now, sync)
        lone.oversleep(STEP)
        lone.step(*(replace(lone.ack(peer), **reply) for peer, reply in replies.items()))
        lone.tick()
        if lone.raft.is_transferring and not was_transferring:
            return lone.now - began
    return None


@pytest.mark.parametrize("steps_per_write", [1, 8])
def test_leader_hands_over_to_the_fastest_follower_after_a_minute(steps_per_write):
    lone = serving()
    assert work(lone, 90, steps_per_write=steps_per_write) == pytest.approx(62, abs=3)
    assert lone.leader.transfer.target == 3
    assert lone.notes[-1] == "its disk has been much slower than those of a majority for 60 s: a sync takes 30 ms"


@pytest.mark.parametrize(
    "reply",
    [{"priority": -1}, {"has_resigned": True}, {"backlog_ms": 5000}, {"sync_us": 1, "own_delay_ms": 400}],
    ids=str,
)
def test_fastest_follower_is_passed_over_for_a_better_successor(reply):
    lone = serving()
    assert work(lone, 90, replies=FAST | {3: reply})
    assert lone.leader.transfer.target == 2


@pytest.mark.parametrize(
    ("sync", "replies"),
    [
        pytest.param(0.03, {2: {"own_delay_ms": 30}, 3: {"own_delay_ms": 30}}, id="equally slow"),
        pytest.param(0.03, {2: {"own_delay_ms": 10}, 3: {"own_delay_ms": 15}}, id="a shared disk"),
        pytest.param(0.03, {2: {"own_delay_ms": 30}, 3: {}}, id="only one is fast"),
        pytest.param(0.03, {2: {}}, id="one is down"),
        pytest.param(0.03, {2: {}, 3: {"match_index": 1}}, id="one lacks the entries"),
        pytest.param(0.005, {2: {}, 3: {}}, id="too short to matter"),
    ],
)
def test_leader_stays_unless_a_quorum_is_much_faster(sync, replies):
    assert work(serving(), 90, sync, replies) is None


def test_leader_stays_if_writes_wait_longer_for_the_network():
    lone = serving()
    for peer in FAST:
        lone.raft.measured_round_trip(peer, 0.08)
    assert work(lone, 90) is None


def test_followers_are_judged_by_their_syncs_even_if_they_apply_for_long():
    follower = LoneMember(term=1)
    for _ in range(3):
        follower.raft.carried_out(follower.now, 0.002)
    [reply] = follower.step(follower.append(2))
    sync_us = reply_from_wire(reply_to_wire(reply), 1, 2).sync_us
    assert work(serving(), 90, replies={peer: {"own_delay_ms": 40, "sync_us": sync_us} for peer in FAST})


def test_spikes_do_not_add_up():
    lone = serving()
    for _ in range(6):
        assert work(lone, 20) is None
        assert work(lone, 15, sync=0.002) is None


def test_time_without_writes_does_not_count():
    lone = serving()
    assert work(lone, 5) is None
    assert work(lone, 90, steps_per_write=1000) is None
    assert work(lone, 5) is None


def test_each_attempt_doubles_the_wait_but_only_for_a_day():
    lone = serving()
    assert [work(lone, 150), work(lone, 150)] == pytest.approx([60, 120], abs=3)
    lone.raft.disk_speed.compared(False, lone.term, lone.now + 25 * 3600)
    assert lone.raft.disk_speed.tolerated_lag == 60


def declines_after(lone, seconds, sync):
    """Follow member 2. Returns whether it then asks not to be handed the leadership, whatever its priority."""
    lone.oversleep(seconds)
    for _ in range(3):
        lone.raft.carried_out(lone.now, sync)
    return lone.step(lone.append(2, term=lone.term + 1))[-1].has_resigned


def test_former_leader_declines_the_leadership_while_its_disk_is_slow():
    lone = serving()
    assert work(lone, 90)
    assert declines_after(lone, 3600, sync=0.03)
    assert not declines_after(lone, 1, sync=0.002)


def test_former_leader_declines_for_a_while_if_the_slowness_ends_with_the_leadership():
    lone = serving()
    assert work(lone, 90)
    assert declines_after(lone, 290, sync=0.002)
    assert not declines_after(lone, 20, sync=0.002)
