"""The metrics of queues."""

import re
from functools import partial
from types import SimpleNamespace
from unittest.mock import Mock
from urllib.request import urlopen
from weakref import WeakSet

import pytest

from raftkv.common.protocol.operations import Code, Operation
from raftkv.common.protocol.queue_keys import JOBS, TAKEN, Limits
from raftkv.common.protocol.versions import LIMITS_VERSION
from raftkv.core.state.auth.rights import PermissionType, Rights
from raftkv.core.state.coordination.job_outcomes import Outcomes
from raftkv.core.state.coordination.job_times import EMPTIED_MS, LONG_LIVED_MS
from raftkv.server.api.http import service
from raftkv.server.api.http.exposition import readable, values
from raftkv.server.api.http.queue_metrics import BACKLOG_JOBS, QueueReading, of_queues, read_outcomes, read_queues
from raftkv.testing import RaftCluster
from raftkv.wire import raft_pb2 as wire
from tests.support.processes import free_addresses, wait_until
from tests.support.workers import Workplace


def scrape(address):
    with urlopen(f"http://{address}/metrics") as response:
        return response.read().decode()


def no_outcomes(names):
    return dict.fromkeys(names, Outcomes()), Outcomes()


def test_queues_beyond_the_limit_count_as_one():
    queues = [
        wire.QueuesResponse.Queue(name=b"q%d" % n, waiting=n, health={"overdue_ms": 6000 // n}) for n in (1, 2, 3)
    ]
    readings = [QueueReading(queue, since_ms=0) for queue in queues]
    assert {name: value for name, value in values(of_queues(readings, 1, no_outcomes)).items() if value} == {
        'raftkv_queue_jobs{queue="q3",state="waiting"}': 3,
        'raftkv_queue_jobs{queue="(others)",state="waiting"}': 3,
        'raftkv_queue_oldest_age_seconds{queue="q3"}': 2,
        'raftkv_queue_oldest_age_seconds{queue="(others)"}': 6,
    }


@pytest.mark.parametrize(("own", "other"), [(b"(others)", b"short-lived"), (rb"\xff", b"\xff")])
def test_queue_that_shares_its_label_does_not_reveal_the_other_queue(own, other):
    readings = [
        QueueReading(wire.QueuesResponse.Queue(name=own, waiting=1), since_ms=0),
        QueueReading(wire.QueuesResponse.Queue(name=other, waiting=2), None if other == b"short-lived" else 0),
    ]
    rights = Rights(False, [((own + b"/", own + b"0"), PermissionType.READ)])
    assert values(readable(of_queues(readings, 50, no_outcomes), rights)) == {}


def reported(machine, part, named=50):
    """Label -> the value of the series whose name has this part, as a leader with this state reports it."""
    host = SimpleNamespace(status=lambda: SimpleNamespace(serving=True, log_time_ms=machine.time_ms))
    server = SimpleNamespace(host=host, read_locally=lambda read: read(machine))
    metrics = of_queues(read_queues(server), named, partial(read_outcomes, server, named))
    return {key.split('"')[1]: count for key, count in values(metrics).items() if part in key}


def waiting(machine, named=50):
    return reported(machine, "waiting", named)


def put(machine, name, count=1):
    for id in range(count):
        machine.do(Code.PUT_JOB, b"", b"%d" % id, name=name)


def remove(machine, name, count=1):
    for id in range(count):
        assert machine.take(1, name=name)
        for part in JOBS, TAKEN:
            machine.run(Operation(Code.DELETE, name + part + b"%d" % id))


def test_reply_queues_add_no_series_and_displace_no_queue_that_is_used_again():
    machine = Workplace(version=10)
    for expected in {}, {"orders": 0}:
        put(machine, b"orders")
        remove(machine, b"orders")
        for number in range(1100):
            put(machine, name := b"replies/%d-%d" % (machine.time_ms, number))
            assert waiting(machine) == {"(others)": 1, **expected}
            remove(machine, name)
        machine.time_ms += LONG_LIVED_MS
    assert waiting(machine) == {"(others)": 0, "orders": 0}
    machine.time_ms += EMPTIED_MS
    assert waiting(machine) == {"(others)": 0}
    put(machine, b"orders")
    assert waiting(machine) == {"(others)": 0, "orders": 1}


@pytest.mark.parametrize(("jobs", "age_ms"), [(1, LONG_LIVED_MS), (BACKLOG_JOBS, 0)])
def test_queue_with_an_old_job_or_a_backlog_is_named_and_keeps_its_label(jobs, age_ms):
    machine = Workplace(version=10)
    put(machine, b"orders", jobs)
    machine.time_ms += age_ms
    assert waiting(machine) == {"(others)": 0, "orders": jobs}
    remove(machine, b"orders", jobs)
    machine.time_ms += 1
    put(machine, b"abandoned reply")
    machine.time_ms += LONG_LIVED_MS
    assert waiting(machine, named=1) == {"(others)": 1, "orders": 0}


@pytest.mark.builtin_transport
@pytest.mark.parametrize("users", [None, {"root": "secret"}])
def test_with_users_only_the_monitoring_port_shows_the_queues_without_a_login(users):
    [monitoring] = free_addresses(1)
    with RaftCluster(1, users=users, settings={"MONITORING_LISTEN": monitoring}) as cluster:
        queue = cluster.client().queue("mail")
        for delay in 0, 0, 600:
            queue.put("x", delay=delay)
        counts = re.findall(r'raftkv_queue_jobs{queue="(.*)",state="waiting"} 2\n', scrape(cluster.addresses[0]))
        assert counts == ([] if users else ["mail"])
        assert ('queue="mail"' in scrape(cluster.addresses[0])) == (not users)
        assert 'raftkv_queue_jobs{queue="mail",state="delayed"} 1\n' in scrape(monitoring)


@pytest.mark.builtin_transport
def test_caller_without_a_login_makes_the_leader_read_no_queue(monkeypatch):
    monkeypatch.setattr(service, "read_queues", read := Mock(return_value=()))
    with RaftCluster(1, users={"root": "secret"}) as cluster:
        wait_until(lambda: "\nraftkv_lock_longest_hold_seconds 0" in scrape(cluster.addresses[0]), "locks are shown")
    assert not read.called


def test_paused_queue_has_a_label_at_once_and_no_overdue_job():
    with RaftCluster(1) as cluster:
        client = cluster.client()
        client.queue("mail").put("x")
        for name in "mail", "empty":
            client.queue(name).pause()
        page = scrape(cluster.addresses[0])
    for line in 'paused{queue="mail"} 1', 'paused{queue="empty"} 1', 'oldest_age_seconds{queue="mail"} 0':
        assert re.search(rf"^raftkv_queue_{re.escape(line)}(\.0)?$", page, re.MULTILINE)


def test_limits_are_shown_and_only_a_named_queue_at_its_limit_has_an_age():
    machine = Workplace(LIMITS_VERSION)
    for name in b"mail", b"empty":
        machine.do(Code.SET_QUEUE_LIMITS, name=name, tail=Limits(running=1, per_second=0.5).encode())
    put(machine, b"mail", 3)
    machine.take(1, name=b"mail")
    machine.time_ms += 1_000_000
    assert reported(machine, "running_limit") == {"mail": 1, "empty": 1}
    assert reported(machine, "rate_limit") == {"mail": 0.5, "empty": 0.5}
    assert reported(machine, "at_limit") == {"mail": 1, "empty": 0, "(others)": 0}
    assert reported(machine, "ready") == {"mail": 0, "empty": 0, "(others)": 0}
    assert reported(machine, "oldest_age")["mail"] == 1000
    unnamed = [reported(machine, part, named=0) for part in ("running_limit", "at_limit", "oldest_age")]
    assert unnamed == [{}, {"(others)": 1}, {"(others)": 0}]


def test_jobs_count_as_finished_or_failed_however_they_end():
    with RaftCluster(1) as cluster:
        client = cluster.client()
        queue = client.queue("mail", max_attempts=2)
        for number in range(8):
            queue.put(number, id=str(number), ordering_key="anna" if number > 5 else None)
        queue.take().ack()
        with queue.take():
            pass
        client.transaction(then=[queue.take().acking()])
        queue.take().fail("no such address")
        for _ in range(2):
            queue.take().release(0)
        assert queue.cancel("5")
        page = scrape(cluster.addresses[0])
    found = dict(re.findall(r'^raftkv_queue_(\w+){queue="mail"} (\S+)$', page, re.MULTILINE))
    assert (found["finished_jobs_total"], found["failed_jobs_total"], found["ready_jobs"]) == ("3", "2", "1")


def test_page_without_names_counts_all_jobs_and_leaves_the_other_page_alone():
    machine = Workplace(version=10)
    put(machine, b"orders", BACKLOG_JOBS)
    job, revision = machine.take(1, name=b"orders")
    machine.do(Code.ACK_JOB, name=b"orders", tail=job.id, lease=1, revision=revision)
    machine.time_ms += LONG_LIVED_MS
    assert reported(machine, "finished", named=0) == {"(others)": 1}
    assert reported(machine, "finished") == {"(others)": 0, "orders": 1}
    assert reported(machine, "finished", named=0) == {"(others)": 1}


def test_scrape_keeps_only_the_queues_that_it_may_name():
    class Queue:  # a message can't be weakly referenced
        def __init__(self, number):
            self.message = wire.QueuesResponse.Queue(name=b"q%d" % number, waiting=number)

        def __getattr__(self, name):
            return getattr(self.message, name)

    alive = WeakSet()

    def readings():
        for number in range(5000):
            assert len(alive) <= 3  # those that may be named, and the last one
            alive.add(queue := Queue(number))
            yield QueueReading(queue, since_ms=0)

    found = values(of_queues(readings(), 2, no_outcomes))
    assert [count for key, count in found.items() if "waiting" in key] == [sum(range(4998)), 4999, 4998]
