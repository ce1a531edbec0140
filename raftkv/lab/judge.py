"""Searches for a run that breaks a solution, and shrinks it. Its limits count steps, so all machines agree."""

import random
from collections.abc import Iterable, Iterator, Sequence
from itertools import combinations
from typing import Final, NamedTuple

from raftkv.lab.cluster import Cluster, Step
from raftkv.lab.part2.cluster import LEASES
from raftkv.lab.parts import part_of
from raftkv.lab.program import Program
from raftkv.lab.progress import demand_progress
from raftkv.lab.properties import Violation

_SHRINK_WORK: Final = 50_000
_FINDINGS: Final = 4
"""The most failing runs that the judge shrinks. It reports the shortest."""
_SHORT_ENOUGH: Final = 6


class Run(NamedTuple):
    stage: int
    size: int
    steps: list[Step]


class Finding(NamedTuple):
    run: Run
    violation: Violation


def play(cluster: Cluster, steps: Iterable[Step]) -> Finding | None:
    """Play those of the steps that are possible, up to the first violation."""
    taken = []
    cluster.program.on_run()
    random.seed(0)  # a solution that uses random numbers has to get the same ones in a replay
    try:
        cluster.start()
        for step in steps:
            if cluster.is_possible(step):
                taken.append(step)
                cluster.take(step)
                if step.kind == "heal":
                    demand_progress(cluster, part_of(cluster.program).healed)
    except Violation as violation:
        return Finding(Run(cluster.stage, len(cluster.ids), taken), violation)
    return None


def judge(program: Program, stages: Sequence[int], seed: int = 0) -> tuple[Finding | None, int, dict[str, str]]:
    """Run the stages in order, until one fails.

    Returns the shortest finding or None, the last stage that has passed or 0, and the hints.
    """
    hints: dict[str, str] = {}
    passed = 0
    for stage in stages:
        if finding := _search(program, stage, seed, hints):
            # A wrong lease may already fail stage 4, but the stories of its own stage show the clocks.
            if finding.violation.rule == "Leader leases" and stage < LEASES and LEASES in stages:
                finding = _search(program, LEASES, seed, hints) or finding
            return finding, passed, hints
        passed = stage
    return None, passed, hints


def _search(program: Program, stage: int, seed: int, hints: dict[str, str]) -> Finding | None:
    """Return the shortest finding of one stage, if there is any, and add the hints of its runs to `hints`."""
    part = part_of(program)
    findings = []
    work = 0
    source = random.Random(seed * 10 + stage)
    for scenario, size in part.schedule(stage):
        cluster = part.cluster(program, stage, size)
        if finding := play(cluster, part.scenarios(cluster, source).steps(scenario)):
            findings.append(_shrink(program, finding))
            if len(findings) == _FINDINGS or _length(findings[-1]) <= _SHORT_ENOUGH:
                break
        hints |= cluster.promises.hints
        if (work := work + cluster.work) > part.search_work[stage - 1]:
            break
    return min(findings, key=lambda each: (_length(each), each.run.size), default=None)


def _length(finding: Finding) -> int:
    """Estimate the length of a finding's story. "heal" counts as several steps, since the story shows what follows
    it."""
    return sum(8 if step.kind == "heal" else 1 for step in finding.run.steps)


def _shrink(program: Program, best: Finding) -> Finding:
    work = 0

    def fails(run: Run) -> bool:
        nonlocal best, work
        if work > _SHRINK_WORK:
            return False
        cluster = part_of(program).cluster(program, run.stage, run.size)
        finding = play(cluster, run.steps)
        best = finding or best
        work = work + cluster.work
        return finding is not None

    while True:
        before = best
        for width in (64, 32, 16, 8, 4, 2, 1):
            for first in range(len(best.run.steps) - width, -1, -max(1, width // 2)):
                if first < len(steps := best.run.steps):
                    fails(best.run._replace(steps=steps[:first] + steps[first + width :]))
        if best is before and not any(map(fails, _simpler(best.run))):
            return best


def _simpler(run: Run) -> Iterator[Run]:
    """Yield simpler variants of a run: with fewer waits, with three nodes, with one message not late or not cut, or
    without two steps."""
    steps = run.steps
    if len(joined := _with_joined_waits(steps)) < len(steps):
        yield run._replace(steps=joined)
    for kept in combinations(range(1, run.size + 1), 3) if run.size > 3 else ():
        ids = {old: new for new, old in enumerate((0, *kept))}
        among = [step for step in steps if step.node in ids and step.peer in ids]
        yield Run(run.stage, 3, [step._replace(node=ids[step.node], peer=ids[step.peer]) for step in among])
    for at, step in enumerate(steps):
        for plain in (step._replace(limit=None), step._replace(age=0)):
            if plain != step:
                yield run._replace(steps=[*steps[:at], plain, *steps[at + 1 :]])
    for pair in combinations(range(len(steps)), 2) if len(steps) < 30 else ():
        yield run._replace(steps=[step for at, step in enumerate(steps) if at not in pair])


def _with_joined_waits(steps: list[Step]) -> list[Step]:
    joined: list[Step] = []
    for step in steps:
        if joined and joined[-1].kind == step.kind == "wait":
            step = step._replace(age=step.age + joined.pop().age)
        joined.append(step)
    return joined
