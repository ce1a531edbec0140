"""Semaphores, with real nodes."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv import NotHeld
from tests.support.processes import wait_until


def test_semaphore_admits_as_many_as_it_has_permits(client):
    first, second, third = (client.semaphore("two", 2) for _ in range(3))
    with first as one, second as two:
        assert one.token < two.token
        assert not third.acquire(blocking=False)
        assert not third.acquire(timeout=0.05)
    assert third.acquire(blocking=False)
    third.release()
    assert client.keys("two/") == []


def test_free_permit_is_given_to_a_client_that_does_not_wait(client):
    """Even if a client of 1.0.0 is still in the line. That one is about to become a holder, so its permit is kept."""
    with client.lease(60) as lease:
        client.put(f"free/queue/{lease.id:x}", "", lease)
        assert not client.semaphore("free", 1).acquire(blocking=False)
        assert client.semaphore("free", 2).acquire(blocking=False)
        assert not client.semaphore("free", 2).acquire(blocking=False)


def test_permit_of_a_holder_whose_lease_ends_goes_to_the_next_waiter(client):
    with client.lease(60) as lease, ThreadPoolExecutor() as threads:
        client.put(f"ended/holders/{lease.id:x}", "", lease)
        waiting = threads.submit(client.semaphore("ended", 1).acquire, timeout=60)
        wait_until(lambda: client.keys("ended/queue/"), "the other one waits")
        lease.revoke()
        assert waiting.result()


def test_threads_that_share_a_semaphore_have_a_permit_each(client):
    semaphore = client.semaphore("shared", 3)
    together = threading.Barrier(3)

    def work():
        with semaphore:
            together.wait(10)

    threads = [threading.Thread(target=work) for _ in range(6)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(20)
    assert not together.broken
    with pytest.raises(NotHeld):
        semaphore.release()


def test_release_lets_the_next_one_in(client):
    semaphore, waiting = client.semaphore("next", 1), client.semaphore("next", 1)
    semaphore.acquire()
    thread = threading.Thread(target=waiting.acquire)
    thread.start()
    wait_until(lambda: len(client.keys("next/queue/")) == 1, "the other one waits")
    semaphore.release()
    thread.join(10)
    waiting.release()


@pytest.mark.parametrize("count", [0, -1, 1.5, "2"])
def test_wrong_count_is_refused(client, count):
    with pytest.raises((ValueError, TypeError)):
        client.semaphore("wrong", count)
