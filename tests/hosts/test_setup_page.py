"""The commands of docs/operating/setup.md work."""

import json
import re
import shlex

import pytest

from tests.harness.hosts.cluster import FORMS, Cluster
from tests.harness.hosts.hosts import Network
from tests.harness.hosts.manual import PAGES, commands
from tests.harness.hosts.writer import Writer
from tests.support.pages import write_programs
from tests.support.processes import wait_until

PAGE = PAGES / "setup.md"
ADD_APPLICATION, WORKER, TASK, DOCTOR = commands("setup.md", "Run a task")

ASK_FOR_THE_ID = """
import sys
from raftkv.client.access.access import Access, make_access
from raftkv.tools.local.calls import NoResponse, call
from raftkv.server.peers.membership import JOINING, MEMBER_HEADER
from raftkv.wire.raft_pb2 import StatusReply, StatusRequest

port, ca, *names = sys.argv[1:]
for name in names:
    pair = {"cert": f"cluster/{name}.pem", "key": f"cluster/{name}.key"} if name else {}
    access = make_access(ca=f"cluster/admin/{ca}", **pair)
    if ca == "peer-ca.pem":  # as a node that joins
        access = Access(access.open.keywords["tls"], metadata=((MEMBER_HEADER, JOINING),))
    try:
        print(call(f"10.0.0.1:{port}", "/RaftNode/Status", StatusRequest(), StatusReply, 60, access).id)
    except NoResponse:
        print("refused")
"""


@pytest.fixture(scope="module", params=FORMS)
def cluster(request):
    with Network() as network, Cluster(network, request.param) as cluster:
        cluster.printed_settings = cluster.set_up()
        write_programs(PAGE, cluster.admin.directory)
        cluster.admin.start(WORKER.removesuffix("&"), "worker.log")
        yield cluster


def test_task_runs_after_at_most_ten_commands(cluster):
    assert len([*commands("setup.md", "Start the cluster"), ADD_APPLICATION, WORKER, TASK, DOCTOR]) <= 10
    assert cluster.admin.run(TASK) == "3\n"
    printed = cluster.printed_settings.replace(f"{cluster.admin.directory}/", "")
    assert re.search(r"app = .*?\n\)", PAGE.read_text("utf-8"), re.S)[0] in printed


def test_health_check_and_backup_work_and_doctor_misses_nothing(cluster):
    def has_only_backups_and_metrics():
        listed = host.attempt("raftkv-machine backups")
        names, folder = listed.stdout.split(), listed.stderr.split()[-1]
        return names and {*host.run(f"ls -A {folder}").split()} == {*names, "raftkv.prom"}

    host = cluster[1]
    wait_until(lambda: host.attempt("raftkv-machine status").stdout.startswith("node 1 serves\n"), "health")
    host.run("raftkv-machine backup")
    wait_until(has_only_backups_and_metrics, "a backup and its metrics")  # the hourly one may be under way
    done = cluster.admin.attempt(f"{DOCTOR} --json")
    assert done.status in (0, 1)  # this machine may be too small or too busy
    found = {finding["name"] for finding in json.loads(done.stdout)["value"]}
    assert "check_yourself" in found
    assert found.isdisjoint({"no_tls", "no_member_tls", "optional_certificates", "no_users", "not_checked"})
    assert found.isdisjoint({"may_found", "shared_port", "no_backup", "no_quota", "quotas_exceed_store"})


def test_only_a_members_certificate_opens_the_members_port(cluster):
    def responses(*arguments):
        return cluster.admin.run(shlex.join(["python", "-c", ASK_FOR_THE_ID, *arguments])).split()

    others = "admin/client", "apps/shop/client", "10.0.0.3/backup/client", "10.0.0.3/server", ""
    assert responses("2380", "peer-ca.pem", "10.0.0.3/peer", *others) == ["1", *["refused"] * len(others)]
    assert responses("2379", "ca.pem", "admin/client", "10.0.0.3/peer", "") == ["1", "refused", "refused"]


def test_only_the_nodes_user_can_read_the_keys(cluster):
    host = cluster[1]
    user = host.run(f"ps -o uid= {cluster.processes()[0]}").strip()
    assert user != "0"
    assert host.run(r"find /etc/raftkv -name '*.key' -printf '%m %U\n'") == f"600 {user}\n" * 3


def test_worker_outlives_a_renewal_and_a_replaced_machine(cluster):
    certificate = cluster.folder(cluster[1]) / "server.pem"
    former, processes = certificate.read_text(), cluster.processes()
    with Writer(cluster.network):
        cluster.admin.run(*commands("tls.md", "Renew"))
        cluster.install()
        assert certificate.read_text() != former
        cluster.wait_for_certificates()
        assert cluster.processes() == processes

        old, new = cluster[2], cluster.boot(4)
        old.run("raftkv-machine backup")
        for command in commands("setup.md", "Add or replace a machine")[:2]:
            printed = cluster.admin.run(command)
            if "--add" in command:
                cluster.allow_for_a_busy_machine(new)
            for line in re.findall("^  (.*)", printed, re.M):
                cluster.admin.run(line)
                if line.endswith("MEMBER LIST"):
                    cluster.wait_for_voters(1, 2, 3, 4)
        report = old.run("raftkv-machine uninstall")
        cluster.wait_for_voters(1, 3, 4)
    assert cluster.admin.run(TASK) == "3\n"

    old.reboot()
    services = "systemctl list-unit-files; systemctl list-units" if cluster.form == "systemd" else "docker ps --all"
    assert not re.search(r"raftkv[-.]", old.run(services))
    kept = dict(re.findall(r"^ +(data|backups): (.*)", report, re.M))
    assert old.run(f"ls {kept['data']}")
    assert ".raftkv" in old.run(f"ls {kept['backups']}")
