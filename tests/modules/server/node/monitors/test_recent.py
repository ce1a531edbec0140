"""A node reports the recent increase of its counters, however long it has run."""

import tracemalloc

import pytest

from raftkv import Client
from raftkv.core.storage.durations import Durations
from raftkv.server.node.monitors.recent import LATEST_S, RECENT_S, RecentCounts
from raftkv.tools.doctor.view import examine_cluster

SYNCS = "etcd_disk_wal_fsync_duration_seconds"
BUGS = "raftkv_internal_errors_total"


class Node:
    def __init__(self):
        self.now = 0.0
        self.syncs = Durations()
        self.bugs = 0
        self.recent = RecentCounts(lambda: {SYNCS: {"": self.syncs}}, lambda: {BUGS: self.bugs}, lambda: self.now)

    def run(self, seconds, sync_s=0.001):
        """Tick and sync once a second."""
        for _ in range(seconds):
            self.recent.tick()
            self.syncs.add(sync_s)
            self.now += 1


def test_a_young_node_reports_everything_since_its_start():
    node = Node()
    node.bugs = 2
    node.run(100)
    assert node.recent.durations(RECENT_S)[f"{SYNCS}_count"] == 100
    assert node.recent.events() == {BUGS: 2}


@pytest.mark.parametrize("window", [LATEST_S, RECENT_S])
def test_an_old_node_reports_only_the_durations_of_the_window(window):
    node = Node()
    node.run(5000, sync_s=0.001)
    node.run(int(window) + 5, sync_s=0.5)
    for _ in range(10):
        node.run(1, sync_s=0.5)
        samples = node.recent.durations(window)
        assert window <= samples[f"{SYNCS}_count"] <= window + 5
        assert samples[f'{SYNCS}_bucket{{le="0.256"}}'] == 0
        assert samples[f"{SYNCS}_sum"] == pytest.approx(0.5 * samples[f"{SYNCS}_count"])


def test_an_event_counts_for_an_hour():
    node = Node()
    node.run(10_000)
    node.bugs += 1
    node.run(3590)
    assert node.recent.events() == {BUGS: 1}
    node.run(80)
    assert node.recent.events() == {BUGS: 0}


def test_a_histogram_that_was_replaced_begins_anew():
    node = Node()
    node.run(1000)
    node.syncs = Durations()
    node.run(7)
    assert node.recent.durations(RECENT_S)[f"{SYNCS}_count"] == 7


def traced_bytes():
    """Leaves out what the threads of earlier tests allocate meanwhile."""
    own = tracemalloc.Filter(True, __file__, all_frames=True)
    return sum(trace.size for trace in tracemalloc.take_snapshot().filter_traces([own]).traces)


def test_the_memory_does_not_grow_with_age():
    node = Node()
    tracemalloc.start(10)
    try:
        node.run(4000)
        before = traced_bytes()
        node.run(12_000)
        after = traced_bytes()
    finally:
        tracemalloc.stop()
    assert after - before < 20_000


def test_members_report_their_recent_figures_to_doctor(steady):
    steady.start()
    leader = steady.elect(1)
    assert steady.ask(leader, "SET k v").success
    steady.listeners[1].pools.bugs += 1
    with Client([*steady.addresses.values()]) as client:
        assert client.transfer_leadership(2) == 2
        members = {member.id: member for member in examine_cluster(client).members}
    assert [members[id].recent_metric(BUGS) for id in (1, 2, 3)] == [1, 0, 0]
    assert members[2].recent_metric("raftkv_operator_transfers_total") == 1
    assert members[1].recent[f"{SYNCS}_count"] > 0
    assert f"{SYNCS}_count" in members[1].reply.examination.latest
    assert members[2].metrics['raftkv_peer_cannot_catch_up{peer="3"}'] == 0
