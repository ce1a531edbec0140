"""A program whose threads make each call that waits without a timeout, again and again. None of these may raise.

    python -m tests.harness.nemesis.waiter_program NAME LOG ADDRESS...

Each thread appends the name of its call to LOG when the call has returned. SIGTERM ends the program.
"""

import logging
import signal
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final, TextIO

from raftkv import Client, Error
from tests.harness.nemesis.application import KEYS

PREFIX: Final = KEYS + "waiters/"
_BEAT: Final = PREFIX + "beat"
_TTL: Final = 2
_TIMEOUT_S: Final = 2.0
"""Of the client's calls. It is shorter than many faults."""
_HOLD_S: Final = 1.0
type Done = Callable[[], None]


def _hold(acquire: Callable[[], object], release: Callable[[], object], done: Done) -> None:
    while acquire():
        done()
        time.sleep(_HOLD_S)
        with suppress(Error):
            release()


def lock(client: Client, done: Done) -> None:
    held = client.lock(PREFIX + "lock", _TTL)
    _hold(held.acquire, held.release, done)


def semaphore(client: Client, done: Done) -> None:
    held = client.semaphore(PREFIX + "semaphore", 1, _TTL)
    _hold(held.acquire, held.release, done)


def election(client: Client, done: Done) -> None:
    held = client.election(PREFIX + "election", _TTL)
    _hold(held.campaign, held.resign, done)


def observe(client: Client, done: Done) -> None:
    for _ in client.election(PREFIX + "election").observe():
        done()


def take(client: Client, done: Done) -> None:
    while job := client.queue(PREFIX + "queue", ttl=_TTL).take():
        done()
        with suppress(Error):
            job.ack()


def watch(client: Client, done: Done) -> None:
    with _opened(lambda: client.watch(_BEAT, state=True)) as events:
        for _ in events:
            done()


def mirror(client: Client, done: Done) -> None:
    copy, seen = _opened(lambda: client.mirror(_BEAT)), None
    while True:
        if seen != (seen := copy.get(_BEAT)):
            done()
        time.sleep(_HOLD_S)


def _opened(open_it):
    """Opening a watch has the client's timeout."""
    while True:
        with suppress(Error):
            return open_it()


CALLS: Final = (lock, semaphore, election, observe, take, watch, mirror)


def _run(call: Callable[[Client, Done], None], client: Client, told: TextIO, is_ending: threading.Event) -> None:
    try:
        call(client, lambda: print(f"{call.__name__}\n", end="", file=told))
    except Exception:
        if not is_ending.is_set():
            raise


def main(_: str, log: str, *addresses: str) -> None:
    is_ending = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: is_ending.set())
    logging.basicConfig(filename=f"{log}.warnings", format="%(asctime)s %(message)s")
    with open(log, "a", buffering=1) as told, Client(",".join(addresses), _TIMEOUT_S) as client:
        for call in (*CALLS, lock, semaphore, election):  # twice, so that one waits for the other
            threading.Thread(target=_run, args=(call, client, told, is_ending), daemon=True).start()
        while not is_ending.is_set():
            beat = time.monotonic()
            with suppress(Error):
                client.set(_BEAT, str(beat), ttl=5)
                client.queue(PREFIX + "queue").put(beat)
            time.sleep(_HOLD_S)


if __name__ == "__main__":
    main(*sys.argv[1:])
