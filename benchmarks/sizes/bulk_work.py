"""Measures what bulk work costs, and how long other clients wait for it.

`leases`, `watches` and `delete` use one node by default, so that it has a core to itself. The others use three.

python -m benchmarks.sizes.bulk_work [--keys N] [--nodes N] [WORK ...]
"""

from __future__ import annotations

import argparse
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final
from uuid import uuid4

from benchmarks.machine import cpu_seconds
from benchmarks.sizes.harness import observed, three_nodes
from raftkv import Client, Delete
from tests.support.standalone import StandaloneCluster

_PREFIX: Final = "sessions/"
_TIMEOUT_S: Final = 120.0
_IN_FLIGHT: Final = 5000
_JOBS_IN_TRANSACTION: Final = 100


def _fill(client: Client, prefix: str, keys: int, ttl: int | None) -> None:
    """The keys are random, as those of sessions, so their order differs from that of their deadlines."""
    rng = random.Random(1)
    for first in range(0, keys, _IN_FLIGHT):
        names = [f"{prefix}{rng.getrandbits(64):016x}" for _ in range(min(_IN_FLIGHT, keys - first))]
        for write in [client.set_async(name, "x" * 20, ttl=ttl) for name in names]:
            write.result()
    client.range(prefix=prefix, limit=1)  # waits until the keys are sorted


def _run(cluster: StandaloneCluster, *command: str) -> None:
    subprocess.run(
        [sys.executable, "-m", "raftkv", *cluster.addresses, *command], stdout=subprocess.DEVNULL, check=True
    )


def list_leases(cluster: StandaloneCluster, client: Client, keys: int) -> None:
    with observed(cluster) as seen:
        _run(cluster, "LEASE", "LIST")
    print(f"LEASE LIST, {keys:,} keys with a ttl: {seen}")


def resume_watches(cluster: StandaloneCluster, client: Client, keys: int) -> None:
    revision = client.put("mark", "")
    with cluster.client(timeout=_TIMEOUT_S) as other, other.watch("mark", revision=revision - keys // 2) as far:
        began = time.monotonic()
        with client.watch("mark", revision=revision - 1) as near:
            next(near)
        near_s = time.monotonic() - began
        next(far)
        far_s = time.monotonic() - began
    print(f"a watch resumes from {keys // 2:,} revisions back in {far_s:.2f} s, another beside it in {near_s:.3f} s")


def delete(cluster: StandaloneCluster, client: Client, keys: int) -> None:
    with client.watch("unrelated"), client.lease(600), observed(cluster) as seen:
        client.transaction(then=Delete(prefix=_PREFIX))
        client.set("after", "")
    print(f"atomic deletion of {keys:,} keys with a ttl, beside a watcher: {seen}")


def export(keys: int) -> None:
    with three_nodes() as cluster, cluster.client(timeout=_TIMEOUT_S) as client:
        _fill(client, "plain/", keys, None)
        _fill(client, "timed/", keys, 3600)
        time.sleep(keys / 20_000)  # the nodes index their history
        pid = cluster.leader().pid
        for prefix in "plain/", "timed/":
            before = cpu_seconds(pid)
            _run(cluster, "EXPORT", prefix)
            print(f"EXPORT {prefix}, {keys:,} keys: {cpu_seconds(pid) - before:.2f} s of the leader's CPU time")


def clear(jobs: int) -> None:
    with three_nodes() as cluster, cluster.client(timeout=_TIMEOUT_S) as client:
        queue = client.queue("mail")
        for _ in range(jobs // _JOBS_IN_TRANSACTION):
            client.transaction(then=[queue.putting("x", id=uuid4().hex) for _ in range(_JOBS_IN_TRANSACTION)])
        with observed(cluster) as seen:
            count = queue.clear()
    print(f"Queue.clear, {count:,} jobs, {count / seen.seconds:,.0f} a second: {seen}")


_ON_FULL_STORE: Final[dict[str, Callable[[StandaloneCluster, Client, int], None]]] = {
    "leases": list_leases,
    "watches": resume_watches,
    "delete": delete,
}


def main() -> None:
    known = [*_ON_FULL_STORE, "export", "clear"]
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("work", nargs="*", help=f"{', '.join(known)} (default: all)")
    parser.add_argument("--keys", type=int, default=1_000_000, help="export and clear use a twentieth of them")
    parser.add_argument("--nodes", type=int, default=1, help="for leases, watches and delete")
    arguments = parser.parse_args()
    chosen = set(arguments.work or known)
    if unknown := chosen - set(known):
        parser.error(f"{min(unknown)} is none of {', '.join(known)}")
    if works := [work for name, work in _ON_FULL_STORE.items() if name in chosen]:
        with tempfile.TemporaryDirectory() as directory, StandaloneCluster(Path(directory), arguments.nodes) as cluster:
            cluster.start()
            with cluster.client(timeout=_TIMEOUT_S) as client:
                _fill(client, _PREFIX, arguments.keys, 3600)
                for work in works:
                    work(cluster, client, arguments.keys)
    if "export" in chosen:
        export(arguments.keys // 20)
    if "clear" in chosen:
        clear(arguments.keys // 20)


if __name__ == "__main__":
    main()
