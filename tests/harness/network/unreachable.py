"""Three nodes with host names, whose addresses fail in various ways while their own connections work.

Each node runs in a network namespace, and has a hosts file of its own. test_unreachable.py runs this program in a
sandbox, once for each scenario. The client runs on the router.
"""

import os
import resource
import subprocess
import sys
import time
from pathlib import Path

from raftkv.tools.doctor.diagnosis import diagnose
from tests.harness.nemesis.sandbox import run
from tests.harness.network.wrong_mtu import IDS, RoutedCluster, build_network, host, limit_links_to
from tests.support.processes import Cluster, unexpected_in, wait_until

ROUTER = 0
LONGER_THAN_A_HANDOVER_S = 25


class NamedCluster(RoutedCluster):
    """Further options: "everywhere" for nodes that listen on all addresses, "nat" for a leader behind address
    translation, and "dns" for a name server that is down, so that a missing name is a temporary failure."""

    def __init__(self, directory, options):
        super().__init__(directory, options, host_of=lambda id: f"kv{id}")
        self.hosts = {id: host(id) for id in IDS}
        if "nat" in options:
            self.hosts[1] = translate_addresses_of_1()
        self.publish(IDS, (ROUTER, *IDS))
        run("mount", "--bind", str(directory / f"hosts{ROUTER}"), "/etc/hosts")
        sources = "files dns" if "dns" in options else "files"
        for name, text in ("nsswitch.conf", f"hosts: {sources}\n"), ("resolv.conf", "nameserver 127.0.0.1\n"):
            (directory / name).write_text(text)
            run("mount", "--bind", str(directory / name), f"/etc/{name}")
        listen = ["env", "RAFTKV_LISTEN=:7001"] if {"everywhere", "nat"} & {*options} else []
        own_hosts = "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"'
        self.launcher = lambda node: ["ip", "netns", "exec", f"n{node.id}", *own_hosts, f"hosts{node.id}", *listen]

    def publish(self, names, machines):
        """Let these machines know the names of only these members."""
        for machine in machines:
            lines = [f"{self.hosts[id]} kv{id}\n" for id in names]
            with (self.directory / f"hosts{machine}").open("a+") as file:  # the mount needs the same file
                file.truncate(0)
                file.write("127.0.0.1 localhost\n" + "".join(lines))

    def findings(self):
        with self.client() as client:
            return diagnose(client).findings

    def reports(self, id):
        return "\nraftkv_leader_unreachable 1" in self.get(id, "/metrics")[1]


def apply_rules(chains, *launcher):
    table = f"table ip rules\ndelete table ip rules\ntable ip rules {{\n{chains}\n}}\n"
    subprocess.run([*launcher, "nft", "-f", "-"], input=table, text=True, check=True)


def firewall(id, rule):
    """The first call also switches on the tracking of connections, which a later stateful rule needs."""
    chain = f"chain arriving {{\ntype filter hook input priority 0\nct state invalid counter\n{rule}\n}}"
    apply_rules(chain, "ip", "netns", "exec", f"n{id}")


def translate_addresses_of_1():
    public = "10.99.0.1"
    run("ip", "address", "add", f"{public}/32", "dev", "lo")
    inward = f"ip daddr {public} dnat to {host(1)}"
    hooks = ("prerouting", inward), ("output", inward), ("postrouting", f"ip saddr {host(1)} snat to {public}")
    apply_rules("\n".join(f"chain {hook} {{\ntype nat hook {hook} priority -100\n{rule}\n}}" for hook, rule in hooks))
    return public


NEW_CONNECTIONS = "tcp dport 7001 ct state new drop"

# ---- another member takes over ---------------------------------------------------------------------------------------


def dropping_firewall(cluster):
    firewall(1, "tcp dport 7001 drop")
    _expect_handover(cluster)


def rejecting_firewall(cluster):
    firewall(1, "tcp dport 7001 reject with tcp reset")
    _expect_handover(cluster)


def stateful_firewall(cluster):
    firewall(1, NEW_CONNECTIONS)
    _expect_handover(cluster)


def stateful_firewall_at_a_follower_too(cluster):
    firewall(2, NEW_CONNECTIONS)
    stateful_firewall(cluster)
    assert cluster[3].status(10).role == "leader"


def deleted_record(cluster):
    cluster.publish([2, 3], (ROUTER, *IDS))
    began = time.monotonic()
    # After many lookups in a row, a process reuses the last response for two seconds, also for a deleted record.
    wait_until(lambda: not cluster.writes("before"), "the fault stops the writes", 5)
    _expect_handover(cluster, began)


def _expect_handover(cluster, began=None):
    began = began or time.monotonic()
    assert cluster.writes("again", timeout=30)
    print(f"writes have resumed after {time.monotonic() - began:.1f} s")
    assert time.monotonic() - began > 10
    assert "WARNING gives up the leadership" in cluster[1].log
    assert cluster[3].status(10).term == cluster.term + 1


# ---- no other member can do better -----------------------------------------------------------------------------------


def no_successor(cluster):
    cluster.kill([cluster[3]])
    firewall(1, "tcp dport 7001 drop")
    _expect_report(cluster)
    firewall(1, "")
    _expect_recovery(cluster)


def firewall_at_every_member(cluster):
    for id in IDS:
        firewall(id, f"ip saddr {{ {', '.join(map(host, IDS))} }} {NEW_CONNECTIONS}")
    _expect_report(cluster)
    for id in reversed(IDS):
        firewall(id, "")
    _expect_recovery(cluster)


def no_names_at_any_member(cluster, members=IDS):
    cluster.publish([], members)
    _expect_report(cluster)
    assert cluster.writes("during the outage")
    assert [cluster.get(1, "/health")[0], cluster.get(2, "/livez")[0]] == [200, 200]
    cluster.publish(IDS, members)
    _expect_recovery(cluster)


def no_names_at_the_followers(cluster):
    no_names_at_any_member(cluster, [2, 3])


def _expect_report(cluster):
    wait_until(lambda: cluster.reports(2), "a follower's metrics show the fault", 30)
    (finding,) = (each for each in cluster.findings() if each.name == "leader_unreachable")
    assert finding.level == "critical"
    assert "firewall" in finding.mend
    for id in 1, 2:
        assert "WARNING the members cannot open new connections to the leader" in cluster[id].log


def _expect_recovery(cluster):
    wait_until(lambda: not cluster.reports(2), "the report ends")
    assert cluster.writes("again")
    assert cluster.has_kept_its_leader()


# ---- no evidence -----------------------------------------------------------------------------------------------------


def _expect_calm(cluster, seconds=LONGER_THAN_A_HANDOVER_S):
    """Write for a while. No member may take the leader for unreachable."""
    end = time.monotonic() + seconds
    wait_until(lambda: cluster.writes("calm") and time.monotonic() > end, "the time is over", seconds + 60)
    assert cluster.has_kept_its_leader()
    assert not any("cannot open new connections" in node.log for node in cluster.nodes)


def no_fault(cluster):
    _expect_calm(cluster)


def name_server_is_down(cluster):
    cluster.publish([], IDS)
    _expect_calm(cluster)


def followers_restart(cluster):
    for id in 2, 3:
        _expect_calm(cluster, 6)
        cluster[id].stop()
        cluster.start_node(id)
        cluster[id].wait_ready(120)
        cluster.wait_caught_up()
    _expect_calm(cluster, 17)


def saturated_links(cluster):
    limit_links_to([2, 3], kbits=300)
    with cluster.client(timeout=150) as client:
        client.set("key", os.urandom(1 << 20))
    _expect_calm(cluster, 0)


def leader_runs_out_of_descriptors(cluster):
    """For longer than the time between two attempts, so that each follower meets the fault."""
    pid = cluster[1].process.pid
    limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    with cluster.client() as client:
        client.set("key", "before")
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (3, limits[1]))
        end = time.monotonic() + 7
        wait_until(lambda: cluster[2].status(10) and time.monotonic() > end, "the moment is over")
        resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)
    _expect_calm(cluster, 15)


# ---- a machine gets another address ----------------------------------------------------------------------------------


def _give_3_another_address(cluster):
    cluster.hosts[3] = "192.168.3.3"
    run("ip", "-n", "n3", "address", "flush", "dev", "eth0")
    run("ip", "-n", "n3", "address", "add", "192.168.3.3/24", "dev", "eth0")
    run("ip", "-n", "n3", "route", "add", "default", "via", "192.168.3.1")
    cluster.publish(IDS, (ROUTER, *IDS))
    assert cluster.writes("moved")


def new_address(cluster):
    _give_3_another_address(cluster)
    wait_until(lambda: "kv3 now has the address 192.168.3.3" in cluster[3].log, "its log names the address", 45)
    assert "restart this node" in cluster[3].log
    cluster[3].stop()
    cluster.start_node(3)
    wait_until(lambda: "follows 1" in cluster[3].log, "it is back")
    assert cluster.has_kept_its_leader()


def new_address_needs_no_restart(cluster):
    before = cluster[3].log.count("follows 1")
    _give_3_another_address(cluster)
    wait_until(lambda: cluster[3].log.count("follows 1") > before, "it is back")
    assert "restart" not in cluster[3].log


# ---- addresses that are easy to get wrong ----------------------------------------------------------------------------


def own_name_on_loopback_with_join(cluster):
    cluster[3].stop()
    cluster.hosts[3] = "127.0.1.1"
    cluster.publish(IDS, [3])
    cluster[3].joins = True
    cluster.start_node(3)
    wait_until(lambda: "listens only on 127.0.1.1" in cluster[3].log, "the node warns")


def link_local_addresses_on_grpcio(cluster):
    run("ip", "address", "add", "fe80::1/64", "dev", "lo", "nodad")
    addresses = "[fe80::1%lo]:7003", "[fe80::1%25lo]:7004"
    (directory := cluster.directory / "link-local").mkdir()
    with Cluster(directory, 2, {"TRANSPORT": "grpcio"}, addresses) as other:
        other.start()
        with other.client(60) as client:
            client.set("key", "value")
            assert client.get("key") == b"value"


def main(directory, scenario, *options):
    build_network()
    for id in IDS:
        firewall(id, "")
    cluster = NamedCluster(Path(directory), options)
    try:
        cluster.begin()
        globals()[scenario](cluster)
        assert not any(unexpected_in(node.log) for node in cluster.nodes)
    except BaseException:
        print(cluster.last_words())
        raise
    finally:
        cluster.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
