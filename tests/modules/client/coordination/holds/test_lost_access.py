"""Schedules and locks of a client that loses its login or its rights for a while."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from raftkv import Client, NotApplied
from tests.support.application import application
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until

pytestmark = slow_test


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with application(tmp_path_factory.mktemp("shop")) as shop:
        yield shop


def test_schedule_waits_for_a_right_only_if_it_had_it(shop, caplog):
    runs = []
    with ThreadPoolExecutor() as threads, Client(profile=shop.profile, timeout=60) as client:
        with pytest.raises(NotApplied, match="permission denied"):
            client.every("other/schedule", 0.1, print)
        caplog.clear()
        threads.submit(client.every, "shop/schedule", 0.1, lambda: runs.append(1))
        wait_until(lambda: runs, "the first run")
        with shop.without_rights():
            wait_until(lambda: "permission denied" in caplog.text, "the schedule says why it waits")
            runs.clear()
        wait_until(lambda: len(runs) > 1, "it goes on", 60)


def test_run_once_waits_for_the_right_to_record_its_run(shop, caplog):
    with ThreadPoolExecutor() as threads, Client(profile=shop.profile, timeout=60) as client:
        with ExitStack() as fault:
            once = threads.submit(client.run_once, "shop/once", lambda: fault.enter_context(shop.without_rights()))
            wait_until(lambda: "permission denied" in caplog.text, "the call says why it waits")
        once.result(60)
        assert client.exists("shop/once/done")


def test_schedule_and_waiter_for_a_lock_go_on_when_the_certificate_is_renewed(shop, caplog):
    runs = []
    with ThreadPoolExecutor() as threads, Client(profile=shop.profile, timeout=2) as client:
        threads.submit(client.every, "shop/renewed", 0.1, lambda: runs.append(1))
        wait_until(lambda: runs, "the first run")
        with shop.expired():
            shop.cluster.kill()
            wait_until(lambda: "waits for the cluster" in caplog.text, "the outage is logged")
            shop.cluster.start()
            waiter = threads.submit(client.lock("shop/lock").acquire)
            wait_until(lambda: "expired" in caplog.text, "the client says why it still waits")
            with pytest.raises(NotApplied):
                client.get("shop/key")
            runs.clear()
        assert waiter.result(60)
        wait_until(lambda: len(runs) > 1, "the schedule goes on", 60)


def test_revocation_ends_a_hold_but_no_wait_and_no_schedule(shop, caplog):
    runs = []
    with ThreadPoolExecutor() as threads, Client(profile=shop.profile, timeout=2) as client:
        threads.submit(client.every, "shop/revoked", 0.1, lambda: runs.append(1))
        wait_until(lambda: runs, "the first run")
        (held := client.lock("shop/held", ttl=3)).acquire()
        with shop.root.lock("shop/awaited", ttl=60):
            waiter = threads.submit(client.lock("shop/awaited").acquire)
            with shop.revoked():
                wait_until(lambda: not held.locked() and "waits for the cluster" in caplog.text, "the lock is lost", 60)
                runs.clear()
        assert waiter.result(60)
        wait_until(lambda: len(runs) > 1, "the schedule goes on", 60)
