"""Many clients at their default timeouts, each of which holds a lock, increments a counter and watches it.

Each client is a process, since clients in one process tell each other that the leader serves. Run as a program, this
module forks them. They report each event as a line of JSON, and end when their standard input is closed.
"""

import gc
import json
import logging
import os
import random
import subprocess
import sys
import threading
import time
from contextlib import contextmanager
from dataclasses import dataclass, field

from raftkv import Client, Error
from tests.support.processes import ROOT, wait_until

WRITE_INTERVAL_S = 2.0
START_S = 8.0
"""The clients start at random moments within this time."""


@dataclass
class History:
    """What one client has reported. Each item is a value and its time."""

    key: str
    writes: list = field(default_factory=list)
    """The values are the durations."""
    events: list = field(default_factory=list)
    failures: list = field(default_factory=list)

    def longest_delay_s(self, events, began_at=0.0):
        """Wait until a watch has delivered the writes so far. Returns the longest time from a write to its event.
        For a write that preceded the watch, the time counts from `began_at`."""
        writes = self.writes.copy()
        wait_until(lambda: len(events) >= len(writes), f"the watch of {self.key} catches up", 30)
        assert [value for value, _ in events[: len(writes)]] == [*range(1, len(writes) + 1)]
        return max(seen_at - max(at, began_at) for (_, seen_at), (_, at) in zip(events, writes, strict=False))


def await_writes(clients, count):
    """Wait until each client has made this many further writes, or has failed."""
    goals = [(each, len(each.writes) + count) for each in clients]
    wait_until(lambda: all(each.failures or len(each.writes) >= goal for each, goal in goals), "all clients write")


@contextmanager
def reading(command, take_line, **options):
    """Run a program, and pass each line of its output to the function."""
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=ROOT, **options) as process:
        reader = threading.Thread(target=lambda: [take_line(line) for line in process.stdout])
        reader.start()
        try:
            yield
        finally:
            process.stdin.close()
            process.kill()
            reader.join()


@contextmanager
def busy_clients(count, address, **access):
    """Yield the `History` of each client."""

    def record(line):
        key, kind, *item = json.loads(line)
        getattr(clients[key], kind).append(item)

    clients = {key: History(key) for key in (f"counters/{number}" for number in range(count))}
    command = [sys.executable, "-m", __name__, address, json.dumps(access, default=str), *clients]
    with reading(command, record, start_new_session=True):
        await_writes(clients.values(), 2)
        yield [*clients.values()]


@contextmanager
def etcdctl_watch(address, ca, key):
    """Yield the key's events since its first write, as in `History`."""

    def record(line):
        if line.strip().isdigit():
            events.append((int(line), time.monotonic()))

    events, command = [], ["etcdctl", f"--endpoints=https://{address}", f"--cacert={ca}", "watch", key, "--rev=1"]
    with reading(command, record, env={**os.environ, "ETCDCTL_API": "3"}):
        wait_until(lambda: events, "etcdctl watches")
        yield events


def work(client, key):
    def report(kind, value):
        os.write(1, json.dumps([key, kind, value, time.monotonic()]).encode() + b"\n")

    pauses = random.Random(key)
    time.sleep(pauses.uniform(0, START_S))
    lock = client.lock(f"locks/{key}", on_lost=lambda: report("failures", "the lock is lost"))
    try:
        with lock, client.watch(key) as watch:
            threading.Thread(target=lambda: [report("events", int(change.value)) for change in watch]).start()
            while True:
                began = time.monotonic()
                client.incr(key)
                report("writes", time.monotonic() - began)
                time.sleep(pauses.uniform(0.5, 1.5) * WRITE_INTERVAL_S)
    except Error as error:
        report("failures", str(error))


def main(address, access, *keys):
    os.nice(10)  # the clients stand for other machines, and must not take CPU time from the members
    gc.freeze()  # else the garbage collector of each fork would copy the whole heap
    for key in keys:
        if not os.fork():
            logging.basicConfig(level=logging.DEBUG, format=f"%(asctime)s {key} %(message)s")  # shown if a test fails
            threading.Thread(target=work, args=(Client(address, **json.loads(access)), key)).start()
            sys.stdin.read()
            os._exit(0)


if __name__ == "__main__":
    main(*sys.argv[1:])
