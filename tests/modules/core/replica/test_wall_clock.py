"""The wall clock ends a leader's lease, since it alone shows the pause of a restored checkpoint. It ends no promise."""

from dataclasses import replace

import pytest

from raftkv.core.raft.messages import RequestVote
from raftkv.core.raft.types import ORIGIN, LogPosition
from raftkv.core.replica.inputs import Served
from tests.support.lone_replica import NO_LEASES, LoneReplica, leading

CONFIG = replace(NO_LEASES, lease_duration=0.4)
STEPS = [0.4, 3600.0, -0.1, -3600.0]


def reads_without_lock(lone: LoneReplica) -> bool:
    return lone.replica.read_without_lock([b"k"], lambda: lone.now) is not None


@pytest.mark.parametrize("step", STEPS)
def test_lock_free_reads_stop_from_a_step_until_the_next_acknowledged_heartbeat(step: float) -> None:
    lone = leading(config=CONFIG, wall_time=1e9)
    assert reads_without_lock(lone)

    lone.wall_time += step
    assert not reads_without_lock(lone)

    lone.now = lone.replica.deadline()
    lone.run_round()
    assert not reads_without_lock(lone)
    lone.run_round(lone.ack(2))
    assert reads_without_lock(lone)


@pytest.mark.parametrize("step", STEPS)
def test_query_after_a_step_waits_for_a_quorum(step: float) -> None:
    lone = leading(config=CONFIG, wall_time=1e9)
    query, response = lone.query()

    lone.wall_time += step
    lone.run_round(query)
    assert response.outcome is None

    lone.run_round(lone.ack(2))
    assert response.outcome == Served(None)


def test_reply_from_before_a_checkpoint_does_not_renew_the_lease() -> None:
    lone = leading(config=CONFIG)
    lone.now = lone.replica.deadline()
    lone.run_round()

    lone.wall_time += 2
    lone.now += 0.01
    lone.run_round(lone.ack(2))

    assert not reads_without_lock(lone)


def test_wall_clock_does_not_prolong_the_lease() -> None:
    lone = leading(config=CONFIG)
    lone.now += 0.4
    assert not reads_without_lock(lone)


def test_step_does_not_shorten_a_promise() -> None:
    lone = LoneReplica(config=CONFIG)
    lone.run_round(replace(lone.append_of_term_2(ORIGIN), lease_duration_ms=5000))

    lone.wall_time += 3600
    lone.now += 0.01
    lone.run_round(RequestVote(2, 1, 3, LogPosition(0, 0)))

    assert lone.replica.raft.promises.remaining_ms(lone.now) >= 4990
