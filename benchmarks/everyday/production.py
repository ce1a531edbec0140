"""The calls of processes.py on both systems as they run in production.

raftkv is the cluster of `raftkv setup`, with an application's profile. Redis has mutual TLS, and syncs each write. It
runs once alone, and once with about the work of three nodes: it has two replicas that sync too, and each write is
followed by WAIT for one of them.
"""

import importlib.util
import os
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final

from benchmarks.clusters import raftkv_label
from benchmarks.everyday.calls import redis_server
from benchmarks.everyday.load import Turn, median_run, ratio
from benchmarks.everyday.processes import (
    APP,
    BACKLOGS,
    ONE_REDIS,
    RAFTKV,
    REPLICATED_REDIS,
    ROWS,
    WAIT_MS,
    RedisAccess,
    measure,
    start_callers,
)
from raftkv.tools.certificates import new_ca, new_certificate
from tests.support.secured_cluster import SecuredCluster

_ROUNDS: Final = 2
"""Of a run. In each, every system has two turns."""
type Run = Mapping[str, Turn]
"""For each system, the medians of its turns, and all its failed calls."""
type System = Callable[[str, float], Turn]
"""Measures a row for so many seconds."""


def compare(
    is_chosen: Callable[[str], bool], packages: Sequence[Path], processes: int, seconds: float, runs: int
) -> int:
    """Print a table for each package. Returns the number of failed calls."""
    if not importlib.util.find_spec("redis"):
        raise RuntimeError("Redis' client is missing: pip install '.[bench]'")
    forms: dict[str, Path] = {}
    for package in packages:
        label = raftkv_label(package)
        forms[f"{label} ({package})" if label in forms else label] = package
    found: dict[str, list[Run]] = {row: [] for row in filter(is_chosen, [*ROWS, *BACKLOGS])}
    with ExitStack() as stack:
        systems = _start(stack, forms, processes)
        for row in [*found] * runs:
            found[row].append(_run(systems, row, seconds))
    for form in forms:
        print(f"\n| a second (µs in the caller), {processes} processes | {form} | {REPLICATED_REDIS} | {ONE_REDIS} |")
        print("|---|---:|---:|---:|")
        for row, own in found.items():
            print(f"| {row} | {cells(own, form)} |")
        print(f"\nAll runs beside the {REPLICATED_REDIS}:")
        for row, own in found.items():
            print(f"* {row}:", ", ".join(f"{_main_ratio(form, run):.2f}x" for run in own))
    has_hiredis = importlib.util.find_spec("hiredis")
    print(
        "\nredis-py", "has hiredis." if has_hiredis else "lacks hiredis, which favours raftkv: pip install '.[bench]'"
    )
    return sum(turn.failed for own in found.values() for run in own for turn in run.values())


def cells(runs: Sequence[Run], form: str) -> str:
    run = median_run(runs, partial(_main_ratio, form))
    figures = {system: f"{turn.rate:,.0f} ({turn.caller_us:,.0f})" for system, turn in run.items()}
    others = (
        f"**{ratio(run[form].rate, run[each].rate):.2f}x** {figures[each]}" for each in (REPLICATED_REDIS, ONE_REDIS)
    )
    return " | ".join([figures[form], *others])


def _main_ratio(form: str, run: Run) -> float:
    return ratio(run[form].rate, run[REPLICATED_REDIS].rate)


def _run(systems: Mapping[str, System], row: str, seconds: float) -> Run:
    turns: dict[str, list[Turn]] = {name: [] for name in systems}
    for name in (*turns, *reversed(turns)) * _ROUNDS:
        turns[name].append(systems[name](row, seconds))
    return {name: _combined(own) for name, own in turns.items()}


def _combined(turns: Sequence[Turn]) -> Turn:
    rates, failed, times = zip(*turns, strict=True)
    return Turn(median(rates), sum(failed), median(times))


def _start(stack: ExitStack, forms: Mapping[str, Path], processes: int) -> dict[str, System]:
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    redis = _start_redis(stack, directory)
    systems: dict[str, System] = {}
    for number, (form, package) in enumerate(forms.items()):
        cluster = start_cluster(stack, directory / f"raftkv-{number}", package)
        pipes = start_callers(stack, processes, package, cluster.add_app(APP), redis)
        systems[form] = partial(measure, pipes, RAFTKV)
    return systems | {name: partial(measure, pipes, name) for name in (REPLICATED_REDIS, ONE_REDIS)}


def start_cluster(stack: ExitStack, directory: Path, package: Path) -> SecuredCluster:
    # Unlike the other clusters, this one does not inherit the variable.
    settings = {"LEASES": os.environ.get("RAFTKV_LEASES", "off")}
    cluster = stack.enter_context(SecuredCluster(directory, settings=settings))
    for node in cluster.nodes:
        node.source = package
    cluster.start()
    cluster.init("--timeout", 60)
    cluster.wait_settled()
    return cluster


def _start_redis(stack: ExitStack, directory: Path) -> tuple[RedisAccess, RedisAccess]:
    """Returns the single server, and the primary."""
    ca, cert, key = (directory / name for name in ("ca.pem", "redis.pem", "redis.key"))
    ca.write_bytes((issuer := new_ca("benchmark", 365)).certificate_pem())
    new_certificate("redis", ["127.0.0.1"], 365, issuer).save(cert, key)
    tls = "--tls-ca-cert-file", ca, "--tls-cert-file", cert, "--tls-key-file", key, "--tls-replication", "yes"

    def start(*options: object) -> RedisAccess:
        return RedisAccess(stack.enter_context(redis_server(directory, *tls, *options, has_tls=True)), ca, cert, key)

    alone, primary = start(), start("--repl-diskless-sync-delay", 0)
    for _ in range(2):
        start("--replicaof", "127.0.0.1", primary.port)
    with primary.connect() as redis:
        redis.set("connected", "")
        if redis.wait(2, WAIT_MS) != 2:
            raise RuntimeError("the replicas of Redis have not connected")
    return alone, primary
