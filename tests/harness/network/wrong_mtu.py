"""Three nodes behind a router that drops large packets, or has thin links.

Each node runs in a network namespace. test_wrong_mtu.py runs this program in a sandbox, once for each scenario. The
client runs on the router, whose own packets always pass.
"""

import base64
import json
import os
import ssl
import subprocess
import sys
import time
import urllib.error
import urllib.request
from contextlib import suppress
from pathlib import Path

from raftkv import Error
from raftkv.tools.doctor.diagnosis import diagnose
from tests.harness.nemesis.sandbox import furnish, run
from tests.support.certificates import Authority
from tests.support.hung_disks import hung_disk, node_with_hanging_disk, slow_disk
from tests.support.processes import Cluster, unexpected_in, wait_until
from tests.support.releases import LAST_RELEASE, program_of

IDS = 1, 2, 3
LARGE = "x" * 3000
HUGE_BYTES = 16 << 20


def host(id):
    return f"192.168.{id}.2"


def connections_of(id):
    command = f"ip netns exec n{id} ss -Htn state established dport = :7001".split()
    return len(subprocess.run(command, capture_output=True, check=True).stdout.splitlines())


class RoutedCluster(Cluster):
    """Node 1 leads at first. `options` may have "grpcio", "tls", "large" for values of HUGE_BYTES, and "mixed" for
    followers of the last release."""

    def __init__(self, directory, options, host_of=host):
        settings = {"SNAPSHOT_LOG_BYTES": 1 << 20, "KEPT_LOG_BYTES": 1, "MAX_VALUE_BYTES": 1 << 20}
        self._http_port = 7001
        if "grpcio" in options:
            self._http_port = 7002
            settings |= {"TRANSPORT": "grpcio", "HTTP_LISTEN": "0.0.0.0:7002"}
        if "large" in options:
            # On a busy machine, copying such a value can pause a node for longer than the default election timeout.
            settings |= {"MAX_VALUE_BYTES": HUGE_BYTES, "MAX_BATCH_BYTES": 3 * HUGE_BYTES, "ELECTION_TIMEOUT": 1}
        if "tls" in options:
            authority = Authority(directory)
            own = authority.issue("node", tuple({*map(host, IDS), *map(host_of, IDS)}))
            settings |= {"TLS_CERT": own.cert, "TLS_KEY": own.key, "TLS_CA": authority.ca}
        super().__init__(directory, settings=settings, addresses=[f"{host_of(id)}:7001" for id in IDS])
        self.ca = settings.get("TLS_CA")
        self.launcher = lambda node: ["ip", "netns", "exec", f"n{node.id}"]
        self._script = program_of(LAST_RELEASE, directory / "release") if "mixed" in options else None

    def start_node(self, id):
        script = [self._script] if self._script and id != 1 else []
        self.program = node_with_hanging_disk(*script, sync_s=0)
        self[id].launch()

    def begin(self):
        for id in IDS:
            self.start_node(id)
        for node in self.nodes:
            node.wait_ready(120)
        wait_until(lambda: self.writes("ready"), "the first write")
        wait_until(self._have_votes, "all nodes have their votes")
        wait_until(lambda: all(connections_of(id) >= 6 for id in IDS), "the members have opened all their connections")
        self.lead()
        self.wait_caught_up()

    def lead(self):
        wait_until(self._hand_to_first, "node 1 leads")
        self.term = self[1].status(10).term

    def _have_votes(self):
        with suppress(Error), self.client() as client:
            return not any(row.lacks_vote for row in client.status())

    def _hand_to_first(self):
        with suppress(Error), self.client() as client:
            return client.transfer_leadership(1) == 1

    def writes(self, value, timeout=3.0):
        with suppress(Error), self.client(timeout) as client:
            client.set("key", value)
            return True
        return False

    def get(self, id, path, body=None):
        """The status and the text of a page."""
        context = self.ca and ssl.create_default_context(cafile=self.ca)
        handlers = urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
        url = f"{'https' if self.ca else 'http'}://{host(id)}:{self._http_port}{path}"
        try:
            with urllib.request.build_opener(*handlers).open(url, body, timeout=20) as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()

    def health_names_mtu(self, id):
        status, text = self.get(id, "/health")
        return status == 503 and "MTU" in json.loads(text)["reason"]

    def stall_levels(self):
        """The levels of DOCTOR's findings about stalls."""
        with self.client() as client:
            found = [each for each in diagnose(client).findings if each.name == "replication_stalled"]
        assert all("MTU" in each.problem for each in found)
        return [each.level for each in found]

    def has_kept_its_leader(self):
        status = self[1].status(10)
        return (status.role, status.term) == ("leader", self.term)


def build_network():
    furnish()
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
    for id in IDS:
        name = f"n{id}"
        run("ip", "netns", "add", name)
        run("ip", "link", "add", name, "type", "veth", "peer", "name", "eth0", "netns", name)
        run("ip", "address", "add", f"192.168.{id}.1/24", "dev", name)
        run("ip", "link", "set", name, "up")
        run("ip", "-n", name, "address", "add", f"{host(id)}/24", "dev", "eth0")
        run("ip", "-n", name, "link", "set", "lo", "up")
        run("ip", "-n", name, "link", "set", "eth0", "up")
        run("ip", "-n", name, "route", "add", "default", "via", f"192.168.{id}.1")


def drop_large_packets(sources, targets=IDS):
    rules = "\n".join(
        f"ip saddr {host(a)} ip daddr {host(b)} meta length > 1420 drop" for a in sources for b in targets
    )
    table = f"""
        table ip mtu
        delete table ip mtu
        table ip mtu {{
            chain routed {{
                type filter hook forward priority 0
                {rules}
            }}
        }}
    """
    subprocess.run(["nft", "-f", "-"], input=table, text=True, check=True)


def limit_links_to(ids, kbits):
    for id in ids:
        run(*f"tc qdisc add dev n{id} root tbf rate {kbits}kbit burst 3000 latency 100ms".split())


# ---- large packets are lost ------------------------------------------------------------------------------------------


def leader(cluster, value=LARGE):
    drop_large_packets([1])
    assert cluster.writes("small")
    began = time.monotonic()
    assert cluster.writes(value, timeout=30)
    print(f"writes have resumed after {time.monotonic() - began:.1f} s")
    assert not cluster.has_kept_its_leader()
    assert "WARNING its entries do not arrive" in cluster[1].log
    assert cluster.stall_levels() == ["warning"]


def writes_through_the_former_leader(cluster):
    """It forwards those of etcd's clients. A large one is lost, but must not block the small ones for good."""

    def puts(value):
        body = json.dumps({"key": "a2V5", "value": base64.b64encode(value.encode()).decode()})
        return cluster.get(1, "/v3/kv/put", body.encode())[0] == 200

    leader(cluster)
    assert not puts(LARGE)
    wait_until(lambda: puts("small"), "a small write succeeds", 15)


def leader_with_a_mebibyte(cluster):
    leader(cluster, os.urandom(1 << 20))


def leader_with_half_a_mebibyte(cluster):
    leader(cluster, os.urandom(1 << 19))


def leader_without_successor(cluster):
    cluster.kill([cluster[3]])
    drop_large_packets([1])
    assert not cluster.writes(LARGE)
    wait_until(lambda: cluster.health_names_mtu(1) and cluster.health_names_mtu(2), "/health fails", 30)
    assert cluster.stall_levels() == ["critical"]
    assert "\nraftkv_replication_stalled 1" in cluster.get(1, "/metrics")[1]
    assert "MTU" in cluster[1].log
    assert [cluster.get(1, path)[0] for path in ("/livez", "/readyz", "/health?serializable=true")] == [200] * 3
    with cluster.client() as client:
        assert client.get("key") == b"ready"
    drop_large_packets([])
    wait_until(lambda: cluster.writes("small") and cluster.get(2, "/health")[0] == 200, "the stall ends")
    assert cluster.has_kept_its_leader()


def all_links(cluster):
    drop_large_packets(IDS)
    assert not cluster.writes(LARGE, timeout=45)
    wait_until(lambda: all(map(cluster.health_names_mtu, IDS)), "/health fails", 15)
    assert cluster.stall_levels() == ["critical"]
    with cluster.client() as client:
        assert client.get("key") == b"ready"
    assert sum(node.log.count("have not arrived") for node in cluster.nodes) <= 2
    drop_large_packets([])
    wait_until(lambda: cluster.writes(LARGE), "the stall ends")


def second_term_without_a_handshake(cluster):
    """With TLS, a former leader cannot replace its connections for entries. It has to serve reads all the same."""
    leader(cluster)
    cluster.wait_caught_up()
    cluster.lead()
    with cluster.client() as client:
        assert client.get("key") == LARGE.encode()
    assert cluster.has_kept_its_leader()


def follower(cluster):
    drop_large_packets(IDS, [3])
    assert cluster.writes(LARGE)
    _expect_stall_at_3(cluster)


def snapshot(cluster):
    _leave_3_behind(cluster)
    drop_large_packets(IDS, [3])
    cluster.start_node(3)
    _expect_stall_at_3(cluster)
    assert "a snapshot" in cluster[1].log


def _leave_3_behind(cluster):
    """Stop node 3, and write until it needs a snapshot."""
    cluster.kill([cluster[3]])

    def is_compacted():
        return cluster.writes(os.urandom(1 << 19)) and cluster[1].status(10).first_log_index > 20

    wait_until(is_compacted, "compaction")
    cluster.lead()


def _expect_stall_at_3(cluster):
    wait_until(lambda: "do not arrive at node 3" in cluster[1].log, "the leader logs the stall", 40)
    assert cluster.stall_levels() == ["warning"]
    wait_until(lambda: cluster.health_names_mtu(3), "/health fails")
    assert cluster.get(1, "/health")[0] == 200
    drop_large_packets([])
    cluster.wait_caught_up(90)
    wait_until(lambda: not cluster.stall_levels(), "the stall ends")
    assert cluster.has_kept_its_leader()


# ---- slowness --------------------------------------------------------------------------------------------------------


def thin_link(cluster, kbits=300, size=1 << 20):
    limit_links_to([2, 3], kbits)
    began = time.monotonic()
    with cluster.client(timeout=150) as client:
        client.set("key", os.urandom(size))
    print(f"the write has taken {time.monotonic() - began:.1f} s")
    assert time.monotonic() - began > 12
    _expect_no_stall(cluster)


def slowest_link_for_grpcio(cluster):
    thin_link(cluster, kbits=600)


def very_thin_link(cluster):
    thin_link(cluster, kbits=100, size=200_000)


def very_large_entry(cluster):
    thin_link(cluster, kbits=8000, size=HUGE_BYTES)


def snapshot_on_a_thin_link(cluster):
    _leave_3_behind(cluster)
    limit_links_to([3], 6000)
    cluster.start_node(3)
    began = time.monotonic()
    cluster.wait_caught_up(150)
    print(f"the snapshot has taken {time.monotonic() - began:.1f} s")
    _expect_no_stall(cluster)


def slow_and_hung_disks(cluster):
    with slow_disk(cluster[2], 0.3), hung_disk(cluster[3]):
        wait_until(lambda: cluster.writes(LARGE) and cluster[3].status(10).disk.stalled_ms > 20_000, "the disk hangs")
    cluster.wait_caught_up()
    assert not any("MTU" in node.log for node in cluster.nodes)


def _expect_no_stall(cluster):
    assert not any("MTU" in node.log for node in cluster.nodes)
    assert cluster.has_kept_its_leader()


def main(directory, scenario, *options):
    build_network()
    cluster = RoutedCluster(Path(directory), options)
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
