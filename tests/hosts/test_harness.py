"""The test hosts are confined, and nothing of them is left."""

import subprocess
import sys
from pathlib import Path

from tests.support.processes import ROOT, wait_until


def test_host_is_reached_by_ssh_and_has_no_route_out(network):
    host = network.host(1).boot()
    assert network.admin.run("ssh root@10.0.0.1 cat /proc/1/comm /etc/hostname") == "systemd\nhost1\n"
    for computer in host, network.admin:
        assert [route.split()[0] for route in computer.run("ip route").splitlines()] == ["10.0.0.0/24"]
    assert {options[:2] for options in host.run("findmnt -Rno OPTIONS /proc/sys").split()} == {"ro"}


def test_host_reboots_while_a_command_runs_in_it(network):
    host = network.host(1).boot()
    # systemd's shutdown stops all processes for a moment. This one is stopped for certain.
    reboot = "until grep -q stopped /proc/$$/status; do :; done; systemctl reboot"
    host.attempt(f"touch /run/before-reboot; ({reboot}) & kill -STOP $$")
    wait_until(lambda: host.succeeds("test ! -e /run/before-reboot"), "the host boots again", 180)


def test_killed_run_leaves_nothing_and_spares_another(network):
    host = network.host(1).boot()
    program = """from tests.harness.hosts.hosts import Network
with Network() as other:
    other.host(1).boot()
    input(f"{other.directory.name}\\n")"""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", program], cwd=ROOT, text=True, **pipes) as run:
        name = run.stdout.readline().strip()
        parts = network.directory.with_name(name), network.cgroup.with_name(name), Path(f"/run/netns/{name}-1")
        assert all(part.exists() for part in parts)
        run.kill()
    wait_until(lambda: not any(part.exists() for part in parts), "all is removed")
    assert host.succeeds("systemctl is-active ssh")
