"""The commands of docs/operating/setup.md work. A folder stands in for each machine, and this test for systemd."""

import json
import os
import re
import shlex
import signal
import ssl
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from raftkv.client.access.access import Access, make_access
from raftkv.local.calls import NoResponse, call
from raftkv.peers.membership import JOINING, MEMBER_HEADER
from raftkv.wire.raft_pb2 import StatusReply, StatusRequest
from tests.support.long_tests import slow_test
from tests.support.pages import write_programs
from tests.support.ports import free_ports_in_a_row
from tests.support.processes import ROOT, unexpected_in, wait_until
from tests.support.secured_cluster import plain_environment, unit_environment
from tests.support.settings import FAIRLY_STEADY
from tests.support.setup_folders import write_script
from tests.support.standalone import tied_to_this_process

pytestmark = slow_test
PAGE = ROOT / "docs/operating/setup.md"


def commands_under(*headings, page=PAGE):
    sections = dict(part.split("\n", 1) for part in re.split(r"^##+ ", page.read_text("utf-8"), flags=re.M))
    return "".join(re.findall(r"^```sh\n(.*?)^```", "".join(map(sections.get, headings)), re.M | re.S)).splitlines()


class Newcomer(ExitStack):
    """The machines 10.0.0.1 to 10.0.0.4 become ports of 127.0.0.1."""

    def __init__(self, directory):
        super().__init__()
        self.directory = directory
        self.ports = {number: free_ports_in_a_row(3) for number in "1234"}
        self.output = {}
        self._nodes = {}
        write_script(directory / "bin/ssh", 'mkdir -p "$1/root" && cd "$1/root" && DESTDIR=${PWD%/*} sh -c "$2"')
        path = f"{directory}/bin:{Path(sys.executable).parent}:{os.environ['PATH']}"
        settings = {f"RAFTKV_{key}": str(value) for key, value in FAIRLY_STEADY.items()}
        self._environment = plain_environment() | settings | {"PATH": path}

    def root(self, number):
        return self.directory / f"root@127.0.0.1-{self.ports[number]}"

    def type(self, line, statuses=(0,)):
        command = re.sub(r"10\.0\.0\.(\d):2380", lambda found: f"127.0.0.1:{self.ports[found[1]] + 1}", line)
        separator = ":" if line.startswith("raftkv") else "-"
        command = re.sub(r"10\.0\.0\.(\d)", lambda found: f"127.0.0.1{separator}{self.ports[found[1]]}", command)
        if command.endswith("&"):
            return self._start(command[:-1], {})
        self.output[line] = self._run(command, {}, statuses)
        if (machine := re.search(r"ssh root@10\.0\.0\.(\d)", line)) and machine[1] not in self._nodes:
            self._nodes[machine[1]] = self._start(*self._unit(machine[1], "raftkv.service"))
        return self.output[line]

    def run_unit(self, number, unit, option="", statuses=(0,)):
        command, variables = self._unit(number, unit)
        return self._run(f"{command} {option}", variables, statuses)

    def _unit(self, number, unit):
        root = self.root(number)
        text = (root / "etc/systemd/system" / unit).read_text()
        (root / "var/lib" / re.search("^StateDirectory=(.*)", text, re.M)[1]).mkdir(0o700, parents=True, exist_ok=True)
        command = re.search("^ExecStart=/opt/raftkv/bin/(.*)", text, re.M)[1]
        return command.replace(" /", f" {shlex.quote(str(root))}/"), unit_environment(root, unit)

    def _run(self, command, variables, statuses):
        how = {"cwd": self.directory, "env": self._environment | variables, "timeout": 120}
        done = subprocess.run(command, shell=True, input="", capture_output=True, text=True, check=False, **how)
        assert done.returncode in statuses, f"{command}\n{done.stdout}{done.stderr}"
        return done.stdout

    def _start(self, command, variables):
        words = tied_to_this_process(shlex.split(command))
        with open(self.directory / f"{command.split()[0]}.log", "a") as log:
            how = {"cwd": self.directory, "env": self._environment | variables, "stdout": log, "stderr": log}
            process = self.enter_context(subprocess.Popen(words, start_new_session=True, **how))
        self.enter_context(suppress(ProcessLookupError))
        self.callback(os.killpg, process.pid, signal.SIGKILL)
        return process


*FIRST_STEPS, TASK, DOCTOR = commands_under("Start the cluster", "Run a task")


@pytest.fixture(scope="module")
def newcomer(tmp_path_factory):
    with Newcomer(tmp_path_factory.mktemp("page")) as newcomer:
        write_programs(PAGE, newcomer.directory)
        for line in FIRST_STEPS:
            newcomer.type(line)
        yield newcomer
        assert not unexpected_in((newcomer.directory / "raftkv-node.log").read_text())


def test_task_runs_after_at_most_ten_commands(newcomer):
    assert len([*FIRST_STEPS, TASK, DOCTOR]) <= 10
    assert newcomer.type(TASK) == "3\n"
    printed = "".join(newcomer.output.values()).replace(f"{newcomer.directory}/", "")
    assert re.search(r"app = .*?\n\)", PAGE.read_text("utf-8"), re.S)[0] in printed


def test_health_check_and_backup_work_and_doctor_misses_nothing(newcomer):
    wait_until(lambda: newcomer.run_unit("1", "raftkv.service", "--health", (0, 1)) == "node 1 serves\n", "health")
    newcomer.run_unit("1", "raftkv-backup.service")
    assert len([*newcomer.root("1").glob("var/lib/raftkv-backup/*")]) == 2, "a backup and its metrics"
    report = json.loads(newcomer.type(f"{DOCTOR} --json", (0, 1)))  # this machine may be too small or too busy
    found = {finding["name"] for finding in report["value"]}
    assert "check_yourself" in found
    assert found.isdisjoint({"no_tls", "no_member_tls", "optional_certificates", "no_users", "not_checked"})
    assert found.isdisjoint({"may_found", "shared_port", "no_backup", "no_quota", "quotas_exceed_store"})


def test_only_a_members_certificate_opens_the_members_port(newcomer):
    def status(port, ca, name):
        pair = {"cert": folder / f"{name}.pem", "key": folder / f"{name}.key"} if name else {}
        access = make_access(ca=folder / "admin" / ca, **pair)
        if ca == "peer-ca.pem":  # as a node that joins
            access = Access(access.open.keywords["tls"], metadata=((MEMBER_HEADER, JOINING),))
        return call(f"127.0.0.1:{port}", "/RaftNode/Status", StatusRequest(), StatusReply, 60, access)

    folder, port, other = newcomer.directory / "cluster", newcomer.ports["1"], f"127.0.0.1-{newcomer.ports['3']}"
    assert status(port + 1, "peer-ca.pem", f"{other}/peer").id == status(port, "ca.pem", "admin/client").id == 1
    for name in "admin/client", "apps/shop/client", f"{other}/backup/client", f"{other}/server", "":
        with pytest.raises(NoResponse):
            status(port + 1, "peer-ca.pem", name)
    for name in f"{other}/peer", "":
        with pytest.raises(NoResponse):
            status(port, "ca.pem", name)


def test_worker_outlives_a_renewal_and_a_replaced_machine(newcomer):
    certificate = newcomer.root("1") / "etc/raftkv/server.pem"
    former = certificate.read_text()
    for line in commands_under("Renew", page=PAGE.with_name("certificates.md")) + FIRST_STEPS[1:4]:
        newcomer.type(line)
    address = "127.0.0.1", newcomer.ports["1"]
    wait_until(lambda: ssl.get_server_certificate(address) == certificate.read_text() != former, "the new certificate")
    for line in commands_under("Add or replace a machine"):
        if line.endswith("MEMBERS"):
            wait_until(
                lambda line=line: re.search(r"^ *4 .*(voter|leader)", newcomer.type(line), re.M), "member 4 votes"
            )
        else:
            newcomer.type(line)
    assert newcomer.type(TASK) == "3\n"
