"""The rate limiters of the package `limits` on raftkv."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from threading import Barrier
from types import SimpleNamespace
from uuid import uuid4

import pytest
from limits import aio, parse, strategies
from limits.errors import StorageError
from limits.storage import storage_from_string

import raftkv.contrib.limits  # noqa: F401
from raftkv import Client
from tests.support.long_tests import slow_test
from tests.support.processes import free_addresses, wait_until

each_strategy = pytest.mark.parametrize("strategy", strategies.STRATEGIES)
LIMIT = parse("20 per 10 years")
"""No window ends during a test."""


@pytest.fixture
def options():
    return {"key_prefix": f"{uuid4().hex}/"}


@each_strategy
def test_clients_together_get_exactly_the_limit(url, options, strategy):
    storages = [storage_from_string(url, timeout=60 + number, **options) for number in range(4)]  # a client each
    limiters = [strategies.STRATEGIES[strategy](storage) for storage in storages]
    user = "é/#" * 1000
    with ThreadPoolExecutor(16) as threads:
        assert sum(threads.map(lambda limiter: limiter.hit(LIMIT, user), limiters * 16)) == 20
    limiter = limiters[0]
    reset_time, remaining = limiter.get_window_stats(LIMIT, user)
    assert (remaining, reset_time > time.time(), limiter.hit(LIMIT, f"{user}2")) == (0, True, True)
    limiter.clear(LIMIT, user)
    assert [limiter.get_window_stats(LIMIT, each).remaining for each in (user, f"{user}2")] == [20, 19]
    assert (storages[0].reset(), storages[0].reset()) == (1, 0)


@pytest.mark.parametrize(("count", "revisions"), [(3, 1), (4, 4)])
def test_reset_is_atomic_unless_there_are_many_keys(url, options, client, monkeypatch, count, revisions):
    monkeypatch.setattr("raftkv.contrib.limits._MAX_ATOMIC_KEYS", 3)
    prefix = options["key_prefix"]
    for number in range(count):
        client.set(f"{prefix}{number}", "1")
    with client.watch(prefix=prefix) as events:
        assert storage_from_string(url, **options).reset() == count
        assert len({next(events).revision for _ in range(count)}) == revisions


@each_strategy
def test_asyncio_storage_serves_several_event_loops(url, options, strategy):
    limiter = aio.strategies.STRATEGIES[strategy](storage_from_string(f"async+{url}", **options))

    async def hit():
        return sum(await asyncio.gather(*(limiter.hit(LIMIT, cost=2) for _ in range(8))))

    assert [asyncio.run(hit()) for _ in range(2)] == [8, 2]
    assert asyncio.run(limiter.get_window_stats(LIMIT)).remaining == 0


@slow_test
def test_windows_end_and_leave_no_keys(url, options, client):
    limit, storage = parse("1/second"), storage_from_string(url, **options)
    limiters = {name: kind(storage) for name, kind in strategies.STRATEGIES.items()}
    assert all(limiter.hit(limit, name) for name, limiter in limiters.items())
    wait_until(lambda: not client.keys(options["key_prefix"]), "all keys have expired")
    assert all(limiter.hit(limit, name) for name, limiter in limiters.items())


def test_fixed_window_ends_on_time_although_its_keys_are_still_there(url, options, monkeypatch):
    limit, limiter = parse("1/hour"), strategies.FixedWindowRateLimiter(storage_from_string(url, **options))
    assert [limiter.hit(limit) for _ in range(2)] == [True, False]
    end = limiter.get_window_stats(limit).reset_time
    monkeypatch.setattr("raftkv.contrib.limits.time", SimpleNamespace(time=lambda: end))
    monkeypatch.setattr("raftkv.client.client.time", SimpleNamespace(time=lambda: end, monotonic=time.monotonic))
    assert [limiter.test(limit), limiter.hit(limit), limiter.hit(limit)] == [True, True, False]


def test_fixed_window_is_one_write_and_is_shared_with_processes_of_1_1_0(url, options, client):
    storage, key, end = storage_from_string(url, **options), options["key_prefix"] + "old", str(time.time() + 600)
    client.set(key, end, ttl=600)
    client.incr(f"{key}#count/{end}", 3, ttl=600)
    assert (storage.incr("old", 600), storage.incr("new", 600, 2)) == (4, 2)
    window, counter = client.range(prefix=options["key_prefix"] + "new")
    assert (counter.key, counter.revision) == (window.key + b"#count/" + window.value, window.revision)


def test_moving_window_is_exact_for_hits_that_wait_longer_than_it_lasts(url, options, monkeypatch):
    limit, limiter = parse("2/hour"), strategies.MovingWindowRateLimiter(storage_from_string(url, **options))
    all_sent, delay, put = Barrier(5, lambda: delay.append(3601)), [], Client.put

    def slow_put(*arguments, **options):
        all_sent.wait(60)
        return put(*arguments, **options)

    monkeypatch.setattr(Client, "put", slow_put)
    monkeypatch.setattr("raftkv.contrib.limits.time", SimpleNamespace(time=lambda: time.time() + sum(delay)))
    with ThreadPoolExecutor(5) as threads:
        assert sum(threads.map(limiter.hit, [limit] * 5)) == 2


def test_storage_without_a_cluster_fails_as_limits_expects():
    storage = storage_from_string(f"raftkv://{free_addresses(1)[0]}?timeout=0.1", wrap_exceptions=True)
    assert not storage.check()
    for kind in strategies.STRATEGIES.values():
        with pytest.raises(StorageError):
            kind(storage).hit(LIMIT)


@each_strategy
def test_window_that_means_for_ever_is_accepted(url, options, strategy):
    limiter = strategies.STRATEGIES[strategy](storage_from_string(url, **options))
    assert [limiter.hit(parse("1 per 9999999999 seconds"), "ann") for _ in range(2)] == [True, False]
