"""No feature leaves anything behind that counts towards a limit, however often it is used."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from celery import chord
from kombu import Connection, Queue

from raftkv import Absent, Put
from raftkv.contrib.django import Cache
from raftkv.contrib.limits import Storage
from raftkv.tools.doctor.view import examine_cluster
from tests.modules.contrib.celery.conftest import app, prefix, worker  # noqa: F401
from tests.modules.contrib.test_django import finished, jobs, project  # noqa: F401
from tests.support.long_tests import LONG, slow_test
from tests.support.processes import wait_until

# ruff: noqa: F811
pytestmark = [slow_test, pytest.mark.timeout(900)]
TIMES = 1000 if LONG else 30
DAY = 86400
_OF_A_PROGRAM = 15
"""What the running programs may hold of any limit, such as connections and cached leases."""


@pytest.fixture
def check_limits(client):
    def usage():
        return examine_cluster(client).newest.labelled("raftkv_limit_used", "limit")

    def has_returned():
        print(before, after := usage())
        return all(used <= before.get(name, 0) + _OF_A_PROGRAM for name, used in after.items())

    client.exists("key")
    before = usage()
    assert before["client_streams"]
    return lambda: wait_until(has_returned, "the usage of each limit is as before")


def repeat(use):
    with ThreadPoolExecutor(25) as threads:
        return [*threads.map(use, range(TIMES))]


def test_library(client, prefix, check_limits):
    queue = client.queue(prefix + "jobs", ttl=DAY)

    def use(number):
        name, stop = f"{prefix}{number}/", threading.Event()
        client.set(name + "key", "", DAY)
        client.incr_window(name + "window", DAY)
        client.update(name + "updated", lambda _: "x", DAY)
        for _ in "applied", "not applied":
            client.transaction(Absent(name + "put"), Put(name + "put", "", ttl=DAY))
        with (
            client.lock(name + "lock", DAY),
            client.semaphore(name + "few", 2, DAY),
            client.write_lock(name + "rw", DAY),
        ):
            client.run_once(name + "once", int, keep=DAY)
        with client.lease(DAY), client.watch(name), client.mirror(name + "mirrored/"):
            client.every(name + "daily", DAY, stop.set, stop=stop)
        (election := client.election(name + "election", DAY)).campaign("me")
        election.resign()
        queue.put(1, DAY)
        queue.put(2, expires=DAY)
        queue.take().release(DAY)
        queue.put(3)
        queue.take().ack()

    repeat(use)
    check_limits()


def test_celerys_chords_chains_and_retries(app, worker, check_limits):
    running, echo = worker("--without-mingle", "-P", "threads", "-c", "50"), app.tasks["echo"]
    results = repeat(lambda _: (chord([echo.s(1), app.tasks["retry"].s()], echo.s(), app=app) | echo.s()).delay())
    assert [result.get(600) for result in results] == [[1, 2]] * TIMES
    running.process.terminate()
    running.process.wait(60)
    check_limits()


def test_celerys_expiring_queues(url, prefix, check_limits):
    with Connection(url, transport_options={"key_prefix": prefix}) as connection:
        for number in range(2 * TIMES):
            (queue := Queue(f"replies{number}", expires=DAY, channel=connection.default_channel)).declare()
            if number % 2:
                queue.delete()
    check_limits()


def test_djangos_cache_and_tasks(url, prefix, jobs, check_limits):
    cache = Cache(url, {"KEY_PREFIX": prefix})

    def use(number):
        cache.set_many({number: 1, f"other{number}": 2}, DAY)
        cache.touch(number, DAY)
        cache.incr(number)
        result, stop = jobs.double.enqueue(number), threading.Event()
        result.task.get_backend().work("default", stop, stop.set)
        return result

    assert all(finished(result).status == "SUCCESSFUL" for result in repeat(use))
    check_limits()


def test_rate_limits(url, prefix, check_limits):
    storage = Storage(url, key_prefix=prefix)
    repeat(lambda number: storage.incr(str(number), DAY))
    repeat(lambda number: storage.acquire_entry(str(number), 5, DAY))
    repeat(lambda number: storage.acquire_sliding_window_entry(str(number), 5, DAY))
    check_limits()
