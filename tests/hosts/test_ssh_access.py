"""The administrator's commands where only ssh reaches the machines, and the causes that `raftkv apply` names."""

import pytest

from tests.harness.hosts.cache import HERE, release, this_tree
from tests.harness.hosts.manual import commands
from tests.harness.hosts.writer import Writer
from tests.hosts.test_apply import apply, are_new, gather_wheels, set_common
from tests.support.long_tests import long_test
from tests.support.releases import LAST_RELEASE

pytestmark = [long_test, pytest.mark.parametrize("form", ["systemd"])]
WITH_FIREWALL = ("--capability=CAP_NET_ADMIN",)
PASSWORD = "correct h0rse"
THROUGH_BASTION = """
Host bastion
    HostName 10.0.0.9
    User visitor
Host 10.0.0.1 10.0.0.2 10.0.0.3
    User deploy
    ProxyJump bastion
    RemoteCommand tmux attach
    RequestTTY force
"""


def enable_ufw(host, *rules):
    host.run("sed -i s/IPV6=yes/IPV6=no/ /etc/default/ufw; sed -i s/^LOGLEVEL=.*/LOGLEVEL=off/ /etc/ufw/ufw.conf")
    host.run("; ".join(f"ufw {each}" for each in (*rules, "--force enable")))


def configure_sshd(host, line):
    host.run(f"echo '{line}' >/etc/ssh/sshd_config.d/own.conf; systemctl restart ssh")


def logins(cluster):
    return [
        host.run("journalctl --sync; journalctl -u ssh | grep -o Accepted || :").count("\n") for host in cluster.hosts
    ]


def test_installation_and_upgrade_through_a_bastion_with_a_sudo_password_and_a_limit_on_connections(cluster):
    def run(command):
        before = logins(cluster)
        said = admin.run(f"time python {HERE}/typing_password.py '{PASSWORD}' {command}", 900)
        assert logins(cluster) == [each + 1 for each in before]
        assert said.count("[sudo]") == command.startswith("raftkv apply")
        assert PASSWORD not in said
        return said

    admin, bastion = cluster.admin, cluster.network.host(9).boot(this_tree(), WITH_FIREWALL)
    bastion.run("useradd --shell /usr/sbin/nologin --password '*' visitor")
    enable_ufw(bastion, "limit 22/tcp")
    for number in 1, 2, 3:
        host = cluster.boot_bare(number, WITH_FIREWALL)
        host.run(f"useradd --create-home --groups sudo deploy; echo 'deploy:{PASSWORD}' | chpasswd")
        configure_sshd(host, "PermitRootLogin no")
        private = "proto tcp from 10.0.0.0/28 to any port"
        enable_ufw(host, f"limit {private} 22", f"allow {private} 2379:2380")
    admin.configure_ssh(THROUGH_BASTION)
    assert not admin.succeeds("timeout 2 bash -c ': </dev/tcp/10.0.0.1/22'")
    admin.run(commands("setup.md", "Start the cluster")[0])
    set_common(cluster)
    gather_wheels(cluster, release(LAST_RELEASE))
    install, init, *others = commands("setup.md", "Private addresses and bastions")
    assert run(f"{install} --yes --verbose").splitlines()[-1].strip() == init
    for command in init, *others:
        run(command)
    assert not admin.succeeds("raftkv --profile cluster/admin --timeout 2 GET key")

    admin.run(f"rm -r wheels; cp -r cluster/apps/shop {cluster.network.share}")
    gather_wheels(cluster, this_tree())
    on_bastion = " ".join(cluster.network.command("on", 9, "/opt/raftkv/bin/python", "/mnt/share/writing.py"))
    with Writer(cluster.network, "/mnt/share/shop", on_bastion):
        said = run(f"{install} --yes")
        assert "raftkv 2.0.0 -> " in said
        assert "(upgrade)" in said
    run("raftkv setup cluster --replace-cas trust --ssh")
    configure_sshd(bastion, "AllowTcpForwarding no")
    said = admin.attempt("raftkv doctor --ssh --profile cluster/admin").stderr
    assert "the jump host bastion does not forward the connection (administratively prohibited)" in said
    bastion.cut_power()
    assert are_new(cluster) == {True}


def test_each_fault_of_the_access_is_named(cluster):
    cluster.set_up(size=1)
    admin, first, new = cluster.admin, cluster[1], cluster.boot_bare(2, WITH_FIREWALL)
    for user in "unknown", "visitor":  # the login refuses the first, and sudo the second
        admin.configure_ssh(f"User {user}")
        assert "nothing to do" in apply(cluster, "--dry-run")
        first.run("id visitor || useradd --password '*' visitor")
    admin.configure_ssh("Host 10.0.0.1\nProxyJump unknown@10.0.0.2")
    assert "jump host 10.0.0.2 failed: unknown@10.0.0.2: Permission denied" in apply(cluster, status=1)
    admin.configure_ssh("")
    said = admin.attempt("raftkv 10.0.0.1:2399 --ssh --profile cluster/admin --timeout 2 GET key")
    assert "connection refused" in said.stdout + said.stderr
    configure_sshd(first, "AllowTcpForwarding no\nMaxSessions 2")
    assert "forbids TCP forwarding" in admin.attempt("raftkv --ssh --profile cluster/admin STATUS").stderr

    with Writer(cluster.network):
        gather_wheels(cluster, this_tree())
        admin.run("raftkv setup cluster --add 10.0.0.2")
        cluster.allow_for_a_busy_machine(new)
        for size in "2m", "20m":  # venv fails with the first, and pip with the second
            new.run(f"mount -t tmpfs -o size={size} none /opt")
            assert " is full; free " in apply(cluster, "--package wheels", status=1)
            new.run("umount /opt")
        enable_ufw(new, "allow 22/tcp", "allow from 10.0.0.1 to any port 2379")
        said = apply(cluster, "--package wheels --timeout 15", status=1)
        assert "10.0.0.1 cannot connect to 10.0.0.2:2380" in said
        new.run("ufw allow 2380/tcp")
        assert "restart" not in apply(cluster, "--package wheels")
        cluster.wait_for_voters(1, 2)
