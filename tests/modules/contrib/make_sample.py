"""Makes a sample of the keys that clients write: `python -m tests.modules.contrib.make_sample VERSION`.

It writes samples/keys-VERSION.json. `work` sets a job aside, and keeps the result of another in a queue with a limit.
`cron`, Celery beat and `every` each run once. The wall clocks of the schedules show a minute before DUE, and then DUE.
"""

import json
import sys
import threading
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest.mock import patch

from celery import Celery
from celery.schedules import crontab

from raftkv.client.coordination.queues import failure_records
from raftkv.client.coordination.schedules import cron, schedule, schedule_recorder
from raftkv.common.protocol.client_identity import process_name
from raftkv.contrib.celery import Scheduler
from raftkv.contrib.common import close_clients
from raftkv.testing import RaftCluster

SAMPLES = Path(__file__).resolve().parent / "samples"
DUE = datetime(2027, 1, 2, 2, tzinfo=UTC)
"""03:00 in Berlin."""
MINUTE = timedelta(minutes=1)


def fail_job(client):
    def fail(job):
        stop.set()
        raise ValueError("no mailbox for Zoë")

    stop = threading.Event()
    queue = client.queue("mail", max_attempts=1)
    queue.put("hello", id="welcome")
    with (
        patch.object(failure_records, "this_process", return_value=process_name("worker.example", 4242).encode()),
        patch.object(failure_records, "time", **{"time.return_value": DUE.timestamp() + 0.25}),
    ):
        queue.work(fail, stop=stop)


def finish_job(client):
    def deliver(job):
        stop.set()
        return {"status": 200, "to": "Zoë"}

    stop = threading.Event()
    queue = client.queue("hooks", keep=3600)
    queue.set_limits(running=1)
    queue.put("hello", id="welcome")
    queue.work(deliver, stop=stop)


def run_cron(client):
    async def advance(seconds):
        if clock.time() == DUE.timestamp():
            stop.set()
        clock.time.return_value = DUE.timestamp()

    stop = threading.Event()
    with (
        patch.object(cron, "time", wraps=time) as clock,
        patch.object(cron, "now", return_value=0),
        patch.object(cron, "sleep", advance),
    ):
        clock.time.return_value = (DUE - MINUTE).timestamp()
        client.cron("nightly", "0 3 * * *", lambda: None, timezone="Europe/Berlin", stop=stop)


def run_beat(url):
    with Celery(broker=url, set_as_current=False) as app:
        app.conf.update(timezone="Europe/Berlin", result_expires=None)
        now = DUE - MINUTE
        daily = crontab(hour=3, minute=0, nowfun=lambda: now.astimezone(app.timezone), app=app)
        app.conf.beat_schedule = {"report": {"task": "echo", "schedule": daily}}
        scheduler = Scheduler(app)
        scheduler.tick()
        now = DUE
        scheduler.tick()
        scheduler.close()
    close_clients()


def run_every(client):
    def fail():
        stop.set()
        raise ValueError("no mailbox for Zoë")

    stop = threading.Event()
    with patch.object(schedule, "time", **{"time.return_value": DUE.timestamp()}):
        client.every("poll", 60, fail, stop=stop)


def main(version):
    with (
        RaftCluster(1) as cluster,
        cluster.client() as client,
        patch.object(schedule_recorder, "this_process", return_value=process_name("worker.example", 4242).encode()),
        patch.object(schedule_recorder, "time", **{"time.return_value": DUE.timestamp()}),
    ):
        fail_job(client)
        finish_job(client)
        run_cron(client)
        run_beat(f"raftkv://{cluster.nodes[0].address}")
        run_every(client)
        sample = {
            each.key.decode(): {"value": each.value.decode(), "created_revision": each.created_revision}
            for each in client.range()
            if each.key.startswith((b"mail/", b"hooks/", b"nightly/", b"celery/beat/", b"poll/"))
        }
    (SAMPLES / f"keys-{version}.json").write_text(json.dumps(sample, indent=2) + "\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
