"""Settings of Celery with which a worker could lose a task, its retry or its successor."""

import time
from datetime import UTC, datetime

import pytest
from celery import chord
from kombu import Connection, Queue

from benchmarks.celery_tasks import fill
from raftkv import Client, Delete, NotApplied
from raftkv.contrib.common import warn_once
from raftkv.testing import RaftCluster
from tests.modules.contrib.celery.conftest import jobs
from tests.modules.contrib.celery.test_results import work
from tests.modules.contrib.programs.celery_app import make_app
from tests.modules.contrib.programs.gates import Gate
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until


@pytest.fixture
def worker_with(worker, tmp_path):
    """Starts a worker that has these lines as its module of settings."""

    def start(*lines, **variables):
        (tmp_path / "more_settings.py").write_text("\n".join(lines))
        return worker("--without-mingle", "--without-heartbeat", CELERY_CONFIG_MODULE="more_settings", **variables)

    return start


@slow_test
def test_task_of_a_queue_without_acknowledgements_runs(app, worker_with):
    worker_with("import kombu", "task_queues = [kombu.Queue('celery', no_ack=True)]")
    assert app.tasks["total"].delay([1, 2]).get(30) == 3


@slow_test
@pytest.mark.parametrize("trouble", ["full", "down"])
def test_soft_time_limit_does_not_end_the_wait_for_the_cluster(worker_with, prefix, tmp_path, trouble):
    with RaftCluster(1, {"ELECTION_TIMEOUT": 1, "MAX_STATE_BYTES": 1 << 20}) as cluster:
        url, gate = f"raftkv://{cluster.addresses[0]}", Gate(tmp_path / "gate")
        with make_app(url, prefix) as app, Client(url) as client:
            running = worker_with("task_soft_time_limit = 8", RAFTKV_URL=url, TTL="60")
            wait, total = app.tasks["wait"].si(gate.name), app.tasks["total"].si([1, 2])
            results = [(wait.clone() | total.clone().set(queue=name))() for name in ("celery", "undeclared")]
            wait_until(lambda: gate.runs == 2, "both tasks run")
            if trouble == "full":
                fill(client, reserve=2)
            else:
                cluster.nodes[0].kill()
            gate.open()
            wait_until(lambda: running.output().count("ignores its soft time limit") == 2, "both tasks wait")
            if trouble == "full":
                client.transaction(then=Delete(prefix="filler/"))
            else:
                cluster.restore()
                cluster.leader()
            app.control.add_consumer("undeclared")
            assert ([result.get(30) for result in results], gate.runs) == ([3, 3], 2)
            app.pool.force_close_all()


@slow_test
def test_chord_ends_although_the_process_of_its_last_part_dies_before_it_sends_the_body(app, worker_with):
    worker_with(
        "import os, celery.signals",
        "task_reject_on_worker_lost = True",
        "@celery.signals.before_task_publish.connect",
        "def die_once(**_):",
        "    if not os.path.exists('died'):",
        "        os.mkdir('died')",
        "        os.kill(os.getpid(), 9)",
    )
    total = app.tasks["total"]
    assert chord([total.s([1]), total.s([2])], total.s())().get(30) == 3


def test_task_outlasts_a_read_that_an_overloaded_leader_refuses(app, connection, monkeypatch):
    def refuse(*_):
        monkeypatch.undo()
        raise NotApplied("the node is overloaded", "RESOURCE_EXHAUSTED")

    result = app.tasks["total"].delay([1, 2])
    Queue("celery")(connection).declare()  # as a worker does; else the refused read would be that of its arguments
    monkeypatch.setattr(Client, "get", refuse)
    assert (work(app, connection), result.get(30)) == (1, 3)


def test_eta_without_a_time_zone_is_in_utc(app, connection, monkeypatch, request):
    request.addfinalizer(lambda: (monkeypatch.undo(), time.tzset()))
    monkeypatch.setattr("raftkv.contrib.celery.receiver._MAX_HELD", 0)
    monkeypatch.setenv("TZ", "EST5")
    time.tzset()
    result, got = app.tasks["total"].apply_async([[1]], eta=datetime.now(UTC).replace(tzinfo=None)), []
    with connection.Consumer([Queue("celery")], on_message=got.append):
        connection.drain_events(timeout=30)
    assert got[0].headers["id"] == result.id


def test_key_prefix_in_the_form_of_redis_gets_a_warning(url, caplog):
    warn_once.cache_clear()
    with Connection(url, transport_options={"global_keyprefix": "shop"}) as connection:
        connection.connect()
    assert "its own key_prefix" in caplog.text


@slow_test
def test_applications_with_different_prefixes_of_redis_cannot_share_a_queue(url, prefix, client):
    def send(owner, queue):
        with make_app(url, prefix) as app:
            app.conf.broker_transport_options["global_keyprefix"] = owner
            with app.connection() as connection:
                app.send_task("total", [[1]], queue=queue, connection=connection)
                app.control.ping(timeout=0.01, connection=connection)

    for owner, queue in [("shop", "celery"), ("shop", "celery"), ("blog", "other")]:
        send(owner, queue)
    with pytest.raises(ValueError, match="rename it to key_prefix"):
        send("blog", "celery")
    assert (jobs(client, prefix).count(), len(client.keys(f"{prefix}owners/"))) == (2, 2)


@slow_test
@pytest.mark.parametrize("variables", [{}, {"ACKS_EARLY": "1"}])
def test_worker_without_prefetching_takes_only_the_tasks_that_it_can_run(
    app, worker_with, client, prefix, tmp_path, variables
):
    gate = Gate(tmp_path / "gate")
    results = [app.tasks["wait"].delay(gate.name) for _ in range(6)]
    running = worker_with("worker_disable_prefetch = True", **variables)
    wait_until(lambda: gate.runs == 2, "both processes run a task")
    assert app.control.inspect(timeout=30, limit=1).reserved() == {"one@test": []}
    assert jobs(client, prefix).stats().waiting == 4
    gate.open()
    for result in results:
        result.get(30)
    assert "Ignoring disable_prefetch" not in running.output()
