"""The nodes, the network and the files that faults act on, and the interface of a fault."""

import random
from collections.abc import Callable, Generator, Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.harness.nemesis.conditions import Conditions
from tests.harness.nemesis.lock_programs import Program
from tests.harness.nemesis.network import Network
from tests.support.processes import Cluster, Node

type Script = Generator[float, None, Any]
"""Yields the seconds until it continues. Returns False if nothing happened, so that the fault does not count."""


@dataclass
class FaultContext:
    """What the faults act on."""

    cluster: Cluster
    network: Network
    rng: random.Random
    own_disks: bool
    """Whether each node's data directory is a file system of its own."""
    scratch: Path
    """A directory for strace's output, and for copies of data directories."""
    programs: Sequence[Program] = ()
    """That use locks."""
    harmed: list[tuple[int, range]] = field(default_factory=list)
    """For each harm to a node's data: the node, and the part of its log in which it may report that."""
    without_vote: set[int] = field(default_factory=set)
    """The members that a fault may have left without their vote. They are no part of a connected majority."""
    conditions: Conditions = field(default_factory=Conditions)
    large_bytes: int = 0
    """The size of all large values so far."""

    @property
    def timeout(self) -> float:
        """Seconds for a call that a fault makes."""
        return 2.0 + 10 * self.conditions.step_seconds

    @property
    def nodes(self) -> list[Node]:
        return self.cluster.nodes

    def target(self) -> Node:
        """The leader; if there is none, any running node."""
        running = [node for node in self.nodes if node.is_running]
        return self.cluster.find_leader() or self.rng.choice(running or self.nodes)

    def some(self, count: int) -> list[Node]:
        return self.rng.sample(self.nodes, count)

    def groups(self, node: Node) -> tuple[list[int], list[int]]:
        """A minority with this node, and the rest."""
        others = [other.id for other in self.nodes if other is not node]
        self.rng.shuffle(others)
        friends = self.rng.randrange((len(self.nodes) - 1) // 2)
        return [node.id, *others[:friends]], others[friends:]

    def hold(self, least: float = 1.5, most: float = 5.0) -> float:
        """How many seconds a fault lasts."""
        return self.rng.uniform(least, most)

    def start(self, nodes: Iterable[Node]) -> None:
        """Start those that do not run."""
        for node in nodes:
            if not node.is_running:
                node.start(wait=False)


type Fault = Callable[[FaultContext], Script]
