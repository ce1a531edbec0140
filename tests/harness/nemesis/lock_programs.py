"""Programs that share locks, each a process of its own that can be killed and paused, and what must hold for them."""

import math
import random
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import grpc

from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.harness.nemesis.application import Application
from tests.harness.nemesis.etcd_clients import SOON, Caller, Watcher, behind
from tests.harness.nemesis.lock_program import ELECTION, FENCED, LOCK
from tests.support.processes import ROOT

_PROGRAMS: Final = 4
_END_S: Final = 15.0
"""How long a program may take to end."""


class Program:
    def __init__(self, name: str, addresses: Sequence[str], directory: Path, module: str = "lock_program") -> None:
        self.name = name
        self.log = directory / f"{name}.log"
        self.errors = directory / f"{name}.errors"
        self._command = [sys.executable, "-m", f"tests.harness.nemesis.{module}", name, str(self.log), *addresses]
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Also again, after it was killed."""
        if self._process is not None:
            self._process.wait()
        with self.errors.open("ab") as errors:
            self._process = subprocess.Popen(
                self._command, cwd=ROOT, stdin=subprocess.DEVNULL, stdout=errors, stderr=errors
            )

    def send(self, number: signal.Signals) -> None:
        assert self._process is not None
        self._process.send_signal(number)

    def wait(self) -> None:
        """Kills it if it takes too long, which is an error."""
        assert self._process is not None
        try:
            self._process.wait(_END_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
            self.errors.write_text(f"{self.name} did not end within {_END_S:g} s of SIGTERM")


class Belief(NamedTuple):
    """A program has found that it holds a lock, between these two times."""

    lock: str
    token: int
    before: float
    after: float


class LockPrograms:
    def __init__(self, application: Application, rng: random.Random, directory: Path) -> None:
        self.programs = [Program(f"program-{n}", [application.url], directory) for n in range(1, _PROGRAMS + 1)]
        self._caller = Caller(application, rng)
        self._watcher = Watcher("watcher-of-locks", self._caller, rng, FENCED)

    def start(self) -> None:
        self._watcher.start()
        for program in self.programs:
            program.start()

    def stop(self) -> None:
        for program in self.programs:
            program.send(signal.SIGTERM)
        for program in self.programs:
            program.wait()

    def examine(self) -> Iterator[tuple[str, list[str], str]]:
        """As EtcdClients.examine."""
        left = self._wait_until_free()
        self._watcher.stop()
        self._caller.close()
        yield "no former holder has written", late_writes(self._watcher), f"{len(self._watcher.events)} writes"
        yield "nobody is left in the line of a lock", left, f"{len(self.programs)} programs"
        yield from examine_holders(self.programs)

    def _wait_until_free(self) -> list[str]:
        deadline = time.monotonic() + SOON
        while True:
            try:
                found: list[object] = [
                    kv.key
                    for name in (LOCK, ELECTION)
                    for kv in self._caller.call("KV/Range", _line_of(name), rpc.RangeResponse).kvs
                ]
            except grpc.RpcError as error:
                found = [error]
            if not found or time.monotonic() > deadline:
                return [str(each) for each in found]
            time.sleep(0.2)


def examine_holders(programs: Sequence[Program]) -> Iterator[tuple[str, list[str], str]]:
    beliefs = [belief for program in programs for belief in read_beliefs(program.log)]
    count = f"{len({(belief.lock, belief.token) for belief in beliefs})} times held"
    yield "no two programs held a lock at the same time", overlaps(beliefs), count
    errors = [program.errors.read_text(errors="replace") for program in programs]
    yield "no program with locks has failed", [text[-500:] for text in errors if text], count


def _line_of(name: bytes) -> rpc.RangeRequest:
    return rpc.RangeRequest(key=name + b"/", range_end=behind(name + b"/"))


def read_beliefs(log: Path) -> Iterator[Belief]:
    """Leaves out the line that a killed program has not finished."""
    for line in log.read_text().splitlines(keepends=True) if log.exists() else ():
        words = line.split()
        if line.endswith("\n") and len(words) == 4:
            yield Belief(words[0], int(words[1]), float(words[2]), float(words[3]))


def overlaps(beliefs: Sequence[Belief]) -> list[str]:
    """Where somebody believes to hold a lock that the holder of a later token has had before."""
    first: dict[tuple[str, int], float] = {}
    """When the holder of a token first knew that it held the lock."""
    for belief in beliefs:
        place = belief.lock, belief.token
        first[place] = min(first.get(place, math.inf), belief.after)
    next_at, before = dict[tuple[str, int], float](), dict[str, float]()
    for lock, token in sorted(first, reverse=True):
        next_at[lock, token] = before.get(lock, math.inf)
        before[lock] = min(next_at[lock, token], first[lock, token])
    return [
        f"{lock}: token {token} counted as held at {at}, and a later one at {next_at[lock, token]}"
        for lock, token, at, _ in beliefs
        if at > next_at[lock, token]
    ][:5]


def late_writes(watcher: Watcher) -> list[str]:
    """Writes with a token that follow one with a later token."""
    wrong, latest = [], dict[bytes, int]()
    for revision, key, value in watcher.events:
        token = int((value or b"0").partition(b" ")[0])
        if token < latest.get(key, 0):
            wrong.append(f"{value!r} was written at revision {revision}, after a write with token {latest[key]}")
        latest[key] = max(token, latest.get(key, 0))
    return wrong[:5]
