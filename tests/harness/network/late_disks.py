"""Three founders in a private network, of which two start before their disks are mounted. Runs in a sandbox."""

import sys
from pathlib import Path

import pytest

from raftkv import Client, NotApplied, RaftNode
from raftkv.tools.doctor.diagnosis import diagnose
from tests.harness.nemesis import sandbox
from tests.support.processes import ROOT, Cluster, run, wait_until

HOSTS = [f"10.1.2.{id}" for id in (1, 2, 3)]
ADDRESSES = [f"{host}:50051" for host in HOSTS]
WAITS = "has no data, and waits for member 3"


def check_late_disks(directory: Path, transport: str) -> None:
    with Cluster(directory, 3, {"TRANSPORT": transport}, ADDRESSES) as cluster:
        for node in cluster.nodes:  # each is ready before the next starts
            node.start()
        with cluster.client(60) as client:
            client.set("order", "paid")
        cluster.wait_caught_up(60)
        cluster.kill()

        early = cluster.nodes[:2]
        for node in early:
            node.data_dir.rename(directory / f"disk-{node.id}")
        cluster.start(early)
        for node in early:
            wait_until(lambda node=node: f"{WAITS}, since" in node.log, f"{node} says for whom it waits")
            assert f"node 3 at {ADDRESSES[2]} does not respond" in node.log
        with Client(ADDRESSES, timeout=3) as client:
            with pytest.raises(NotApplied, match=WAITS):
                client.get("order")
            assert [row.missing_founders for row in client.status()] == [(3,), (3,), ()]
            findings = diagnose(client).findings
        assert [each.name for each in findings if each.level == "critical"] == ["not_founded"]
        assert WAITS in findings[0].problem
        status = run([sys.executable, str(ROOT / "client.py"), ADDRESSES[0], "-c", "STATUS"], directory)
        assert f"member 1 {WAITS}" in status.stdout

        cluster.kill(early)
        for node in early:
            node.data_dir.rename(directory / f"mount-point-{node.id}")
            (directory / f"disk-{node.id}").rename(node.data_dir)
        cluster.start(early)
        with Client(ADDRESSES, timeout=60) as client:
            assert client.get("order") == b"paid"


def check_embedded_nodes(directory: Path) -> None:
    def start(id: int, founding: str) -> RaftNode:
        return RaftNode(id, ADDRESSES, directory / f"embedded-{id}", {"FOUNDING": founding})

    with start(1, "auto") as first, start(2, "auto"):
        wait_until(lambda: first.status().missing_founders == (3,), "node 1 waits for node 3")
    with start(1, "majority") as first, start(2, "majority"):
        first.client(60).set("key", "value")
        with start(3, "auto") as late:
            wait_until(lambda: late.status().keys == 1, "the late founder has caught up")


def main(directory: Path, transport: str) -> None:
    sandbox.furnish()
    for host in HOSTS:
        sandbox.run("ip", "address", "add", f"{host}/32", "dev", "lo")
    check_late_disks(directory, transport)
    check_embedded_nodes(directory)


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2])
