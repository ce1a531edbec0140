"""The manual's loop over the machines upgrades a cluster while it serves, and ends at the first failure."""

import shutil

from tests.harness.hosts.cache import this_tree
from tests.harness.hosts.images import IMAGE
from tests.harness.hosts.manual import blocks
from tests.harness.hosts.writer import Writer
from tests.support.long_tests import long_test
from tests.support.processes import wait_until

TYPO = "RAFTKV_LEASES=of"
PORT_OF_SSH = "RAFTKV_MONITORING_LISTEN=:22"
"""Passes the check, which binds no port."""


def rolling_restart(cluster):
    """Returns what the loop has printed, and the numbers of the hosts whose nodes it has ended."""
    before = cluster.processes()
    done = cluster.admin.attempt("set +e\n" + blocks("members.md", "Rolling restart")[0], 600)
    changes = zip(cluster.hosts, before, cluster.processes(), strict=True)
    return done.stdout + done.stderr, [host.number for host, old, new in changes if old != new]


def restart_all(cluster):
    said, restarted = rolling_restart(cluster)
    assert restarted == [1, 2, 3]
    assert all(f"{host} serves" in said for host in cluster.hosts)
    return said


@long_test
def test_folder_and_program_of_the_last_release_are_upgraded_under_a_writer(cluster):
    admin, first = cluster.admin, cluster[1]
    cluster.set_up(is_old=True)
    if cluster.form == "systemd":
        name, edit, shown = "raftkv.service", "s/^RestartSec=2/RestartSec=3/", "RestartUSec=3s"
        inspect = "systemctl show -p RestartUSec raftkv"
    else:
        name, edit, shown = "compose.yaml", "s/unless-stopped/always/", "always"
        inspect = "docker inspect --format '{{.HostConfig.RestartPolicy.Name}}' raftkv-10-0-0-1-node-1"
    admin.run(f"sed -i {edit} cluster/{first}/{name}")
    processes = cluster.processes()
    with Writer(cluster.network):  # with the library of the last release
        admin.use(None)
        admin.run("raftkv setup cluster")
        cluster.install()
        assert cluster.processes() == processes
        first.run("raftkv-machine restart")

        if cluster.form == "systemd":
            shutil.copy(this_tree().wheel, cluster.network.share)
            for host in cluster.hosts:  # forced, since the tree may still have the number of that release
                host.run("/opt/raftkv/bin/pip install --no-index --no-deps --force-reinstall /mnt/share/*.whl")
        else:
            admin.run(f"raftkv setup cluster --image {IMAGE}")
            cluster.install()
        restart_all(cluster)
    assert first.run(inspect).strip() == shown, "the operator's edit is kept"
    if cluster.form == "compose":
        assert [host.run("docker ps --format {{.Image}}").split() for host in cluster.hosts] == [[IMAGE, IMAGE]] * 3
    first.run("raftkv-machine backup")


def test_typo_stops_the_loop_at_the_first_machine(cluster):
    cluster.set_up()
    first = cluster[1]
    with Writer(cluster.network) as writer:
        checksums = "find /etc/raftkv -type f | sort | xargs sha256sum"
        before = first.run(checksums), cluster.processes()
        cluster.add_setting(first, TYPO)
        done = cluster.admin.attempt(cluster.installation(first))
        assert (done.status, "LEASES" in done.stderr) == (1, True)
        assert (first.run(checksums), cluster.processes()) == before

        for line, complaint, ended in (TYPO, "LEASES", []), (PORT_OF_SSH, "cannot listen", [1]):
            for host in cluster.hosts:
                host.run(f"echo {line} >>{cluster.installed(host)}/node.env")
            said, restarted = rolling_restart(cluster)
            assert (complaint in said, said.count("raftkv-machine: "), restarted) == (True, 1, ended)
            writer.wait_for_writes()
            for host in cluster.hosts:
                host.run(f"sed -i '$d' {cluster.installed(host)}/node.env")
        assert first.run("raftkv-machine start") == f"{first} serves\n"


@long_test
def test_installation_fails_with_the_last_lines_of_a_node_that_crashes(cluster):
    cluster.prepare(size=1)
    cluster.add_setting(cluster[1], PORT_OF_SSH)
    done = cluster.admin.attempt(cluster.installation(cluster[1]))
    assert (done.status, "started" in done.stdout, "cannot listen" in done.stderr) == (1, False, True)
    assert cluster[1].attempt("raftkv-machine status").status == 1
    cluster.admin.run("sed -i '$d' cluster/10.0.0.1/node.env")
    assert "waits for the administrator's init" in cluster.admin.run(cluster.installation(cluster[1]))


@long_test
def test_restart_spares_the_majority_and_machines_return_after_a_boot_or_with_a_new_disk(cluster):
    cluster.set_up()
    with Writer(cluster.network) as writer:
        cluster[3].run("raftkv-machine stop")
        writer.wait_for_writes()
        said, restarted = rolling_restart(cluster)
        assert ("first bring back member 3" in said, restarted) == (True, [])
        cluster[3].run("raftkv-machine start")

        cluster[1].reboot()
        wait_until(lambda: cluster[1].succeeds("raftkv-machine status"), "the node serves after the boot", 120)

        cluster[2].destroy()
        cluster.install(cluster.boot(2))
        cluster.wait_for_voters(1, 2, 3)
        restart_all(cluster)
