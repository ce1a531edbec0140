"""What a lesson consists of.

A lesson is a generator. For each step it yields a `Task`, and goes on when the learner presses the button. Then it acts
on the cluster, yields each `Wait` that it needs, and ends the step with a `Result`. A lesson does not know which rules
are switched off: it reports what the nodes have done.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Final, NamedTuple

from raftkv.tools.playground.cluster import Playground
from raftkv.tools.playground.labels import label_of
from raftkv.tools.playground.node import CONFIG

SIZE: Final = 5
"""Lessons are written for this number of nodes."""
FIRST: Final = 3
"""The index of a lesson's first write. The list of members and the first leader's no-op come before it."""
ELECTION_S: Final = 2.0
"""Enough time for a round of pre-votes and a round of votes."""


class Task(NamedTuple):
    text: str
    """What happens next, in one or two sentences."""
    button: str


class Wait(NamedTuple):
    until: Callable[[], object] = bool
    seconds: float = 0.0
    """The longest wait; 0 means no limit."""
    pace: float = 1.0
    """The factor by which the page speeds up this wait. It does not change the run."""


class Result(NamedTuple):
    text: str
    """The main observation, in one or two sentences."""
    why: str = ""
    """The longer explanation, which the page folds away."""
    rules: tuple[str, ...] = ()
    """Keys of `raftkv.server.web.rules.RULES`."""
    marked: int = 0
    """The log index that the text refers to, which the page marks; 0 for none."""


type Steps = Iterator[Task | Wait | Result]


class Lesson(NamedTuple):
    title: str
    question: str
    terms: tuple[tuple[str, str], ...]
    """The terms that the lesson uses, each with its meaning, so that a learner can begin with any lesson."""
    steps: Callable[[Playground], Steps]
    """The lesson's generator. It gets a fresh cluster, in which node 1 leads term 1."""
    switch: str = ""
    """The rule that the lesson offers to switch off (switches.py)."""
    has_timers: bool = True
    asks_first: bool = True


LEADER: Final = "Leader", "the node that takes all writes. The others, its followers, elect it."
CANDIDATE: Final = "Candidate", "a node that asks for votes, because its election timer has run out."
TERM: Final = "Term", "the number of an election, and of its winner's time as leader. Each term has a colour."
LOG: Final = "Log", "a node's list of writes. Each entry has an index, its place in the list, and a term."
COMMITTED: Final = "Committed", "an entry that can never be lost again. Its cell is filled."
MAJORITY: Final = "Majority", "more than half of the nodes: three of five. Elections and commits need one."


def listed(nodes: Iterable[int]) -> str:
    """Join the ids to a text such as `1, 2 and 4`."""
    *first, last = [*map(str, nodes)] or ["none"]
    return f"{', '.join(first)} and {last}" if first else last


def holders(cluster: Playground, label: str) -> list[int]:
    """The nodes whose disks have this entry."""
    return [id for id, node in cluster.nodes.items() if label in map(label_of, node.entries())]


def voters(cluster: Playground, candidate: int) -> list[int]:
    votes: list[int] = cluster.member(candidate)["votes"]
    return votes


def is_settled(cluster: Playground, *without: int) -> bool:
    """Whether a leader serves, and the running nodes, except these, have applied its whole log."""
    leader = cluster.leader()
    return bool(leader) and all(
        node.machine.applied_index == cluster[leader].raft.log.last_index
        for id, node in cluster.nodes.items()
        if node.state == "up" and id not in without
    )


def silence() -> Wait:
    """Wait, at high speed, for an election timeout.

    Nodes grant no votes until they have heard no leader for so long.
    """
    return Wait(seconds=CONFIG.election_timeout + 0.2, pace=3.0)


def elect(cluster: Playground, node: int) -> Steps:
    """Let the node ask for votes until it wins. Its first attempt may only tell it the current term."""
    while not cluster[node].leads:
        cluster.expire(node)
        yield Wait(lambda: cluster[node].leads, ELECTION_S)
