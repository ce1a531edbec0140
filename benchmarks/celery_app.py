"""The application of benchmarks/celery_tasks.py. Each run of its task appends a line to a file."""

from __future__ import annotations

import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from celery import Celery

import raftkv.contrib.celery  # noqa: F401

app = Celery("benchmark", broker=os.environ["BROKER"])
app.conf.task_acks_late = True
_RUNS = os.open(os.environ["RUNS"], os.O_WRONLY | os.O_APPEND | os.O_CREAT)


@app.task(name="note")
def note(number: int) -> None:
    os.write(_RUNS, f"{number} {os.getpgrp()} {time.monotonic()}\n".encode())


def send(start: int, end: int, threads: int) -> None:
    """Send the tasks, each thread one after the other, and print when that has begun and ended."""
    with app.connection_for_write() as connection:
        connection.ensure_connection()
    began = time.monotonic()
    with ThreadPoolExecutor(threads) as pool:
        shares = [range(start + offset, end, threads) for offset in range(threads)]
        list(pool.map(lambda share: [note.delay(number) for number in share], shares))
    print(began, time.monotonic())


if __name__ == "__main__":
    send(*map(int, sys.argv[1:]))
