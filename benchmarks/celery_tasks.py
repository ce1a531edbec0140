"""Celery on three nodes: its rate beside RabbitMQ and Redis, or its tasks during faults.

python -m benchmarks.celery_tasks [--tasks N] [--rounds N]    needs rabbitmq-server, redis-server, and the package redis
python -m benchmarks.celery_tasks --marks [--tasks N]         the price of keeping tasks that are acknowledged early
python -m benchmarks.celery_tasks --kills [--tasks N]         exits with 1 if a task is lost or wrongly repeated

--kills runs on the files of `raftkv setup`, with the rights that `raftkv app add` gives. It kills and pauses workers,
kills the leader, fills the quota, renews the certificates and replaces a machine, with countdowns, retries and chains.
Then it restarts all nodes while 200 processes run a task each, first with the certificate and then with a password.
The tasks do nothing, and are acknowledged late. A worker has two processes, and Celery's defaults otherwise.
"""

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
from pathlib import Path
from uuid import uuid4

from benchmarks.programs import find_redis
from benchmarks.rabbitmq import kill, rabbitmq
from raftkv import Client, NotApplied, Put
from tests.harness.nemesis.application import KEYS, NAME, url_of
from tests.harness.nemesis.fleet import WORKERS, add_logins, closed_gate
from tests.support.processes import ROOT, Cluster, free_addresses, wait_until
from tests.support.secured_cluster import SecuredCluster

type Process = subprocess.Popen[str]
type Run = tuple[int, float, int]
"""The worker, the time, and the process of its pool."""
_KILLS = 4
_FAULTS = "kill", "full quota", "pause", "renewal", "replacement", "leader"
_PREFIX = KEYS + "celery/"
_LEASE_S = 4
_ACK_S = 2.0
"""A task counts as running for so long after its end, since it is acknowledged a little later."""
_PROCESSES = 2
_THREADS = 10
"""As many as Celery's pool has connections."""


class Application(ExitStack):
    """Senders and workers, which are killed at the end of the `with` block."""

    def __init__(self, broker: str, **variables: str) -> None:
        super().__init__()
        self._directory = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self._env = {**os.environ, "BROKER": broker, "RUNS": str(self._directory / "runs"), **variables}
        (self._directory / "runs").touch()
        self._file = self.enter_context((self._directory / "runs").open())
        self._rest = ""
        self.sent = 0
        self.runs: dict[int, list[Run]] = defaultdict(list)
        """The number of a task -> its runs."""
        self.ends: dict[Run, float] = {}
        self._last_runs: dict[int, Run] = {}

    def _start(self, *arguments: str) -> Process:
        how = {"cwd": ROOT, "env": self._env, "stdout": subprocess.PIPE, "start_new_session": True}
        process = self.enter_context(subprocess.Popen([sys.executable, "-m", *arguments], text=True, **how))
        self.callback(kill, process)
        return process

    def sender(self, function: str, count: int, *arguments: int) -> Process:
        self.sent += count
        return self._start("benchmarks.celery_app", function, *map(str, (self.sent - count, self.sent, *arguments)))

    def count_in_logs(self, text: str) -> int:
        return sum(log.read_text().count(text) for log in self._directory.glob("*/log"))

    def answers_ping(self) -> bool:
        return self._start("celery", "--app", "benchmarks.celery_app", "inspect", "ping", "--timeout=2").wait() == 0

    def worker(self, *options: str) -> Process:
        log = Path(tempfile.mkdtemp(dir=self._directory)) / "log"
        options = f"--concurrency={_PROCESSES}", *options, "--hostname", log.parent.name, "--logfile", str(log)
        return self._start("celery", "--app", "benchmarks.celery_app", "worker", *options)

    def read_runs(self) -> bool:
        """Returns whether there were new ones."""
        *lines, self._rest = (self._rest + self._file.read()).split("\n")
        for number, worker, at, process in map(str.split, lines):
            if int(number) >= 0:
                run = self._last_runs[int(process)] = int(worker), float(at), int(process)
                self.runs[int(number)].append(run)
            elif ended := self._last_runs.pop(int(process), None):
                self.ends[ended] = float(at)
        return bool(lines)

    def wait_for(self, count: int) -> None:
        """Raises AssertionError if no further task runs for a minute."""
        while len(self.runs) < count:
            wait_until(self.read_runs, f"more than {len(self.runs)} of {count} tasks have run")
            time.sleep(0.05)

    def times(self) -> list[float]:
        return sorted(runs[0][1] for runs in self.runs.values())


@contextmanager
def raftkv() -> Iterator[tuple[str, Cluster]]:
    with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory), 3) as cluster:
        cluster.start()
        cluster.leader()
        yield f"raftkv://{','.join(cluster.addresses)}", cluster


@contextmanager
def secured(quota: str) -> Iterator[SecuredCluster]:
    with tempfile.TemporaryDirectory() as directory, SecuredCluster(directory) as cluster:
        cluster.has_own_sessions = True
        cluster.start()
        cluster.init()
        cluster.add_app(NAME, quota)
        yield cluster


@contextmanager
def redis(*options: str) -> Iterator[tuple[str, None]]:
    [address] = free_addresses(1)
    host, port = address.split(":")
    command = [find_redis() or "redis-server", "--bind", host, "--port", port, *options]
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
        sendings = [app.sender("send", count, threads).communicate()[0].split() for threads in (1, _THREADS)]
        found = [count / (float(ended) - float(began)) for began, ended in sendings]
        app.worker()
        app.wait_for(app.sent)
        times = app.times()
        found.append(len(times) / (times[-1] - times[0]))
        for threads in (1, _THREADS):
            began = app.sender("send", count, threads).communicate()[0].split()[0]
            app.wait_for(app.sent)
            found.append(count / (app.times()[-1] - float(began)))
        return found


def compare(count: int, rounds: int) -> None:
    brokers = {
        "raftkv, three nodes": raftkv,
        "RabbitMQ, three nodes, quorum queue": rabbitmq,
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


def compare_marks(count: int, rounds: int) -> None:
    """Print how fast a full queue is run without `task_acks_late`, and with how many writes."""
    kinds = {"deleted at its start": {"NO_MARKS": "1"}, "marked as started": {}}
    results = defaultdict(list)
    with raftkv() as (url, _), Client(url) as client:
        for name in [*kinds] * rounds:
            with Application(url, ACKS_EARLY="1", **kinds[name]) as app:
                app.sender("send", count, _THREADS).wait()
                before = client.range(prefix="none").revision
                app.worker("--without-mingle", "--without-heartbeat")
                app.wait_for(count)
                wait_until(lambda: not client.queue("celery/queues/celery").count(), "all tasks are acknowledged")
                times = app.times()
                writes = client.range(prefix="none").revision - before
                results[name].append((count / (times[-1] - times[0]), writes / count))
    for name, rows in results.items():
        rate, writes_per_task = map(statistics.median, zip(*rows, strict=True))
        print(f"a task is {name}: {rate:,.0f} tasks a second, {writes_per_task:.2f} writes for each")


def fill(client: Client, reserve: int, prefix: str = "filler/") -> None:
    """Write keys under the prefix until the store or their quota has no space left."""
    for size in (1 << 18, 1 << 15, 1 << 12, 1 << 9, 1):
        with suppress(NotApplied):
            while True:
                client.transaction(then=Put(prefix + uuid4().hex[:12], "x" * size), reserve=reserve)


def fill_until_workers_wait(app: Application, client: Client) -> None:
    before, prefix = app.count_in_logs("waits for space"), KEYS + "filler/"
    wait_until(lambda: fill(client, 1, prefix) or app.count_in_logs("waits for space") > before, "a worker waits")
    wait_until(app.answers_ping, "workers answer at a full quota")
    client.delete_prefix(prefix)


def run_with_kills(count: int, kills: int = _KILLS, lease_s: int = _LEASE_S) -> list[int]:
    """Cause each kind of fault `kills` times. Return the tasks that ran again although they were not running on a
    killed or paused worker. Raises AssertionError if a task is lost."""
    stops: list[tuple[int, float, float]] = []  # the worker, and from when until when it stood still
    share = max(count // (10 * len(_FAULTS) * kills), 1) * 10
    with (
        secured(f"{2048 + 2 * count}KiB") as cluster,
        Application(url := url_of(cluster.profile(NAME)), BACKEND=url, KEY_PREFIX=_PREFIX, LEASE=str(lease_s)) as app,
        Client(url) as client,
    ):
        workers = [app.worker("--queues=a,b,c") for _ in range(2)]
        for fault in _FAULTS * kills:
            sender = app.sender("send_mixed", share)
            app.wait_for(app.sent - share * 3 // 4)
            began, victim = time.monotonic(), workers[0].pid
            if fault == "kill":
                kill(workers.pop(0))
                stops.append((victim, began, time.monotonic()))
                workers.append(app.worker("--queues=a,b,c"))
            elif fault == "pause":
                os.killpg(victim, signal.SIGSTOP)
                time.sleep(lease_s + 2)
                stops.append((victim, began, time.monotonic()))
                os.killpg(victim, signal.SIGCONT)
            elif fault == "leader":
                (leader := cluster.leader()).kill()
                leader.start()
            elif fault == "renewal":
                cluster.renew()
            elif fault == "replacement":
                cluster.add_machine()
                cluster.remove_machine(cluster.leader())
            else:
                fill_until_workers_wait(app, client)
            assert sender.wait() == 0
        wait_for_results(app, client, _PREFIX, app.sent * 9 // 10)
    repeated = {number: runs for number, runs in app.runs.items() if len(runs) > 1}
    running = {run for stop in stops for run in running_at(app, *stop)}
    wrong = [number for number, runs in repeated.items() if len({*runs} - running) > 1]
    print(f"{len(app.runs)} of {app.sent} tasks ran, and all results are stored, after {kills} faults of each kind")
    print(f"{len(repeated)} ran again; {len(wrong)} of them were not running on a killed or paused worker")
    for number in wrong:
        print(f"task {number} ran as {repeated[number]}; the workers stood still at {stops}")
    return wrong


def wait_for_results(app: Application, client: Client, prefix: str, count: int) -> None:
    app.wait_for(app.sent)
    queues = [client.queue(f"{prefix}queues/{name}") for name in ("a", "b", "c", "celery")]
    wait_until(lambda: not any(queue.count() for queue in queues), "all is done")
    app.read_runs()
    results = client.view(f"{prefix}results/celery-task-meta-").values()
    assert [each["status"] for each in results] == ["SUCCESS"] * count, "results are missing"


def run_with_restarts() -> list[int]:
    """Restart all nodes while each of many processes runs a task, which ends during the outage. Return the tasks that
    ran again. Raises AssertionError if a task is lost."""
    wrong = []
    with secured("256MiB") as cluster:
        for login, url in add_logins(cluster).items():
            prefix, path = f"{KEYS}{login}/", cluster.directory / "gate"
            with closed_gate(path) as gate, Application(url, BACKEND=url, KEY_PREFIX=prefix, GATE=str(path)) as app:
                for _ in range(4):
                    app.worker(f"--concurrency={WORKERS // 4}", "--prefetch-multiplier=1")
                assert app.sender("send_waiting", 2 * WORKERS).wait() == 0
                app.wait_for(WORKERS)
                cluster.kill()
                gate.close()
                cluster.start()
                wait_for_results(app, cluster.client(user=NAME), prefix, app.sent)
            wrong += (again := [number for number, runs in app.runs.items() if len(runs) > 1])
            print(f"a restart under {WORKERS} processes with a {login}: {len(app.runs)} tasks ran, {len(again)} again")
    return wrong


def running_at(app: Application, worker: int, began: float, ended: float) -> list[Run]:
    """The runs that a worker had begun, and perhaps not acknowledged, when it stopped. A process may note a run that it
    had begun only after the pause."""
    own = sorted(run for runs in app.runs.values() for run in runs if run[0] == worker)
    after = {run[2]: run for run in reversed(own) if ended < run[1] < ended + _ACK_S}
    return [*(run for run in own if run[1] <= ended and app.ends.get(run, ended) >= began - _ACK_S), *after.values()]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--kills", action="store_true")
    parser.add_argument("--marks", action="store_true")
    parser.add_argument("--tasks", type=int, help="default: 3000; 4000 with --kills")
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    if arguments.kills:
        return int(bool(run_with_kills(arguments.tasks or 4000) + run_with_restarts()))
    if arguments.marks:
        compare_marks(arguments.tasks or 3000, arguments.rounds)
    else:
        compare(arguments.tasks or 3000, arguments.rounds)
    return 0


if __name__ == "__main__":
    sys.exit(main())
