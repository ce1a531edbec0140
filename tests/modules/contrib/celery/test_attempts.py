"""Messages that return to their queue again and again."""

import asyncio
from contextlib import suppress

import pytest
from celery.exceptions import NotRegistered
from kombu import Connection, Queue

from benchmarks.celery_tasks import fill
from raftkv import AsyncClient, OutcomeUnknown
from raftkv.client.internal import JOBS, move_to_end
from tests.modules.contrib.celery.conftest import jobs
from tests.modules.contrib.programs.gates import Gate
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until


def consume(connection, until):
    """Requeue the messages that begin with `bad`, and acknowledge the others. Returns their beginnings."""
    got = []

    def handle(body, message):
        got.append(body[:4].strip())
        (message.requeue if body.startswith("bad") else message.ack)()

    def is_done():
        with suppress(TimeoutError):
            connection.drain_events(timeout=0.1)
        return until(got)

    with connection.Consumer([Queue("celery")], callbacks=[handle], prefetch_count=1):
        wait_until(is_done, "the messages arrive")
    return got


def publish(connection, *bodies, **options):
    for body in bodies:
        connection.Producer().publish(body, routing_key="celery", **options)


@slow_test
def test_messages_that_always_return_let_the_others_pass_and_stay(connection, client, prefix):
    publish(connection, "bad1", "bad2".ljust(2**21), "good", "good", priority=3)
    consume(connection, lambda got: got.count("good") == 2 and min(map(got.count, ["bad1", "bad2"])) > 2)
    connection.close()
    assert [value for _, value in client.items(f"{prefix}queues/celery/.taken/.priority/")] == [b"-3"] * 2
    with connection.clone() as other:
        assert Queue("celery")(other).purge() == 2
    assert client.keys(prefix) == []


def test_message_that_has_ended_two_workers_lets_the_next_one_pass(connection, client, prefix):
    publish(connection, "bad", "good")
    for _ in range(2):
        jobs(client, prefix).take().release()
    assert consume(connection, bool) == ["good"]


@slow_test
def test_message_that_always_returns_does_not_block_a_full_quota(url, client):
    client.set_quota("filler/", 1 << 20)
    with Connection(url, transport_options={"key_prefix": "filler/x/"}) as connection:
        publish(connection, "bad".ljust(10_000), "good")
        fill(client, reserve=2)
        consume(connection, lambda got: "good" in got)
    assert jobs(client, "filler/x/").count() == 1


@slow_test
@pytest.mark.parametrize("limit", [1, 2, 5])
def test_message_is_set_aside_at_the_limit_and_can_be_retried(url, client, prefix, limit):
    queue = jobs(client, prefix)
    with Connection(url, transport_options={"key_prefix": prefix, "max_attempts": limit}) as connection:
        publish(connection, "bad")
        assert consume(connection, lambda _: queue.stats().failed) == ["bad"] * limit
        assert (queue.count(), queue.retry(*queue.failed)) == (0, True)
        assert consume(connection, bool) == ["bad"]


@pytest.mark.parametrize("limit", [0, "3", True])
def test_wrong_limit_is_refused(url, limit):
    with pytest.raises(ValueError, match="max_attempts"):
        Connection(url, transport_options={"max_attempts": limit}).connect()


@slow_test
def test_tasks_run_behind_one_that_always_kills_its_process(app, worker, client, prefix, tmp_path):
    gate = Gate(tmp_path / "gate", is_open=True)
    crash = app.tasks["crash"].delay(gate.name)
    results = [app.tasks["total"].delay([number]) for number in range(5)]
    running = worker("-c1", "--prefetch-multiplier=1", "--without-mingle", MAX_ATTEMPTS="3", TTL="60")
    assert [result.get(90) for result in results] == [*range(5)]
    wait_until(lambda: f"set aside: task {crash.id}" in running.output(), "the task is set aside")
    assert (gate.runs, jobs(client, prefix).stats().failed) == (3, 1)


@slow_test
def test_task_that_only_waits_in_a_worker_that_stops_has_had_no_attempt(app, worker, client, prefix):
    result, running = app.tasks["total"].apply_async([[1]], countdown=3600), worker("--without-mingle", TTL="60")
    wait_until(lambda: result.id in running.output(), "the worker has the task")
    assert app.control.ping(timeout=30, limit=1)
    running.process.terminate()
    assert (running.process.wait(60), jobs(client, prefix).take(30).attempts) == (0, 1)


def test_move_is_not_repeated_if_only_its_retry_was_refused(url, client, prefix, monkeypatch):
    async def apply_and_lose_the_response(*arguments, **options):
        monkeypatch.setattr(AsyncClient, "transaction", transaction)
        assert await transaction(*arguments, **options)
        (moved,) = client.keys(prefix.encode() + b"own" + JOBS)
        client.delete(moved)  # another worker has done it
        raise OutcomeUnknown("permission denied", "PERMISSION_DENIED")

    async def move():
        async with AsyncClient(url) as own:
            await (queue := own.queue(prefix + "own", (bytes, bytes))).put(b"task")
            job = await queue.take()
            job.ticket.on_refusal = lambda _: True
            monkeypatch.setattr(AsyncClient, "transaction", apply_and_lose_the_response)
            with suppress(OutcomeUnknown):
                await move_to_end(job)

    transaction = AsyncClient.transaction
    asyncio.run(move())
    assert client.keys(prefix.encode() + b"own" + JOBS) == []


@slow_test
def test_task_that_a_worker_cannot_run_is_set_aside_with_the_reason(app, worker, client, prefix, tmp_path):
    queue = jobs(client, prefix)
    unknown = app.send_task("newer", [0])
    app.tasks["echo"].apply_async([1], serializer="pickle")
    app.tasks["reject"].delay()
    old = worker("--without-mingle", "-Psolo")
    wait_until(lambda: not queue.count() and all(map(queue.failure, queue.failed)), "the reasons are recorded")
    failures = {queue.failure(id).exception: id for id in queue.failed}
    assert sorted(failures) == ["celery.exceptions.NotRegistered", "kombu.exceptions.ContentDisallowed"]
    assert "newer" in queue.failure(id := failures["celery.exceptions.NotRegistered"]).message
    with pytest.raises(NotRegistered):
        unknown.get(30)

    old.process.terminate()
    assert old.process.wait(60) == 0
    (tmp_path / "newer.py").write_text("import celery\n@celery.shared_task(name='newer')\ndef run(n): 1 / n")
    worker("--without-mingle", "-Psolo", "--include=newer")
    assert queue.retry(id)
    wait_until(lambda: isinstance(app.AsyncResult(unknown.id).result, ZeroDivisionError), "the task has run")
