"""A program that takes a lock, or leads, again and again, and writes under it.

    python -m tests.harness.nemesis.lock_program NAME LOG ADDRESS...

It appends a line to LOG for each time at which it believes that it holds the lock: `<lock> <token> <before> <after>`,
with the times (time.monotonic, which all processes share) before and after it looked. SIGTERM ends it.
"""

import logging
import random
import signal
import sys
import time
from typing import Final, TextIO

from raftkv import Client, Error
from raftkv.client.coordination.holds.elections import Election
from raftkv.client.coordination.holds.locks import Lock
from tests.harness.nemesis.application import KEYS

LOCK: Final = f"{KEYS}locks/lock".encode()
ELECTION: Final = f"{KEYS}locks/election".encode()
FENCED: Final = f"{KEYS}fenced/".encode()
"""Before the lock's name: the key that only its holder writes. The value begins with the token."""
_TTL: Final = 2
_TIMEOUT_S: Final = 3.0
"""Of the client's calls, seconds."""


def main(name: str, log: str, *addresses: str) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    logging.basicConfig(filename=f"{log}.warnings")  # on standard error they would count as failures
    count, rng = 0, random.Random()
    with open(log, "a", buffering=1) as told, Client(",".join(addresses), timeout=_TIMEOUT_S) as client:
        while True:
            count += 1
            try:
                if rng.random() < 0.7:
                    lock = client.lock(LOCK, _TTL)
                    if lock.acquire(timeout=rng.choice([0.2, 2.0, 10.0])):
                        _hold(LOCK, lock, f"{name}.{count}", rng, told)
                        lock.release()
                else:
                    election = client.election(ELECTION, _TTL)
                    if election.campaign(name, timeout=rng.choice([0.2, 2.0, 10.0])):
                        _hold(ELECTION, election, f"{name}.{count}", rng, told)
                        election.resign()
            except Error:
                time.sleep(0.05)


def _hold(name: bytes, held: Lock | Election, value: str, rng: random.Random, told: TextIO) -> None:
    """Write until the time is over. Raises NotHeld if the lock is lost before."""
    token, until = held.token, time.monotonic() + rng.choice([0.0, 0.1, 1.0])
    while True:
        before = time.monotonic()
        if held.is_leader if isinstance(held, Election) else held.locked():
            told.write(f"{name.decode()} {token} {before} {time.monotonic()}\n")
        held.set(FENCED + name, f"{token} by {value}")
        if before > until:
            return
        time.sleep(0.01)


if __name__ == "__main__":
    main(*sys.argv[1:])
