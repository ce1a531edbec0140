"""Calls as gunicorn and Celery make them: several processes, each with one blocking call at a time."""

import asyncio
import multiprocessing
import random
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path
from statistics import mean
from typing import Any, Final, NamedTuple

from benchmarks.everyday.backlog import RaftkvWorker, RedisWorker, Worker
from benchmarks.everyday.load import Turn
from raftkv import AsyncClient, Client, Error

APP: Final = "shop"
RAFTKV, ONE_REDIS, REPLICATED_REDIS = "raftkv", "one Redis", "replicated Redis"
WAIT_MS: Final = 30_000
_HOT: Final = f"{APP}/hot"
_VALUE: Final = b"x" * 200

type Send = Callable[..., Any]
"""Calls a method of Redis' client, by its name."""


class RedisAccess(NamedTuple):
    port: int
    ca: Path
    cert: Path
    key: Path

    def connect(self) -> Any:
        from redis import Redis

        files = {"ssl_ca_certs": str(self.ca), "ssl_certfile": str(self.cert), "ssl_keyfile": str(self.key)}
        return Redis("127.0.0.1", self.port, socket_timeout=2 * WAIT_MS / 1000, ssl=True, **files)


def _lock(client: Client, key: str) -> None:
    with client.lock(key):
        pass


def _redis_lock(send: Send, key: str) -> None:
    send("set", key, "me", nx=True, ex=10)
    send("delete", key)


def _job(client: Client, _: str) -> None:
    client.queue(f"{APP}/jobs").put("x")
    client.queue(f"{APP}/jobs").take().ack()


def _redis_job(send: Send, _: str) -> None:
    send("lpush", "jobs", "x")
    send("lrem", "running", 1, send("lmove", "jobs", "running"))


async def _async_lock(client: AsyncClient, key: str) -> None:
    async with client.lock(key):
        pass


async def _async_job(client: AsyncClient, _: str) -> None:
    await client.queue(f"{APP}/jobs").put("x")
    await (await client.queue(f"{APP}/jobs").take()).ack()


ROWS: Final[dict[str, tuple[Callable[[Client, str], object], Callable[[Send, str], object]]]] = {
    "get": (lambda client, _: client.get(_HOT), lambda send, _: send("get", _HOT)),
    "set": (lambda client, key: client.set(key, _VALUE), lambda send, key: send("set", key, _VALUE)),
    "lock and unlock": (_lock, _redis_lock),
    "job: put, take, ack": (_job, _redis_job),
}
CONTENDED: Final = "contended lock"
"""The row in which all processes want the same lock."""
ASYNC_ROWS: Final = {"AsyncClient: lock and unlock": _async_lock, "AsyncClient: put, take, ack": _async_job}
"""Rows in which each process has one task."""
PAUSES_S: Final = {"writer that pauses for 20 ms": 0.02, "writer that pauses for 3 ms": 0.003}
"""Rows of `set` with a pause after each call. To the leader, a distant client looks the same."""
BACKLOGS: Final = {"worker with a backlog": 1, "worker with prefetch=16": 16}
"""The rows of backlog.py, and their `prefetch`. Redis' workers take one job at a time in both."""
_FILL: Final = "fill for the "


def start_callers(
    stack: ExitStack, processes: int, package: Path, profile: Path, redis: tuple[RedisAccess, RedisAccess] | None
) -> list[Connection]:
    """Returns when all have connected, with the library in the directory `package`. `redis` has the single server
    and the primary."""
    context, pipes = multiprocessing.get_context("spawn"), list[Connection]()
    sys.path.insert(0, str(package))  # a spawned process takes this path before its first import
    try:
        for _ in range(processes):
            ours, theirs = context.Pipe()
            child = context.Process(target=_serve, args=(theirs, profile, redis), daemon=True)
            child.start()
            theirs.close()
            stack.callback(child.join)
            stack.callback(child.kill)
            pipes.append(ours)
    finally:
        sys.path.remove(str(package))
    measure(pipes, RAFTKV, "get", 0.0)
    return pipes


def measure(pipes: Sequence[Connection], system: str, row: str, seconds: float) -> Turn:
    if row in BACKLOGS:
        measure(pipes, system, _FILL + row, seconds)
    try:
        for pipe in pipes:
            pipe.send((system, row, seconds))
        rates, failed, times = zip(*(pipe.recv() for pipe in pipes), strict=True)
    except EOFError, ConnectionError:
        raise RuntimeError("a process of callers has ended") from None
    return Turn(sum(rates), sum(failed), mean(times))


def send_to_redis(redis: Any, has_replicas: bool, command: str, *words: object, **options: object) -> Any:
    if command == "get" or not has_replicas:
        return getattr(redis, command)(*words, **options)
    result, copies = getattr(redis.pipeline(transaction=False), command)(*words, **options).wait(1, WAIT_MS).execute()
    if not copies:
        raise TimeoutError("no replica has the write")
    return result


def _serve(pipe: Connection, profile: Path, redis: tuple[RedisAccess, RedisAccess] | None) -> None:
    client = Client(profile=profile)
    client.set(_HOT, _VALUE)
    senders: dict[str, Send] = {}
    workers: dict[tuple[str, str], Worker] = {
        (RAFTKV, row): RaftkvWorker(client, f"{APP}/backlog-{prefetch}", prefetch) for row, prefetch in BACKLOGS.items()
    }
    for system, access, wait_ms in zip((ONE_REDIS, REPLICATED_REDIS), redis or (), (None, WAIT_MS), strict=False):
        connection = access.connect()
        senders[system] = partial(send_to_redis, connection, wait_ms is not None)
        senders[system]("set", _HOT, _VALUE)
        workers |= dict.fromkeys([(system, row) for row in BACKLOGS], RedisWorker(connection, wait_ms))
    while True:
        system, row, seconds = pipe.recv()
        if row.startswith(_FILL):
            workers[system, row.removeprefix(_FILL)].fill(seconds)
            pipe.send(Turn(0, 0))
        elif row in BACKLOGS:
            pipe.send(workers[system, row].measure(seconds))
        elif row == CONTENDED:
            pipe.send(_repeat(lambda _: _lock(client, f"{APP}/contended"), "", seconds, 0.0))
        elif row in ASYNC_ROWS:
            pipe.send(asyncio.run(_repeat_in_task(ASYNC_ROWS[row], profile, f"{APP}/{row}/", seconds)))
        else:
            ours, theirs = ROWS["set" if row in PAUSES_S else row]
            call = partial(ours, client) if system == RAFTKV else partial(theirs, senders[system])
            pipe.send(_repeat(call, f"{APP}/{row}/", seconds, PAUSES_S.get(row, 0.0)))


def _repeat(call: Callable[[str], object], prefix: str, seconds: float, pause: float) -> Turn:
    began, used, calls, failed = time.monotonic(), time.process_time(), 0, 0
    while not calls or time.monotonic() < began + seconds:
        calls += 1
        try:
            call(f"{prefix}{random.randrange(10**5)}")
        except Error, TimeoutError:
            failed += 1
        if pause:
            time.sleep(pause)
    return Turn((calls - failed) / (time.monotonic() - began), failed, (time.process_time() - used) / calls * 1e6)


async def _repeat_in_task(
    call: Callable[[AsyncClient, str], Awaitable[None]], profile: Path, prefix: str, seconds: float
) -> Turn:
    async with AsyncClient(profile=profile) as client:
        await client.get(_HOT)  # connecting is not timed
        began, used, calls, failed = time.monotonic(), time.process_time(), 0, 0
        while not calls or time.monotonic() < began + seconds:
            calls += 1
            try:
                await call(client, f"{prefix}{random.randrange(10**5)}")
            except Error:
                failed += 1
        return Turn((calls - failed) / (time.monotonic() - began), failed, (time.process_time() - used) / calls * 1e6)
