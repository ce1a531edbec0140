"""Each finding of DOCTOR: the cluster is well except for one thing, and exactly that is named."""

import re
from dataclasses import replace
from types import SimpleNamespace

import pytest

from raftkv.client.failures import CONNECTION_REFUSED, Cause, MemberFailure, member_failure
from raftkv.common.rpc import StatusCode
from raftkv.server.config import NodeConfig
from raftkv.tools.doctor.diagnosis import report_on
from raftkv.tools.doctor.view import ClockReading, ExaminedCluster, ExaminedMember
from raftkv.wire.raft_pb2 import Examination, Member, StatusReply

NOW = 1_800_000_000.0
SYNC = "etcd_disk_wal_fsync_duration_seconds"
TRIP = "etcd_network_peer_round_trip_time_seconds"
PING = "raftkv_peer_round_trip_seconds"
DELAY = "raftkv_scheduling_delay_seconds"
HEALTHY = {
    "process_start_time_seconds": NOW - 36000,
    "etcd_server_leader_changes_seen_total": 3,
    "raftkv_disk_free_bytes": 50e9,
    "raftkv_internal_errors_total": 0,
    'raftkv_alarm{alarm="NOSPACE"}': 0,
    'raftkv_peer_reachable{peer="2"}': 1,
    'raftkv_peer_reachable{peer="3"}': 1,
    'raftkv_certificate_expiry_timestamp_seconds{certificate="TLS_CERT"}': NOW + 60 * 86400,
    f"{SYNC}_count": 1000,
    f"{SYNC}_sum": 5,
    f'{SYNC}_bucket{{le="0.064"}}': 999,
    f'{SYNC}_bucket{{le="0.128"}}': 1000,
    f'{TRIP}_count{{To="2"}}': 1000,
    f'{TRIP}_bucket{{To="2",le="0.1"}}': 995,
}


def cluster(size=3):
    """Members that are well. Member 1 leads."""
    members = [Member(id=id, address=f"10.0.0.{id}:50051") for id in range(1, size + 1)]
    clocks = ClockReading(0.0, 0.001, NOW, 70.0), ClockReading(1.001, 1.002, NOW + 1.001, 71.001)
    seen = []
    for member in members:
        reply = StatusReply(id=member.id, role="follower", term=4, leader_id=1, version="1.0", members=members)
        reply.commit_index = reply.last_log_index = 5000
        reply.reads = "lease"
        reply.state_bytes, reply.quota_bytes = 10, 100
        reply.examination.CopyFrom(Examination(has_client_tls=True, has_member_tls=True, is_open=True))
        seen.append(ExaminedMember(member.id, member.address, reply, clocks=clocks))
        measure(seen[-1], HEALTHY)
    seen[0].reply.role, seen[0].reply.serving = "leader", True
    seen[0].reply.reachability.SetInParent()
    return seen


def measure(member, samples):
    """The member has measured this lately, so it is in its totals too."""
    member.reply.examination.metrics.update(samples)
    member.reply.examination.recent.update(samples)


def findings(seen):
    """(level, name, ids of the members) of each finding"""
    return [(each.level, each.name, [*each.members]) for each in report_on(ExaminedCluster(seen)).findings]


def silent(member, error="connection refused"):
    failure = member_failure(member.address, StatusCode.UNAVAILABLE, error)
    return replace(member, reply=StatusReply(), failure=failure, clocks=())


def test_a_check_can_read_any_number_among_the_settings():
    one, two, _ = cluster()
    two.reply.examination.settings["PEER_TIMEOUT"] = "7.5"
    assert [member.setting("PEER_TIMEOUT") for member in (one, two)] == [NodeConfig().peer_timeout, 7.5]


def test_nothing_is_wrong_with_a_healthy_cluster():
    report = report_on(ExaminedCluster(cluster()))
    assert report.text() == "all is well: 3 of 3 members respond, member 1 leads, version 1.0"


def test_summary_lists_the_versions_from_the_oldest_to_the_newest():
    seen = cluster()
    for member, version in zip(seen, ["1.10.0", "1.9.0", "1.10.0rc1"], strict=True):
        member.reply.version = version
    assert "version 1.9.0 and 1.10.0rc1 and 1.10.0)" in report_on(ExaminedCluster(seen)).text()


def test_hung_disk_is_named_in_place_of_its_symptoms():
    leader, hung, _ = seen = cluster()
    leader.reply.examination.metrics['raftkv_peer_reachable{peer="2"}'] = 0
    hung.reply.last_log_index = 10
    hung.reply.disk.stalled_ms = 7000
    assert findings(seen) == [("warning", "hung_disk", [2])]
    assert "has waited 7 s for its disk" in report_on(ExaminedCluster(seen)).text()


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_hung_disks_of_a_majority_are_critical(role):
    one, two, _ = seen = cluster()
    one.reply.role = role
    one.reply.serving = role == "leader"
    one.reply.disk.stalled_ms = two.reply.disk.stalled_ms = 7000
    assert findings(seen) == [("critical", "hung_disk", [1]), ("critical", "hung_disk", [2])]


def test_entries_that_do_not_arrive_at_a_majority_are_critical_and_the_mtu_is_named():
    leader, *_ = seen = cluster()
    leader.reply.examination.metrics["raftkv_replication_stalled"] = 1
    for peer in 2, 3:
        leader.reply.examination.metrics[f'raftkv_peer_replication_stalled{{peer="{peer}"}}'] = 1
        leader.reply.examination.metrics[f'raftkv_peer_reachable{{peer="{peer}"}}'] = 0
    assert findings(seen) == [("critical", "replication_stalled", [1, 2, 3])]
    assert "do not arrive at member 2 and member 3" in report_on(ExaminedCluster(seen)).text()
    assert "MTU" in report_on(ExaminedCluster(seen)).text()


def test_follower_reports_a_stalled_leader_that_does_not_respond_to_doctor():
    seen = cluster()
    seen[0] = silent(seen[0])
    seen[1].reply.examination.metrics["raftkv_replication_stalled"] = 1
    assert ("critical", "replication_stalled", [1]) in findings(seen)


def test_followers_report_a_leader_that_nobody_can_connect_to():
    one, two, three = cluster()
    for follower in two, three:
        follower.reply.reachability.SetInParent()
        follower.reply.examination.metrics["raftkv_leader_unreachable"] = 1
    seen = [silent(one), two, three]
    assert findings(seen) == [("critical", "leader_unreachable", [1]), ("warning", "out_of_reach", [1])]
    text = report_on(ExaminedCluster(seen)).text()
    assert f"member 1 at {one.address}" in text
    assert "firewall" in text


def test_unreachable_leader_is_named_by_the_address_that_members_use():
    one, two, three = cluster()
    two.reply.examination.metrics["raftkv_leader_unreachable"] = 1
    two.reply.members[0].member_address = "kv1:2380"
    assert "the leader, member 1 at kv1:2380," in report_on(ExaminedCluster([one, two, three])).text()


def test_no_member_responds():
    seen = [ExaminedMember(0, "10.0.0.1:50051", failure=CONNECTION_REFUSED)]
    assert findings(seen) == [("critical", "no_majority", [])]


def test_member_refuses_this_program():
    failure = MemberFailure(Cause.OTHER, "this port needs TLS", "name the file (--cacert)")
    seen = [ExaminedMember(0, "10.0.0.1:50051", failure=failure)]
    assert findings(seen) == [("critical", "refused", [])]
    text = report_on(ExaminedCluster(seen)).text()
    assert "do not accept each other: 10.0.0.1:50051 (this port needs TLS)\n    Name the file (--cacert)." in text
    assert "no member responds" not in text


def test_member_whose_name_is_unknown_gets_advice_on_dns():
    one, two, three = cluster()
    three = silent(replace(three, address="kv3:50051"), "cannot resolve kv3")
    assert "Correct the name in DNS" in report_on(ExaminedCluster([one, two, three])).text()


def test_advice_depends_on_the_kind_of_a_failure_and_not_on_its_words():
    for kind, says_start in (Cause.CONNECTION_REFUSED, True), (Cause.OTHER, False):
        for reason in "connection refused", "other words":
            seen = [ExaminedMember(0, "10.0.0.1:50051", failure=MemberFailure(kind, reason))]
            assert ("Start the node" in report_on(ExaminedCluster(seen)).text()) == says_start


def test_majority_is_missing():
    one, two, three = cluster()
    one.reply.role, one.reply.serving = "follower", False
    assert findings([one, silent(two), silent(three)]) == [("critical", "no_majority", [2, 3])]
    advice = report_on(ExaminedCluster([one, silent(two), silent(three)])).text()
    assert ("Loss of a majority" in advice, "Replace a member" in advice) == (True, False)


def test_silent_majority_may_serve_elsewhere():
    one, two, three = cluster()
    two.reply.role, two.reply.leader_id = "pre-candidate", 0
    text = report_on(ExaminedCluster([silent(one), two, silent(three)])).text()
    assert ("they may still be serving" in text, "force-new-cluster" in text) == (True, False)


def test_leader_distinguishes_members_out_of_reach_from_those_that_are_down():
    one, two, three = cluster()
    one.reply.reachability.followers.append(2)
    seen = [one, silent(two), silent(three)]
    assert findings(seen) == [("warning", "unreachable", [3]), ("warning", "out_of_reach", [2])]


def test_follower_vouches_for_its_leader():
    one, two, three = cluster()
    two.reply.examination.ignored_force = "ignores --force-new-cluster"
    assert findings([silent(one), two, silent(three)]) == [("warning", "out_of_reach", [1, 3])]
    assert findings([silent(one), two, three]) == [("warning", "out_of_reach", [1])]


def test_one_member_is_missing():
    one, two, three = cluster()
    report = report_on(ExaminedCluster([one, two, silent(three)]))
    assert findings([one, two, silent(three)]) == [("warning", "unreachable", [3])]
    assert "stops if one more fails" in report.text()
    assert "Start the node" in report.text()


@pytest.mark.parametrize(("wiped", "missing"), [([2], [3]), ([2, 3], [])])
def test_member_without_its_vote_does_not_count_for_the_majority(wiped, missing):
    seen = cluster()
    seen[0].reply.role, seen[0].reply.serving = "follower", False
    for id in wiped:
        seen[0].reply.members[id - 1].is_wiped = True
    found = findings([silent(member) if member.id in missing else member for member in seen])
    assert found == [("critical", "no_majority", [*missing, *wiped]), *[("warning", "wiped", [id]) for id in wiped]]


def test_majority_without_data_is_told_which_member_has_them():
    seen = cluster()
    seen[0].reply.role, seen[0].reply.serving = "follower", False
    seen[0].reply.members[1].is_wiped = seen[0].reply.members[2].is_wiped = True
    text = report_on(ExaminedCluster(seen)).text()
    assert f"keep the data of {seen[0].name} with `raftkv recover`" in text
    assert "the leader repairs" not in text


def test_missing_learner_is_not_needed_for_a_majority():
    seen = cluster(4)
    seen[0].reply.members[3].is_learner = True
    report = report_on(ExaminedCluster([*seen[:3], silent(seen[3], "DEADLINE_EXCEEDED")]))
    assert [each.name for each in report.findings] == ["unreachable"]
    assert "one more fails" not in report.text()


@pytest.mark.parametrize("size", [1, 2])
def test_small_cluster_survives_no_failure(size):
    assert findings(cluster(size)) == [("warning", "no_spare", [])]


def test_missing_leader_is_named():
    seen = cluster()
    seen[0].reply.role, seen[0].reply.serving = "candidate", False
    assert findings(seen) == [("critical", "no_leader", [])]


def test_leader_that_waits_for_an_earlier_lease_is_named_with_the_time():
    seen = cluster()
    seen[0].reply.serving, seen[0].reply.lease_wait_ms = False, 7210
    assert findings(seen) == [("critical", "lease_wait", [1])]
    text = report_on(ExaminedCluster(seen)).text()
    assert "member 1 (10.0.0.1:50051) leads, but waits 7.3 s more until the lease of an earlier leader" in text
    assert "3 of 3 members respond, member 1 leads" in text


def change_metric(name, value, members=(2,)):
    def change(seen):
        for id in members:
            measure(seen[id - 1], {name: value})

    return change


def change_reply(**fields):
    def change(seen):
        for name, value in fields.items():
            setattr(seen[1].reply, name, value)

    return change


def change_examination(**fields):
    def change(seen):
        for name, value in fields.items():
            setattr(seen[1].reply.examination, name, value)

    return change


def fill_the_state(part):
    def change(seen):
        for member in seen:
            member.reply.state_bytes, member.reply.quota_bytes = int(10 * part), 1000

    return change


def wipe(seen):
    seen[0].reply.members[2].is_wiped = True


def differ_in_a_setting(seen):
    seen[2].reply.examination.settings["PATIENCE"] = "0"


def raise_election_timeout(seen):
    """Then a slow disk does less harm."""
    for member in seen:
        member.reply.examination.settings["ELECTION_TIMEOUT"] = "2"
        measure(member, {f'{SYNC}_bucket{{le="0.064"}}': 900, f'{SYNC}_bucket{{le="0.256"}}': 1000})


def change_clock(**factors):
    """Let the clock of member 3 be late, or too fast."""

    def change(seen):
        first, second = seen[2].clocks
        late, speed = factors.get("late", 0), factors.get("speed", 1)
        steady = first.steady + speed * (second.steady - first.steady)
        clocks = replace(first, time=first.time - late), replace(second, time=second.time - late, steady=steady)
        seen[2] = replace(seen[2], clocks=clocks)

    return change


TLS_CERT = 'raftkv_certificate_expiry_timestamp_seconds{certificate="TLS_CERT"}'


@pytest.mark.parametrize(
    ("change", "found"),
    [
        (change_metric('raftkv_alarm{alarm="NOSPACE"}', 1, (1, 2, 3)), ("critical", "alarm", [])),
        (change_metric("raftkv_pure_python_protobuf", 1), ("warning", "pure_python", [2])),
        (change_clock(speed=1.05), ("critical", "clock_speed", [3])),
        (wipe, ("warning", "wiped", [3])),
        (change_metric('raftkv_peer_reachable{peer="2"}', 0, (1,)), ("warning", "cut_off", [2])),
        (change_metric('raftkv_peer_replication_stalled{peer="2"}', 1, (1,)), ("warning", "replication_stalled", [2])),
        (change_metric("raftkv_resigned_after_stall", 1), ("warning", "replication_stalled", [2])),
        (fill_the_state(81), ("warning", "state_full", [])),
        (fill_the_state(100), ("critical", "state_full", [])),
        (fill_the_state(99.9), ("critical", "state_full", [])),
        (change_metric("raftkv_history_cut_short", 1, (1, 2, 3)), ("warning", "history_short", [])),
        (change_metric("raftkv_disk_free_bytes", 5e8), ("warning", "disk_full", [2])),
        (change_metric(TLS_CERT, NOW + 29 * 86400), ("warning", "certificate", [2])),
        (change_metric(TLS_CERT, NOW - 86400), ("critical", "certificate", [2])),
        (change_metric("raftkv_apply_backlog_seconds", 20), ("warning", "behind", [2])),
        (change_reply(last_log_index=3000), ("warning", "behind", [2])),
        (change_metric(f'{SYNC}_bucket{{le="0.064"}}', 900), ("warning", "slow_disk", [2])),
        (change_metric(f'{TRIP}_bucket{{To="2",le="0.1"}}', 900, (1,)), ("warning", "slow_member", [2])),
        (change_metric("etcd_server_leader_changes_seen_total", 60, (1, 2, 3)), ("warning", "leader_changes", [])),
        (change_examination(has_client_tls=False), ("warning", "plain", [2])),
        (change_examination(has_users=True, has_member_tls=False), ("warning", "open_members", [2])),
        (change_reply(version="1.1"), ("warning", "versions", [])),
        (differ_in_a_setting, ("warning", "settings", [])),
        (change_metric("raftkv_internal_errors_total", 1), ("warning", "bug", [2])),
        (change_clock(late=20), ("notice", "clock_time", [3])),
    ],
)
def test_only_what_is_wrong_is_named(change, found):
    seen = cluster()
    change(seen)
    assert findings(seen) == [found]


@pytest.mark.parametrize(("version", "is_final"), [("2.0.0", True), ("3.0.1", False)])
def test_mixed_versions_say_if_finishing_the_upgrade_ends_the_way_back(version, is_final):
    seen = cluster()
    for member in seen:
        member.reply.version = "3.0.0"
    change_reply(version=version)(seen)
    [finding] = report_on(ExaminedCluster(seen)).findings
    assert ("none can go back to 2.0.0" in finding.mend) == is_final


@pytest.mark.parametrize(
    "change",
    [
        change_clock(speed=1.015),
        change_clock(late=0.5),
        change_examination(is_open=False, has_client_tls=False),
        change_examination(has_users=True),
        raise_election_timeout,
        change_metric("process_start_time_seconds", NOW - 60),
        change_reply(last_log_index=4500),
    ],
)
def test_small_differences_are_not_reported(change):
    seen = cluster()
    change(seen)
    assert findings(seen) == []


@pytest.mark.parametrize("voters", [(1, 2, 3), (2, 3)])
def test_requested_transfers_do_not_count_as_unstable_leadership(voters):
    seen = cluster()
    change_metric("etcd_server_leader_changes_seen_total", 60, (1, 2, 3))(seen)
    change_metric("raftkv_operator_transfers_total", 58, voters)(seen)
    assert findings(seen) == []


@pytest.mark.parametrize(("free", "would_suffice"), [(9e8, True), (1e8, False)])
def test_the_advice_on_a_small_disk_says_whether_the_default_limits_would_fit(free, would_suffice):
    seen = cluster()
    change_metric("raftkv_disk_free_bytes", free)(seen)
    [finding] = report_on(ExaminedCluster(seen)).findings
    assert ("MAX_STATE_BYTES and MAX_HISTORY_BYTES are not set" in finding.mend) == would_suffice


@pytest.mark.parametrize("port", [2390, 0])
def test_member_at_its_port_for_clients_is_named_with_the_fix(port):
    seen = cluster()
    for member in seen:
        deployment = member.reply.examination.deployment
        deployment.has_member_port = True
        deployment.member_address = member.address if member.id == 3 else f"10.0.0.{member.id}:2380"
    deployment.correct_port = port
    assert findings(seen) == [("critical", "wrong_address", [3])] * bool(port)
    assert (f"MEMBER MOVE 3=10.0.0.3:{port}" in report_on(ExaminedCluster(seen)).text()) == bool(port)


def test_members_that_also_accept_plain_connections_are_not_told_to_get_certificates():
    seen = cluster()
    change_examination(has_users=True, has_member_tls=False)(seen)
    for member in seen:
        member.reply.examination.settings["PLAIN"] = "on"
    advice = {each.name: each.mend for each in report_on(ExaminedCluster(seen)).findings}
    assert advice["open_members"].startswith("Remove PLAIN = on")


def starve(member, late_share=0.3):
    """So many of its wake-ups come 50 to 100 ms late."""
    buckets = {f'{DELAY}_bucket{{le="{le}"}}': 1000 * (1 - late_share) for le in (0.025, 0.05)}
    measure(member, {f"{DELAY}_count": 1000, f'{DELAY}_bucket{{le="0.1"}}': 1000, **buckets})


def slow_syncs(member, up_to):
    buckets = {f'{SYNC}_bucket{{le="{le}"}}': 1000 if le >= up_to else 800 for le in (0.064, 0.128, 0.256, 0.512)}
    measure(member, buckets)


@pytest.mark.parametrize("label", ["10", "a"], ids=["raftkv-node", "raftkv-etcd"])
def test_slow_member_is_found_by_its_decimal_or_hexadecimal_id(label):
    seen = cluster(11)
    slow = {f'{TRIP}_count{{To="{label}"}}': 1000, f'{TRIP}_bucket{{To="{label}",le="0.1"}}': 900}
    measure(seen[0], slow)
    assert ("warning", "slow_member", [10]) in findings(seen)


def move_apart(seen, seconds):
    for member in seen:
        others = [other.id for other in seen if other is not member]
        measure(member, {f'{PING}{{peer="{id}"}}': seconds for id in others})
    buckets = {f'{TRIP}_bucket{{To="2",le="{le}"}}': 1000 * (le > seconds) for le in (0.1, 0.25, 0.5, 1)}
    measure(seen[0], buckets)


@pytest.mark.parametrize(
    ("late_share", "syncs", "names"),
    [
        (0.3, 0.064, ["starved"]),
        (0.03, 0.064, []),
        (0.03, 0.128, ["starved"]),
        (0.0, 0.128, ["slow_disk"]),
        (0.3, 0.512, ["starved", "slow_disk"]),
    ],
)
def test_a_disk_is_slow_only_beyond_the_scheduling_delay(late_share, syncs, names):
    seen = cluster()
    starve(seen[1], late_share)
    slow_syncs(seen[1], syncs)
    assert findings(seen) == [("warning", name, [2]) for name in names]


def test_a_few_syncs_are_enough_if_most_are_slow():
    seen = cluster()
    change_metric(f"{SYNC}_count", 10)(seen)
    change_metric(f'{SYNC}_bucket{{le="0.064"}}', 7)(seen)
    assert findings(seen) == []
    change_metric(f'{SYNC}_bucket{{le="0.064"}}', 2)(seen)
    assert findings(seen) == [("warning", "slow_disk", [2])]


@pytest.mark.parametrize("id", [1, 2], ids=["leader", "follower"])
def test_the_network_is_not_blamed_for_heartbeats_that_wait_for_a_disk(id):
    seen = cluster()
    change_metric(f'{TRIP}_bucket{{To="2",le="0.1"}}', 900, (1,))(seen)
    slow_syncs(seen[id - 1], 0.256)
    assert findings(seen) == [("warning", "slow_disk", [id])]


def test_distance_is_shown_and_is_no_problem():
    seen = cluster()
    move_apart(seen, 0.16)
    measure(seen[0], {'raftkv_peer_send_rate_bytes_per_second{peer="2"}': 375_000})
    assert report_on(ExaminedCluster(seen)).text().splitlines()[:2] == [
        "all is well: 3 of 3 members respond, member 1 leads, version 1.0",
        "member 1: sync 5.0 ms; to 2: round trip 160 ms, 3.0 Mbit/s; to 3: round trip 160 ms",
    ]


def test_no_figures_are_shown_for_the_link_to_a_silent_member():
    one, two, three = seen = cluster()
    move_apart(seen, 0.16)
    lines = report_on(ExaminedCluster([one, two, silent(three)])).text().splitlines()
    assert "member 1: sync 5.0 ms; to 2: round trip 160 ms" in lines


def test_a_lease_that_is_too_short_for_the_majority_is_named_with_one_that_suffices():
    seen = cluster()
    move_apart(seen, 0.35)
    (finding,) = report_on(ExaminedCluster(seen)).findings
    assert (finding.name, finding.mend[:24]) == ("short_lease", "Set LEASE_DURATION = 0.7")
    for member in seen:
        member.reply.examination.settings["LEASE_DURATION"] = "0.7"
    assert findings(seen) == []


def test_one_distant_member_does_not_shorten_the_lease():
    seen = cluster()
    move_apart(seen, 0.35)
    seen[0].reply.examination.metrics[f'{PING}{{peer="3"}}'] = 0.001
    assert findings(seen) == []


def test_no_firewall_is_blamed_for_a_slow_member():
    seen = cluster()
    move_apart(seen, 0.16)
    seen[0].reply.examination.metrics['raftkv_peer_reachable{peer="2"}'] = 0
    (finding,) = report_on(ExaminedCluster(seen)).findings
    assert finding.name == "cut_off"
    assert finding.mend.startswith("Its responses may only be late, since a round trip takes 160 ms.")


def test_slow_responses_say_little_about_clocks():
    seen = cluster()
    first, second = seen[2].clocks
    seen[2] = replace(seen[2], clocks=(first, replace(second, responded=1.2, steady=second.steady + 0.1)))
    assert findings(seen) == []


def test_speed_of_clocks_does_not_matter_without_leases():
    seen = cluster()
    change_clock(speed=1.05)(seen)
    for member in seen[:2]:
        member.reply.reads = "quorum"
    assert ("critical", "clock_speed", [3]) in findings(seen)
    seen[2].reply.reads = "quorum"
    assert findings(seen) == []


def test_lease_and_speed_of_clocks_do_not_matter_where_a_quorum_confirms_reads():
    seen = cluster()
    move_apart(seen, 0.35)
    change_clock(speed=1.05)(seen)
    for member in seen:
        member.reply.reads = "quorum"
    assert findings(seen) == []


def test_step_of_a_coarse_clock_does_not_count_as_a_difference_in_speed(monkeypatch):
    seen = cluster()
    change_clock(speed=1.05)(seen)
    first, second = seen[2].clocks
    step_s = 0.05 * (second.responded - first.responded)
    monkeypatch.setattr("time.get_clock_info", lambda _: SimpleNamespace(resolution=step_s))
    assert findings(seen) == []


def test_small_difference_in_speed_is_not_rounded_to_nothing():
    seen = cluster()
    change_clock(speed=1.006)(seen)
    for member in seen:
        member.reply.examination.settings["CLOCK_DRIFT"] = "0.0001"
    [finding] = report_on(ExaminedCluster(seen)).findings
    assert re.search(r" runs 0\.[1-9]\d*% faster ", finding.problem)


def test_certificate_that_has_expired_is_named_with_its_age():
    seen = cluster()
    change_metric(TLS_CERT, NOW - 3 * 86400)(seen)
    [finding] = report_on(ExaminedCluster(seen)).findings
    assert finding.problem == "member 2 (10.0.0.2:50051): TLS_CERT expired 3 days ago"


def test_most_important_finding_comes_first():
    seen = cluster()
    change_clock(late=20)(seen)
    change_reply(version="1.1")(seen)
    change_metric('raftkv_alarm{alarm="NOSPACE"}', 1)(seen)
    assert [level for level, _, _ in findings(seen)] == ["critical", "warning", "notice"]


@pytest.mark.parametrize(
    ("metric", "finding"),
    [
        ('raftkv_peer_state_differs{peer="3"}', ("critical", "state_differs", [3])),
        ("raftkv_state_disputed", ("critical", "state_disputed", [2])),
        ("raftkv_damaged_files_total", ("warning", "damaged_file", [2])),
        ("raftkv_data_directory_deleted", ("critical", "directory_deleted", [2])),
        ("raftkv_damaged_folders", ("warning", "damaged_file", [2])),
    ],
)
def test_results_of_the_checks_of_state_and_files_are_reported(metric, finding):
    seen = cluster()
    measure(seen[1], {metric: 1})
    assert findings(seen) == [finding]
