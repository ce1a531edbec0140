"""Each job takes effect once and in order, while the processes of workers and leaders are killed."""

import subprocess
import sys
from contextlib import ExitStack

from tests.support.long_tests import slow_test
from tests.support.processes import ROOT, Cluster, wait_until

WORKER = """
import sys
from raftkv import Client, Put

def handle(job):
    key, number = job.value
    log = client.get(f"logs/{key}") or b""
    client.transaction(then=[Put(f"logs/{key}", log + b"%d " % number), job.acking()])

client = Client(sys.argv[1:], timeout=1)
client.queue("events", ttl=2).work(handle, prefetch=4)
"""


@slow_test
def test_logs_of_the_keys_are_complete_and_in_order(tmp_path):
    with Cluster(tmp_path, 3, is_forked=True) as cluster, ExitStack() as stack:
        cluster.start()
        client = stack.enter_context(cluster.client(60))
        queue = client.queue("events")

        def start_worker():
            command = [sys.executable, "-c", WORKER, *cluster.addresses]
            worker = stack.enter_context(subprocess.Popen(command, cwd=ROOT, stderr=subprocess.DEVNULL))
            stack.callback(worker.kill)
            return worker

        workers = [start_worker() for _ in range(2)]
        for turn in range(3):
            for number in range(100 * turn, 100 * turn + 100, 10):
                values = [[key, number + each] for each in range(10) for key in "abcde"]
                client.transaction(then=[queue.putting(value, ordering_key=value[0]) for value in values])
            backlog = queue.count()
            wait_until(lambda backlog=backlog: queue.count() <= 0.9 * backlog, "the workers are busy", 60)
            workers.pop(0).kill()
            (leader := cluster.leader(60)).kill()
            leader.start()
            workers.append(start_worker())
        wait_until(lambda: not queue.count(), "all jobs are done", 120)
        assert [[*map(int, entry.value.split())] for entry in client.scan("logs/")] == [[*range(300)]] * 5
