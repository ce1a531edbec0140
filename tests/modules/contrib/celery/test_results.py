"""Celery's results, chains and chords, without a worker process."""

from copy import deepcopy
from functools import partial
from types import SimpleNamespace
from uuid import uuid4

import pytest
from celery import chord, exceptions, group
from celery.app.task import Context
from celery.app.trace import build_tracer
from kombu import Queue

from raftkv import Client
from tests.modules.contrib.celery.conftest import jobs
from tests.modules.contrib.programs.celery_app import make_app
from tests.support.long_tests import slow_test


@pytest.mark.parametrize("character", "/?#")
def test_password_that_celery_could_not_hide_is_refused(url, prefix, character):
    with pytest.raises(ValueError, match="%2F"):
        make_app(url.replace("://", f"://ann:s3cret{character}word@"), prefix).backend.as_uri()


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

    def run_first_again(keys):
        monkeypatch.undo()
        first()
        return app.backend.mget(keys)

    monkeypatch.setattr(app.backend, "mget", run_first_again)
    second()
    assert jobs(client, prefix).count() == 3


def test_chord_that_makes_progress_outlasts_result_expires(app, client, prefix):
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


@pytest.mark.parametrize("final", ["FAILURE", "REVOKED"])
def test_only_success_replaces_a_final_state(app, final):
    for state in ("STARTED", final, "RETRY", "STARTED", "FAILURE", "REVOKED"):
        app.backend.store_result("id", None if state == "STARTED" else OSError(), state)
    assert app.AsyncResult("id").state == final
    app.backend.mark_as_done("id", 1)
    assert app.AsyncResult("id").get(30) == 1


def work(app, connection, times=1):
    """Run the queue's tasks in this process, each so many times, the newest first. Returns the number of messages."""
    queue, count = Queue("celery")(connection), 0
    while messages := [*iter(queue.get, None)]:
        for message in reversed(messages):
            (arguments, options, canvas), name = message.decode(), message.headers["task"]
            request = {**message.headers, **canvas, **message.properties, "properties": message.properties}
            for _ in range(times):
                build_tracer(name, app.tasks[name], app=app)(request["id"], arguments, options, deepcopy(request))
            message.ack()
        count += len(messages)
    return count


@slow_test
def test_task_that_runs_again_sends_its_retry_and_its_successor_once(app, connection):
    result = (app.tasks["retry"].si() | app.tasks["echo"].s() | app.tasks["echo"].s())()
    assert (work(app, connection, times=2), result.get(30)) == (5, 2)


@slow_test
@pytest.mark.parametrize(
    "settings",
    [{}, {"result_expires": None}, {"result_serializer": "pickle", "result_accept_content": ["pickle"]}],
)
def test_chord_keeps_the_order_of_parts_that_ignore_their_results(app, connection, client, prefix, settings):
    app.conf.update(settings)
    echo, values = app.tasks["echo"], [1, "x" * 2**21, None]
    result = chord([echo.s(value).set(ignore_result=True) for value in values], echo.s())()
    work(app, connection)
    assert [*map(values.index, result.get(30))] == [0, 1, 2]
    assert not [key for key in client.keys(prefix) if b"chord" in key]


@slow_test
def test_chord_sends_the_parts_of_a_generator_as_they_come(app, connection, client, prefix):
    echo = app.tasks["echo"]
    result = chord((echo.s(jobs(client, prefix).count()) for _ in range(6)), echo.s())()
    work(app, connection)
    assert (len(result.get(30)), result.get(30)[-1] > 0) == (6, True)


@slow_test
def test_part_adds_to_its_chord(app, connection):
    result = chord([app.tasks["add_part"].s(n) for n in (1, 2)], app.tasks["total"].s())()
    assert (work(app, connection), result.get(30)) == (5, 33)
