"""A large state is overwritten, an empty member catches up, and all is overwritten again. Does the memory stay within
the formula of docs/operating/sizing.md?

    python -m benchmarks.sizes.large_state [--megabytes 1500] [--value-bytes 100000] [--history-megabytes 537]
"""

from __future__ import annotations

import argparse
import shutil
from typing import Final

from benchmarks.sizes.harness import Observation, fill, observed, three_nodes
from raftkv.local.process import wait_until

_KEY_BYTES: Final = 13 + 160
_NODE_MB: Final = 100
_LEAST_FOR_SNAPSHOT_MB: Final = 134


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=1500)
    parser.add_argument("--value-bytes", type=int, default=100_000)
    parser.add_argument("--history-megabytes", type=int, default=537, help="the default is that of the nodes")
    given = parser.parse_args()
    keys = given.megabytes * 10**6 // given.value_bytes
    data_mb, history_mb = keys * (given.value_bytes + _KEY_BYTES) / 1e6, given.history_megabytes * 9 / 8
    allowed_mb = data_mb + max(data_mb / 2, _LEAST_FOR_SNAPSHOT_MB) + history_mb + _NODE_MB
    peaks: list[float] = []

    def report(work: str, seen: Observation) -> None:
        peaks.append(max(seen.peak_memory_mb.values()))
        print(f"{work}: {seen}; most memory {peaks[-1]:.0f} MB", flush=True)

    with three_nodes({"MAX_HISTORY_BYTES": given.history_megabytes * 10**6}) as cluster:
        fill(cluster, b"large/", keys, given.value_bytes)
        with observed(cluster) as seen:
            fill(cluster, b"large/", keys, given.value_bytes)
        report(f"{given.megabytes} MB are overwritten", seen)
        empty = cluster.followers()[0]
        empty.kill()
        shutil.rmtree(empty.data_dir)
        empty.start()
        with observed(cluster) as seen:
            last = wait_until(cluster.leader().status, "the leader responds", 60.0).applied_index
            wait_until(lambda: (status := empty.status()) and status.applied_index >= last, "it has caught up", 600.0)
        report("an empty member catches up", seen)
        with observed(cluster) as seen:
            fill(cluster, b"large/", keys, given.value_bytes)
        report("they are overwritten again", seen)
    times = (max(peaks) - history_mb) / data_mb
    print(f"at most {max(peaks):.0f} MB, {times:.2f} times the data besides the history; allowed: {allowed_mb:.0f} MB")
    return int(max(peaks) > allowed_mb)


if __name__ == "__main__":
    raise SystemExit(main())
