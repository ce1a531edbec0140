"""A node measures how long its entries take to apply, and saves a snapshot before a restart would take too long."""

import math

import pytest

from raftkv.server.config import NodeConfig
from raftkv.server.node.loading import recover
from raftkv.server.node.settings import snapshot_policy
from tests.support.memory_disk import MemoryDisk
from tests.support.processes import wait_until
from tests.support.storages import append, entries, open_storage


def test_the_replay_at_the_start_counts_as_time_for_applying():
    storage = open_storage(MemoryDisk())
    append(storage, entries(1, 9), commit_index=9)
    clock = iter(range(100))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("time.thread_time", lambda: float(next(clock)))
        machine = recover(storage, lambda done, total: None)
    assert machine.activity.apply_cpu_s == 1


def test_only_the_default_limits_of_the_log_come_with_a_limit_of_cpu_time():
    assert snapshot_policy(NodeConfig()).apply_cpu_s == 10
    assert snapshot_policy(NodeConfig(snapshot_log_entries=10**6)).apply_cpu_s == math.inf
    assert snapshot_policy(NodeConfig(snapshot_log_bytes=1 << 30)).apply_cpu_s == math.inf


def test_a_node_measures_the_cpu_time_of_its_entries(steady):
    steady.start()
    leader = steady.elect(1)
    before = leader.state.activity.apply_cpu_s
    # The clock of Windows advances only every 15.6 ms.
    wait_until(lambda: steady.ask(leader, "SET k v") and leader.state.activity.apply_cpu_s > before, "time is counted")
