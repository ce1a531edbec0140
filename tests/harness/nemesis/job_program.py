"""A program that puts jobs into a queue, does jobs, and increments two counters: a shared one, and one of its own.

    python -m tests.harness.nemesis.job_program NAME LOG ADDRESS...

It appends a line to LOG before each write (`put? JOB`, `incr? KEY`), and one after it, unless the outcome is unknown:
`put JOB` or `incr KEY RESULT`, or `put- JOB` or `incr- KEY` if the write was not applied. For a job that it has taken,
it appends `did JOB` before the acknowledgement, and `acked JOB` after it. A dot ends each line.
`held JOB TOKEN BEFORE AFTER` says that it held a job between two times, as in lock_program.py. It also writes keys with
a time to live. SIGTERM ends it.
"""

import logging
import random
import signal
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, TextIO
from uuid import uuid4

from raftkv import Client, Error, Job, NotApplied, OutcomeUnknown
from tests.harness.nemesis.application import KEYS

QUEUE: Final = KEYS + "work"
COUNTERS: Final = KEYS + "counters/"
SHARED: Final = COUNTERS + "shared"
EXPIRING: Final = KEYS + "expiring/"
TTL: Final = 2
_TIMEOUT_S: Final = 3.0
"""Of the client's calls, seconds."""


def main(name: str, log: str, *addresses: str) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    logging.basicConfig(filename=f"{log}.warnings")  # on standard error they would count as failures
    rng = random.Random()
    with open(log, "a", buffering=1) as told, Client(",".join(addresses), _TIMEOUT_S) as client:
        told.write("\n")  # a killed program may have left half a line
        queue = client.queue(QUEUE, "text", TTL)
        while True:
            for key in (SHARED, COUNTERS + name) * 3:
                _write(told, "incr", key, partial(client.incr, key))
            if rng.random() < 0.8:
                id = uuid4().hex
                _write(told, "put", id, partial(queue.put, id))
            with suppress(Error):
                client.incr(f"{EXPIRING}counter", ttl=TTL)
                client.set(f"{EXPIRING}{rng.randrange(100)}", name, ttl=TTL)
                client.expire(f"{EXPIRING}{rng.randrange(100)}", TTL)
            with suppress(Error):
                if job := queue.take(timeout=rng.choice([0, 0, 0.05])):
                    _note_holding(told, job)
                    time.sleep(rng.choice([0.0, 0.05, 0.3]))  # so that faults meet jobs that are held
                    _note_holding(told, job)
                    if rng.random() < 0.1:
                        job.release()
                    else:
                        told.write(f"did {job.value} .\n")
                        job.ack()
                        told.write(f"acked {job.value} .\n")


def _note_holding(told: TextIO, job: Job[str]) -> None:
    before = time.monotonic()
    if job.remaining > 0:
        told.write(f"held {job.value} {job.token} {before} {time.monotonic()} .\n")


def _write(told: TextIO, kind: str, what: str, call: Callable[[], object]) -> None:
    told.write(f"{kind}? {what} .\n")
    try:
        told.write(f"{kind} {what} {call() or ''} .\n")
    except NotApplied:
        told.write(f"{kind}- {what} .\n")
    except OutcomeUnknown:
        pass


if __name__ == "__main__":
    main(*sys.argv[1:])
