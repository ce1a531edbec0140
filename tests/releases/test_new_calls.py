"""The client's calls that combine several writes or reads work with nodes of 1.7.0, which is older than these calls."""

import pytest

from raftkv.client.internal import put_if_exists
from tests.client.coordination.queues.test_work_loop import Handler, filled, remaining
from tests.support.long_tests import slow_test
from tests.support.processes import Cluster
from tests.support.releases import BEFORE_FITTED_LIMITS, program_of

pytestmark = [slow_test, pytest.mark.builtin_transport]


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    released = program_of(BEFORE_FITTED_LIMITS, tmp_path_factory.mktemp("released") / "source")
    with Cluster(tmp_path_factory.mktemp("cluster"), 1, is_forked=True) as cluster:
        cluster.program = [str(released)]
        cluster.start()
        with cluster.client(60) as client:
            yield client


def test_put_if_exists_sets_the_value_and_the_time_to_live(client):
    assert not put_if_exists(client, b"session", b"new", 600)
    client.set("session", "old", ttl=60)
    assert put_if_exists(client, b"session", b"new", 600)
    assert client.get("session") == b"new"
    assert 500 < client.ttl("session") <= 600


@pytest.mark.parametrize("name", ["queue", "group"])
def test_worker_loop_acknowledges_jobs_and_retries_a_failed_one(client, name):
    def fail_once(job):
        if (job.value, job.attempts) == (2, 1):
            raise RuntimeError("not yet")

    queue = filled(client, name, 3)
    handler = Handler(4, fail_once)
    source = queue if name == "queue" else client.queue_group(["other", name])
    source.work(handler, stop=handler.stop)
    assert handler.seen == [(0, 1), (1, 1), (2, 1), (2, 2)]
    assert client.keys(f"{name}/") == []


def test_queue_is_cleared(client):
    queue = filled(client, "cleared", 50)
    assert queue.clear() == 50
    assert remaining(queue) == []


def test_get_many_reads_more_keys_than_one_request_holds(client):
    client.set("many/10000", "last")
    assert client.get_many(f"many/{number}" for number in range(10_001)) == [*[None] * 10_000, b"last"]
