"""Celery with raftkv as its broker and result backend."""

import time
from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from uuid import uuid4

import pytest
from celery import chord, exceptions, group
from celery.app.task import Context
from kombu import Connection, Exchange, Queue
from kombu.exceptions import OperationalError

from benchmarks.celery_tasks import run_with_kills
from raftkv import Client, NotApplied, OutcomeUnknown
from raftkv import Queue as WorkQueue
from raftkv.testing import RaftCluster
from tests.contrib.programs.celery_app import TTL, make_app
from tests.contrib.programs.gates import Gate
from tests.support.long_tests import slow_test
from tests.support.processes import free_addresses, wait_until


@pytest.fixture
def prefix():
    return f"{uuid4().hex}/"


@pytest.fixture
def app(url, prefix):
    with make_app(url, prefix) as app:
        yield app
        app.pool.force_close_all()


@pytest.fixture
def worker(start, prefix):
    def worker(*options, name="one", **variables):
        command = "-m", "celery", "-A", "tests.contrib.programs.celery_app:worker_app", "worker"
        started = start(*command, "-c", "2", "-l", "INFO", "-n", f"{name}@test", *options, PREFIX=prefix, **variables)
        wait_until(lambda: " ready." in started.output() or started.process.poll() is not None, "the worker starts")
        return started

    return worker


@pytest.fixture
def connection(url, prefix):
    with Connection(url, transport_options={"key_prefix": prefix}) as connection:
        yield connection


def jobs(client, prefix, name="celery"):
    return client.queue(f"{prefix}queues/{name}", "text")


def ask(app, question):
    return getattr(app.control.inspect(timeout=30, limit=1), question)()["one@test"]


@slow_test
@pytest.mark.parametrize("pool", ["prefork", "threads"])
def test_worker_does_all_kinds_of_work_and_stops_in_order(app, worker, pool, client, prefix, tmp_path):
    running = worker("-P", pool, "-Q", "celery,other")
    total = app.tasks["total"]
    assert total.apply_async([[1, 2]], queue="other").get(30) == 3
    assert app.tasks["retry"].delay().get(30) == 2
    assert group(total.s([n, n]) for n in range(30))().get(30) == [2 * n for n in range(30)]
    assert chord([total.s([n]) for n in range(10)], total.s())().get(30) == 45
    with pytest.raises(TypeError):
        chord([total.s([1]), total.s(None)], total.s())().get(30)
    assert app.control.ping(timeout=30, limit=1) == [{"one@test": {"ok": "pong"}}]

    gate, revoked = Gate(tmp_path / "gate"), uuid4().hex
    app.control.revoke(revoked, reply=True, timeout=30, limit=1)
    result = app.tasks["wait"].apply_async([gate.name], task_id=revoked)
    wait_until(lambda: result.state == "REVOKED", "the task is revoked")

    result = app.tasks["wait"].delay(gate.name)
    wait_until(lambda: [task["id"] for task in ask(app, "active")] == [result.id], "the task is active")
    running.process.terminate()
    wait_until(lambda: "Warm shutdown" in running.output(), "the worker begins to stop")
    gate.open()
    assert (running.process.wait(60), result.get(30), gate.runs) == (0, "passed", 1)
    assert jobs(client, prefix).count() == 0
    assert 0 < client.ttl(f"{prefix}results/celery-task-meta-{result.id}") <= 24 * 3600


@slow_test
def test_tasks_run_again_only_when_their_worker_dies(app, worker, client, prefix, tmp_path):
    first, gate, later = worker(), Gate(tmp_path / "gate"), Gate(tmp_path / "later", is_open=True)
    result = app.tasks["wait"].delay(gate.name)
    app.tasks["wait"].apply_async([later.name], countdown=3600)
    wait_until(lambda: gate.runs and ask(app, "scheduled"), "the first worker has both tasks")
    second = worker(name="two")
    client.set("longer than a lease", "", ttl=TTL + 1)
    wait_until(lambda: not client.exists("longer than a lease"), "a lease that is not renewed would have ended")
    assert (gate.runs, "received" in second.output(), "sync with 1 nodes" in second.output()) == (1, False, True)
    first.kill()
    wait_until(lambda: second.output().count("received") == 2, "the second worker has both tasks")
    gate.open()
    assert (result.get(30), gate.runs, later.runs) == ("passed", 2, 0)


@slow_test
def test_task_that_ends_in_an_outage_keeps_its_result_and_runs_once(url, nodes, prefix, app, worker, client, tmp_path):
    running, gate = worker(RAFTKV_URL=f"{url}?timeout=2"), Gate(tmp_path / "gate")
    result = (app.tasks["wait"].si(gate.name) | app.tasks["total"].si([1, 2]))()
    wait_until(lambda: gate.runs, "the task runs")
    for node in nodes.nodes:
        node.kill()
    until = time.monotonic() + TTL + 1
    gate.open()
    wait_until(lambda: "waits for the cluster" in running.output() and time.monotonic() > until, "a long outage")
    nodes.start()
    nodes.leader()
    assert result.get(60) == 3
    wait_until(lambda: jobs(client, prefix).count() == 0, "all is acknowledged")
    assert gate.runs == 1
    assert app.control.ping(timeout=30, limit=1)


def test_consumer_that_gets_slow_returns_what_it_has_taken_beyond_its_prefetch_count(connection, client, prefix):
    queue, received = Queue("quick"), []
    for number in range(200):
        connection.Producer().publish(number, routing_key="quick", declare=[queue])

    def handle(number, message):
        received.append(number)
        if len(received) <= 100:
            message.ack()

    def has_only_its_share():
        with suppress(TimeoutError):
            connection.drain_events(timeout=0.1)
        return len(received) == 104 and jobs(client, prefix, "quick").stats().waiting == 96

    with connection.Consumer(queue, callbacks=[handle], prefetch_count=4):
        while len(received) < 104:
            connection.drain_events(timeout=30)
        wait_until(has_only_its_share, "the other jobs are free for other workers")


@slow_test
def test_no_task_is_lost_or_wrongly_repeated_while_a_worker_and_the_leader_are_killed():
    assert run_with_kills(1000, kills=1) == []


@slow_test
def test_password_appears_nowhere_with_users_and_tls(worker, prefix):
    with RaftCluster(1, {"ELECTION_TIMEOUT": 1}, tls=True, users={"ann": "s3cret/word"}) as cluster:
        url = f"raftkv://ann:s3cret%2Fword@{cluster.addresses[0]},{free_addresses(1)[0]}?ca={cluster.ca}"
        running = worker("-l", "DEBUG", RAFTKV_URL=url)
        with make_app(url, prefix) as app, app.connection() as connection:
            assert app.tasks["total"].delay([1, 2]).get(30) == 3
            shown = [ask(app, "stats"), ask(app, "conf"), app.bugreport(), repr(connection), app.backend.as_uri()]
            assert connection.as_uri(include_password=True) == url
            app.pool.force_close_all()
        assert "s3cret" not in f"{shown}{running.output()}"


@slow_test
def test_task_that_expires_in_an_outage_lets_no_other_run_twice(url, nodes, prefix, app, worker, client, tmp_path):
    running, gate = worker("--without-heartbeat", RAFTKV_URL=f"{url}?timeout=1"), Gate(tmp_path / "gate")
    result = app.tasks["wait"].delay(gate.name)
    wait_until(lambda: gate.runs, "the task runs")
    expired = app.tasks["total"].apply_async([[1]], countdown=4, expires=3.9)
    wait_until(lambda: expired.id in running.output(), "the worker has both tasks")
    for node in nodes.nodes:
        node.kill()
    wait_until(lambda: "Discarding revoked" in running.output(), "the task has expired")
    until = time.monotonic() + 2
    wait_until(lambda: time.monotonic() > until, "a call has timed out")
    nodes.start()
    nodes.leader()
    wait_until(lambda: expired.state == "REVOKED", "its state is stored")
    assert app.tasks["total"].delay([1, 2]).get(30) == 3
    gate.open()
    wait_until(lambda: jobs(client, prefix).count() == 0, "all is acknowledged")
    assert (result.get(30), gate.runs) == ("passed", 1)


@slow_test
def test_worker_starts_on_a_full_store_and_empties_its_queue(worker, prefix, tmp_path):
    with RaftCluster(1, {"ELECTION_TIMEOUT": 1, "MAX_STATE_BYTES": 1 << 20}) as cluster:
        url, gate = f"raftkv://{cluster.addresses[0]}", Gate(tmp_path / "gate", is_open=True)
        with make_app(url, prefix) as app, Client(url) as client:
            app.tasks["wait"].apply_async([gate.name], expires=-1)
            app.tasks["wait"].delay(gate.name)
            for size in reversed(range(20)):
                with suppress(NotApplied):
                    while True:
                        client.set(uuid4().hex, "x" * 2**size)
            with pytest.raises(OperationalError, match="space exceeded"):
                app.control.ping()
            running = worker(RAFTKV_URL=url)
            wait_until(lambda: jobs(client, prefix).count() == 0, "all is acknowledged")
            assert (gate.runs, running.process.poll()) == (1, None)
            app.pool.force_close_all()


@slow_test
def test_worker_outlives_tasks_whose_state_the_store_refuses(app, worker, client, prefix):
    running = worker()
    app.send_task("total", [[1]], task_id="expired" * 200, expires=-1)
    app.send_task("unknown", task_id="unknown" * 200)
    assert app.tasks["total"].delay([1, 2]).get(30) == 3
    wait_until(lambda: jobs(client, prefix).count() == 0, "all is acknowledged")
    assert running.process.poll() is None


def test_consumer_leaves_most_tasks_with_a_countdown_in_the_queue(app, connection, client, prefix, monkeypatch):
    monkeypatch.setattr("raftkv.contrib.celery.receiver._MOST_HELD", 2)
    for countdown in (3600, 3600, 3600, 3600, 5):
        last = app.tasks["total"].apply_async([[1]], countdown=countdown)
    got = []
    with connection.Consumer([Queue("celery", Exchange("celery"), "celery")], on_message=got.append):
        while last.id not in [message.headers["id"] for message in got]:
            connection.drain_events(timeout=30)
        wait_until(lambda: jobs(client, prefix).stats().delayed == 2, "the others wait in the queue")
    assert [message.delivery_info["redelivered"] for message in got] == [False] * 3


@pytest.mark.parametrize("character", "/?#")
def test_password_that_celery_could_not_hide_is_refused(url, prefix, character):
    with pytest.raises(ValueError, match="%2F"):
        make_app(url.replace("://", f"://ann:s3cret{character}word@"), prefix).backend.as_uri()


def test_delay_raises_celerys_error_if_there_is_no_cluster(prefix):
    with make_app(f"raftkv://{free_addresses(1)[0]}?timeout=0.1", prefix) as app:
        app.conf.broker_connection_timeout = 0.1
        with pytest.raises(OperationalError):
            app.tasks["total"].apply_async([[1]], retry=False)


@pytest.mark.parametrize("is_first", [True, False])
@pytest.mark.parametrize("read", ["get", "entry"])
def test_late_retry_does_not_replace_the_success_of_the_next_attempt(app, monkeypatch, read, is_first):
    id, real = uuid4().hex, getattr(Client, read)

    def succeed_after_the_read(*arguments):
        monkeypatch.undo()
        found = real(*arguments)
        app.backend.mark_as_done(id, 2)
        return found

    if not is_first:
        app.backend.mark_as_started(id)
    monkeypatch.setattr(Client, read, succeed_after_the_read)
    app.backend.mark_as_retry(id, OSError())
    assert (app.AsyncResult(id).state, app.AsyncResult(id).result) == ("SUCCESS", 2)


def test_timeout_of_a_result_includes_the_time_of_its_reads(app, monkeypatch):
    spent = []
    clock = SimpleNamespace(monotonic=lambda: sum(spent), sleep=spent.append)
    monkeypatch.setattr("raftkv.contrib.celery.results.time", clock)
    with pytest.raises(exceptions.TimeoutError):
        app.AsyncResult("never").get(10, on_interval=lambda: spent.append(1))
    assert 10 <= sum(spent) < 13


def send_chord(app, client, prefix, size):
    """Returns a function for each part, which does what a worker does at its end."""
    total = app.tasks["total"]
    body = total.s()
    chord(group([total.s([n]) for n in range(size)]), body)()
    [saved] = client.keys(f"{prefix}results/celery-taskset-meta-")
    id = saved.decode().partition("meta-")[2]
    parts = app.GroupResult.restore(id, app=app).results
    return [partial(app.backend.mark_as_done, p.id, 1, Context(id=p.id, group=id, chord=dict(body))) for p in parts]


def test_part_of_a_chord_that_runs_twice_counts_once(app, client, prefix):
    first, second = send_chord(app, client, prefix, 2)
    counts = []
    for finish in (first, first, second, second):
        finish()
        counts.append(jobs(client, prefix).count())
    assert counts == [2, 2, 3, 3]


def test_part_of_a_chord_that_runs_again_beside_the_last_sends_no_second_body(app, client, prefix, monkeypatch):
    first, second = send_chord(app, client, prefix, 2)
    first()

    def run_first_again(key):
        monkeypatch.undo()
        count = app.backend.incr(key)
        first()
        return count

    monkeypatch.setattr(app.backend, "incr", run_first_again)
    second()
    assert jobs(client, prefix).count() == 3


def test_chord_that_makes_progress_outlasts_the_time_of_results(app, client, prefix):
    app.conf.result_expires = 1000
    first, second, third = send_chord(app, client, prefix, 3)
    first()
    keys = [key for key in client.keys(f"{prefix}results/") if not key.endswith(b"/count")]
    for key in keys:
        client.expire(key, 400)
    second()
    assert min(map(client.ttl, keys)) > 500
    third()
    assert jobs(client, prefix).count() == 4


def test_publish_that_is_retried_after_an_unknown_outcome_is_queued_once(connection, client, prefix, monkeypatch):
    put = WorkQueue.put

    def lose_response(self, *arguments, **options):
        monkeypatch.setattr(WorkQueue, "put", put)
        put(self, *arguments, **options)
        raise OutcomeUnknown("no response", "DEADLINE_EXCEEDED")

    monkeypatch.setattr(WorkQueue, "put", lose_response)
    for _ in range(2):
        connection.Producer().publish("task", routing_key="celery", retry=True, retry_policy={"interval_start": 0})
    assert jobs(client, prefix).count() == 2


def test_message_that_is_too_large_is_refused_and_not_retried(connection):
    with pytest.raises(ValueError, match="bytes"):
        connection.Producer().publish("x" * 2**20, routing_key="celery", retry=True)


def test_consumer_holds_no_more_than_its_prefetch_and_serves_all_queues(connection, client, prefix):
    got = []
    for name in "aaaaaabbbbbb":
        connection.Producer().publish(name, routing_key=name)

    def drain():
        with pytest.raises(TimeoutError):
            connection.drain_events(timeout=0.1)
        return sum(jobs(client, prefix, name).stats().running for name in "ab") == 1

    with connection.Consumer([Queue("a"), Queue("b")], on_message=got.append, prefetch_count=1):
        connection.drain_events(timeout=30)
        wait_until(drain, "the job that it has no room for is given back")
        while len(got) < 12:
            got[-1].ack()
            connection.drain_events(timeout=30)
    assert sorted(message.decode() for message in got) == [*"aaaaaabbbbbb"]
    assert not any(message.delivery_info["redelivered"] for message in got)


def test_messages_return_when_they_are_requeued_or_their_connection_closes(connection, client, prefix):
    jobs(client, prefix).put("no message")
    connection.Producer().publish("task", routing_key="celery")
    queue = Queue("celery", channel=connection.channel())
    queue.get().requeue()
    assert queue.get().delivery_info["redelivered"]
    connection.close()
    stats = jobs(client, prefix).stats()
    assert (stats.waiting, stats.running, stats.delayed) == (1, 0, 1)


def test_queue_that_expires_is_deleted_only_without_a_consumer(connection, client, prefix):
    exchange = Exchange("events", "topic")
    kept, left = (Queue(name, exchange, "task.#", expires=ttl) for name, ttl in [("kept", 4), ("left", 5)])
    got = []

    def publish():
        connection.Producer().publish("event", "task.sent", exchange=exchange)
        connection.drain_events(timeout=30)
        return not jobs(client, prefix, "left").count()

    with connection.Consumer([kept], on_message=got.append, no_ack=True):
        left(connection.default_channel).declare()
        assert not publish()
        wait_until(publish, "the queue without a consumer is deleted")
    assert not [key for key in client.keys(prefix) if b"left" in key]
