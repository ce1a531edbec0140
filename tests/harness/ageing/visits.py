"""Short-lived clients of the library. Each uses a name that no client has used before.

`crowd` runs these and the bare visits by the thousand, from processes that end by being killed.
"""

import json
import os
import random
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from uuid import uuid4

from raftkv import Client, Error, NotApplied
from tests.harness.ageing import bare_visits as bare
from tests.support.processes import ROOT
from tests.support.secured_cluster import plain_environment
from tests.support.standalone import tied_to_this_process

TTL_S = 10
"""Outlasts a change of leader."""
NAMES = "shop/visits/"
"""The prefix of all unique names."""

# Each visit calls `midway` while it holds or waits for something. That function may end the process.


def keys(client, name, midway):
    client.set(name, "1", ttl=TTL_S)
    client.update(name, lambda value: value + b"1" if value else "1", ttl=TTL_S)
    client.get_many([name, bare.SMALL])
    client.items(name)
    midway()
    client.delete(name)


def failure(client, name, midway):
    """Not for lack of a permission: a node lists up to 1,000 such processes for 15 minutes."""
    with suppress(Error):
        client.incr(bare.LARGE)
    midway()


def lock(client, name, midway):
    with client.lock(name, TTL_S):
        midway()


def wait_for_lock(client, name, midway):
    with client.lock(name, TTL_S), ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(client.lock(name, TTL_S).acquire, timeout=0.1)
        while len(client.keys(f"{name}/")) < 2 and not waiting.done():
            pass
        midway()


def semaphore(client, name, midway):
    with client.semaphore(name, 2, TTL_S):
        midway()


def election(client, name, midway):
    candidate = client.election(name, TTL_S)
    candidate.campaign("visitor")
    midway()
    candidate.resign()


def job(client, name, midway):
    queue = client.queue(name, ttl=TTL_S)
    queue.put("job")
    with queue.take(timeout=60):
        midway()


def wait_for_job(client, name, midway):
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(client.queue(name, ttl=TTL_S).take, timeout=0.05)
        client.get(name)
        midway()
        with suppress(NotApplied):  # the short timeout may pass during a change of leader
            assert waiting.result() is None


def schedule(client, name, midway):
    stop = threading.Event()
    client.every(name, 0.05, lambda: (midway(), stop.set()), TTL_S, stop=stop)


def watch(client, name, midway):
    with client.watch(name) as events:
        client.set(name, "1", ttl=TTL_S)
        assert events.next(60) is not None
        midway()


def mirror(client, name, midway):
    with client.mirror(name):
        midway()


VISITS = (keys, failure, lock, wait_for_lock, semaphore, election, job, wait_for_job, schedule, watch, mirror)


def new_name():
    return NAMES + uuid4().hex


def visit(connect, kind, midway=lambda: None):
    with connect() as client:
        kind(client, new_name(), midway)


def tidy_up(client):
    """Delete what the manual says that an application has to delete: its jobs, and the records of its schedules."""
    for name in client.queues():
        if name.startswith(NAMES.encode()):
            client.queue(name).clear()
    for each in client.schedules(NAMES):
        client.delete(each.name + b"/.schedule")


# ---- many visitors ---------------------------------------------------------------------------------------------------

_BARE_VISITS = 10
"""Of each of the two kinds, in each process."""


def crowd(site, seconds=0):
    """Let processes visit the site one after the other for this time, but at least one for each of `VISITS`. Returns
    the number of clients."""
    nodes = [(node.address, site.http_address(node)) for node in site.cluster.nodes]
    with tempfile.TemporaryDirectory() as folder:
        # With a copy of the profile, no visitor reads a certificate and its key from both sides of a renewal.
        profile = site.profile and shutil.copytree(site.profile, Path(folder, "profile"))
        arguments = json.dumps([site.url_with(profile), profile, nodes, seconds], default=str)
        command = tied_to_this_process([sys.executable, "-m", "tests.harness.ageing.visits", arguments])
        return int(subprocess.check_output(command, cwd=ROOT, env=plain_environment()))


def _fork_visitors(url, profile, nodes, seconds):
    end = time.monotonic() + seconds
    processes = 0
    while processes < len(VISITS) or time.monotonic() < end:
        seed = random.randrange(1 << 32)
        if (pid := os.fork()) == 0:
            try:
                _visit_until_killed(url, profile and Path(profile), nodes, VISITS[processes % len(VISITS)], seed)
            except BaseException:
                traceback.print_exc()
            os._exit(1)
        assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == -signal.SIGKILL, f"visitors with seed {seed} failed"
        processes += 1
    return processes * (2 * _BARE_VISITS + len(VISITS) + 1)


def _visit_until_killed(url, profile, nodes, last_kind, seed):
    choose = random.Random(seed).choice
    for _ in range(_BARE_VISITS):
        address, http_address = choose(nodes)
        version = choose([ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
        bare.call(
            bare.Door(address, profile, version),
            choose([*bare.CALLS]),
            choose(bare.CALL_ENDINGS),
            choose([False, True]),
        )
        bare.request(bare.Door(http_address, profile, version), choose([*bare.REQUESTS]), choose(bare.REQUEST_ENDINGS))
    connect = partial(Client, url, timeout=60)
    for kind in VISITS:
        visit(connect, kind)
    visit(connect, last_kind, lambda: os.kill(os.getpid(), signal.SIGKILL))


if __name__ == "__main__":
    print(_fork_visitors(*json.loads(sys.argv[1])))
