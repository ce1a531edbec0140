"""Three nodes behind address translation, on machines that get other addresses.

Each node runs in a network namespace. The others reach it only by a name, whose address leads to it by translation
(NAT). test_translation.py runs this program in a sandbox, which vanishes with it, so nothing remains on the machine.
"""

import shutil
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from raftkv import Client, Error
from tests.harness.nemesis.sandbox import furnish, run
from tests.support.processes import ROOT, wait_until

SECONDS = 60.0
"""The limit for each step, on a busy machine."""


class Network:
    """This namespace is the router. The machines' names and public addresses can change at any time."""

    def __init__(self, directory: Path) -> None:
        self._hosts = directory / "hosts"
        self._hosts.touch()
        self.public: dict[str, str] = {}
        """Machine -> the address that leads to it."""
        self.private: dict[str, str] = {}
        furnish()
        run("mount", "--bind", str(self._hosts), "/etc/hosts")
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")

    def add(self, machine: str, number: int) -> None:
        run("ip", "netns", "add", machine)
        run("ip", "link", "add", machine, "type", "veth", "peer", "name", "eth0", "netns", machine)
        run("ip", "link", "set", machine, "up")
        run("ip", "-n", machine, "link", "set", "lo", "up")
        run("ip", "-n", machine, "link", "set", "eth0", "up")
        self.give_address(machine, number)

    def give_address(self, machine: str, number: int) -> None:
        """Give the machine other addresses. Its connections are lost without a word."""
        run("ip", "address", "flush", "dev", machine)
        run("ip", "-n", machine, "address", "flush", "dev", "eth0")
        run("ip", "address", "add", f"192.168.{number}.1/24", "dev", machine)
        run("ip", "-n", machine, "address", "add", f"192.168.{number}.2/24", "dev", "eth0")
        run("ip", "-n", machine, "route", "add", "default", "via", f"192.168.{number}.1")
        self.private[machine] = f"192.168.{number}.2"
        self.publish(machine, f"10.99.0.{number}")

    def publish(self, machine: str, address: str) -> None:
        self.public[machine] = address
        run("ip", "address", "replace", f"{address}/32", "dev", "lo")
        rules = "\n".join(
            f"ip daddr {public} tcp dport 7001 dnat to {self.private[each]}:50051"
            for each, public in self.public.items()
        )
        table = f"""
            table ip nat
            delete table ip nat
            table ip nat {{
                chain incoming {{
                    type nat hook prerouting priority -100
                    {rules}
                }}
                chain own {{
                    type nat hook output priority -100
                    {rules}
                }}
                chain outgoing {{
                    type nat hook postrouting priority 100
                    masquerade
                }}
            }}
        """
        subprocess.run(["nft", "-f", "-"], input=table, text=True, check=True)

    def name(self, names: dict[str, str]) -> None:
        """Let these names lead to these machines, and the name `kv` to all of them."""
        lines = [f"{self.public[machine]} {name} kv\n" for name, machine in names.items()]
        self._hosts.write_text("127.0.0.1 localhost\n" + "".join(lines))

    def start(self, machine: str, *words: str, stderr: int | None = None) -> subprocess.Popen[bytes]:
        """Start a node on the machine, which has its name as host name."""
        node = [sys.executable, str(ROOT / "raft_node.py"), *words, "--data-dir", f"{self._hosts.parent}/{machine}"]
        shell = ["unshare", "--uts", "sh", "-c", 'hostname "$0"; exec "$@"', machine]
        return subprocess.Popen(["ip", "netns", "exec", machine, *shell, *node], stderr=stderr)


def main(directory: Path) -> None:
    network = Network(directory)
    for number, machine in enumerate(("kv-0", "kv-1", "kv-2", "kv-3", "other"), start=1):
        network.add(machine, number)
    names = {f"kv-{number}.kv": f"kv-{number}" for number in range(3)}
    network.name(names)
    words = "auto", "kv-{0..2}.kv:7001", "--listen", ":50051"
    nodes = {machine: network.start(machine, *words) for machine in names.values()}

    with Client(["kv:7001"], timeout=SECONDS) as client:

        def has_all(number: int) -> bool:
            """Whether this member has applied what is committed."""
            with suppress(Error):
                rows = {row.id: row for row in client.status()}
                newest = max(row.commit_index for row in rows.values())
                return rows[number].role != "unreachable" and rows[number].applied_index == newest
            return False

        def all_vote() -> bool:
            return not any(row.role == "unreachable" or row.lacks_vote for row in client.status())

        client.set("k", "first")
        assert {each.id: each.address for each in client.members()} == {n: f"kv-{n - 1}.kv:7001" for n in (1, 2, 3)}
        wait_until(all_vote, "a node that has started late has its vote", SECONDS)
        wait_until(lambda: all(map(has_all, (1, 2, 3))), "all nodes have the write", SECONDS)

        print("node 3 goes, and a node of another cluster gets its address", flush=True)
        nodes["kv-2"].terminate()
        nodes["kv-2"].wait()
        network.publish("other", network.public.pop("kv-2"))
        foreign = network.start("other", "3", "3=kv-2.kv:7001", "--listen", ":50051")
        with Client([f"{network.public['other']}:7001"], timeout=SECONDS) as other:
            other.set("k", "of the other cluster")
            client.set("k", "second")
            assert client.get("k") == b"second"
            network.give_address("kv-2", 6)
            network.name(names)
            nodes["kv-2"] = network.start("kv-2", *words)
            wait_until(lambda: has_all(3), "the others find node 3 at its new address", SECONDS)
            assert other.get("k") == b"of the other cluster"
        foreign.terminate()

        leader, *_ = wait_until(
            lambda: [row.id for row in client.status() if row.role == "leader"], "a leader", SECONDS
        )
        print(f"the leader, node {leader}, gets another address while it runs", flush=True)
        network.give_address(f"kv-{leader - 1}", 7)
        network.name(names)
        client.set("k", "third")
        wait_until(lambda: has_all(leader), "it is found at its new address", SECONDS)
        assert client.get("k") == b"third"

        print("node 2 loses its directory, and is added again", flush=True)
        nodes["kv-1"].terminate()
        nodes["kv-1"].wait()
        shutil.rmtree(directory / "kv-1")
        client.remove_member(2)
        client.add_member(2, "kv-1.kv:7001")
        nodes["kv-1"] = network.start("kv-1", *words)
        wait_until(lambda: has_all(2), "it has everything", SECONDS)

        print("node 4 joins with the same command", flush=True)
        refused = network.start("kv-3", *words, stderr=subprocess.PIPE)
        _, log = refused.communicate()
        assert refused.returncode == 1, log
        assert b"node 4 is not one of its members" in log, log
        client.add_member(4, "kv-3.kv:7001")
        names["kv-3.kv"] = "kv-3"
        network.name(names)
        nodes["kv-3"] = network.start("kv-3", *words)
        wait_until(lambda: has_all(4), "it has everything", SECONDS)

        print("it starts again with one name for all members", flush=True)
        nodes["kv-3"].terminate()
        nodes["kv-3"].wait()
        client.set("k", "fourth")
        nodes["kv-3"] = network.start("kv-3", "4", "--join", "kv:7001", "--listen", ":50051")
        wait_until(lambda: has_all(4), "it has everything", SECONDS)

    for node in nodes.values():
        node.terminate()
        assert node.wait() == 0
    print("all is well", flush=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
