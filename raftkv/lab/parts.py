"""The lab's two parts: the classes and the budgets with which the judge tests a solution of each."""

from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

from raftkv.lab import cluster, progress, scenarios, story
from raftkv.lab.part2 import cluster as cluster2
from raftkv.lab.part2 import progress as progress2
from raftkv.lab.part2 import scenarios as scenarios2
from raftkv.lab.part2 import story as story2
from raftkv.lab.program import Program


class Part(NamedTuple):
    stages: dict[int, str]
    cluster: type[cluster.Cluster]
    healed: type[progress.HealedCluster]
    story: type[story.Story]
    scenarios: type[scenarios.Scenarios]
    schedule: Callable[[int], Iterator[tuple[Callable[[Any], scenarios.Steps], int]]]
    search_work: tuple[int, ...]
    """For each stage, after how many steps the search ends."""

    def stages_for(self, stage: int | None) -> list[int]:
        """Return the stages that this one builds on, and itself. None selects all."""
        return [each for each in self.stages if stage is None or each == stage or each <= min(stage, cluster.READS)]


FIRST: Final = Part(
    cluster.STAGES,
    cluster.Cluster,
    progress.HealedCluster,
    story.Story,
    scenarios.Scenarios,
    scenarios.schedule,
    search_work=(12_000, 62_000, 17_000, 42_000),
)
SECOND: Final = Part(
    cluster2.STAGES,
    cluster2.Cluster,
    progress2.HealedCluster,
    story2.Story,
    scenarios2.Scenarios,
    scenarios2.schedule,
    search_work=(4_000, 35_000, 10_000, 20_000, 45_000, 20_000, 50_000),
)


def part_of(program: Program) -> Part:
    return SECOND if program.is_part2 else FIRST
