"""`work` records why it has set a job aside, and the record never gets in the way."""

import asyncio
import json
import os
import threading
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest

from raftkv import AsyncClient, NotApplied
from raftkv.client.coordination.queues import options, work_loop
from raftkv.client.coordination.queues.cancellation import discard_jobs
from raftkv.client.internal import run_on_store


@pytest.fixture
def name():
    return uuid4().hex


@pytest.fixture
def queue(client, name):
    return client.queue(name, ttl=600, max_attempts=1)


def work_once(worker, handler):
    def handle(job):
        stop.set()
        handler(job)

    stop = threading.Event()
    worker.work(handle, stop=stop)


def fail(queue, error, id="7", worker=None):
    def handle(job):
        raise error

    queue.put("value", id=id)
    work_once(worker or queue, handle)


def test_record_has_the_time_the_process_and_the_exception(client, name, queue):
    fail(queue, json.JSONDecodeError("no value", "", 0))
    failure = queue.failure("7")
    assert (failure.exception, failure.attempts) == ("json.decoder.JSONDecodeError", 1)
    assert failure.message.startswith("no value")
    assert failure.process.endswith(f", process {os.getpid()}")
    assert abs(datetime.now(UTC) - failure.time) < timedelta(minutes=5)
    assert 29 * 86400 < client.ttl(f"{name}/.taken/.failed/7") <= 30 * 86400
    assert dict(queue.failed) == {"7": "value"}
    assert queue.failure("other") is None


def test_only_the_last_attempt_is_recorded_and_each_log_record_has_fields(client, name, monkeypatch, caplog):
    monkeypatch.setattr(options, "DEFAULT_BACKOFF", (0,))
    queue = client.queue(name, max_attempts=2)
    fail(queue, ValueError("first"))
    assert client.keys(f"{name}/.taken/.failed/") == []
    fail(queue, KeyError("second"), worker=client.queue_group([f"{name}-other", name], max_attempts=2))
    assert (queue.failure("7").exception, queue.failure("7").attempts) == ("KeyError", 2)
    records = [each for each in caplog.records if each.name.endswith(".queues")]
    fields = [(each.levelname, each.raftkv_queue, each.raftkv_job_id, each.raftkv_attempt) for each in records]
    assert fields == [("ERROR", name, "7", 1), ("ERROR", name, "7", 2), ("WARNING", name, "7", 2)]


class Unprintable(Exception):
    def __str__(self):
        raise RuntimeError


@pytest.mark.parametrize(
    ("error", "message"),
    [
        (ValueError("€" * 1_000_000), "€" * 333),
        (ValueError("\udcff"), r"\udcff"),
        (Unprintable(), "<exception str() failed>"),
    ],
    ids=["long", "surrogate", "unprintable"],
)
def test_any_message_is_recorded_in_bounded_form(client, name, queue, error, message, monkeypatch):
    monkeypatch.setattr(work_loop.LOG, "propagate", False)  # pytest-xdist cannot send a captured log with a surrogate
    fail(queue, error)
    assert queue.failure("7").message == message
    assert len(client.get(f"{name}/.taken/.failed/7")) < 1500


def test_handler_that_settles_its_job_itself_gets_a_record_too(queue):
    def fail_in_block(job):
        with job:
            raise ValueError("in the block")

    for id, handler in ("block", fail_in_block), ("release", lambda job: job.release()):
        queue.put("value", id=id)
        work_once(queue, handler)
    assert queue.failure("block").message == "in the block"
    assert queue.failure("release").exception == ""


def test_jobs_with_the_same_id_each_have_their_own_record(queue):
    for number in range(3):
        fail(queue, ValueError(number))
    assert sorted(queue.failure(id).message for id in queue.failed) == ["0", "1", "2"]
    assert queue.failure("7").message == "0"


def test_record_of_an_earlier_job_is_not_shown(client, name, queue):
    fail(queue, ValueError())
    client.delete(f"{name}/.failed/7")  # as a client of 1.7.0 discards it
    assert queue.failure("7") is None
    queue.put("value", id="7")
    queue.take(0).release()
    assert ([*queue.failed], queue.failure("7")) == (["7"], None)


@pytest.mark.parametrize(
    "value", ["", "[]", '{"revision": %d}', '{"revision": %d, "time": 1e99}', "[" * 100_000], ids=len
)
def test_damaged_record_counts_as_none(client, name, queue, value):
    fail(queue, ValueError())
    revision = client.entry(f"{name}/.failed/7").created_revision
    client.set(f"{name}/.taken/.failed/7", value.replace("%d", str(revision)))
    assert queue.failure("7") is None


REMOVALS = {
    "retry": lambda client, name, queue: queue.retry("7") and queue.cancel("7"),
    "del": lambda client, name, queue: queue.failed.__delitem__("7"),
    "pop": lambda client, name, queue: queue.failed.pop("7"),
    "popitem": lambda client, name, queue: queue.failed.popitem(),
    "clear": lambda client, name, queue: queue.failed.clear(),
    "DISCARD": lambda client, name, queue: run_on_store(client, discard_jobs, name.encode(), [b"7", b"none"]),
}


@pytest.mark.parametrize("removal", REMOVALS)
def test_record_is_deleted_with_its_job(client, name, queue, removal):
    fail(queue, ValueError())
    REMOVALS[removal](client, name, queue)
    assert client.keys(name) == []


async def test_asyncio_writes_reads_and_deletes_records(addresses, name):
    async def handle(job):
        if job.id == "d":
            stop.set()
        raise ValueError(job.id)

    stop = asyncio.Event()
    async with AsyncClient(addresses) as client:
        queue = client.queue(name, max_attempts=1)
        for id in "abcd":
            await queue.put("value", id=id)
        await queue.work(handle, stop=stop)
        assert [(await queue.failure(id)).message for id in "abcd"] == [*"abcd"]
        assert (await queue.failed.delete("a"), await queue.failed.pop("b")) == (True, "value")
        assert len(await client.keys(f"{name}/.taken/")) == 2
        await queue.failed.clear()
        assert await client.keys(name) == []


def test_job_is_set_aside_although_its_record_is_refused(client, name, queue):
    client.set_quota(f"{name}/", 1024)
    fail(queue, ValueError("x" * 1000))
    assert ([*queue.failed], queue.failure("7")) == (["7"], None)
    with pytest.raises(NotApplied, match="quota"):
        client.set(f"{name}/other", "x" * 1000)
