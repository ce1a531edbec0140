"""What killed workers and leaders cost a queue: no job, and a bounded number of repetitions."""

import os
import random
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack
from itertools import batched

import pytest

from raftkv import Client
from tests.support.long_tests import slow_test
from tests.support.processes import ROOT, Cluster, wait_until

pytestmark = [slow_test, pytest.mark.timeout(240), pytest.mark.skipif(sys.platform == "win32", reason="needs SIGKILL")]

PREFETCH = 16
WORKER = rf"""
import os, sys
from raftkv import Client

def handle(job):
    os.write(runs, b"%d\n" % job.value)
    if job.value < 0:
        os.kill(os.getpid(), 9)

runs = os.open(sys.argv[1], os.O_WRONLY | os.O_APPEND | os.O_CREAT)
queue = Client(sys.argv[4:]).queue("jobs", ttl=int(sys.argv[3]), max_attempts=int(sys.argv[2]) or None)
queue.work(handle, prefetch={PREFETCH}, through_outages=True)
"""
WORKER_WITH_LOOPS = r"""
import asyncio, os, sys
from raftkv import AsyncClient

async def handle(job):
    os.write(runs, b"%d\n" % job.value)
    if job.value < 0:
        os.kill(os.getpid(), 9)
    await asyncio.sleep(0.3)

async def main():
    queue = AsyncClient(sys.argv[4:]).queue("jobs", ttl=int(sys.argv[3]), max_attempts=int(sys.argv[2]))
    await asyncio.gather(*(queue.work(handle) for _ in range(10)))

runs = os.open(sys.argv[1], os.O_WRONLY | os.O_APPEND | os.O_CREAT)
asyncio.run(main())
"""


class Workers(ExitStack):
    """Worker processes that are replaced when they end."""

    def __init__(self, nodes, directory, count, max_attempts, ttl, program=WORKER):
        super().__init__()
        self._file = directory / "runs"
        self._file.touch()
        self._command = [sys.executable, "-c", program, self._file, str(max_attempts), str(ttl), *nodes.addresses]
        self.processes = [self._start() for _ in range(count)]

    def _start(self):
        process = self.enter_context(subprocess.Popen(self._command, cwd=ROOT))
        self.callback(process.kill)
        return process

    def runs(self):
        self.processes = [each if each.poll() is None else self._start() for each in self.processes]
        return Counter(map(int, self._file.read_text().split()))


def fill(client, values):
    queue = client.queue("jobs")
    for some in batched(values, 100):
        client.transaction(then=[queue.putting(value) for value in some])
    return queue


def test_each_killed_worker_repeats_at_most_one_batch_and_a_killed_leader_none(tmp_path):
    seed = int(os.environ.get("RAFTKV_SEED") or random.randrange(10**6))
    print(f"replay with: RAFTKV_SEED={seed} scripts/test.sh {__file__}")
    rng, count, kills = random.Random(seed), 12_000, 0
    with Cluster(tmp_path, 3) as nodes:
        nodes.start()
        with Client(nodes.addresses, timeout=60) as client:
            queue = fill(client, range(count))
            with Workers(nodes, tmp_path, 3, max_attempts=0, ttl=10) as workers:
                for done in sorted(rng.sample(range(count // 2), 6)):
                    wait_until(lambda done=done: len(workers.runs()) > done, f"{done} jobs are done", 90)
                    rng.choice(workers.processes).kill()
                    if (kills := kills + 1) % 3 == 0:
                        nodes.leader().kill()
                        nodes.start()
                wait_until(lambda: workers.runs() and not queue.count(), "the queue is empty", 120)
                runs = workers.runs()
    assert sorted(runs) == [*range(count)]
    assert runs.total() - count <= kills * PREFETCH


@pytest.mark.parametrize("max_attempts", [1, 2, 3])
def test_job_that_kills_its_workers_is_the_only_one_to_fail(tmp_path, max_attempts):
    values = [*range(100), -1, *range(100, 105), -2, *range(105, 200)]
    with Cluster(tmp_path, 1) as nodes:
        nodes.start()
        with Client(nodes.addresses, timeout=60) as client:
            queue = fill(client, values)
            with Workers(nodes, tmp_path, 1, max_attempts, ttl=3) as workers:
                wait_until(lambda: workers.runs() and not queue.count(), "the queue is empty", 120)
                runs = workers.runs()
            assert sorted(queue.failed.values()) == [-2, -1]
    assert sorted(runs) == sorted(values)
    assert all(number <= (max_attempts if value < 0 else min(2, max_attempts)) for value, number in runs.items())


@pytest.mark.parametrize("max_attempts", [2, 3, 5])
def test_job_that_kills_its_process_does_not_use_up_the_attempts_of_other_loops(tmp_path, max_attempts):
    values = [-1, *range(3), -2, *range(3, 6)]
    with Cluster(tmp_path, 1) as nodes:
        nodes.start()
        with Client(nodes.addresses, timeout=60) as client:
            queue = fill(client, values)
            with Workers(nodes, tmp_path, 1, max_attempts, ttl=2, program=WORKER_WITH_LOOPS) as workers:
                wait_until(lambda: workers.runs() and not queue.count(), "the queue is empty", 120)
            assert sorted(queue.failed.values()) == [-2, -1]
