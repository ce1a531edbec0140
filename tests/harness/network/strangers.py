"""Members on public addresses, with default settings. Each runs in a network namespace.

This namespace has the clients: a stranger, and a colleague in a private network. test_strangers.py runs this program in
a sandbox, which vanishes with it.
"""

import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

import grpc
import pytest

from raftkv import Client, Error, NotApplied, RaftNode
from raftkv.common.protocol.relay import HEADER
from raftkv.tools.doctor.member_checks import check_trust
from raftkv.tools.doctor.view import examine_cluster
from raftkv.wire import raft_pb2 as wire
from tests.harness.nemesis.sandbox import furnish, run
from tests.support.certificates import Authority
from tests.support.processes import ROOT, Cluster, Node, wait_until
from tests.support.releases import LAST_RELEASE, program_of
from tests.support.settings import FAIRLY_STEADY

SECONDS = 60.0
STRANGER, COLLEAGUE = "198.51.100.7", "10.1.2.3"
SMALL_LOG = {"SEGMENT_BYTES": 4096, "SNAPSHOT_LOG_BYTES": 4096, "KEPT_LOG_BYTES": 1}


class Site(Cluster):
    """The machine n has the address 192.0.2.n, and the name kvn."""

    def __init__(self, directory, host="192.0.2.{}", **settings):
        furnish()
        self.names = directory / "hosts"
        self.name(1, 2, 3)
        run("mount", "--bind", str(self.names), "/etc/hosts")
        (directory / "nsswitch.conf").write_text("hosts: files\n")  # there is no name server
        run("mount", "--bind", str(directory / "nsswitch.conf"), "/etc/nsswitch.conf")
        run("ip", "link", "add", "switch", "up", "type", "bridge")
        for address in STRANGER, COLLEAGUE:
            run("ip", "address", "add", address, "dev", "switch")
        for id in 1, 2, 3, 4:
            run("ip", "netns", "add", f"n{id}")
            run(
                "ip",
                "link",
                "add",
                f"n{id}",
                "up",
                "master",
                "switch",
                "type",
                "veth",
                "peer",
                "eth0",
                "netns",
                f"n{id}",
            )
            self.ip(id, "link set lo up", "link set eth0 up", f"address add 192.0.2.{id} dev eth0")
            self.ip(id, "route add default dev eth0")
        self.call_from(COLLEAGUE)
        self.host = host
        super().__init__(directory, settings=FAIRLY_STEADY | settings, addresses=[self.at(id) for id in (1, 2, 3)])
        self.launcher = lambda node: ["ip", "netns", "exec", f"n{node.id}"]

    def at(self, id):
        return f"{self.host.format(id)}:7001"

    def name(self, *ids):
        self.names.write_text("127.0.0.1 localhost\n" + "".join(f"192.0.2.{id} kv{id}\n" for id in ids))

    def ip(self, id, *commands):
        for command in commands:
            run("ip", "-n", f"n{id}", *command.split())

    def call_from(self, source):
        run("ip", "route", "replace", "default", "dev", "switch", "src", source)

    @contextmanager
    def stranger(self, **login):
        self.call_from(STRANGER)
        try:
            with Client(self.addresses, SECONDS, **login) as client:
                yield client
        finally:
            self.call_from(COLLEAGUE)

    def stranger_calls(self, node, method, request, *headers):
        """Return the details of the call's error, or the response."""
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
        with self.stranger(), grpc.insecure_channel(f"192.0.2.{node.id}:7001", options) as channel:
            try:
                return channel.unary_unary(f"/RaftNode/{method}")(request.SerializeToString(), SECONDS, headers)
            except grpc.RpcError as error:
                return error.details()

    def lead(self, id):
        def leads():
            with suppress(Error):
                return self.client(SECONDS).transfer_leadership(id) == id

        wait_until(leads, f"member {id} leads", SECONDS)

    def check_closed(self):
        with self.stranger() as client, pytest.raises(NotApplied, match=f"{STRANGER} is not in a trusted network"):
            client.get("k")

    def check_each_can_lead(self):
        for node in self.nodes:
            self.lead(node.id)
            self.client(SECONDS).set("k", str(node.id))


def members(directory, transport):
    """The members serve each other and the colleague, and no route leads the stranger in."""
    with Site(directory, TRANSPORT=transport) as site:
        if transport == "builtin":  # the routes of member 2 prefer an address that nobody knows
            site.ip(2, "address add 203.0.113.2 dev eth0", "route replace default dev eth0 src 203.0.113.2")
        site.start()
        site.check_each_can_lead()
        site.check_closed()
        assert not any("a member's call" in node.log for node in site.nodes)
        read, vote = wire.ServeClientRequest(get=b"k"), wire.RequestVoteRequest(term=99, candidate_id=2)
        assert "TRUSTED_NETWORKS" in site.stranger_calls(site[1], "ServeClient", read, (HEADER, "1"))
        assert "TRUSTED_NETWORKS" in site.stranger_calls(site[1], "RequestVote", vote)
        assert f"refuses a member's call from {STRANGER}" in site[1].log

        admin = site.client(SECONDS)
        admin.users.add("root", "secret")
        admin.users.enable(force=True)
        with site.stranger(user="root", password="secret") as root:
            assert root.get("k") == b"3"
        if transport == "builtin":
            relay_ends_with_authentication(site)


def relay_ends_with_authentication(site):
    """The leader sees only the relaying member's address, which it trusts."""
    site.call_from(STRANGER)
    run("ip", "route", "add", "prohibit", "192.0.2.3")
    with Client(site.at(1), SECONDS, user="root", password="secret") as root:
        assert root.get("k") == b"3"
        root.users.disable(force=True)
        with pytest.raises(NotApplied, match="TRUSTED_NETWORKS"):
            root.get("k")


def snapshot(directory, transport):
    """A member that has lost its directory gets a snapshot, and votes when the leader dies."""
    with Site(directory, TRANSPORT=transport, **SMALL_LOG) as site:
        if transport == "builtin":
            for id in 2, 3:
                site.ip(id, f"address add 203.0.113.{id} dev eth0")
                site.ip(id, f"route replace default dev eth0 src 203.0.113.{id}")
        site.start()
        site.lead(2)
        site[3].stop()
        shutil.rmtree(site[3].data_dir)
        client = site.client(SECONDS)

        def is_compacted():
            client.set("k", bytes(4096))
            return max(row.first_log_index for row in client.status() if row.id == 2) > 10

        wait_until(is_compacted, "the leader has dropped its first entries", SECONDS)
        site[3].start()
        site.wait_voter(client, site[3])
        site.lead(3)
        site.lead(2)
        site[2].terminate(signal.SIGKILL)
        client.set("k", "after the election")
        site.check_closed()
        assert not any("a member's call" in node.log for node in site.nodes)


def changes(directory):
    """Members with names are added and removed, while one of them is down."""
    with Site(directory, "kv{}") as site:
        site.start()
        site.lead(2)
        site[1].stop()
        client = site.client(SECONDS)
        client.add_member(4, site.at(4))
        site.name(1, 2, 3, 4)  # the members' first lookup of the new name has failed
        site.nodes.append(new := Node(site, 4, site.at(4)))
        new.joins = True
        new.start()
        site.wait_voter(client, new)
        site.lead(4)

        print("member 1 does not know its leader", flush=True)
        site[1].start()
        site.check_each_can_lead()

        print("member 3 is removed while it is down", flush=True)
        site[3].stop()
        client.remove_member(3)
        site[3].start(wait=False)
        wait_until(lambda: "removed" in site[3].log, "it learns of its removal", SECONDS)
        command = ["ip", "netns", "exec", "n3", sys.executable, "-m", "raftkv", site.at(4), "GET", "k"]

        def is_refused():
            return "TRUSTED_NETWORKS" in subprocess.run(command, capture_output=True, text=True, check=False).stdout

        wait_until(is_refused, "its address is no longer trusted", SECONDS)

        print("the names can no longer be resolved", flush=True)
        site.name()
        assert "TRUSTED_NETWORKS" in site.stranger_calls(site[4], "RequestVote", wire.RequestVoteRequest())
        metrics = "import urllib.request as r; r.build_opener(r.ProxyHandler({})).open('http://192.0.2.4:7001/metrics')"
        for _ in range(5):
            run("ip", "netns", "exec", "n1", sys.executable, "-c", metrics)


def translation(directory):
    """The calls of member 3 come from another address than the one at which it is reached."""
    with Site(directory) as site:
        site.ip(3, "address add 203.0.113.3 dev eth0")
        rule = "table ip nat { chain out { type nat hook postrouting priority 100; oif eth0 snat to 203.0.113.3; }; }"
        run("ip", "netns", "exec", "n3", "nft", rule)
        for node in site.nodes:
            node.launch()
        for node in site.nodes:
            node.wait_ready(SECONDS)
        site.client(SECONDS).set("k", "v")

        def findings():
            return [str(each) for each in check_trust(examine_cluster(site.client(SECONDS)))]

        [finding] = wait_until(findings, "DOCTOR names the member", SECONDS)
        assert "the calls of member 3 come from 203.0.113.3" in finding
        assert "add 203.0.113.3 to TRUSTED_NETWORKS" in finding
        wait_until(lambda: "TRUSTED_NETWORKS" in site[3].log, "the refused member says why", SECONDS)

        site.configure(FAIRLY_STEADY | {"TRUSTED_NETWORKS": "private, 203.0.113.3"})
        for node in site[1], site[2]:
            node.stop()
            node.start()
        site.check_each_can_lead()
        assert findings() == []


def embedded(directory):
    """A program with a node on a public address still calls another cluster from its private address."""
    with Site(directory) as site:
        site.start()
        with RaftNode(1, f"{STRANGER}:7002", directory / "embedded"), Client(site.addresses, SECONDS) as client:
            client.set("k", "v")


def ipv6(directory):
    """Members whose machines prefer temporary or other addresses reach each other. Their /64 is not trusted."""
    with Site(directory, "[2001:db8::{}]") as site:
        for id in 1, 2, 3, 4:
            settings = "echo 2 > use_tempaddr && echo 0 > accept_dad"
            run("ip", "netns", "exec", f"n{id}", "sh", "-c", f"cd /proc/sys/net/ipv6/conf/eth0 && {settings}")
            site.ip(id, f"address add 2001:db8::{id}/64 dev eth0 nodad mngtmpaddr")
        site.ip(2, "address add 2001:db8::22 dev eth0 nodad", "route add 2001:db8::/112 dev eth0 src 2001:db8::22")
        for address in "2001:db8::99", "fd00::99":
            run("ip", "address", "add", address, "dev", "switch", "nodad")
        run("ip", "route", "add", "::/0", "dev", "switch", "src", "fd00::99")
        for id in 1, 2, 3, 4:
            site.ip(id, "route add ::/0 dev eth0")

        def prefers_temporary_address():
            route = subprocess.check_output(["ip", "-n", "n4", "route", "get", "2001:db8::1"], text=True)
            return " src 2001:db8:" in route and " src 2001:db8::4 " not in route

        wait_until(prefers_temporary_address, "the machine has a temporary address", SECONDS)
        site.start()
        client = site.client(SECONDS)
        client.add_member(4, site.at(4))
        site.nodes.append(new := Node(site, 4, site.at(4)))
        new.joins = True
        new.start()
        site.wait_voter(client, new)
        site.check_each_can_lead()
        assert not any("a member's call" in node.log for node in site.nodes)

        run("ip", "route", "replace", "::/0", "dev", "switch", "src", "2001:db8::99")
        with Client(site.addresses, SECONDS) as client, pytest.raises(NotApplied, match="2001:db8::99 is not in a"):
            client.get("k")


def tls(directory):
    """TLS is enabled on a running cluster as the manual says. Then a certificate counts anywhere, and none nowhere."""
    authority = Authority(directory)
    alice = authority.issue("alice", names=())
    login = {"ca": authority.ca, "cert": alice.cert, "key": alice.key}
    with Site(directory) as site:
        site.start()
        for plain in "on", "off":
            for node in site.nodes:
                own = authority.issue("node", (f"192.0.2.{node.id}",))
                files = {"TLS_CERT": own.cert, "TLS_KEY": own.key, "TLS_CA": authority.ca}
                site.configure(FAIRLY_STEADY | files | {"CLIENT_CERTS": "auto", "PLAIN": plain})
                node.stop()
                node.start()
                with Client(site.addresses, SECONDS, **({} if plain == "on" else login)) as client:
                    client.set("k", plain)
        with site.stranger(**login) as client:
            assert client.get("k") == b"off"
        with (
            Client(site.addresses, SECONDS, ca=authority.ca) as client,
            pytest.raises(NotApplied, match="CLIENT_CERTS"),
        ):
            client.get("k")


def upgrade(directory):
    """A cluster of the last release is upgraded member by member, without any change of its settings."""
    released = program_of(LAST_RELEASE, directory / "release")
    with Site(directory) as site:
        site.program = [str(released)]
        site.start()
        site.program = [str(ROOT / "raft_node.py")]
        for node in site.nodes:
            node.stop()
            node.start()
            site.check_each_can_lead()
        site.check_closed()
        assert not any("a member's call" in node.log for node in site.nodes)
        command = [sys.executable, "client.py", site.at(1), "GET", "k"]
        with site.stranger():
            done = subprocess.run(command, cwd=released.parent, capture_output=True, text=True, check=False)
        assert "add it to TRUSTED_NETWORKS" in done.stdout, done


if __name__ == "__main__":
    directory, scenario, *words = sys.argv[1:]
    try:
        globals()[scenario](Path(directory), *words)
    except BaseException:
        for log in sorted(Path(directory).glob("*.log")):
            print(f"--- {log.name}\n{log.read_text()[-3000:]}")
        raise
