"""Locks and elections while nodes are killed and paused."""

import asyncio
import random
import threading
from contextlib import suppress

import pytest

from raftkv import AsyncClient, Client, Error, NotApplied
from tests.support.long_tests import LONG, slow_test, slow_variants
from tests.support.processes import Cluster, free_port, wait_until


@pytest.fixture
def nodes(tmp_path):
    with Cluster(tmp_path, 3, is_forked=True) as nodes:
        nodes.start()
        nodes.leader()
        yield nodes


@pytest.mark.parametrize(
    "take",
    [
        lambda client: client.lock("down").acquire(timeout=0.1),
        lambda client: client.read_lock("down").acquire(timeout=0.1),
        lambda client: client.semaphore("down", 2).acquire(timeout=0.1),
        lambda client: client.election("down").campaign("me", timeout=0.1),
    ],
)
@slow_variants
def test_timeout_without_a_response_from_the_cluster_is_an_error(take):
    """False would say that another client holds the lock."""
    with Client([f"127.0.0.1:{free_port()}"]) as client:
        client.status()  # the client knows by now that nothing listens
        with pytest.raises(NotApplied, match="no member responds") as error:
            take(client)
    assert error.value.code == "UNAVAILABLE"


@slow_test
@pytest.mark.parametrize("take", [lambda c, t: c.lock("late").acquire(timeout=t), lambda c, t: c.queue("late").take(t)])
def test_timed_attempt_gives_up_on_a_cluster_that_hangs(nodes, take):
    with nodes.client(timeout=3600) as client:
        with client.lock("late"):  # its lease is kept, so the next attempt sends its key at once
            pass
        for node in nodes.nodes:
            node.pause()
        with pytest.raises(NotApplied):
            take(client, 0.1)
        for node in nodes.nodes:
            node.resume()
        assert client.lock("late").acquire(timeout=30)


async def test_lock_that_another_task_has_only_asked_for_does_not_count_as_held():
    async with AsyncClient([f"127.0.0.1:{free_port()}"], timeout=0.5) as client:
        lock = client.lock("down")
        first = asyncio.create_task(lock.acquire())
        await asyncio.sleep(0)
        for wait in ({"blocking": False}, {"timeout": 0.1}):
            with pytest.raises(NotApplied):
                await lock.acquire(**wait)
        assert not first.done()  # without a timeout, it outlasts the outage
        first.cancel()


@slow_test
def test_holder_keeps_its_lock_when_the_leader_dies(nodes):
    with nodes.client() as client, nodes.client() as other:
        lock = client.lock("kept", ttl=30)
        lock.acquire()
        waiting = threading.Thread(target=other.lock("kept").acquire)
        waiting.start()
        wait_until(lambda: len(client.keys("kept/")) == 2, "the other one waits")
        nodes.leader().kill()
        token = lock.token
        lock.set("written-by", str(token))
        assert lock.locked()
        lock.release()
        waiting.join(20)
        assert not waiting.is_alive()


class Contender(threading.Thread):
    """Acquires the lock again and again, with a client of its own."""

    def __init__(self, addresses, locks, is_over):
        super().__init__()
        self.client = Client(addresses, timeout=3.0)
        self.lock = self.client.lock("contended", ttl=1)
        self.turns = 0
        self.violations = []
        self._locks = locks
        self._is_over = is_over
        locks.append(self.lock)

    def run(self):
        with self.client:
            while not self._is_over.is_set():
                with suppress(Error), self.lock:
                    self._work()

    def _work(self):
        others = [lock for lock in self._locks if lock is not self.lock and lock.locked()]
        if others and self.lock.locked():
            self.violations.append(f"{self.lock.token}: held by two")
        self.lock.set("fenced", str(self.lock.token))
        self.turns += 1


@pytest.mark.parametrize("seed", range(10 if LONG else 1))
@slow_test
def test_at_most_one_holds_the_lock_whatever_happens_to_the_nodes(nodes, seed):
    draw, locks, is_over = random.Random(seed), [], threading.Event()
    contenders = [Contender(nodes.addresses, locks, is_over) for _ in range(4)]

    def wait_for_turns():
        before = sum(contender.turns for contender in contenders)
        wait_until(lambda: sum(contender.turns for contender in contenders) > before + 10, "the lock goes round", 30)

    with nodes.client(timeout=30) as client, client.watch("fenced") as watch:
        for contender in contenders:
            contender.start()
        wait_for_turns()
        for _ in range(3):
            node = draw.choice((nodes.leader(), nodes[draw.randint(1, 3)]))
            node.kill() if draw.random() < 0.5 else node.pause()
            wait_for_turns()
            node.resume() if node.is_paused else node.start()
        for node in nodes.nodes[:2]:
            node.pause()
        wait_until(lambda: not any(lock.locked() for lock in locks), "the holder has lost the lock")
        for node in nodes.nodes[:2]:
            node.resume()
        wait_for_turns()
        is_over.set()
        for contender in contenders:
            contender.join()
        client.set("fenced", "end")
        tokens = []
        while (event := watch.next(30)).value != b"end":
            tokens.append(int(event.value))
    assert [violation for contender in contenders for violation in contender.violations] == []
    assert tokens == sorted(tokens)
    assert len(set(tokens)) > 50
