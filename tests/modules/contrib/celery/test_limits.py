"""Another application has used up the cluster's leases or watches."""

from contextlib import suppress

import pytest
from kombu import Connection, Exchange, Queue

from raftkv import NotApplied
from raftkv.contrib.common import close_clients
from raftkv.server.services.admission.lease_limit import MIN_LEASES
from tests.modules.contrib.celery.conftest import in_received_task
from tests.processes.test_limits import grant_in_batch
from tests.support.long_tests import slow_test
from tests.support.processes import Cluster, wait_until

pytestmark = slow_test


@pytest.fixture
def small(tmp_path):
    with Cluster(tmp_path, 1, is_forked=True, settings={"MAX_STATE_BYTES": "1MiB", "MAX_WATCHES": 1}) as cluster:
        cluster.start()
        yield cluster
        close_clients()


def test_queue_that_expires_works_without_free_leases(small):
    with small.client(timeout=30) as other, Connection(f"raftkv://{small.addresses[0]}") as connection:
        other.set("k", "v")
        grant_in_batch(small.leader(), range(1, MIN_LEASES + 1))
        with pytest.raises(NotApplied, match="too many leases"):
            other.lease(3600).grant()
        with connection.SimpleQueue(Queue("mails", Exchange("mails"), "mails", expires=3600)) as queue:
            queue.put("mail")
            assert queue.get(timeout=30).payload == "mail"


def test_consumer_outlasts_a_lack_of_watches(small, caplog):
    def exchange_broadcast():
        connection.Producer().publish("ping", exchange=exchange)
        with suppress(TimeoutError):
            connection.drain_events(timeout=0.1)
        return got

    exchange, got = Exchange("all", "fanout"), []
    with small.client(timeout=30) as other, Connection(f"raftkv://{small.addresses[0]}") as connection:
        watch = other.watch("a")
        other.set("a", "1")
        next(watch)
        with connection.Consumer([Queue("mine", exchange)], on_message=got.append, no_ack=True):
            wait_until(lambda: not exchange_broadcast() and "MAX_WATCHES" in caplog.text, "the warning")
            watch.close()
            wait_until(exchange_broadcast, "a broadcast")


@pytest.mark.parametrize(("quota", "size"), [("100 KiB", 150_000), ("600 KiB", 700_000), ("2 MiB", 3_000_000)])
def test_result_larger_than_its_evicting_quota_fails_and_evicts_nothing(app, client, prefix, quota, size):
    client.set_quota(prefix, quota, evict=True)
    app.backend.set(b"small", "x")
    with pytest.raises(ValueError, match="larger than the evicting quota"):
        in_received_task(app, lambda: app.backend.set(b"large", bytes(size)))
    assert client.keys(prefix) == [f"{prefix}results/small".encode()]
