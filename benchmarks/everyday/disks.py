"""The latency of reads beside writes, on disks whose syncs take milliseconds.

A preloaded library delays each sync of all servers. Four processes write without a pause, and four read about 100
times a second each. Redis syncs each write, and waits for one of its two replicas. Neither system has TLS.
"""

import importlib.util
import multiprocessing
import os
import random
import shutil
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Executor, ProcessPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from statistics import median, quantiles
from typing import Final, NamedTuple
from unittest import mock

from benchmarks.everyday.calls import redis_server
from benchmarks.everyday.load import VALUE, median_run, ratio
from benchmarks.everyday.processes import RAFTKV, REPLICATED_REDIS, WAIT_MS, send_to_redis
from raftkv import Client, Error
from tests.support.standalone import StandaloneCluster

_DELAYS_MS: Final = {"local disk": 0, "2 ms": 2, "10 ms": 10}
_EACH: Final = 4
"""The number of writers, and of readers."""
_KEYS: Final = [f"hot/{number}" for number in range(10)]

type Run = dict[tuple[str, str], list[float]]
"""(call, system) -> latencies in milliseconds."""


class _Servers(NamedTuple):
    addresses: Sequence[str]
    redis_port: int


def compare(is_chosen: Callable[[str], bool], seconds: float, runs: int) -> None:
    """Print the table. Raises RuntimeError if a call fails."""
    if not (importlib.util.find_spec("redis") and shutil.which("cc")):
        raise RuntimeError("this part needs a C compiler, and Redis' client: pip install '.[bench]'")
    print(f"\n| ms: median (99th percentile) | {RAFTKV} | {REPLICATED_REDIS} | ratio |\n|---|---:|---:|---:|")
    with ProcessPoolExecutor(2 * _EACH, multiprocessing.get_context("spawn")) as pool:
        for disk in filter(is_chosen, _DELAYS_MS):
            with ExitStack() as stack:
                servers = _start(stack, _DELAYS_MS[disk])
                _run(pool, servers, "get", seconds / 2)  # starts the callers
                for read, shown in ("get", ["get", "set"]), ("get_many", ["get_many"]):
                    found = [_run(pool, servers, read, seconds) for _ in range(runs)]
                    for call in shown:
                        print(f"| {disk}: {call} | {_cells(found, call)} |", flush=True)


def _cells(runs: Sequence[Run], call: str) -> str:
    def speedup(run: Run) -> float:
        return ratio(median(run[call, REPLICATED_REDIS]), median(run[call, RAFTKV]))

    run = median_run(runs, speedup)
    both = [quantiles(run[call, system], n=100, method="inclusive") for system in (RAFTKV, REPLICATED_REDIS)]
    return " | ".join([*(f"{each[49]:.2f} ({each[98]:.1f})" for each in both), f"**{speedup(run):.2f}x**"])


@contextmanager
def delayed_syncs(directory: Path, delay_ms: int) -> Iterator[None]:
    """Delay each sync of the processes that are started in this block."""
    source, library = str(Path(__file__).with_name("slow_sync.c")), str(directory / "slow_sync.so")
    subprocess.run(["cc", "-shared", "-fPIC", f"-DDELAY_US={1000 * delay_ms}", source, "-o", library], check=True)
    with mock.patch.dict(os.environ, LD_PRELOAD=library):
        yield


def _start(stack: ExitStack, delay_ms: int) -> _Servers:
    from redis import Redis

    directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    with delayed_syncs(directory, delay_ms):
        cluster = stack.enter_context(StandaloneCluster(directory / "raftkv"))
        cluster.start()
        port = stack.enter_context(redis_server(directory, "--repl-diskless-sync-delay", 0))
        for _ in range(2):
            stack.enter_context(redis_server(directory, "--replicaof", "127.0.0.1", port))
    with cluster.client() as client, Redis("127.0.0.1", port, socket_timeout=None) as redis:
        for key in _KEYS:
            client.set(key, VALUE)
            redis.set(key, VALUE)
        if redis.wait(2, WAIT_MS) != 2:
            raise RuntimeError("the replicas of Redis have not connected")
    return _Servers(cluster.addresses, port)


def _run(pool: Executor, servers: _Servers, read: str, seconds: float) -> Run:
    run: Run = defaultdict(list)
    calls = [read, "set"] * _EACH
    for system in RAFTKV, REPLICATED_REDIS, REPLICATED_REDIS, RAFTKV:
        for call, latencies in zip(calls, pool.map(partial(_turn, servers, system, seconds), calls), strict=True):
            run[call, system] += latencies
    return run


def _turn(servers: _Servers, system: str, seconds: float, call: str) -> list[float]:
    """The work of one process."""
    from redis import Redis, RedisError

    with Client(servers.addresses) as client, Redis("127.0.0.1", servers.redis_port) as redis:
        calls: dict[str, tuple[Callable[[], object], Callable[[], object]]] = {
            "get": (lambda: client.get(_KEYS[0]), lambda: redis.get(_KEYS[0])),
            "get_many": (lambda: client.get_many(_KEYS), lambda: redis.mget(_KEYS)),
            "set": (
                lambda: client.set(_any_key(), VALUE),
                lambda: send_to_redis(redis, True, "set", _any_key(), VALUE),
            ),
        }
        ours, theirs = calls[call]
        try:
            return latencies_of(ours if system == RAFTKV else theirs, seconds, 0.0 if call == "set" else 0.02)
        except (Error, RedisError) as error:
            raise RuntimeError(f"{system}: a {call} has failed: {error}") from None


def _any_key() -> str:
    return f"k/{random.randrange(10**5)}"


def latencies_of(call: Callable[[], object], seconds: float, longest_pause: float) -> list[float]:
    """Repeat the call, with a random pause before each. Returns milliseconds."""
    call()  # connects
    end, latencies = time.monotonic() + seconds, list[float]()
    while not latencies or time.monotonic() < end:
        if longest_pause:
            time.sleep(random.uniform(0, longest_pause))
        began = time.monotonic()
        call()
        latencies.append((time.monotonic() - began) * 1000)
    return latencies
