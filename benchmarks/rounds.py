"""Runs one round: a load generator in a process of its own, against a new cluster."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import batched
from pathlib import Path
from typing import Final

from benchmarks import ROOT
from benchmarks.clusters import Cluster, Raftkv, end, spawn
from benchmarks.machine import cpu_seconds
from benchmarks.rows import Round
from benchmarks.work import GO, Work, key, prefix_of, value
from raftkv import Client
from raftkv.tools.local.process import START_SECONDS, text_from

_READS_IN_FLIGHT: Final = 200


def run_round(cluster: Cluster, work: Work, seconds: float, go_program: Path | None) -> Round:
    """Measure. After a round of writes, raftkv's members are killed under load, and every acknowledged write is read.
    Raises RuntimeError if a call fails."""
    is_checked = isinstance(cluster, Raftkv) and work.kind == "set"
    options = [f"--work={work.kind}", f"--callers={work.in_flight}", f"--value-bytes={work.value_bytes}"]
    options += [f"--warm-up={seconds / 4}", f"--seconds={seconds}", *["--linger"] * is_checked]
    leader, members = cluster.leader(), cluster.pids()
    pids = {"leader": members.pop(leader)} | {f"follower {i}": pid for i, pid in enumerate(members, start=1)}

    with _generator(cluster, work, options, go_program) as generator:

        def next_line() -> str:
            if line := generator.stdout.readline():
                return line
            reason = text_from(cluster.directory / "load.log").strip().rpartition("\n")[2]
            raise RuntimeError(reason or "the load generator has ended without a result")

        pids["client"] = generator.pid
        next_line()
        before = {name: cpu_seconds(pid) for name, pid in pids.items()}
        next_line()
        cpu = {name: cpu_seconds(pid) - before[name] for name, pid in pids.items()}
        if is_checked:
            cluster.kill()
            generator.stdin.close()
        told = json.loads(next_line())

    if not told["operations"]:
        raise RuntimeError("the warm-up has written all that a round may write: shorten it with --seconds")
    done = Round(told["seconds"], told["operations"], dict(told["latencies_ms"]), cpu)
    if is_checked:
        cluster.start()
        with Client(cluster.addresses, timeout=START_SECONDS) as client:
            done.acknowledged = sum(told["acknowledged"])
            done.missing = count_missing(client, told["acknowledged"], work.value_bytes)
    return done


@contextmanager
def _generator(
    cluster: Cluster, work: Work, options: list[str], go_program: Path | None
) -> Iterator[subprocess.Popen[str]]:
    program = [go_program] if work.api == GO else [sys.executable, "-m", "benchmarks.load"]
    package = cluster.package if isinstance(cluster, Raftkv) else ROOT
    process = spawn(
        [*program, *options, *cluster.addresses],
        cluster.directory / "load.log",
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        cwd=cluster.directory,
        env=os.environ | {"PYTHONPATH": f"{package}{os.pathsep}{ROOT}"},
    )
    try:
        yield process
    finally:
        end(process)


def count_missing(client: Client, acknowledged: Sequence[int], value_bytes: int) -> int:
    """How many keys lack their value, if each caller of the work `set` has written so many."""
    keys = [key(prefix_of(caller), i) for caller, count in enumerate(acknowledged) for i in range(count)]
    written, missing = value("v", value_bytes), 0
    for some in batched(keys, _READS_IN_FLIGHT):
        reads = [client.get_async(name) for name in some]
        missing += sum(read.result() != written for read in reads)
    return missing
