"""Real workers of Celery, with raftkv as their broker and result backend."""

import os
import signal
import time
from functools import partial
from uuid import uuid4

import pytest
from celery import chord, group
from kombu.exceptions import OperationalError

from benchmarks.celery_tasks import fill
from raftkv import Client, Delete, Put
from raftkv.testing import RaftCluster
from tests.modules.contrib.celery.conftest import jobs
from tests.modules.contrib.conftest import replace_cluster
from tests.modules.contrib.programs.celery_app import make_app
from tests.modules.contrib.programs.gates import Gate
from tests.support.long_tests import slow_test
from tests.support.processes import Cluster, free_addresses, wait_until
from tests.support.releases import LAST_RELEASE, program_of
from tests.support.rolling import has_caught_up

TTL = 4
"""For the tests that wait as long as a lease lasts."""


def ask(app, question):
    return getattr(app.control.inspect(timeout=30, limit=1), question)()["one@test"]


@slow_test
@pytest.mark.parametrize("pool", ["prefork", "threads", "gevent"])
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
    first, gate, later = worker(TTL=str(TTL)), Gate(tmp_path / "gate"), Gate(tmp_path / "later", is_open=True)
    result = app.tasks["wait"].delay(gate.name)
    app.tasks["wait"].apply_async([later.name], countdown=3600)
    wait_until(lambda: gate.runs and ask(app, "scheduled"), "the first worker has both tasks")
    (tmp_path / "patient.py").write_text(  # Celery gives the other workers only a second to answer a new one
        "from celery.app.control import Control, Inspect\n"
        "Control.inspect = lambda self, **options: Inspect(**options | {'app': self.app, 'timeout': 30, 'limit': 1})\n"
    )
    second = worker(name="two", CELERY_CONFIG_MODULE="patient")
    client.set("longer than a lease", "", ttl=TTL + 1)
    wait_until(lambda: not client.exists("longer than a lease"), "a lease that is not renewed would have ended")
    assert (gate.runs, "received" in second.output(), "sync with 1 nodes" in second.output()) == (1, False, True)
    first.kill()
    wait_until(lambda: second.output().count("received") == 2, "the second worker has both tasks")
    gate.open()
    assert (result.get(30), gate.runs, later.runs) == ("passed", 2, 0)


@slow_test
def test_task_that_ends_in_an_outage_keeps_its_result_and_runs_once(url, nodes, prefix, app, worker, client, tmp_path):
    running, gate = worker(RAFTKV_URL=f"{url}?timeout=2", TTL=str(TTL)), Gate(tmp_path / "gate")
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
    running, gate = worker("--without-heartbeat", RAFTKV_URL=f"{url}?timeout=1", TTL="60"), Gate(tmp_path / "gate")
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
@pytest.mark.parametrize("limit", ["store", "quota"])
def test_worker_uses_the_reserve_and_then_waits_for_space_and_answers(worker, tmp_path, limit):
    with RaftCluster(1, {"ELECTION_TIMEOUT": 1, "MAX_STATE_BYTES": 1 << 20 if limit == "store" else 0}) as cluster:
        url, prefix = f"raftkv://{cluster.addresses[0]}", "filler/x/"
        gate, second = Gate(tmp_path / "gate"), Gate(tmp_path / "second", is_open=True)
        with make_app(url, prefix) as app, Client(url) as client:
            if limit == "quota":
                client.set_quota("filler/", 1 << 20)
            retried = app.tasks["retry"].delay()
            chained = (app.tasks["wait"].si(gate.name) | app.tasks["wait"].si(second.name))()
            expired = app.tasks["wait"].apply_async([gate.name], expires=-1, queue="later")
            fill(client, reserve=0)
            with pytest.raises(OperationalError):
                app.tasks["retry"].delay()
            running = worker(RAFTKV_URL=url, PREFIX=prefix)
            assert retried.get(30) == 2
            wait_until(lambda: gate.runs and jobs(client, prefix).count() == 1, "only the chain is left")
            fill(client, reserve=1)
            client.transaction(then=Put("filler/0", "x" * 50_000), reserve=2)  # more than expiring events free
            gate.open()
            app.control.add_consumer("later")
            wait_until(lambda: running.output().count("waits for space") == 2, "the task and the main process wait")
            assert app.control.ping(timeout=30, limit=1)
            assert [jobs(client, prefix, name).stats().running for name in ("celery", "later")] == [1, 1]
            client.transaction(then=[Delete(prefix=f"filler/{digit:x}") for digit in range(16)])
            assert (chained.get(30), gate.runs, second.runs) == ("passed", 1, 1)
            wait_until(lambda: jobs(client, prefix, "later").count() == 0, "the expired task is acknowledged")
            assert expired.state == "REVOKED"
            app.pool.force_close_all()


@slow_test
@pytest.mark.parametrize("pool", ["--pool=prefork", "--max-tasks-per-child=1", "--pool=threads", "--pool=gevent"])
def test_paused_worker_begins_no_task_that_another_one_has_got(app, worker, client, prefix, tmp_path, pool):
    first, busy, waiting = Gate(tmp_path / "first"), Gate(tmp_path / "busy"), Gate(tmp_path / "waiting", is_open=True)
    for gate in (first, first, busy, busy, waiting, waiting):
        app.tasks["wait"].delay(gate.name)
    app.tasks["wait"].apply_async([waiting.name], countdown=2 * TTL)
    running, queue = worker(pool, TTL=str(TTL)), jobs(client, prefix)
    wait_until(lambda: queue.stats().running == 7, "the worker has all tasks")
    first.open()
    wait_until(lambda: busy.runs == 2 and queue.count() == 5, "the pool is busy")
    os.killpg(running.process.pid, signal.SIGSTOP)
    for _ in range(5):
        queue.take(60).ack()
    busy.open()
    os.killpg(running.process.pid, signal.SIGCONT)
    assert app.tasks["total"].delay([1, 2]).get(30) == 3
    wait_until(lambda: not ask(app, "scheduled") and not ask(app, "reserved"), "the worker has no task left")
    assert (busy.runs, waiting.runs, "Traceback" in running.output()) == (2, 0, False)


@slow_test
def test_worker_outlives_tasks_whose_state_the_store_refuses(app, worker, client, prefix):
    running = worker()
    app.send_task("total", [[1]], task_id="expired" * 200, expires=-1)
    app.send_task("unknown", task_id="unknown" * 200)
    assert app.tasks["total"].delay([1, 2]).get(30) == 3
    wait_until(lambda: jobs(client, prefix).count() == 0, "all is acknowledged")
    assert running.process.poll() is None


@slow_test
@pytest.mark.builtin_transport
def test_workers_of_both_releases_share_all_work_during_a_rolling_upgrade(worker, prefix, tmp_path):
    released = program_of(LAST_RELEASE, tmp_path / "released")
    with Cluster(tmp_path / "cluster", 3, is_forked=True) as cluster:
        now, cluster.program = cluster.program, [str(released)]
        cluster.start()
        url, gate = f"raftkv://{','.join(cluster.addresses)}", Gate(tmp_path / "gate", is_open=True)
        with (released.parent / "tests/modules/contrib/programs/celery_app.py").open("a") as source:
            source.write("import raftkv; print(raftkv.__file__)")
        of_release = {"module": "tests.modules.contrib.programs.celery_app", "PYTHONPATH": str(released.parent)}
        old = worker("-Q", "celery,old", name="old", RAFTKV_URL=url, TTL="30", **of_release)
        new = worker("-Q", "celery,new", name="new", RAFTKV_URL=url, TTL="30")
        assert str(released.parent) in old.output()
        cluster.program = now
        with make_app(url, prefix) as app:
            total, wait = app.tasks["total"], app.tasks["wait"]

            def mixed_chord(first, last):
                return chord([total.s([1]).set(queue=first), total.s([2]).set(queue=last, countdown=1)], total.s())()

            for node in [None, *cluster.nodes, None]:
                results = [total.apply_async([[1] * 400_000], queue="new"), app.tasks["retry"].delay()]
                results += [mixed_chord("old", "new"), mixed_chord("new", "old")]
                chains = [wait.si(gate.name).set(countdown=n / 5) | total.si([n]).set(priority=n) for n in range(10)]
                results += [chain() for chain in chains]
                if node:
                    node.stop()
                    node.start()
                    wait_until(partial(has_caught_up, cluster, node), "the upgraded node has caught up")
                assert [result.get(60) for result in results] == [400_000, 2, 3, 3, *range(10)]
                assert len(app.control.ping(timeout=30, limit=2)) == 2
            assert app.control.broadcast("ping", {"large": "x" * 2**21}, reply=True, timeout=30, limit=1)
            assert len(app.control.ping(timeout=30, limit=2)) == 2
            app.pool.force_close_all()
        assert (gate.runs, "Traceback" in old.output() + new.output()) == (50, False)


@slow_test
@pytest.mark.parametrize("pool", ["prefork", "threads"])
def test_worker_follows_a_restore_and_exits_at_an_unrelated_cluster(lone, worker, prefix, tmp_path, pool):
    running = worker("-P", pool, "-c1", "--without-mingle", RAFTKV_URL=f"{lone.url}?timeout=2", TTL=str(TTL))
    gate = Gate(tmp_path / "gate")
    with make_app(lone.url, prefix) as app:
        assert app.tasks["total"].delay([1, 2]).get(30) == 3
        replace_cluster(lone, tmp_path / "backup")
        assert app.tasks["retry"].delay().get(60) == 2
        wait_until(lambda: app.control.ping(timeout=2, limit=1), "the worker answers commands")
        app.tasks["wait"].delay(gate.name)
        app.pool.force_close_all()
    wait_until(lambda: gate.runs, "the task runs")
    replace_cluster(lone)
    gate.open()
    running.process.wait(90)
    assert "start the worker again" in running.output()
