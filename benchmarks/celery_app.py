"""The application of benchmarks/celery_tasks.py. Each run of a task appends its number to a file.

The environment has the URLs BROKER and BACKEND, and the file RUNS. A run with faults adds the KEY_PREFIX, and the time
of a LEASE or the file GATE. ACKS_EARLY chooses Celery's default acknowledgement, and NO_MARKS makes a worker behave as
in a cluster that lacks started marks.
"""

import fcntl
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from celery import Celery, Task, chain, signals

from raftkv.client import internal
from raftkv.contrib.celery.calls import StoreFull

app = Celery("benchmark", broker=os.environ["BROKER"], backend=os.environ.get("BACKEND"))
app.conf.task_acks_late = "ACKS_EARLY" not in os.environ
if os.environ["BROKER"].startswith("amqp"):
    app.conf.update(task_default_queue_type="quorum", broker_transport_options={"confirm_publish": True})
if _PREFIX := os.environ.get("KEY_PREFIX"):
    app.conf.broker_transport_options = {"key_prefix": _PREFIX}
    app.conf.result_backend_transport_options = {"key_prefix": _PREFIX}
if _LEASE_S := int(os.environ.get("LEASE", 0)):
    app.conf.task_track_started = True
    app.conf.broker_transport_options["ttl"] = _LEASE_S
if "NO_MARKS" in os.environ:
    internal.can_mark = lambda store: False
_RUNS = os.open(os.environ["RUNS"], os.O_WRONLY | os.O_APPEND | os.O_CREAT)


@app.task(name="note")
def note(number: int) -> None:
    os.write(_RUNS, f"{number} {os.getpgrp()} {time.monotonic()} {os.getpid()}\n".encode())


@app.task(name="note_and_retry", bind=True)
def note_and_retry(self: Task, number: int) -> None:
    note.run(number + self.request.retries)
    if not self.request.retries:
        raise self.retry(countdown=1)


@app.task(name="note_and_wait", track_started=True)
def note_and_wait(number: int) -> None:
    note.run(number)
    with open(os.environ["GATE"]) as gate:
        fcntl.flock(gate, fcntl.LOCK_SH)


def note_end(**_: object) -> None:
    """A task ends when its result is stored, which can take long on a full store."""
    note.run(-1)


if _LEASE_S:
    signals.task_postrun.connect(note_end)


def send_mixed(start: int, end: int) -> None:
    """Of each ten numbers, three are a chain, two a task and its retry, and two have a countdown."""
    for first in range(start, end, 10):
        tasks = [note.si(number).set(queue="abc"[number % 3]) for number in range(first, first + 10)]
        delayed = tasks[5].set(countdown=1), tasks[6].set(countdown=2 * _LEASE_S)
        for each in (chain(tasks[:3]), note_and_retry.si(first + 3).set(queue="a"), *delayed, *tasks[7:]):
            while True:
                try:
                    each.delay()
                    break
                except StoreFull:
                    time.sleep(0.2)


def send_waiting(start: int, end: int) -> None:
    for number in range(start, end):
        note_and_wait.delay(number)


def send(start: int, end: int, threads: int) -> None:
    """Each thread sends its tasks one after the other."""
    with ThreadPoolExecutor(threads) as pool:
        shares = [range(start + offset, end, threads) for offset in range(threads)]
        list(pool.map(lambda share: [note.delay(number) for number in share], shares))


if __name__ == "__main__":  # calls a function above, and prints when it has begun and ended
    with app.connection_for_write() as connection:
        app.amqp.default_queue(connection.ensure_connection().default_channel).declare()
    began = time.monotonic()
    globals()[sys.argv[1]](*map(int, sys.argv[2:]))
    print(began, time.monotonic())
