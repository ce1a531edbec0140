"""Semaphores, with real nodes."""

import threading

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


@pytest.mark.parametrize("moves_on", [True, False])
def test_free_permit_is_given_to_a_client_that_does_not_wait(client, monkeypatch, moves_on):
    """Even if another client is still in the line, since it becomes a holder in a moment, unless it has died there."""
    monkeypatch.setattr("raftkv.client.coordination.semaphores._PASSING_S", 10.0 if moves_on else 0.05)
    with client.lease(5) as lease:
        client.put(f"free/queue/{lease.id:x}", "", lease)

        def move_on():
            wait_until(lambda: len(client.keys("free/queue/")) == 2, "the next client is in the line")
            client.delete(f"free/queue/{lease.id:x}")

        thread = threading.Thread(target=move_on if moves_on else bool)
        thread.start()
        assert client.semaphore("free", 2).acquire(blocking=False) == moves_on
        thread.join()
        assert not client.semaphore("free", 1).acquire(blocking=False)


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
