"""Each kind of call on three nodes, and on one Redis that syncs each write. Redis has no replica, so it does less."""

import asyncio
import random
from collections.abc import Callable, Iterator, Sequence
from contextlib import AsyncExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

from benchmarks.clusters import end, spawn
from benchmarks.everyday.load import Call, cell, repeat
from benchmarks.programs import INSTALL, find_redis
from benchmarks.sizes.harness import three_nodes
from raftkv import AsyncClient
from raftkv.tools.local.process import wait_until
from tests.support.ports import free_port

_TEN: Final = [f"ten/{number}" for number in range(10)]
_RIVALS: Final = 4
"""Callers that compete for a lock or for jobs are spread over so many clients."""
_WAIT_S: Final = 30


def _some(prefix: str) -> str:
    return f"{prefix}/{random.randrange(10**6)}"


def _rows(client: AsyncClient, rivals: Sequence[AsyncClient], redis: Any) -> dict[str, tuple[Call, Call]]:
    """Name -> what a caller does with raftkv, and with Redis."""

    async def hold(lock: Any) -> None:
        async with lock:
            pass

    async def count(key: str) -> None:
        async with redis.pipeline() as pipe:
            await pipe.incr(key).expire(key, 60, nx=True).execute()

    async def job(caller: int) -> None:
        queue = rivals[caller % _RIVALS].queue("jobs")
        await queue.put("x")
        if (taken := await queue.take(timeout=_WAIT_S)) is None:
            raise TimeoutError
        await taken.ack()

    async def job_in_stream(caller: int) -> None:
        await redis.xadd("jobs", {"value": "x"})
        [[_, [[id, _]]]] = await redis.xreadgroup("workers", str(caller), {"jobs": ">"}, count=1, block=_WAIT_S * 1000)
        async with redis.pipeline() as pipe:
            await pipe.xack("jobs", "workers", id).xdel("jobs", id).execute()

    return {
        "set": (lambda _: client.set(_some("a"), "x"), lambda _: redis.set(_some("a"), "x")),
        "set with ttl": (lambda _: client.set(_some("b"), "x", ttl=60), lambda _: redis.set(_some("b"), "x", ex=60)),
        "rate limit, new keys": (lambda _: client.incr(_some("c"), ttl=60), lambda _: count(_some("c"))),
        "rate limit, one key": (lambda _: client.incr("hot", ttl=60), lambda _: count("hot")),
        "expire": (lambda n: client.expire(_TEN[n % 10], 600), lambda n: redis.expire(_TEN[n % 10], 600)),
        "get": (lambda _: client.get(_TEN[0]), lambda _: redis.get(_TEN[0])),
        "exists": (lambda _: client.exists(_TEN[0]), lambda _: redis.exists(_TEN[0])),
        "get_many of 10": (lambda _: client.get_many(_TEN), lambda _: redis.mget(_TEN)),
        "lock, one each": (lambda n: hold(client.lock(f"own/{n}")), lambda n: hold(redis.lock(f"own/{n}", timeout=10))),
        "lock, one for all": (
            lambda n: hold(rivals[n % _RIVALS].lock("all")),
            lambda _: hold(redis.lock("all", timeout=10, sleep=0.005)),
        ),
        "job: put, take, ack": (job, job_in_stream),
    }


@contextmanager
def redis_server(parent: Path, *options: object, has_tls: bool = False) -> Iterator[int]:
    """Yields its port."""
    if not (program := find_redis()):
        raise RuntimeError(f"redis-server is missing: {INSTALL}")
    directory = parent / f"redis-{(port := free_port())}"
    directory.mkdir()
    log = directory / "redis.log"
    durable = ["--dir", directory, "--appendonly", "yes", "--appendfsync", "always", "--save", ""]
    ports = ["--port", 0, "--tls-port", port] if has_tls else ["--port", port]
    server = spawn([program, "--bind", "127.0.0.1", *ports, *durable, *options], log)
    try:
        wait_until(lambda: "Ready to accept" in log.read_text(), "Redis is ready", _WAIT_S)
        yield port
    finally:
        end(server)


def compare(is_chosen: Callable[[str], bool], callers: int, seconds: float, runs: int) -> int:
    """Print the table. Returns the number of failed calls."""
    try:
        from redis.asyncio import Redis
    except ImportError:
        raise RuntimeError("Redis' client is missing: pip install '.[bench]'") from None

    async def measure(addresses: Sequence[str], port: int) -> int:
        async with AsyncExitStack() as stack:
            client, *rivals = [await stack.enter_async_context(AsyncClient(addresses)) for _ in range(1 + _RIVALS)]
            redis = await stack.enter_async_context(
                Redis(host="127.0.0.1", port=port, max_connections=callers + len(_TEN))
            )
            await redis.xgroup_create("jobs", "workers", mkstream=True)
            await asyncio.gather(*(each.set(key, "x") for key in _TEN for each in (client, redis, *rivals)))
            print(f"\n| a second, raftkv / Redis | 1 caller | {callers} callers |\n|---|---:|---:|")
            failed = 0
            for name, (ours, theirs) in _rows(client, rivals, redis).items():
                if is_chosen(name):
                    order = (ours, theirs, theirs, ours) * runs
                    alone = [await repeat(call, 1, seconds) for call in order]
                    columns = [alone, [await repeat(call, callers, seconds) for call in order]]
                    failed += sum(turn.failed for turns in columns for turn in turns)
                    print(f"| {name} | {' | '.join(map(cell, columns))} |", flush=True)
            return failed

    with three_nodes() as cluster, redis_server(cluster.directory) as port:
        return asyncio.run(measure(cluster.addresses, port))
