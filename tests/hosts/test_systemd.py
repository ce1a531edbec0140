"""What can go wrong only under systemd is said at once."""

import json
import re
import shutil

import pytest

from tests.harness.hosts.cache import PYTHON_LINK
from tests.harness.hosts.manual import commands
from tests.support.long_tests import long_test
from tests.support.processes import ROOT


@pytest.fixture
def form():
    return "systemd"


def refusal(cluster):
    done = cluster.admin.attempt(cluster.installation(cluster[1]))
    assert done.status == 1
    assert cluster[1].run("find /etc -path '*raftkv*' ! -type d") == "", "nothing is installed"
    return done.stderr


@pytest.mark.parametrize(
    "make_venv",
    [
        pytest.param("cp -a /usr/local/lib/conda ~ && ~/conda/bin/python3 -m venv", id="Python in the home of root"),
        pytest.param(f"umask 077 && {PYTHON_LINK} -m venv", id="umask 077"),
    ],
)
def test_program_that_the_service_cannot_run_is_refused_with_the_fix(cluster, make_venv):
    cluster.prepare(size=1)
    host = cluster[1]
    host.run(f"mv /opt/raftkv/bin former; {make_venv} --without-pip /opt/raftkv; cp former/raftkv* /opt/raftkv/bin")
    host.run("/opt/raftkv/bin/raftkv-node --version")
    said = refusal(cluster)
    assert "outside /root" in said
    host.run(re.search(r"chmod .*? /opt/raftkv", said)[0])
    host.run(f"rm /opt/raftkv/bin/python*; {PYTHON_LINK} -m venv --without-pip /opt/raftkv")
    cluster.install()


def test_program_on_the_path_is_linked_unless_the_unit_would_hide_it(cluster):
    def move(old, new):
        host.run(f"mv {old} {new}; sed -i '1s|{old}|{new}|' {new}/bin/raftkv*; ln -sf {new}/bin/raftkv* /usr/local/bin")

    cluster.prepare(size=1)
    host = cluster[1]
    move("/opt/raftkv", "/home/venv")
    assert "python3.15 -m venv --clear /opt/raftkv" in refusal(cluster)
    move("/home/venv", "/usr/local/venv")
    cluster.install()
    assert host.run("readlink /opt/raftkv/bin/raftkv") == "/usr/local/venv/bin/raftkv\n"
    units = "raftkv.service raftkv-backup.timer"
    assert host.run(f"systemctl is-enabled {units}; systemctl is-active {units}") == "enabled\n" * 2 + "active\n" * 2


def test_folder_of_another_machine_is_refused(cluster):
    cluster.prepare(size=1)
    cluster.admin.run("raftkv setup other 10.0.0.2; rm -r cluster/10.0.0.1; mv other/10.0.0.2 cluster/10.0.0.1")
    assert "10.0.0.2, which is no address of this machine" in refusal(cluster)


def test_setting_that_systemd_would_drop_is_refused(cluster):
    cluster.prepare(size=1)
    cluster.add_setting(cluster[1], "export RAFTKV_TLS_CRL=/etc/raftkv/own.pem")
    assert "without export" in refusal(cluster)


@long_test
def test_wait_for_the_clock_is_explained_and_the_journal_has_priorities(cluster):
    cluster.prepare(size=1)
    host = cluster[1]
    host.run("rm /run/raftkv/waited")
    if "NTPSynchronized=yes" in host.run("timedatectl show"):  # the clock is this machine's, and must be left alone
        host.run(r"cd /usr/local/bin; printf '#!/bin/sh\necho NTPSynchronized=no' >timedatectl; chmod +x timedatectl")
    assert "waits up to 30 s for the clock" in cluster.admin.run(f"{cluster.installation(host)} 2>&1")
    assert "clock" not in host.run("raftkv-machine restart 2>&1")
    assert host.run("journalctl --unit raftkv --priority warning").count("the clock is not synchronized") == 1

    host.attempt("echo RAFTKV_LEASES=of >>/etc/raftkv/node.env; systemctl restart raftkv")
    lines = host.run("journalctl --sync; journalctl --identifier raftkv-node --output json").splitlines()
    entries = [(entry["PRIORITY"], entry["MESSAGE"]) for entry in map(json.loads, lines)]
    assert "6" in dict(entries)
    assert "LEASES" in dict(entries)["3"]
    assert not [text for _, text in entries if re.match(r"<\d>|[-\dT ]*\d\d:\d\d:\d\d", text)]


@long_test
def test_unit_in_deploy_runs_a_cluster(cluster):
    shutil.copytree(ROOT / "deploy", cluster.network.share / "deploy")
    _, *steps, start = commands("deployment.md", "systemd")  # the hosts have the venv
    for number in 1, 2, 3:
        own_id = f"sed -i '/_ID=/s/1/{number}/; /_LISTEN=/s/1:/{number}:/' /etc/raftkv/node.env"
        cluster.boot(number).run("\n".join(["cd /mnt/share", *steps, own_id, start]))
    cluster.admin.run("raftkv 10.0.0.1:2379 --timeout 60 SET colour blue")
    assert cluster.admin.run("raftkv 10.0.0.3:2379 --timeout 60 GET colour") == "blue\n"
