"""The keys of schedules and queues that a release has written are honoured. make_sample.py makes the samples.

The keys are loaded without their times to live, and the schedules get their own clocks, so the date plays no part.
"""

import json
import threading
from datetime import timedelta

import pytest
from celery import Celery

from raftkv import JobFailure
from tests.modules.client.coordination.schedules.test_cron import clock, process, warnings  # noqa: F401
from tests.modules.contrib.celery.conftest import jobs
from tests.modules.contrib.celery.test_beat import lead, scheduler  # noqa: F401
from tests.modules.contrib.make_sample import DUE, MINUTE, SAMPLES

DAY = timedelta(days=1)


@pytest.fixture(params=["1.8.0", "1.9.0", "2.0.0", "3.0.0"])
def sample(request):
    return json.loads((SAMPLES / f"keys-{request.param}.json").read_text())


@pytest.fixture
def client(lone, sample):
    """A client of a new cluster with the sample's keys. Each is created at its original revision, since a record names
    that of its job."""
    with lone.client() as client:
        for key, stored in sorted(sample.items(), key=lambda item: item[1]["created_revision"]):
            while client.range().revision < stored["created_revision"] - 1:
                client.set("filler", "")
            client.set(key, stored["value"])
        yield client


@pytest.fixture
def name():
    return "nightly"


@pytest.fixture
def app(lone, client):
    with Celery(broker=lone.url, set_as_current=False) as app:
        app.conf.result_expires = None  # or Celery adds an entry that follows the real clock
        yield app
        app.pool.force_close_all()


def test_cron_repeats_no_claimed_run_and_makes_up_a_missed_one(process, client, caplog):  # noqa: F811
    assert process((DUE + MINUTE).timestamp(), timezone="Europe/Berlin") == []
    late = int((DUE + 2 * DAY + MINUTE).timestamp())
    assert process(late, timezone="Europe/Berlin") == [late]
    [warning] = warnings(caplog)
    assert "skips the missed run of 2027-01-03 03:00:00+01:00;" in warning
    assert client.get("nightly/.start/tick")[:32] == b"%016x%016x" % (int((DUE - MINUTE).timestamp()), late)


@pytest.mark.parametrize("sample", ["1.9.0", "2.0.0", "3.0.0"], indirect=True)
def test_changed_cron_makes_up_no_run(process):  # noqa: F811
    assert process((DUE + 31 * MINUTE).timestamp(), expression="30 3 * * *", timezone="Europe/Berlin") == []


def test_every_waits_until_the_claim_has_expired(client):
    stop = threading.Event()
    assert client.expire("poll/tick", 1)
    revision = client.range().revision
    client.every("poll", 60, stop.set, stop=stop)
    assert client.entry("poll/tick").created_revision > revision


@pytest.mark.parametrize(("start", "runs"), [(DUE - MINUTE, 0), (DUE + DAY + MINUTE, 1)], ids=["sent", "missed"])
def test_beat_continues_from_the_recorded_run(scheduler, client, start, runs):  # noqa: F811
    lead(scheduler(start), start, start + 2 * MINUTE)
    assert jobs(client, "celery/").count() == runs


def test_failed_job_has_its_record(client):
    time = DUE + timedelta(seconds=0.25)
    expected = JobFailure(time, "worker.example, process 4242", 1, "ValueError", "no mailbox for Zoë")
    assert client.queue("mail").failure("welcome") == expected


@pytest.mark.parametrize("sample", ["3.0.0"], indirect=True)
def test_finished_job_has_its_result(client):
    status = client.queue("hooks").wait("welcome", 10)
    assert (status.state, status.attempts, status.result) == ("done", 1, {"status": 200, "to": "Zoë"})


@pytest.mark.parametrize("sample", ["3.0.0"], indirect=True)
def test_queue_keeps_its_limit(client):
    queue = client.queue("hooks")
    queue.put("first")
    queue.put("second")
    with queue.take(timeout=10):
        assert queue.take(timeout=0) is None


@pytest.mark.parametrize("sample", ["1.9.0", "2.0.0", "3.0.0"], indirect=True)
def test_schedules_have_their_records(client):
    beat, nightly, poll = client.schedules()
    assert (beat.name, beat.kind, beat.timezone, beat.last_run.task) == (
        b"celery/beat",
        "beat",
        "Europe/Berlin",
        "report",
    )
    assert (nightly.expression, nightly.timezone, nightly.next_due) == ("0 3 * * *", "Europe/Berlin", DUE + DAY)
    assert (nightly.last_run.began, nightly.last_run.outcome) == (DUE, "succeeded")
    assert (poll.interval, poll.next_due, poll.last_run.process) == (60, DUE + MINUTE, "worker.example, process 4242")
    assert (poll.last_run.outcome, poll.last_run.exception) == ("failed", "ValueError")
    assert poll.last_run.message == "no mailbox for Zoë"
