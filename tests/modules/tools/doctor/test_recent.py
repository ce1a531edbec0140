"""Findings about the present come from a member's recent figures, and not from its totals."""

import pytest

from raftkv.tools.doctor.diagnosis import report_on
from raftkv.tools.doctor.view import ExaminedCluster
from tests.modules.tools.doctor.test_findings import DELAY, HEALTHY, NOW, PING, SYNC, TRIP, cluster, findings

CHANGES = "etcd_server_leader_changes_seen_total"
RATE = 'raftkv_peer_send_rate_bytes_per_second{peer="2"}'
FAULTS = {
    "slow_disk": {f'{SYNC}_bucket{{le="0.064"}}': 900},
    "slow_member": {f'{TRIP}_bucket{{To="2",le="0.1"}}': 500},
    "starved": {f"{DELAY}_count": 1000, f'{DELAY}_bucket{{le="0.025"}}': 500, f'{DELAY}_bucket{{le="0.1"}}': 1000},
    "leader_changes": {CHANGES: 5000},
    "bug": {"raftkv_internal_errors_total": 1},
    "damaged_file": {"raftkv_damaged_files_total": 1},
}


def old_cluster():
    """Healthy members that have run for a month."""
    seen = cluster()
    for member in seen:
        member.reply.examination.metrics["process_start_time_seconds"] = NOW - 30 * 86400
        member.reply.examination.recent.update({**HEALTHY, CHANGES: 0})
    return seen


def names(seen):
    return [name for _, name, _ in findings(seen)]


@pytest.mark.parametrize("name", FAULTS)
def test_a_recent_fault_is_reported_whatever_the_totals_are(name):
    seen = old_cluster()
    seen[0].reply.examination.recent.update(FAULTS[name])
    assert names(seen) == [name]


@pytest.mark.parametrize("name", FAULTS)
def test_a_fault_that_has_ended_is_not_reported(name):
    seen = old_cluster()
    seen[0].reply.examination.metrics.update(FAULTS[name])
    assert names(seen) == []


@pytest.mark.parametrize(
    ("count", "fast", "expected"), [(70, 0, ["slow_disk"]), (3, 1, ["slow_disk"]), (2, 0, []), (70, 60, [])]
)
def test_a_disk_that_has_just_become_slow_is_reported_if_most_of_its_latest_syncs_are(count, fast, expected):
    seen = old_cluster()
    latest = {f"{SYNC}_count": count, f'{SYNC}_bucket{{le="0.064"}}': fast, f'{SYNC}_bucket{{le="0.256"}}': count}
    seen[1].reply.examination.latest.update(latest)
    assert names(seen) == expected


@pytest.mark.parametrize(
    ("transfers", "expected"), [(3, ["the leader has changed 5 times within the last hour"]), (4, [])]
)
def test_only_the_transfers_of_the_last_hour_excuse_leader_changes(transfers, expected):
    seen = old_cluster()
    seen[0].reply.examination.recent[CHANGES] = 8
    seen[1].reply.examination.recent["raftkv_operator_transfers_total"] = transfers
    seen[1].reply.examination.metrics["raftkv_operator_transfers_total"] = 100
    assert [finding.problem for finding in report_on(ExaminedCluster(seen)).findings] == expected


def test_the_figures_leave_out_what_was_measured_long_ago():
    leader, *_ = seen = old_cluster()
    leader.reply.examination.metrics.update({f'{PING}{{peer="2"}}': 0.002, RATE: 1e6})
    leader.reply.examination.recent.update({f"{SYNC}_count": 0, f"{SYNC}_sum": 0})
    assert "member 1: sync idle; to 2: round trip 2.0 ms" in report_on(ExaminedCluster(seen)).text().splitlines()


def test_a_follower_that_cannot_catch_up_is_reported_however_few_entries_it_lacks():
    seen = old_cluster()
    seen[0].reply.examination.metrics['raftkv_peer_cannot_catch_up{peer="3"}'] = 1
    assert findings(seen) == [("warning", "behind", [3])]
    assert "cannot catch up at this rate of writes" in report_on(ExaminedCluster(seen)).text()
