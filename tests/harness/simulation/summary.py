"""Adds up what happened in many runs, and fails if something never happened.

A successful run proves something only if faults really occurred. So everything is counted, and a kind of fault that
never occurs in so many runs is a failure.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field

from tests.harness.simulation import founding
from tests.harness.simulation.calls import CONFIRMED, READ_INDEX, WITH_LOCK, WITHOUT_LOCK
from tests.harness.simulation.disk import Boundary
from tests.harness.simulation.plan import CONFIRMATIONS_FROM, DELETIONS_FROM, FIREWALLS_FROM, WRONG_MTU_FROM, Fault
from tests.harness.simulation.simulation import Report

ENOUGH_SEEDS = 1_000
"""From so many runs on, every kind of fault must have happened."""
_FIRST_SEEDS = {
    ("faults", Fault.WRONG_MTU): WRONG_MTU_FROM,
    ("faults", Fault.FIREWALL): FIREWALLS_FROM,
    ("faults", Fault.DELETION): DELETIONS_FROM,
    ("faults", Fault.STOPPED_CLOCK): CONFIRMATIONS_FROM,
    ("reads", CONFIRMED): CONFIRMATIONS_FROM,
}

_TABLES = (
    "elections",
    "transfers",
    "crashes",
    "crashes at",
    "faults",
    "storage",
    "repairs",
    "founding",
    "membership",
    "reads",
    "client outcomes",
    "clients",
    "messages",
    "liveness",
    "snapshots sent",
    "small machines",
    "etcd's API",
    "locks and elections",
    "jobs and times to live",
)
EXPECTED: dict[str, tuple[str, ...]] = {
    "small machines": ("changes of the limits", "rounds with delayed writes", "snapshots installed by a restart"),
    "crashes at": tuple(Boundary),
    "faults": tuple(Fault),
    "crashes": (
        *("process", "power lost", "power lost after a process that left data unsynced"),
        "while a sync was deferred",
    ),
    "storage": (
        "truncations",
        "torn tails cut",
        "groups of writes",
        "groups that take or acknowledge jobs",
        "deferred syncs",
        "snapshots adopted",
        "snapshots adopted, of a log that begins later than with entry 1",
        "saves that failed",
        "backups",
        "restarts from a snapshot",
        "snapshots installed",
    ),
    "repairs": (
        *("damaged directories cleared", "damage that did no harm", "vacant votes given to a disk"),
        *("empty founders that found their cluster", "empty founders that found no peer", "upgraded clusters"),
        *("rollbacks that a leader has noticed", "rollbacks that lost entries, reported", "copies refused"),
    ),
    "founding": founding.ROWS,
    "snapshots sent": (
        "begun",
        "answered",
        "not wanted",
        "gone on with where another had stopped",
        "begun while another was being installed",
        "put off, as there are too many",
        "broken off by the network",
        "broken off by the follower",
        "given up, as nothing came",
        "given up, as the term was over",
        "refused, as the chunks do not follow each other",
        "refused, as the disk failed",
        "thrown away, as it had become superfluous",
    ),
    "transfers": (
        "done",
        "given up",
        "somebody else leads",
        "refused: it does not lead",
        "refused: the leader still waits for an earlier leader's lease to run out",
        "refused: the leader has only just been elected",
        "refused: leadership is being handed over to node N already",
        "refused: no other voter responds",
        "refused: node N does not respond",
        "refused: node N is not a voting member",
        "refused: node N leads already",
    ),
    "membership": (
        *("changes committed", "promotions", "adds: done", "removes: done", "moves: done", "wiped disks"),
        "removals of the leader asked for",
    ),
    "reads": (WITHOUT_LOCK, WITH_LOCK, READ_INDEX, CONFIRMED),
    "client outcomes": ("no space",),
    "etcd's API": (
        *("Txn: responded", "Txn: unknown", "events", "notices of progress", "watches moved"),
        *("watches ended by a compaction", "leases", "leases kept alive"),
    ),
    "locks and elections": (
        *("locks taken", "locks lost", "a waiter gives up", "a waiter is cancelled", "writes under a lock"),
        *("leaders observed", "faults of programs: pause", "faults of programs: suspend", "faults of programs: crash"),
        *("faults of programs: jump of the wall clock", "faults of programs: lose the network"),
        *("faults of programs: pause of a holder", "plain writes in a block"),
    ),
    "jobs and times to live": (
        "jobs expired",
        *("jobs put", "jobs taken", "jobs returned", "jobs acknowledged", "permits taken", "increments with a ttl"),
        *("writes with a ttl", "keys evicted", "runs with users"),
    ),
}
"""Rows that are shown even when their count is 0, which is a failure after ENOUGH_SEEDS runs."""
_EXPECTED_OF_LIVENESS = {
    "liveness": (
        "served by a leader in the core",
        "served by a leader outside the core",
        "served after an upgrade",
        "priorities settled",
        "no stall by a backlog during a higher priority",
    )
}


@dataclass(slots=True)
class Summary:
    runs: int = 0
    events: int = 0
    virtual_seconds: float = 0.0
    cpu_seconds: float = 0.0
    counts: Counter[tuple[str, str]] = field(default_factory=Counter)
    violations: list[Report] = field(default_factory=list)
    is_liveness: bool = False
    high_runs: Counter[tuple[str, str]] = field(default_factory=Counter)
    """For each row of `_FIRST_SEEDS`, the runs with seeds that are high enough to have it."""

    @property
    def _expected(self) -> Mapping[str, Iterable[str]]:
        return _EXPECTED_OF_LIVENESS if self.is_liveness else EXPECTED

    def add(self, report: Report) -> None:
        """Add the counts of a run."""
        self.runs += 1
        self.high_runs.update(row for row, first in _FIRST_SEEDS.items() if report.seed >= first)
        self.events += report.events
        self.virtual_seconds += report.seconds
        self.cpu_seconds += report.cpu_seconds
        self.counts += report.counts
        if report.violation:
            self.violations.append(report)

    def missing(self) -> list[str]:
        """What never happened, though it should have in so many runs."""
        if self.runs < ENOUGH_SEEDS:
            return []
        expected = [(table, row) for table, rows in self._expected.items() for row in rows]
        excused = [row for row in _FIRST_SEEDS if self.high_runs[row] < ENOUGH_SEEDS]
        return [": ".join(each) for each in expected if not self.counts[each] and each not in excused]

    @property
    def is_well(self) -> bool:
        return not self.violations and not self.missing()

    def lines(self) -> Iterator[str]:
        """The text of the summary, without anything that depends on the machine."""
        yield f"{self.runs:,} seeds, {self.events:,} events, {self.virtual_seconds / 3600:.2f} virtual hours"
        for table in _TABLES:
            rows = {row: times for (name, row), times in sorted(self.counts.items()) if name == table}
            rows = {**dict.fromkeys(self._expected.get(table, ()), 0), **rows}
            if rows:
                yield ""
                yield table
            for row, times in rows.items():
                yield f"    {times:>13,}  {row}"
        yield ""
        yield from self._verdict()

    def _verdict(self) -> Iterator[str]:
        for report in sorted(self.violations, key=lambda report: report.seed):
            yield f"VIOLATION in seed {report.seed}: {report.violation}"
            yield f"    replay with: {replay_command(report.seed, self.is_liveness)}"
        for what in self.missing():
            yield f"NEVER HAPPENED: {what}"
        yield "all is well" if self.is_well else "NOT WELL"


def replay_command(seed: int, is_liveness: bool = False) -> str:
    """The command that prints the trace of a seed."""
    return f"scripts/simulate.py --seed {seed}{' --liveness' if is_liveness else ''}"


def summarize(reports: Iterable[Report], is_liveness: bool = False) -> Summary:
    """The sum of all reports."""
    summary = Summary(is_liveness=is_liveness)
    for report in reports:
        summary.add(report)
    return summary
