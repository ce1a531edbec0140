"""Celery on three nodes: its rate beside Redis as the broker, or its tasks while workers and the leader are killed.

python -m benchmarks.celery_tasks [--tasks N] [--rounds N]    needs redis-server, and the package redis
python -m benchmarks.celery_tasks --kills [--tasks N]         exits with 1 if a task is lost or wrongly repeated

The tasks do nothing, and are acknowledged late. A worker has two processes, and Celery's defaults otherwise.
"""

from __future__ import annotations

import argparse
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import pairwise
from pathlib import Path

from tests.support.processes import ROOT, Cluster, free_addresses, wait_until

Process = subprocess.Popen[str]
_KILLS = 8
_THREADS = 10
"""As many as Celery's pool has connections."""


class Application(ExitStack):
    """Senders and workers, which are killed at the end of the `with` block."""

    def __init__(self, broker: str) -> None:
        super().__init__()
        self._directory = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self._env = {**os.environ, "BROKER": broker, "RUNS": str(self._directory / "runs")}
        (self._directory / "runs").touch()
        self._file = self.enter_context((self._directory / "runs").open())
        self._rest = ""
        self.sent = 0
        self.runs: dict[int, list[tuple[int, float]]] = defaultdict(list)
        """The number of a task -> the worker and the time of each of its runs."""

    def _start(self, *arguments: str) -> Process:
        how = {"cwd": ROOT, "env": self._env, "stdout": subprocess.PIPE, "start_new_session": True}
        process = self.enter_context(subprocess.Popen([sys.executable, "-m", *arguments], text=True, **how))
        self.callback(kill, process)
        return process

    def sender(self, count: int, threads: int = 1) -> Process:
        self.sent += count
        return self._start("benchmarks.celery_app", *map(str, (self.sent - count, self.sent, threads)))

    def worker(self) -> Process:
        log = Path(tempfile.mkdtemp(dir=self._directory)) / "log"
        options = "--concurrency", "2", "--hostname", log.parent.name, "--logfile", str(log)
        return self._start("celery", "--app", "benchmarks.celery_app", "worker", *options)

    def read_runs(self) -> bool:
        """Returns whether there were new ones."""
        *lines, self._rest = (self._rest + self._file.read()).split("\n")
        for number, worker, at in map(str.split, lines):
            self.runs[int(number)].append((int(worker), float(at)))
        return bool(lines)

    def wait_for(self, count: int) -> None:
        """Raises AssertionError if no further task runs for a minute."""
        while len(self.runs) < count:
            wait_until(self.read_runs, f"more than {len(self.runs)} of {count} tasks have run")
            time.sleep(0.05)

    def times(self) -> list[float]:
        return sorted(runs[0][1] for runs in self.runs.values())


def kill(process: Process) -> None:
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)


@contextmanager
def raftkv() -> Iterator[tuple[str, Cluster]]:
    with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory), 3) as cluster:
        cluster.start()
        cluster.leader()
        yield f"raftkv://{','.join(cluster.addresses)}", cluster


@contextmanager
def redis(*options: str) -> Iterator[tuple[str, None]]:
    [address] = free_addresses(1)
    host, port = address.split(":")
    command = ["redis-server", "--bind", host, "--port", port, *options]
    with (
        tempfile.TemporaryDirectory() as place,
        subprocess.Popen(command, cwd=place, stdout=subprocess.DEVNULL) as server,
    ):
        try:
            yield f"redis://{address}", None
        finally:
            server.kill()


def rates(broker: str, count: int) -> list[float]:
    """Tasks a second: sent without a worker, by one thread and by several; run from a full queue; and sent and run at
    the same time, likewise."""
    with Application(broker) as app:
        sendings = [app.sender(count, threads).communicate()[0].split() for threads in (1, _THREADS)]
        found = [count / (float(ended) - float(began)) for began, ended in sendings]
        app.worker()
        app.wait_for(app.sent)
        times = app.times()
        found.append(len(times) / (times[-1] - times[0]))
        for threads in (1, _THREADS):
            began = app.sender(count, threads).communicate()[0].split()[0]
            app.wait_for(app.sent)
            found.append(count / (app.times()[-1] - float(began)))
        return found


def compare(count: int, rounds: int) -> None:
    brokers = {
        "raftkv, three nodes": raftkv,
        "one Redis that syncs each write": lambda: redis("--appendonly", "yes", "--appendfsync", "always"),
        "one Redis with its defaults": redis,
    }
    results = defaultdict(list)
    for _ in range(rounds):
        for name, running in brokers.items():
            with running() as (url, _):
                results[name].append(rates(url, count))
    several = f"by {_THREADS}"
    columns = "sent by one thread", several, "run from a full queue", "sent by one thread and run", several
    print("| tasks a second |", *(f"{column} |" for column in columns))
    print("|---|" + "---:|" * len(columns))
    for name, rows in results.items():
        print(f"| {name} |", *(f"{statistics.median(column):,.0f} |" for column in zip(*rows, strict=True)))


def run_with_kills(count: int, kills: int = _KILLS) -> list[int]:
    """Return the tasks that ran again while their first worker lived. Raises AssertionError if a task is lost."""
    killed_at: dict[int, float] = {}
    with raftkv() as (url, cluster), Application(url) as app, cluster.client() as client:
        workers, sender = [app.worker(), app.worker()], app.sender(count)
        for step in range(1, 2 * kills + 1):
            app.wait_for(step * count // (2 * kills + 2))
            if step % 2:
                killed_at[workers[0].pid] = time.monotonic()
                kill(workers.pop(0))
                workers.append(app.worker())
            else:
                (leader := cluster.leader()).kill()
                leader.start()
        app.wait_for(count)
        assert sender.wait() == 0
        wait_until(lambda: not client.queue("celery/queues/celery").count(), "all tasks are acknowledged")
        app.read_runs()
    repeated = {number: runs for number, runs in app.runs.items() if len(runs) > 1}
    wrong = [
        number
        for number, runs in repeated.items()
        if any(killed_at.get(worker, again) >= again for (worker, _), (_, again) in pairwise(runs))
    ]
    print(f"{len(app.runs)} of {count} tasks ran while {kills} workers and {kills} leaders were killed")
    print(f"{len(repeated)} ran again, {len(wrong)} of them while their worker lived")
    return wrong


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--kills", action="store_true")
    parser.add_argument("--tasks", type=int, help="default: 3000, or 20000 with --kills")
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    if arguments.kills:
        return int(bool(run_with_kills(arguments.tasks or 20000)))
    compare(arguments.tasks or 3000, arguments.rounds)
    return 0


if __name__ == "__main__":
    sys.exit(main())
