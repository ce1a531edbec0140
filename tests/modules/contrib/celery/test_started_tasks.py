"""Tasks without `task_acks_late`, which Celery acknowledges at their start."""

import os
import signal

import pytest
from kombu import Queue

from raftkv import Client, Delete
from raftkv.client.internal import run_on_store
from raftkv.client.store import RemoteStore
from raftkv.testing import RaftCluster
from raftkv.tools.shell.commands.queues import queues, retry
from raftkv.tools.shell.main import main
from tests.modules.contrib.celery.conftest import jobs
from tests.modules.contrib.programs.celery_app import make_app
from tests.modules.contrib.programs.gates import Gate
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until
from tests.support.programs import run_main


@pytest.fixture
def name(prefix):
    return f"{prefix}queues/celery".encode()


def marks(client, name):
    return [hold for hold in client.range(prefix=name + b"/.taken/") if hold.value.startswith(b"started ")]


@pytest.fixture
def start_task(app, connection, client, name):
    """Returns a function that begins a task as a worker does, and returns the function for its end."""

    def start(size=10):
        app.tasks["echo"].delay("x" * size)
        message = Queue("celery")(connection).get()
        note_end = message.channel.acknowledge_early(message.delivery_tag)
        message.ack()
        wait_until(lambda: marks(client, name), "the job is marked")
        return note_end

    return start


def has_no_trace(client, prefix):
    return not client.keys(f"{prefix}queues/") + client.keys(f"{prefix}pieces/")


@pytest.mark.parametrize("size", [10, 1 << 20])
@pytest.mark.parametrize("meanwhile", ["nothing", "the lease ends", "the connection is closed"])
def test_end_of_a_task_deletes_its_job_also_if_it_was_set_aside(
    start_task, connection, client, prefix, name, size, meanwhile
):
    note_end = start_task(size)
    if meanwhile == "the lease ends":
        run_on_store(client, RemoteStore.revoke, marks(client, name)[0].lease)
    elif meanwhile == "the connection is closed":
        connection.close()
    expected = (1, 0) if meanwhile == "nothing" else (0, 1)
    wait_until(lambda: ((stats := jobs(client, prefix).stats()).running, stats.failed) == expected, "the job is there")
    note_end()
    wait_until(lambda: has_no_trace(client, prefix), "the job, its record and its pieces are deleted")


@slow_test
def test_task_that_ends_in_an_outage_is_deleted_although_its_connection_is_closed_meanwhile(prefix, name):
    with RaftCluster(1) as cluster, Client(cluster.addresses) as client:
        with make_app(f"raftkv://{cluster.addresses[0]}", prefix) as app, app.connection() as connection:
            app.tasks["echo"].delay(1)
            message = Queue("celery")(connection).get()
            note_end = message.channel.acknowledge_early(message.delivery_tag)
            wait_until(lambda: marks(client, name), "the job is marked")
            cluster.nodes[0].kill()
            note_end()
        cluster.nodes[0].start()
        wait_until(lambda: has_no_trace(client, prefix), "the job is deleted")


def test_task_is_deleted_at_its_start_in_a_cluster_without_marks(app, connection, client, prefix, monkeypatch):
    monkeypatch.setattr(RemoteStore, "state_version", 11)
    app.tasks["echo"].delay(1)
    message = Queue("celery")(connection).get()
    note_end = message.channel.acknowledge_early(message.delivery_tag)
    wait_until(lambda: has_no_trace(client, prefix), "the job is deleted")
    note_end()


@pytest.mark.parametrize("source", ["now", "revision", "backup"])
def test_started_task_is_imported_as_a_failed_job(start_task, nodes, client, prefix, tmp_path, source):
    start_task()
    options = []
    if source == "revision":
        options = ["--jobs", "--revision", str(client.range(prefix=prefix).revision)]
    elif source == "backup":
        backup = str(tmp_path / "backup")
        assert run_main(main, *nodes.addresses, "BACKUP", backup).status == 0
        options = ["--jobs", "--backup", backup]
    lines = run_main(main, *nodes.addresses, "EXPORT", prefix, *options).out
    client.transaction(then=Delete(prefix=prefix))
    for _ in range(2):
        assert run_main(main, *nodes.addresses, "IMPORT", stdin=lines).status == 0
    queue = jobs(client, prefix)
    [id] = queue.failed
    assert queue.count() == 0
    assert "its worker stopped" in queue.failure(id).message


@slow_test
@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGQUIT], ids=["killed", "cold shutdown"])
def test_task_of_a_stopped_worker_is_kept_and_runs_again_only_on_request(
    app, worker, client, prefix, name, tmp_path, how
):
    gate = Gate(tmp_path / "gate")
    first = worker("--without-mingle", ACKS_EARLY="1", TTL="4")
    result = app.tasks["wait"].delay(gate.name)
    wait_until(lambda: gate.runs and marks(client, name), "the task runs")
    assert queues(client, name)[0].holds[0].task_id == result.id
    if how == signal.SIGKILL:
        os.killpg(first.process.pid, how)
    else:
        first.process.send_signal(how)
    worker("--without-mingle", name="two", ACKS_EARLY="1")
    queue = jobs(client, prefix)
    [id] = wait_until(lambda: [*queue.failed], "the job is set aside")
    assert str(first.process.pid) in queue.failure(id).process
    assert (queue.count(), gate.runs) == (0, 1)
    gate.open()
    assert retry(client, name, id.encode()) == 1
    assert result.get(30) == "passed"
    wait_until(lambda: has_no_trace(client, prefix), "the job is deleted")


@slow_test
@pytest.mark.parametrize("pool", ["prefork", "threads", "solo", "gevent"])
def test_task_leaves_no_job_however_it_ends(app, worker, client, prefix, name, tmp_path, pool):
    worker("--without-mingle", "--pool", pool, ACKS_EARLY="1")
    gate = Gate(tmp_path / "gate")
    tasks = app.tasks
    results = [tasks["total"].delay([1]), tasks["total"].delay(None), tasks["retry"].delay()]
    results.append(tasks["exit"].delay())
    tasks["reject"].delay()
    if pool in ("prefork", "gevent"):
        results.append(tasks["wait"].apply_async([str(tmp_path / "timed")], time_limit=1))
    if pool == "prefork":
        results.append(tasks["crash"].delay(Gate(tmp_path / "crash", is_open=True).name))
    for result in results:
        result.get(30, propagate=False)
    result = tasks["wait"].delay(gate.name)
    wait_until(lambda: gate.runs and marks(client, name), "a long task runs")
    if pool == "prefork":
        result.revoke(terminate=True)
    else:
        gate.open()
    wait_until(lambda: not client.keys(name + b"/"), "all jobs are deleted")


@slow_test
def test_task_that_reaches_its_time_limit_during_a_cold_shutdown_is_kept(app, worker, client, prefix, name, tmp_path):
    gate = Gate(tmp_path / "gate")
    running = worker("--without-mingle", ACKS_EARLY="1")
    result = app.tasks["ignore_sigterm"].apply_async([gate.name], time_limit=5)
    wait_until(lambda: gate.runs and marks(client, name), "the task runs")
    running.process.send_signal(signal.SIGQUIT)
    running.process.wait(30)
    assert not result.ready()
    wait_until(lambda: jobs(client, prefix).stats().failed == 1, "the job is set aside")


@slow_test
def test_warm_shutdown_finishes_the_task(app, worker, client, prefix, name, tmp_path):
    gate = Gate(tmp_path / "gate")
    running = worker("--without-mingle", ACKS_EARLY="1")
    result = app.tasks["wait"].delay(gate.name)
    wait_until(lambda: gate.runs and marks(client, name), "the task runs")
    running.process.terminate()
    wait_until(lambda: "Warm shutdown" in running.output(), "the worker stops")
    gate.open()
    running.process.wait(30)
    assert result.get(30) == "passed"
    assert not client.keys(name + b"/")
