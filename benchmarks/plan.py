"""The plan of a run: which cases are measured, on which systems, in which order.

A *measure* compares cases: its rounds run in the order A B B A (with three: A B C C B A), so that a machine that gets
slower or faster affects all alike. A *phase* is a list of measures and the clusters that run during it. Clusters that
are not being measured idle, since a restart would cost more.

Reads come first, then small writes, then large ones, and transactions last: after large writes etcd stays slower as
long as it runs, and it should be measured at its best. Each kind of work is followed by its open loops.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final, TypeVar

from benchmarks.rows import OPEN, Case

Side = TypeVar("Side")

LEVELS: Final = (1, 10, 100, 1000)
MOST_WRITES_PER_S: Final = {1: 10_000, 10: 40_000, 100: 150_000, 1000: 300_000}
"""By operations in flight: a limit for keys, log and memory, twice the highest rate ever measured."""
MOST_READS_PER_S: Final = {1: 20_000, 10: 120_000, 100: 400_000, 1000: 600_000}
"""The same for reads, which need only the generator's memory."""
MOST_BY_THE_CLOCK_PER_S: Final = 500_000
WARM_UP_S: Final = 0.4
"""Before the measured part of a round; half of that if it is shorter."""
PATHS: Final = ("lease", "read_index")
OPEN_PATHS: Final = {"get": PATHS, "mix": ("lease",), "set": ("",)}
"""For open loops: our read paths in each kind of work."""
TRANSACTIONS: Final = (16, 64, 1000)
"""In flight. The best of them is compared."""
WATCHED_PER_S: Final = 1_000
"""The writes that a watcher follows: few enough for each system to do them without a queue."""
OPEN_CALLERS: Final = 20_000
"""How many operations of an open loop may wait; etcd's generator has as many goroutines."""


@dataclass(frozen=True, slots=True)
class Measure:
    """Cases that are compared with one another."""

    cases: tuple[Case, ...]
    turns: int = 1
    """How often the rounds run forwards and backwards. Short rounds need several, because a machine's speed changes
    within seconds. Single writes need the most, since each of them also waits for the disk, and so do watches, whose
    99th percentile depends on a few stalls."""

    @property
    def is_single(self) -> bool:
        return self.cases[0].in_flight == 1

    @property
    def name(self) -> str:
        first = self.cases[0]
        return str(first).partition(":")[0] + f", {first.members} members"


@dataclass(frozen=True, slots=True)
class Phase:
    clusters: tuple[tuple[str, int], ...]
    """The running clusters: a name of clusters.py, and the number of members."""
    measures: tuple[Measure, ...]


@dataclass(frozen=True, slots=True)
class Plan:
    phases: tuple[Phase, ...]
    seconds: float
    """The duration of a round, without its warm-up."""
    fill: int
    """The number of keys for memory, and of writes for the replay."""
    left_out: tuple[str, ...] = ()
    """What is deliberately not measured, and why."""


@dataclass(frozen=True, slots=True)
class Have:
    """What can be measured here."""

    etcd: bool = False
    go: bool = False
    pysyncobj: bool = False


def in_turn(sides: Sequence[Side], turns: int = 1) -> list[Side]:
    """The rounds of a measure, forwards and backwards, so that drift affects all alike."""
    return [*sides, *reversed(sides)] * turns


def rounds_of(plan: Plan) -> int:
    """The number of rounds. An open loop has a closed one before it, to find its rate, unless that is fixed."""
    measures = [measure for phase in plan.phases for measure in phase.measures]
    return sum(
        2 * measure.turns * (2 if case.mode == OPEN and case.work != "watch" else 1)
        for measure in measures
        for case in measure.cases
    )


def cluster_of(case: Case) -> tuple[str, int]:
    """The cluster on which a case is measured."""
    if case.api == "grpcio":
        return "ours, on grpcio", case.members
    leaseless = case.system == "ours" and case.read_path == "read_index"
    return ("ours, leases off" if leaseless else case.system), case.members


def warm_up(seconds: float) -> float:
    """The duration of the load before the measured part, for a round of so many seconds."""
    return min(WARM_UP_S, seconds / 2)


def max_ops(case: Case, seconds: float) -> int:
    """The most operations of a round with its warm-up. A round that has done them ends early."""
    bounds = MOST_READS_PER_S if case.work == "get" else MOST_WRITES_PER_S
    level = next((level for level in LEVELS if level >= case.in_flight), LEVELS[-1])
    per_second = MOST_BY_THE_CLOCK_PER_S if case.mode == OPEN else bounds[level]
    return max(1000, int(per_second * (seconds + warm_up(seconds))))


# ---- the plans -------------------------------------------------------------------------------------------------------

LEFT_OUT: Final = (
    "PySyncObj has no reads but those of a member's own dict, which may be stale: it is measured by writes alone, with "
    "values of 100 bytes (its rate is that of its ticks, whatever is in them)",
    "with 5 members there are no reads and no mix with values of 1 KiB, and no open loops with them: what a read costs "
    "does not depend on the members (under the lease), and what the size changes shows with 3",
    "threads, asyncio, unary calls and etcd's client in Python, beyond one in flight, are there to compare interfaces: "
    "with 3 members and 100 bytes",
)
"""What the full plan leaves out, and why."""


def quick(have: Have, seconds: float = 1.0, fill: int = 1_000_000) -> Plan:
    """3 members and values of 100 bytes: what the targets need, in a few minutes."""
    measures = [
        *[replace(measure, turns=2) for measure in _reads(have, 3, 100, LEVELS, ("lease",))],
        *[replace(measure, turns=8) for measure in _watches(have)],
        *[replace(measure, turns=8 if measure.is_single else 2) for measure in _writes(have, 3, 100, LEVELS)],
        *_open_loops(have, 3, 100, "set"),
        *_unary(),
        Measure(tuple(Case("ours", 3, "set", api, 100) for api in ("stream", "grpcio"))),  # nodes and client on grpcio
        *_transactions(have, 3, TRANSACTIONS, with_writes=True),
    ]
    return Plan((_phase(have, measures),), seconds, fill)


def full(have: Have, seconds: float = 2.0, fill: int = 1_000_000) -> Plan:
    """Everything except LEFT_OUT, in less than half an hour."""
    three = [
        *_reads(have, 3, 100, LEVELS, PATHS),
        *_reads(have, 3, 1024, LEVELS, PATHS),
        *_open_loops(have, 3, 100, "get"),
        *_open_loops(have, 3, 1024, "get"),
        *_mix(have, 3, 100, LEVELS),
        *_open_loops(have, 3, 100, "mix"),
        *_python_callers(have, 3, (100,)),
        *_other_callers(),
        *_watches(have),
        *_writes(have, 3, 100, LEVELS),
        *_open_loops(have, 3, 100, "set"),
        *_unary(),
        *_mix(have, 3, 1024, LEVELS),
        *_open_loops(have, 3, 1024, "mix"),
        *_writes(have, 3, 1024, LEVELS),
        *_open_loops(have, 3, 1024, "set"),
        *_transactions(have, 3, TRANSACTIONS),
    ]
    five = [
        *_reads(have, 5, 100, LEVELS, PATHS),
        *_open_loops(have, 5, 100, "get"),
        *_mix(have, 5, 100, LEVELS),
        *_open_loops(have, 5, 100, "mix"),
        *_writes(have, 5, 100, LEVELS, with_three=True),
        *_open_loops(have, 5, 100, "set"),
        *_writes(have, 5, 1024, LEVELS),
        *_transactions(have, 5, (64,)),
    ]
    return Plan((_phase(have, three), _phase(have, five)), seconds, fill, LEFT_OUT)


def only(plan: Plan, word: str) -> Plan:
    """The measures with this word in their names, and only the clusters that they need."""
    phases = []
    for phase in plan.phases:
        measures = tuple(m for m in phase.measures if word in m.name or any(word in str(case) for case in m.cases))
        if measures:
            phases.append(Phase(_clusters(measures), measures))
    return Plan(tuple(phases), plan.seconds, plan.fill)


def _phase(have: Have, measures: Sequence[Measure]) -> Phase:
    kept = tuple(m for m in measures if m.cases)
    return Phase(_clusters(kept), kept)


def _clusters(measures: Sequence[Measure]) -> tuple[tuple[str, int], ...]:
    return tuple(dict.fromkeys(cluster_of(case) for measure in measures for case in measure.cases))


def _writes(have: Have, members: int, size: int, levels: Sequence[int], with_three: bool = False) -> list[Measure]:
    """`with_three`: clusters of three as well, to show the cost of more members."""
    measures = []
    for n in levels:
        cases = [Case("ours", members, "set", "stream", n, size)]
        if have.etcd and have.go:
            cases.append(Case("etcd", members, "set", "go", n, size))
            if (members, size) == (3, 100):
                cases.append(Case("ours", members, "set", "go", n, size))
        if have.etcd and n == 1 and size == 100:
            cases.append(Case("etcd", members, "set", "python", n, size))
        if have.pysyncobj and size == 100:
            cases += [
                Case(system, members, "set", "callback", n, size) for system in ("pysyncobj", "pysyncobj-journal")
            ]
        if with_three and n == max(levels):
            cases.insert(0, Case("ours", 3, "set", "stream", n, size))
        measures.append(Measure(tuple(cases)))
    return measures


def _transactions(have: Have, members: int, levels: Sequence[int], with_writes: bool = False) -> list[Measure]:
    """`with_writes`: with the writes to which they are compared, which were measured some minutes before."""
    if not (have.etcd and have.go):
        return []
    writes = [Case("ours", members, "set", "stream", LEVELS[-1])] if with_writes else []
    return [Measure((*writes, *(Case("etcd", members, "set_txn64", "go", n) for n in levels)))]


def _reads(have: Have, members: int, size: int, levels: Sequence[int], paths: Sequence[str]) -> list[Measure]:
    """Our reads by these paths. etcd has only ReadIndex here; its serializable reads may be stale."""
    measures = []
    for n in levels:
        cases = [Case("ours", members, "get", "stream", n, size, read_path=path) for path in paths]
        if have.etcd and have.go:
            cases.append(Case("etcd", members, "get", "go", n, size, read_path="read_index"))
            if (members, size) == (3, 100):
                cases.append(Case("ours", members, "get", "go", n, size, read_path="lease"))
        if have.etcd and n == 1 and size == 100:
            cases.append(Case("etcd", members, "get", "python", n, size, read_path="read_index"))
        measures.append(Measure(tuple(cases)))
    return measures


def _watches(have: Have) -> list[Measure]:
    """The delay from a write to its event, both by etcd's client."""
    if not (have.etcd and have.go):
        return []
    return [Measure(tuple(Case(system, 3, "watch", "go", 0, mode=OPEN) for system in ("ours", "etcd")))]


def _mix(have: Have, members: int, size: int, levels: Sequence[int]) -> list[Measure]:
    measures = []
    for n in levels:
        cases = [Case("ours", members, "mix", "stream", n, size, read_path="lease")]
        if have.etcd and have.go:
            cases.append(Case("etcd", members, "mix", "go", n, size, read_path="read_index"))
        measures.append(Measure(tuple(cases)))
    return measures


def _python_callers(have: Have, members: int, levels: Sequence[int]) -> list[Measure]:
    """Blocking calls of a Python program, with a thread for each operation in flight."""
    measures = []
    for work, ours_path, etcd_path in (("set", "", ""), ("get", "lease", "read_index")):
        for n in levels:
            cases = [Case("ours", members, work, "threads", n, read_path=ours_path)]
            if have.etcd:
                cases.append(Case("etcd", members, work, "python", n, read_path=etcd_path))
            measures.append(Measure(tuple(cases)))
    return measures


def _other_callers() -> list[Measure]:
    writes = [Measure((Case("ours", 3, "set", "asyncio", n),)) for n in (1, 100)]
    return [*writes, Measure((Case("ours", 3, "get", "asyncio", 100, read_path="lease"),))]


def _open_loops(have: Have, members: int, size: int, work: str) -> list[Measure]:
    measures = []
    for path in OPEN_PATHS[work]:
        cases = [Case("ours", members, work, "stream", 0, size, OPEN, path)]
        if have.etcd and have.go and path != "read_index":  # its one path stands beside our lease
            cases.append(Case("etcd", members, work, "go", 0, size, OPEN, "read_index" if path else ""))
        measures.append(Measure(tuple(cases)))
    return measures


def _unary() -> list[Measure]:
    alone = Measure((Case("grpcio", 1, "echo", "stream", 1),))
    return [Measure((Case("ours", 3, "set", "unary", 64), Case("grpcio", 1, "echo", "unary", 64))), alone]
