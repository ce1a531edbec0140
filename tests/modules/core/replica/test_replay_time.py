"""A snapshot is also due when the entries since the last one have taken long to apply, as a restart then would."""

from dataclasses import replace

import pytest

from raftkv.core.replica.snapshots import SnapshotPolicy
from tests.support.lone_replica import SavingReplica

POLICY = SnapshotPolicy(apply_cpu_s=10.0, kept_log_bytes=1000)


def seconds_until_a_save(lone, save_cpu_s=0.0):
    """Apply entries that take a quarter of a second each until a save begins, or for 100 seconds. The save succeeds."""
    saves = lone.saver.saves
    count = len(saves)
    for n in range(1, 401):
        lone.machine.activity.apply_cpu_s += 0.25
        lone.set("k", "v")
        if len(saves) > count:
            saves[-1].cpu_s = save_cpu_s
            lone.run_round(lone.saver.write())
            return n / 4
    return None


@pytest.mark.parametrize(("size", "me", "first"), [(1, 1, 10), (3, 1, 10 / 6), (3, 3, 50 / 6)])
def test_members_save_in_turn_after_the_limit_of_cpu_time(size, me, first):
    lone = SavingReplica(size, POLICY, me=me)
    assert seconds_until_a_save(lone) == pytest.approx(first, abs=0.25)
    assert seconds_until_a_save(lone) == 10.25


def test_the_limit_is_four_times_the_last_save_if_that_is_more():
    lone = SavingReplica(policy=POLICY)
    seconds_until_a_save(lone, save_cpu_s=5.0)
    assert seconds_until_a_save(lone, save_cpu_s=1.0) == 20.25
    assert seconds_until_a_save(lone) == 10.25


def test_the_save_is_postponed_for_a_comparison():
    lone = SavingReplica(policy=POLICY)
    lone.replica.snapshots.hold_back(until=lone.now + 60)
    assert seconds_until_a_save(lone) == 80.25


def test_no_save_is_attempted_if_the_snapshot_does_not_fit():
    lone = SavingReplica(policy=POLICY)
    lone.replica.snapshots.headroom.measured_disk(1 << 20)
    assert seconds_until_a_save(lone) is None
    assert lone.replica.snapshots.failed_count == 0


def test_the_replica_measures_the_rounds_that_apply_entries():
    lone = SavingReplica(policy=replace(POLICY, apply_cpu_s=1e9))
    readings = iter(range(0, 1000, 3))
    lone.replica.cpu_time = lambda: float(next(readings))
    lone.run_round()
    lone.set("k")
    assert lone.machine.activity.apply_cpu_s == 3
