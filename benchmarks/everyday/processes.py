"""Calls as gunicorn and Celery make them: several processes, each with one blocking call at a time.

Redis syncs each write. It runs once alone, and once with about the work of three nodes: it has two replicas that sync
too, and each write is followed by WAIT for one of them.
"""

from __future__ import annotations

import multiprocessing
import random
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from multiprocessing.connection import Connection
from statistics import mean
from typing import Any, Final, NamedTuple

from benchmarks.everyday.calls import redis_server
from benchmarks.sizes.harness import three_nodes
from raftkv import Client, Error

VALUE: Final = b"x" * 200
_WAIT_MS: Final = 30_000
_SYSTEMS: Final = ("raftkv", "one Redis", "replicated Redis")
ROWS: Final[dict[str, tuple[Callable[[Client, str], object], Callable[[Any, str], Any]]]] = {
    "get": (lambda client, _: client.get("hot"), lambda redis, _: redis.get("hot")),
    "set": (lambda client, key: client.set(key, VALUE), lambda redis, key: redis.set(key, VALUE)),
    "set with ttl": (lambda client, key: client.set(key, VALUE, 600), lambda redis, key: redis.set(key, VALUE, 600)),
    "put a job": (lambda client, _: client.queue("jobs").put("x"), lambda redis, _: redis.xadd("jobs", {"value": "x"})),
}


class Turn(NamedTuple):
    rate: float
    caller_us: float
    """The processor time of a call in the calling process."""
    failed: int


def compare(is_chosen: Callable[[str], bool], processes: int, seconds: float) -> int:
    """Print the table. Returns the number of failed calls."""
    failed = 0
    with ExitStack() as stack:
        pipes = _start(stack, processes)
        print(f"\n| a second (µs in the caller) | processes | {' | '.join(_SYSTEMS)} |\n|---|---:|---:|---:|---:|")
        for row in filter(is_chosen, ROWS):
            for count in 1, processes:
                turns: dict[str, list[Turn]] = {system: [] for system in _SYSTEMS}
                for system in (*_SYSTEMS, *reversed(_SYSTEMS)):
                    turns[system] += measure(pipes[:count], row, system, seconds)
                failed += sum(turn.failed for each in turns.values() for turn in each)
                print(f"| {row} | {count} | {_cells([*turns.values()])} |", flush=True)
    return failed


def _cells(systems: Sequence[Sequence[Turn]]) -> str:
    rates = [sum(turn.rate for turn in turns) / 2 for turns in systems]
    ratios = ["", *(f"**{rates[0] / rate:.2f}x** " for rate in rates[1:])]
    times = [mean(turn.caller_us for turn in turns) for turns in systems]
    return " | ".join(f"{ratio}{rate:,.0f} ({us:.0f})" for ratio, rate, us in zip(ratios, rates, times, strict=True))


def _start(stack: ExitStack, processes: int) -> list[Connection]:
    try:
        from redis import Redis
    except ImportError:
        raise RuntimeError("Redis' client is missing: pip install '.[bench]'") from None
    cluster = stack.enter_context(three_nodes())
    alone = stack.enter_context(redis_server(cluster.directory))
    primary = stack.enter_context(redis_server(cluster.directory, "--repl-diskless-sync-delay", 0))
    for _ in range(2):
        stack.enter_context(redis_server(cluster.directory, "--replicaof", "127.0.0.1", primary))
    with Redis("127.0.0.1", primary, socket_timeout=None) as redis:
        redis.set("hot", VALUE)
        if redis.wait(2, _WAIT_MS) != 2:
            raise RuntimeError("the replicas of Redis have not connected")
    pipes = start_callers(stack, processes, _serve, cluster.addresses, alone, primary)
    measure(pipes, "get", "raftkv", 0.0)  # returns when all have connected
    return pipes


def start_callers(stack: ExitStack, processes: int, serve: Callable[..., None], *arguments: object) -> list[Connection]:
    """Each process runs `serve` with its end of a pipe, and the arguments."""
    context, pipes = multiprocessing.get_context("spawn"), list[Connection]()
    for _ in range(processes):
        ours, theirs = context.Pipe()
        child = context.Process(target=serve, args=(theirs, *arguments), daemon=True)
        child.start()
        theirs.close()
        stack.callback(child.join)
        stack.callback(child.kill)
        pipes.append(ours)
    return pipes


def measure(pipes: Sequence[Connection], row: str, system: str, seconds: float) -> list[Turn]:
    try:
        for pipe in pipes:
            pipe.send((row, system, seconds))
        return [pipe.recv() for pipe in pipes]
    except EOFError:
        raise RuntimeError("a process of callers has ended") from None


def _serve(pipe: Connection, addresses: Sequence[str], *ports: int) -> None:
    from redis import Redis

    client, (alone, primary) = Client(addresses), (Redis("127.0.0.1", port) for port in ports)
    for each in client, alone, primary:
        each.set("hot", VALUE)

    def call(row: str, system: str, key: str) -> None:
        ours, theirs = ROWS[row]
        if system == "raftkv":
            ours(client, key)
        elif system == "one Redis":
            theirs(alone, key)
        elif row == "get":
            theirs(primary, key)
        elif not theirs(primary.pipeline(transaction=False), key).wait(1, _WAIT_MS).execute()[1]:
            raise TimeoutError("no replica has the write")

    take_turns(pipe, call)


def take_turns(pipe: Connection, call: Callable[[str, str, str], object]) -> None:
    """Do what `measure` asks for. `call` takes the row, the system and a key."""
    while True:
        row, system, seconds = pipe.recv()
        began, used, calls, failed = time.monotonic(), time.process_time(), 0, 0
        while not calls or time.monotonic() < began + seconds:
            calls += 1
            try:
                call(row, system, f"key/{random.randrange(10**5)}")
            except (Error, TimeoutError):
                failed += 1
        rate = (calls - failed) / (time.monotonic() - began)
        pipe.send(Turn(rate, (time.process_time() - used) / calls * 1e6, failed))
