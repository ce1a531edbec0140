"""Measures LEADER_PRIORITY on three real nodes: python -m tests.harness.nemesis.measure_priority

Nodes 1, 2 and 3 have the priorities 1, 0 and -1. Node 1 is killed and started again eight times. Without priorities,
node 3 would stand for election first, because it has the highest id.
"""

import statistics
import tempfile
import time
from pathlib import Path

from tests.support.processes import Cluster, Node, wait_until

_KILLS = 8


def start_with_priorities(cluster: Cluster) -> None:
    cluster.launcher = lambda node: ("env", f"RAFTKV_LEADER_PRIORITY={2 - node.id}")
    cluster.start()


def seconds_until_it_leads(cluster: Cluster, node: Node) -> float:
    """A client writes meanwhile, and none of its calls may fail."""
    began = time.monotonic()
    with cluster.client(timeout=60.0) as client:

        def leads() -> bool:
            client.set("k", "v")
            return cluster.leader() is node

        wait_until(leads, f"{node} leads", 120.0)
    return time.monotonic() - began


def main() -> None:
    winners, hand_backs = [], []
    with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory), 3) as cluster:
        start_with_priorities(cluster)
        seconds_until_it_leads(cluster, cluster[1])
        for _ in range(_KILLS):
            for follower in (cluster[2], cluster[3]):  # otherwise they would back off from a leader that keeps dying
                follower.kill()
                follower.start()
                cluster.wait_caught_up()
            seconds_until_it_leads(cluster, cluster[1])
            cluster.wait_caught_up()
            cluster[1].kill()
            winners.append(cluster.leader().id)
            cluster[1].start()
            hand_backs.append(seconds_until_it_leads(cluster, cluster[1]))
            print(f"node {winners[-1]} wins; node 1 leads {hand_backs[-1]:.1f} s after it is ready", flush=True)
    print(
        f"node 3 has won {winners.count(3)} of {_KILLS} failovers; the hand-back takes "
        f"{statistics.median(hand_backs):.1f} s in the median, and {max(hand_backs):.1f} s at most"
    )


if __name__ == "__main__":
    main()
