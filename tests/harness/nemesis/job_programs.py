"""Programs that share a work queue and counters (job_program.py), and what must hold for them."""

import signal
import time
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from raftkv import Client, Error
from tests.harness.nemesis.job_program import COUNTERS, EXPIRING, QUEUE, SHARED, TTL
from tests.harness.nemesis.lock_programs import Belief, Program, overlaps

_PROGRAMS: Final = 2
_DRAIN_S: Final = 60.0
"""How long the jobs of dead programs may take to return."""
_LATE_S: Final = 10.0
"""The manual allows a key about a second more than its time to live. The rest is for a busy machine."""
type Line = list[str]


class JobPrograms:
    def __init__(self, addresses: Sequence[str], directory: Path) -> None:
        """A single URL with a user may stand for the `addresses`."""
        self.programs = [Program(f"worker-{n}", addresses, directory, "job_program") for n in range(1, _PROGRAMS + 1)]
        self._addresses = ",".join(addresses)

    def start(self) -> None:
        for program in self.programs:
            program.start()

    def stop(self) -> None:
        for program in self.programs:
            program.send(signal.SIGTERM)
        for program in self.programs:
            program.wait()

    def examine(self) -> Iterator[tuple[str, list[str], str]]:
        """As EtcdClients.examine."""
        lines = [line for program in self.programs for line in read_lines(program.log)]
        kinds = Counter(line[0] for line in lines)
        jobs, increments = f"{kinds['put']} jobs", f"{kinds['incr']} increments"
        try:
            left, stuck, counters = self._drain()
            outliving = self._outliving()
        except Error as error:
            yield "the queue and the counters can be read", [str(error)], jobs
            return
        yield "every job of a dead worker has returned", [f"{stuck} jobs can't be taken"] if stuck else [], jobs
        yield "no job is lost, or done after its acknowledgement", wrong_jobs(lines, left), jobs
        yield "no two workers held a job at the same time", held_twice(lines), jobs
        yield "no key has outlived its time to live", outliving, jobs
        yield "no increment is lost or counts twice", wrong_counts(lines, counters), increments
        errors = [program.errors.read_text(errors="replace") for program in self.programs]
        yield "no program with jobs has failed", [text[-500:] for text in errors if text], jobs

    def _drain(self) -> tuple[list[str], int, dict[str, int]]:
        """Return the jobs that could still be taken, the number of the others, and the counters."""
        left, deadline = [], time.monotonic() + _DRAIN_S
        with Client(self._addresses, timeout=30) as client:
            queue = client.queue(QUEUE, "text")
            while queue.count() and time.monotonic() < deadline:
                if job := queue.take(timeout=1):
                    left.append(job.value)
                    job.ack()
            return left, queue.count(), {key.decode(): int(value) for key, value in client.items(COUNTERS)}

    def _outliving(self) -> list[str]:
        with Client(self._addresses, timeout=30) as client:
            client.set(f"{EXPIRING}last", "", ttl=TTL)  # waits for a leader, without which no time counts
            deadline = time.monotonic() + TTL + _LATE_S
            while (keys := client.keys(EXPIRING)) and time.monotonic() < deadline:
                time.sleep(0.2)
            return [f"{key.decode()} has the time to live {client.ttl(key)}" for key in keys[:5]]


def held_twice(lines: Sequence[Line]) -> list[str]:
    held = [line[1:] for line in lines if line[0] == "held"]
    return overlaps([Belief(f"job {job}", int(token), float(begin), float(end)) for job, token, begin, end in held])


def read_lines(log: Path) -> list[Line]:
    """Leaves out the lines that a killed program has not finished."""
    return [line.split()[:-1] for line in log.read_text().splitlines() if line.endswith(" .")] if log.exists() else []


def wrong_jobs(lines: Sequence[Line], left: Collection[str]) -> list[str]:
    """`left`: the jobs that were in the queue at the end."""

    def jobs(kind: str) -> list[str]:
        return [line[1] for line in lines if line[0] == kind]

    seen, ends = {*jobs("did"), *left}, Counter([*jobs("acked"), *left])
    return [
        *(f"job {job} is lost" for job in jobs("put") if job not in seen),
        *(f"job {job} was taken, but its put was not applied" for job in seen - ({*jobs("put?")} - {*jobs("put-")})),
        *(f"job {job} was acknowledged {count} times" for job, count in ends.items() if count > 1),
    ][:5]


def wrong_counts(lines: Sequence[Line], counters: Mapping[str, int]) -> list[str]:
    """`counters`: the values at the end. The lines of each program are in their order."""
    wrong = []
    possible, results = Counter[str](), dict[str, list[int]]()
    """For each key, the highest value that it can have by now, and the results of its increments."""
    for kind, key, *result in (line for line in lines if line[0].startswith("incr")):
        possible[key] += {"incr?": 1, "incr-": -1, "incr": 0}[kind]
        if result:
            value, before = int(result[0]), results.setdefault(key, [0])[-1]
            results[key].append(value)
            # A program's own counter allows a check of each result. An increment with an unknown outcome may still be
            # applied after later ones if its program was killed.
            if key != SHARED and not before < value <= possible[key]:
                wrong.append(f"{key} went from {before} to {value}, with at most {possible[key]} increments")
    for key, most in possible.items():
        values, final = results.get(key, [0]), counters.get(key, 0)
        if len({*values}) < len(values):
            wrong.append(f"two increments of {key} had the same result")
        if not max(values) <= final <= most:
            wrong.append(f"{key} is {final}, after the result {max(values)} and at most {most} increments")
    return wrong[:5]
