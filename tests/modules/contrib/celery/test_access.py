"""A worker that loses its login or its rights for a while."""

import pytest
from celery import chord
from kombu import Connection

from raftkv import Client, Error
from raftkv.contrib.common import close_clients
from tests.modules.contrib.celery.conftest import jobs
from tests.modules.contrib.programs.celery_app import make_app
from tests.modules.contrib.programs.gates import Gate
from tests.support.application import application
from tests.support.long_tests import slow_test
from tests.support.pages import write_programs
from tests.support.processes import ROOT, wait_until

pytestmark = slow_test
WAITS = "waits until its profile is renewed"
LOG_REFUSALS = "--include=tests.modules.contrib.programs.refused_settlements"


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with application(tmp_path_factory.mktemp("shop")) as shop:
        yield shop
        close_clients()


@pytest.fixture
def url(shop):
    return shop.root_url


@pytest.fixture
def prefix(prefix):
    return f"shop/{prefix}"


def test_new_processes_wait_for_the_profile_and_the_chord_ends(shop, app, worker, prefix, tmp_path):
    running = worker("-c", "1", "--max-tasks-per-child", "1", RAFTKV_URL=shop.url)
    gate = Gate(tmp_path / "gate", is_open=True)
    for waits, fault in enumerate((shop.expired, shop.half_copied), 1):
        with fault():
            result = chord([app.tasks["wait"].s(gate.name)], app.tasks["echo"].s())()
            wait_until(lambda waits=waits: running.output().count(WAITS) >= waits, "the worker says why it waits", 60)
        assert (result.get(60), gate.runs) == (["passed"], waits)
    assert "expired" in running.output()


def test_task_that_ends_without_rights_is_neither_acknowledged_nor_repeated(shop, app, worker, prefix, tmp_path):
    running, gate = worker(RAFTKV_URL=shop.url), Gate(tmp_path / "gate")
    result = (app.tasks["wait"].s(gate.name) | app.tasks["echo"].s()).delay()
    wait_until(lambda: gate.runs, "the task runs")
    with shop.without_rights():
        gate.open()
        other = app.tasks["echo"].delay(1)
        for process in "PoolWorker", "MainProcess":
            wait_until(lambda p=process: any(p in n and WAITS in n for n in running.output().splitlines()), "it waits")
        assert jobs(shop.root, prefix).stats().running == 1
    assert (result.get(60), other.get(60), gate.runs) == ("passed", 1, 1)
    wait_until(lambda: app.control.ping(timeout=2, limit=1), "the worker gets commands again")


def test_main_process_keeps_a_task_whose_end_it_may_not_store_and_still_responds(shop, app, worker, prefix):
    users, role = shop.root.users, prefix
    users.add_role(role)
    users.allow(role, "readwrite", prefix, f"{prefix}results/")
    users.grant("shop", role)
    with shop.without_rights():
        result = app.tasks["echo"].apply_async([1], expires=0.001)
        running = worker("--without-mingle", RAFTKV_URL=shop.url)
        wait_until(lambda: WAITS in running.output(), "the worker says why it waits")
        assert app.control.ping(timeout=30, limit=1)
        assert jobs(shop.root, prefix).stats().running == 1
    wait_until(lambda: not jobs(shop.root, prefix).stats().running, "the task is acknowledged")
    assert result.state == "REVOKED"


def test_message_whose_acknowledgement_was_refused_is_not_delivered_again(shop, prefix, caplog):
    with Connection(shop.url, transport_options={"key_prefix": prefix, "ttl": 3}) as connection:
        queue = connection.SimpleQueue("celery")
        queue.put("first")
        message = queue.get_nowait()
        with shop.without_rights():
            message.ack()
            wait_until(lambda: "may run again" in caplog.text, "the acknowledgement is refused")
            wait_until(lambda: jobs(shop.root, prefix).stats().waiting, "the job returns", 60)
        queue.put("second")
        assert queue.get_nowait().payload == "second"


def prefetch_and_block(shop, app, prefix, tmp_path):
    """For a worker with one process. The first task runs, the second is to end during a refusal, and three wait."""
    gates = [Gate(tmp_path / f"gate{number}", is_open=number > 1) for number in range(5)]
    for gate in gates:
        app.tasks["wait"].apply_async([gate.name], ignore_result=True)
    stats = jobs(shop.root, prefix).stats
    wait_until(lambda: gates[0].runs and (stats().waiting, stats().running) == (0, 5), "the worker has all tasks")
    return gates


def end_second_task_after_its_refusal(running, gates):
    gates[0].open()
    wait_until(lambda: gates[1].runs and "a settlement is refused" in running.output(), "the worker is refused")
    assert WAITS in running.output()
    gates[1].open()


@pytest.mark.parametrize("pool", ["prefork", "threads"])
def test_tasks_wait_for_a_refused_acknowledgement_and_run_once(shop, app, worker, prefix, tmp_path, pool):
    options = "-c", "1", "-P", pool, "--without-mingle", "--without-gossip", LOG_REFUSALS
    running = worker(*options, RAFTKV_URL=shop.url, ACKS_EARLY="1")
    gates = prefetch_and_block(shop, app, prefix, tmp_path)
    with shop.without_rights():
        end_second_task_after_its_refusal(running, gates)
        wait_until(lambda: running.output().count("stays in its queue") == 3, "the other tasks are held back")
        assert [gate.runs for gate in gates] == [1, 1, 0, 0, 0]
    wait_until(lambda: not jobs(shop.root, prefix).count() and all(gate.runs for gate in gates), "all tasks have run")
    assert [gate.runs for gate in gates] == [1] * 5


def test_worker_stops_while_an_acknowledgement_is_refused(shop, app, worker, prefix, tmp_path):
    running = worker("-c", "1", "--without-mingle", LOG_REFUSALS, RAFTKV_URL=shop.url, ACKS_EARLY="1", TTL="600")
    gates = prefetch_and_block(shop, app, prefix, tmp_path)
    with shop.without_rights():
        end_second_task_after_its_refusal(running, gates)
        running.process.terminate()
        wait_until(lambda: running.process.poll() is not None, "the worker has stopped", 60)


@pytest.mark.parametrize(("settle", "left"), [("ack", (0, 0)), ("requeue", (1, 0)), ("reject", (0, 1))])
def test_refused_settlement_is_repeated(shop, prefix, caplog, monkeypatch, settle, left):
    monkeypatch.setattr("raftkv.contrib.common._next_refusal_note", 0.0)
    with Connection(shop.url, transport_options={"key_prefix": prefix, "ttl": 600}) as connection:
        queue = connection.SimpleQueue("celery", queue_args={"x-dead-letter-exchange": "dead"})
        queue.put("first")
        message, stats = queue.get_nowait(), jobs(shop.root, prefix).stats
        with shop.without_rights():
            getattr(message, settle)()
            wait_until(lambda: WAITS in caplog.text, "it is refused")
        wait_until(lambda: not stats().running, "it is repeated")
        assert (stats().waiting, stats().failed) == left


def test_public_ack_raises_a_refusal(shop, prefix):
    with Client(profile=shop.profile) as client:
        queue = client.queue(prefix + "own", ttl=600)
        queue.put(1)
        job = queue.take(through_outages=True)
        with shop.without_rights(), pytest.raises(Error, match="permission denied"):
            job.ack()


def test_program_that_is_no_worker_gets_the_error(shop, prefix):
    with make_app(shop.url, prefix) as app, shop.without_rights(), pytest.raises(Error, match="permission denied"):
        app.backend.mark_as_failure("id", ValueError())


def test_process_that_first_sends_a_task_waits_for_the_profile(shop, app, worker, tmp_path):
    running, gate = worker(RAFTKV_URL=shop.url), Gate(tmp_path / "gate")
    result = (app.tasks["wait"].s(gate.name) | app.tasks["echo"].s()).delay()
    wait_until(lambda: gate.runs, "the task runs")
    with shop.half_copied():
        gate.open()
        wait_until(lambda: WAITS in running.output(), "the worker says why it waits", 20)
    assert (result.get(20), gate.runs) == ("passed", 1)


@pytest.mark.parametrize("variables", [{}, {"ACKS_EARLY": "1"}], ids=["late", "early"])
def test_revoked_worker_keeps_its_results_and_passes_the_probe(shop, app, worker, start, prefix, tmp_path, variables):
    write_programs(ROOT / "docs/programming/celery.md", tmp_path)
    (tmp_path / "shop.py").write_text("from tests.modules.contrib.programs.celery_app import worker_app as app")
    running, gate = worker(RAFTKV_URL=f"{shop.url}&timeout=2", **variables), Gate(tmp_path / "gate")
    result = chord([app.tasks["wait"].s(gate.name) for _ in range(3)], app.tasks["echo"].s())()
    wait_until(lambda: gate.runs == 2, "two tasks run, and the third waits")
    with shop.revoked():
        gate.open()
        wait_until(lambda: "revoked" in running.output(), "the worker says why it waits", 60)
        probe = start("probe.py", RAFTKV_URL=shop.url, PREFIX=prefix)
        assert (probe.process.wait(90), "revoked" in probe.output()) == (0, True)
    assert (result.get(60), gate.runs) == (["passed"] * 3, 3)
