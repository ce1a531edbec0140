"""DOCTOR --production, and the metric of the alert for a failed leader."""

import json
import time
from dataclasses import replace
from urllib.request import urlopen

import pytest

from raftkv import Client
from raftkv.__main__ import main
from raftkv.client.backup_file import confirm_backup
from raftkv.client.internal import cluster_of
from raftkv.server.node.sizing.memory import memory_limit
from raftkv.tools.deploy import folder
from raftkv.tools.deploy.rendering.node_settings import MIN_MEMORY, limits_for
from raftkv.tools.doctor.diagnosis import production_report_on, report_on
from raftkv.tools.doctor.production_checks import check_backups
from raftkv.tools.doctor.view import ExaminedCluster
from raftkv.wire.raft_pb2 import Deployment
from tests.modules.tools.doctor.test_findings import NOW, cluster
from tests.support.long_tests import slow_test
from tests.support.processes import Cluster
from tests.support.secured_cluster import SecuredCluster

OF_THIS_MACHINE = {"starved", "slow_disk", "slow_member", "disk_full", "short_lease", "ephemeral_port", "pure_python"}


def deployed(size=3):
    members = [replace(each, address=f"10.0.0.{each.id}:2379") for each in cluster(size)]
    for each in members:
        found = Deployment(has_member_port=True, requires_certificates=True, member_address=f"10.0.0.{each.id}:2380")
        each.reply.examination.deployment.CopyFrom(found)
        each.reply.examination.metrics['raftkv_peer_reachable{peer="4"}'] = 1
    return members


def outcome(members):
    report = production_report_on(ExaminedCluster(members))
    return [(each.name, *each.members) for each in report.findings if each.name != "check_yourself"], report.has_failed


def test_good_cluster_passes_and_manual_checks_are_listed():
    assert outcome(deployed()) == ([], False)
    assert outcome(deployed(4)) == ([("even_voters",)], False)
    text = production_report_on(ExaminedCluster(deployed())).text()
    assert ("can't check the firewall" in text, "all is well" in text) == (True, False)


@pytest.mark.parametrize(
    ("field", "value", "finding", "fails"),
    [
        ("may_found", True, ("may_found", 2), True),
        ("has_member_port", False, ("shared_port", 2), True),
        ("memory_bytes", 1 << 30, ("small_memory", 2), True),
        ("member_address", "10.0.0.1:2390", ("shared_machine", 1, 2), True),
        ("member_address", "10.0.0.2:50051", ("ephemeral_port", 2), False),
        ("requires_certificates", False, ("optional_certificates", 2), False),
    ],
)
def test_one_fault_is_named_and_the_plain_command_ignores_it(field, value, finding, fails):
    members = deployed()
    setattr(members[1].reply.examination.deployment, field, value)
    assert outcome(members) == ([finding], fails)
    assert not report_on(ExaminedCluster(members)).has_failed


def test_unlimited_store_and_small_disk_do_not_pass():
    members = deployed()
    members[0].reply.quota_bytes = 0
    members[2].reply.examination.metrics["raftkv_disk_size_bytes"] = 1e9
    assert outcome(members) == ([("no_state_limit",), ("small_disk", 3)], True)


@pytest.mark.parametrize("memory", [MIN_MEMORY, 4 << 30, 256 << 30])
@pytest.mark.parametrize(("part", "fails"), [(0.95, False), (0.88, True)])
def test_limits_of_setup_fit_its_memory(memory, part, fails):
    members, limits = deployed(), limits_for(memory)
    for each in members:
        each.reply.quota_bytes = limits.state
        each.reply.examination.settings["MAX_HISTORY_BYTES"] = str(limits.history)
        each.reply.examination.settings["MAX_UNSENT_BYTES"] = str(limits.unsent)
        each.reply.examination.deployment.memory_bytes = int(part * memory)
    assert outcome(members)[1] == fails


@pytest.mark.parametrize(
    ("line", "file"), [("0::/a/b", "a/memory.max"), ("4:memory:/a", "memory/memory.limit_in_bytes")]
)
def test_limit_of_a_container_counts_as_its_memory(tmp_path, line, file):
    files = {"proc/self/cgroup": line, f"sys/fs/cgroup/{file}": "4096", "sys/fs/cgroup/a/b/memory.max": "max"}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    assert memory_limit(tmp_path) == 4096


@pytest.mark.parametrize(("uptime_h", "age_h", "levels"), [(99, 24, []), (99, 26, ["warning"]), (1, 26, ["notice"])])
def test_schedule_that_makes_no_backups_is_found(uptime_h, age_h, levels):
    members = deployed()
    for each, hours in zip(members, (99, 99, uptime_h), strict=True):
        each.reply.examination.metrics["process_start_time_seconds"] = NOW - 3600 * hours
    members[1].reply.examination.deployment.backup_time = NOW - 3600 * age_h
    assert [each.level for each in check_backups(ExaminedCluster(members), True)] == levels


@pytest.fixture
def doctor(capfd):
    def doctor(*words):
        """Returns the names of the problems, and those of the notices."""
        capfd.readouterr()
        status = main(["doctor", "--production", *map(str, words), "--json"])
        found = json.loads(capfd.readouterr().out)["value"]
        problems = {each["name"] for each in found if each["level"] != "notice"}
        assert status == bool(problems)
        return problems - OF_THIS_MACHINE, {each["name"] for each in found} - problems - OF_THIS_MACHINE

    return doctor


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    settings = {"ELECTION_TIMEOUT": 3}  # so that a busy machine causes no failover
    with SecuredCluster(tmp_path_factory.mktemp("secured"), settings=settings, options=["--memory", "1GiB"]) as nodes:
        nodes.start()
        nodes.init()
        nodes.wait_settled()
        yield nodes


@slow_test
def test_node_with_the_defaults_fails(doctor, tmp_path):
    with Cluster(tmp_path, 1, is_forked=True) as nodes:
        nodes.start()
        nodes.leader()
        problems, _ = doctor(*nodes.addresses)
    assert problems >= {"no_tls", "no_member_tls", "no_users", "no_backup", "may_found", "shared_port", "no_spare"}


@slow_test
def test_cluster_of_setup_passes_until_it_is_neglected(secured, doctor, tmp_path):
    shop, root, always = secured.add_app("shop", "1MiB"), secured.client(), {"check_yourself", "shared_machine"}
    assert doctor("--profile", secured.admin) == (set(), {*always, "no_backup"})
    assert doctor("--profile", shop) == ({"not_checked"}, always)
    with Client(profile=shop) as app:
        confirm_backup(cluster_of(app))
    assert "no_backup" in doctor("--profile", secured.admin)[1]
    root.backup(tmp_path / "backup")
    root.set_quota("shop/", None)
    root.set_quota("large/", "1TiB")
    root.users.add("ann", "secret")
    root.users.grant("ann", "root")
    folder.write_certificate(shop / "client.pem", "shop", (), folder.read_ca(secured.admin), 0.1)  # backdated a day
    notices = {*always, "broad_rights", "quotas_exceed_store"}
    assert doctor("--profile", secured.admin) == ({"no_quota", "client_certificate"}, notices)


@slow_test
def test_killed_leader_counts_as_a_failover_and_a_stopped_one_does_not(secured):
    def latest_failover():
        times = []
        for node in secured.nodes:
            with urlopen(f"http://{node.machine.monitoring_address}/metrics", timeout=30) as page:
                times += [float(line.split()[1]) for line in page if line.startswith(b"raftkv_failover_timestamp")]
        return max(times)

    def restart_leader(end):
        getattr(leader := secured.leader(), end)()
        leader.start()
        secured.leader()

    restart_leader("stop")
    assert latest_failover() == 0
    before = time.time()
    restart_leader("kill")
    assert before - 1 <= latest_failover() <= time.time() + 1
