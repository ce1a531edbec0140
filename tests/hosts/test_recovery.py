"""The commands of docs/operating/troubleshooting.md and backup.md bring a cluster back."""

import re

import pytest

from tests.harness.hosts.manual import blocks
from tests.harness.hosts.writer import Writer
from tests.support.long_tests import long_test

REPORT, FROM_SURVIVOR = blocks("troubleshooting.md", "Recover the cluster")
STOP, FROM_BACKUP, SET_ASIDE, START = blocks("backup.md", "Restore a backup")


def follow(cluster, steps, said=""):
    """TOKEN is the first that the previous command has printed."""
    for line in steps.splitlines():
        token = re.search(r"--confirm[ =](\S+)", said)
        said = cluster.admin.run(line.replace("TOKEN", token[1]) if token else line)


def stop_and_report(cluster):
    """An empty member has nothing to report, and fails."""
    said = cluster.admin.attempt(f"set +e\n{REPORT}").stdout
    assert cluster.processes() == [0, 0, 0]
    return said


def start_and_check(cluster):
    follow(cluster, START)
    cluster.wait_for_voters(1, 2, 3)
    with Writer(cluster.network):
        assert cluster[1].run("raftkv-machine restart") == "10.0.0.1 serves\n"
        cluster[3].run("raftkv-machine backup")


def test_survivor_has_every_acknowledged_write_even_with_crlf_in_its_settings(cluster):
    cluster.set_up()
    cluster.admin.run(r"sed -i 's/$/\r/' cluster/*/node.env")
    cluster.install(cluster[1], cluster[2])
    with Writer(cluster.network) as writer:
        cluster[2].run("raftkv-machine stop")
        writer.wait_for_writes()  # from now on, each needs the survivor
        cluster[3].destroy()
        writer.stop()
    cluster.install(cluster.boot(3))
    follow(cluster, FROM_SURVIVOR, stop_and_report(cluster))
    follow(cluster, SET_ASIDE)
    start_and_check(cluster)
    assert writer.lost() == []


@long_test
@pytest.mark.parametrize("all_are_lost", [False, True], ids=["by its name", "copied to a new machine"])
def test_backup_has_the_writes_before_it(cluster, all_are_lost):
    cluster.set_up()
    with Writer(cluster.network) as writer:
        before = writer.acknowledged()
        cluster[1].run("raftkv-machine backup")
    listed = cluster.admin.attempt(FROM_BACKUP.splitlines()[0])
    name, folder = listed.stdout.split()[-1], listed.stderr.split()[-1]
    if all_are_lost:
        cluster.admin.run(f"scp root@10.0.0.1:{folder}/{name} copy.raftkv")
        for host in cluster.hosts:
            host.destroy()
        cluster.install(*map(cluster.boot, (1, 2, 3)))
        name = "copy.raftkv"
        cluster.admin.run(f"chmod 600 {name}; scp {name} root@10.0.0.1:")
    cluster.admin.run(STOP)
    assert cluster.processes() == [0, 0, 0]
    follow(cluster, FROM_BACKUP.replace("NAME", name))
    if not all_are_lost:
        follow(cluster, SET_ASIDE + SET_ASIDE.replace("10.0.0.2", "10.0.0.3"))
    start_and_check(cluster)
    lost = writer.lost()
    assert lost == [*range(lost[0], writer.acknowledged()[-1] + 1)], "the cluster has gone back to one moment"
    assert lost[0] > before[-1]
