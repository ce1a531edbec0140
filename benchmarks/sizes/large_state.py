"""A large state is overwritten, an empty member catches up, all is overwritten again, and a member that has missed
that installs a snapshot. Does the memory stay within the formula of docs/operating/sizing.md?

    python -m benchmarks.sizes.large_state [--megabytes 1500] [--value-bytes 100000] [--history-megabytes 537]
"""

from __future__ import annotations

import argparse
import shutil
from typing import Final

from benchmarks.sizes.harness import Observation, fill, observed, three_nodes
from raftkv.local.process import wait_until
from tests.support.standalone import StandaloneCluster, StandaloneNode

_KEY_BYTES: Final = 13 + 160
_NODE_MB: Final = 400
_STATES: Final = 2.2


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=1500)
    parser.add_argument("--value-bytes", type=int, default=100_000)
    parser.add_argument("--history-megabytes", type=int, default=537, help="the default is that of the nodes")
    parser.add_argument("--only-snapshot", action="store_true", help="leave out the empty member")
    given = parser.parse_args()
    keys = given.megabytes * 10**6 // given.value_bytes
    data_mb, history_mb = keys * (given.value_bytes + _KEY_BYTES) / 1e6, given.history_megabytes * 9 / 8
    allowed_mb = _STATES * (data_mb + history_mb) + _NODE_MB
    peaks: list[float] = []

    def report(work: str, seen: Observation) -> None:
        peaks.append(max(seen.peak_memory_mb.values()))
        print(f"{work}: {seen}; most memory {peaks[-1]:.0f} MB", flush=True)

    with three_nodes({"MAX_HISTORY_BYTES": given.history_megabytes * 10**6}) as cluster:
        fill(cluster, b"large/", keys, given.value_bytes)
        with observed(cluster) as seen:
            fill(cluster, b"large/", keys, given.value_bytes)
        report(f"{given.megabytes} MB are overwritten", seen)
        if not given.only_snapshot:
            empty = cluster.followers()[0]
            empty.kill()
            shutil.rmtree(empty.data_dir)
            empty.start()
            report("an empty member catches up", _catch_up(cluster, empty))
            with observed(cluster) as seen:
                fill(cluster, b"large/", keys, given.value_bytes)
            report("they are overwritten again", seen)
        behind = _leave_behind(cluster, keys, given.value_bytes)
        behind.start()
        report("a member with the old state installs a snapshot", _catch_up(cluster, behind))
    times = max(peaks) / (data_mb + history_mb)
    print(f"at most {max(peaks):.0f} MB, {times:.2f} times the data and the history; allowed: {allowed_mb:.0f} MB")
    return int(max(peaks) > allowed_mb)


def _leave_behind(cluster: StandaloneCluster, keys: int, value_bytes: int) -> StandaloneNode:
    """Stop a follower, and write until the leader has dropped the entries that it lacks."""
    leader, behind, _ = cluster.leader_first()
    behind.kill()
    last = wait_until(leader.status, "the leader responds", 60.0).last_log_index
    while wait_until(leader.status, "the leader responds", 60.0).first_log_index <= last + 1:
        fill(cluster, b"large/", keys // 2 + 1, value_bytes)
    return behind


def _catch_up(cluster: StandaloneCluster, node: StandaloneNode) -> Observation:
    with observed(cluster) as seen:
        last = wait_until(cluster.leader().status, "the leader responds", 60.0).applied_index
        wait_until(lambda: (status := node.status()) and status.applied_index >= last, "it has caught up", 600.0)
    return seen


if __name__ == "__main__":
    raise SystemExit(main())
