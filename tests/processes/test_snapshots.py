"""Nodes save snapshots and compact their logs while they are written to and killed."""

import re
import sys
from collections import deque
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path

from tests.processes.conftest import MakeCluster
from tests.support.long_tests import LONG, long_test, slow_test
from tests.support.processes import Cluster, cpu_seconds, size_of, wait_until

SMALL = {"SNAPSHOT_LOG_BYTES": 20_000, "KEPT_LOG_BYTES": 10_000, "SEGMENT_BYTES": 8192}


def bytes_in(directory: Path) -> int:
    """The space that its files take. The padding of a segment takes none."""
    total = 0
    for path in directory.iterdir():
        with suppress(FileNotFoundError):  # the node may remove it at any time
            status = path.stat()
            total += min(status.st_size, status.st_blocks * 512)
    return total


def overwrite(cluster: Cluster, count: int, keys: int = 100) -> None:
    """So many writes, a thousand in flight."""
    with cluster.client(timeout=60.0) as client:
        waiting: deque[Future[None]] = deque()
        for n in range(count):
            waiting.append(client.set_async(f"key-{n % keys}", f"{n:0100}"))
            if len(waiting) == 1000:
                waiting.popleft().result()
        for future in waiting:
            future.result()


@long_test
def test_a_million_overwrites_leave_a_small_directory_and_a_quick_start(
    make_cluster: MakeCluster,
) -> None:
    cluster: Cluster = make_cluster(size=1, settings={"MAX_HISTORY_REVISIONS": 1000})
    cluster.start()
    overwrite(cluster, 1_000_000)
    assert bytes_in(cluster[1].data_dir) < 64_000_000
    cluster[1].kill()
    cluster[1].start()
    with cluster.client() as client:
        assert client.get("key-99") == f"{999_999:0100}".encode()
        if sys.platform == "linux":
            assert cpu_seconds(cluster[1].pid) < 5.0
        assert len(client.keys()) == 100
        [status] = client.status()
    assert status.snapshot_index > 0
    assert 1 < status.first_log_index <= status.snapshot_index + 1


@slow_test
def test_every_member_keeps_its_directory_small(make_cluster: MakeCluster) -> None:
    """Followers save their own snapshots and compact their own logs."""
    cluster: Cluster = make_cluster(size=3, settings={**SMALL, "MAX_HISTORY_REVISIONS": 100})
    cluster.start()
    overwrite(cluster, 20_000 if LONG else 5_000)
    cluster.wait_caught_up()
    for node in cluster.nodes:
        wait_until(lambda node=node: bytes_in(node.data_dir) < 200_000, f"{node} forgets its log")  # type: ignore[misc]
        status = node.status(60)
        assert status is not None
        assert status.first_log_index > 1


@long_test
def test_nodes_that_are_killed_during_a_save_lose_nothing(make_cluster: MakeCluster) -> None:
    cluster: Cluster = make_cluster(size=3, settings=SMALL)
    cluster.start()
    with cluster.client() as client:
        for round in range(6):
            futures = [client.set_async(f"key-{n}", f"{round} {n:0200}") for n in range(300)]
            futures[len(futures) // 2].result()
            cluster.leader().kill()
            for future in futures:
                future.result()
            for node in cluster.nodes:
                if not node.is_running:
                    node.start()
            cluster.leader()
        for n in range(300):
            assert client.get(f"key-{n}") == f"5 {n:0200}".encode()
        wait_until(lambda: all(status.snapshot_index > 0 for status in client.status()), "every node saves its state")
    cluster.wait_caught_up()
    for node in cluster.nodes:
        node.kill()
        node.start()
    with cluster.client() as client:
        assert client.get("key-299") == f"5 {299:0200}".encode()


def test_a_node_does_not_start_on_a_damaged_snapshot(make_cluster: MakeCluster) -> None:
    cluster: Cluster = make_cluster(size=1, settings=SMALL)
    cluster.start()
    overwrite(cluster, 2000)
    wait_until(lambda: "has saved its state" in cluster[1].log, "there is a snapshot")
    cluster[1].kill()
    # A node that was killed during a save may also have the previous snapshot, perhaps truncated to nothing.
    for path in filter(size_of, cluster[1].data_dir.glob("snapshot-*")):
        content = bytearray(path.read_bytes())
        content[len(content) // 2] ^= 1
        path.write_bytes(bytes(content))
    cluster[1].start(wait=False)
    finished = cluster[1].wait()
    assert finished.status == 1
    [line] = finished.stderr.splitlines()
    assert re.search(r"snapshot-[0-9]+: damaged", line)
    assert "restore a backup" in line
