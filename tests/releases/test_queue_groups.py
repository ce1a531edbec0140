"""Groups, priorities and expiry with nodes and workers of 1.1.0, which know none of them."""

import os
import subprocess
import sys

import pytest

from raftkv import Client
from raftkv.testing import RaftCluster
from tests.client.coordination.queues.test_queue_groups import AnyRelease, both_puts, drain
from tests.support.long_tests import slow_test
from tests.support.processes import Cluster
from tests.support.releases import program_of

pytestmark = [slow_test, pytest.mark.builtin_transport]

WORKER = """
import sys
from concurrent.futures import ThreadPoolExecutor
from raftkv import Client
assert not hasattr(Client, "queue_group")
with Client(sys.argv[1:]) as client, ThreadPoolExecutor(12) as threads:
    for job in sorted(threads.map(client.queue("q").take, [0] * 12), key=lambda job: job.token):
        with job:
            print(job.id)
"""


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    return program_of("bc5b2ae89efc", tmp_path_factory.mktemp("released") / "source")


@pytest.fixture(scope="module")
def addresses(released, tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster"), 1, is_forked=True) as cluster:
        cluster.program = [str(released)]
        cluster.start()
        yield cluster.addresses


@pytest.fixture
def client(addresses):
    with Client(addresses, 60) as client:
        yield client


class TestReleasedNodes(AnyRelease):
    @both_puts
    def test_priority_is_dropped_and_leaves_no_key(self, client, put):
        for priority, value in enumerate("ab", 1):
            put(client, "q", value, priority=priority)
        assert (drain(client.queue("q")), client.keys("q/")) == ("ab", [])


def test_released_worker_gets_large_jobs_by_priority(released):
    with RaftCluster(size=1) as cluster:
        client = cluster.client()
        ids = [client.queue("q").put("x" * 10**6, priority=number, expires=600) for number in range(12)]
        how = {"cwd": released.parent, "env": {**os.environ, "PYTHONPATH": str(released.parent)}, "timeout": 60}
        done = subprocess.check_output([sys.executable, "-c", WORKER, *cluster.addresses], text=True, **how)
        assert (done.split(), client.keys("q/")) == (ids[::-1], [])
