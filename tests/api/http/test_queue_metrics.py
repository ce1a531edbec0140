"""The metrics of queues."""

from urllib.request import urlopen

import pytest

from raftkv.api.http.exposition import values
from raftkv.api.http.queue_metrics import of_queues
from raftkv.testing import RaftCluster
from raftkv.wire import raft_pb2 as wire
from tests.support.processes import free_addresses


def scrape(address):
    with urlopen(f"http://{address}/metrics") as response:
        return response.read().decode()


def test_queues_beyond_the_limit_count_as_one():
    queues = [
        wire.QueuesResponse.Queue(name=b"q%d" % n, waiting=n, health={"overdue_ms": 6000 // n}) for n in (1, 2, 3)
    ]
    assert {name: value for name, value in values(of_queues(queues, 1)).items() if value} == {
        'raftkv_queue_jobs{queue="q3",state="waiting"}': 3,
        'raftkv_queue_jobs{queue="(others)",state="waiting"}': 3,
        'raftkv_queue_oldest_age_seconds{queue="q3"}': 2,
        'raftkv_queue_oldest_age_seconds{queue="(others)"}': 6,
    }


@pytest.mark.builtin_transport
@pytest.mark.parametrize(("users", "name"), [(None, "mail"), ({"root": "secret"}, "(others)")])
def test_with_users_only_the_monitoring_port_names_the_queues(users, name):
    [monitoring] = free_addresses(1)
    with RaftCluster(1, users=users, settings={"MONITORING_LISTEN": monitoring}) as cluster:
        queue = cluster.client().queue("mail")
        for delay in 0, 0, 600:
            queue.put("x", delay=delay)
        assert f'raftkv_queue_jobs{{queue="{name}",state="waiting"}} 2\n' in scrape(cluster.addresses[0])
        assert 'raftkv_queue_jobs{queue="mail",state="delayed"} 1\n' in scrape(monitoring)
