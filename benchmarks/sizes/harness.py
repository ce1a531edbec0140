"""Starts three nodes, and observes how some work disturbs them.

with three_nodes() as cluster:
    fill(cluster, b"large/", keys=10_000, value_bytes=10_000)
    with observed(cluster) as seen:
        ...
    print(f"the work: {seen}")
"""

import os
import tempfile
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from benchmarks.machine import cpu_seconds, memory_mb
from raftkv import Error
from raftkv.tools.local.process import wait_until
from tests.support.standalone import StandaloneCluster

_PAUSE_S: Final = 0.01
"""Between two writes of the observer, and between two looks at the memory."""
_FILL_BYTES: Final = 4 << 20
"""The most bytes that `fill` has in flight."""


@contextmanager
def three_nodes(settings: Mapping[str, object] | None = None) -> Iterator[StandaloneCluster]:
    """A running cluster in a temporary directory (TMPDIR). Settings that are not given have their defaults."""
    with tempfile.TemporaryDirectory() as directory, StandaloneCluster(Path(directory), 3, settings) as cluster:
        cluster.start()
        yield cluster


def fill(cluster: StandaloneCluster, prefix: bytes, keys: int, value_bytes: int) -> None:
    """Write keys that consist of the prefix and seven digits, and wait until all members have applied them."""
    in_flight = max(1, min(2000, _FILL_BYTES // max(value_bytes, 1)))
    waiting: deque[Future[None]] = deque()
    with cluster.client(timeout=120.0) as client:
        for number in range(keys):
            waiting.append(client.set_async(b"%b%07d" % (prefix, number), os.urandom(value_bytes)))
            if len(waiting) >= in_flight:
                waiting.popleft().result()
        for future in waiting:
            future.result()
    # While the observer writes, the members may never be at the same entry.
    last = wait_until(cluster.leader().status, "the leader responds", 60.0).applied_index
    nodes = [node for node in cluster.nodes if node.is_running]
    wait_until(lambda: all((s := node.status()) and s.applied_index >= last for node in nodes), "all have them", 120.0)


@dataclass
class Observation:
    """Complete at the end of the block `observed`. The dicts have an item for each node that ran at its beginning."""

    seconds: float = 0.0
    elections: int = 0
    """By how much the term has grown."""
    longest_write_s: float = 0.0
    """Of another client, which writes one small key after the other."""
    failed_writes: int = 0
    memory_before_mb: dict[int, float] = field(default_factory=dict)
    peak_memory_mb: dict[int, float] = field(default_factory=dict)
    cpu_s: dict[int, float] = field(default_factory=dict)

    def __str__(self) -> str:
        """Memory and CPU time are those of the node where they have grown most."""
        before, peak = self.memory_before_mb, self.peak_memory_mb
        node = max(peak, key=lambda id: peak[id] - before[id])
        failed = f", {self.failed_writes} failed" if self.failed_writes else ""
        return (
            f"{self.seconds:.1f} s; elections: {self.elections}; longest write {1000 * self.longest_write_s:.0f} ms"
            f"{failed}; memory {before[node]:.0f} -> {peak[node]:.0f} MB; processor {max(self.cpu_s.values()):.1f} s"
        )


@contextmanager
def observed(cluster: StandaloneCluster) -> Iterator[Observation]:
    """Observe the cluster during the block. The observers are threads, so work that keeps Python busy belongs in
    another process: it would prolong their writes."""
    pids = {node.id: node.pid for node in cluster.nodes if node.is_running}
    before = {id: memory_mb(pid) for id, pid in pids.items()}
    seen = Observation(memory_before_mb=before, peak_memory_mb=dict(before))
    is_over = threading.Event()

    def write() -> None:
        began = time.monotonic()
        try:
            client.set("observer", "value")
        except Error:
            seen.failed_writes += 1
        seen.longest_write_s = max(seen.longest_write_s, time.monotonic() - began)

    def note_memory() -> None:
        for id, pid in pids.items():
            if cluster[id].is_running and cluster[id].pid == pid:
                seen.peak_memory_mb[id] = max(seen.peak_memory_mb[id], memory_mb(pid))

    def repeat(step: Callable[[], None]) -> None:
        while not is_over.wait(_PAUSE_S):
            step()

    with cluster.client(timeout=60.0) as client, ThreadPoolExecutor() as threads:
        client.set("observer", "value")  # connects, and opens a session
        term, began = _term(cluster), time.monotonic()
        used = {id: cpu_seconds(pid) for id, pid in pids.items()}
        observers = [threads.submit(repeat, step) for step in (write, note_memory)]
        try:
            yield seen
        finally:
            is_over.set()
        seen.seconds = time.monotonic() - began
        seen.cpu_s = {id: max(cpu_seconds(pid) - used[id], 0.0) for id, pid in pids.items()}
        for observer in observers:
            observer.result()
    seen.elections = _term(cluster) - term


def _term(cluster: StandaloneCluster) -> int:
    cluster.leader(60.0)
    return max(status.term for node in cluster.nodes if (status := node.status(10.0)))
