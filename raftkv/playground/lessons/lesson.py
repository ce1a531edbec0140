"""What a lesson consists of, and what it knows of the cluster.

A lesson is a generator of steps. It creates the next step only when the cluster has reached the state that the current
step waits for. So a step can name a node that was elected during an earlier step.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from raftkv.playground.actions import Action
from raftkv.playground.requests import PlaygroundRequest
from raftkv.view.moment import ObservedEvent, ObservedMember


class Scene:
    """The cluster as the lesson sees it now."""

    def __init__(self) -> None:
        self.members: dict[int, ObservedMember] = {}
        self.events: list[ObservedEvent] = []
        """Those since the lesson began."""
        self.requests: list[PlaygroundRequest] = []
        """Those since the lesson began, the latest first."""

    def __getitem__(self, member: int) -> ObservedMember:
        return self.members[member]

    def leader(self) -> int:
        """The leader that serves clients, or 0 if none does. If several do, the one of the latest term."""
        serving = [m for m in self.members.values() if m["state"] == "up" and m["serving"]]
        return max(serving, key=lambda m: m["term"])["id"] if serving else 0

    def others(self, *members: int) -> list[int]:
        return [member for member in self.members if member not in members]

    def voters(self, candidate: int) -> list[int]:
        """The members that have voted for the candidate in its present term, including itself."""
        term = self[candidate]["term"]
        votes = (e for e in self.events if e["kind"] == "vote" and (e["peer"], e["term"]) == (candidate, term))
        return sorted({candidate, *(event["member"] for event in votes)})

    def is_stopped(self, member: int) -> bool:
        return self[member]["state"] == "stopped"

    def has_written(self, node: int, key: str, value: str) -> bool:
        """Whether the latest request to the node with this key and value has succeeded."""
        for request in self.requests:
            if (request["node"], request["key"], request["value"]) == (node, key, value):
                return request["state"] == "done"
        return False

    def has_done(self, kind: str, after: int = 0) -> bool:
        """Whether a read or a write (`kind`) with a number above `after` has succeeded."""
        return any(r["kind"] == kind and r["state"] == "done" and r["number"] > after for r in self.requests)


@dataclass(frozen=True)
class Step:
    task: str
    """What to do, or what to watch, in one or two sentences."""
    is_done: Callable[[], object]
    result: Callable[[], str]
    """The one thing to see, in one or two sentences. Called when the step is done."""
    why: str = ""
    """The longer explanation, which the page folds away."""
    rules: tuple[str, ...] = ()
    """Keys of `raftkv.view.rules.RULES`."""
    button: str = ""
    """The label of the button that does the task for the reader; empty: there is nothing to do."""
    actions: Callable[[], Sequence[Action]] = tuple
    """What the button does."""
    index: int = 0
    """The index of the entries that the result speaks of, which the page marks; 0: none."""


@dataclass(frozen=True)
class Lesson:
    title: str
    question: str
    """The question that the lesson is about."""
    terms: tuple[tuple[str, str], ...]
    """The words that the lesson relies on, each with its meaning. So a reader can begin with any lesson."""
    steps: Callable[[Scene], Iterator[Step]]
    """Called when all nodes run, and a leader serves."""
    preparation: tuple[Action, ...] = ()


LEADER: Final = "Leader", "the node that takes all writes. The others, its followers, elect it."
TERM: Final = "Term", "the number of an election, and of its winner's time as leader. Each term has a colour."
LOG: Final = (
    "Log",
    "a node's list of writes. Each entry has an index, its place in the list, and the term it was made in.",
)
COMMITTED: Final = (
    "Committed",
    "an entry that can never be lost again. Its cell is filled, and the writer gets a response.",
)
MAJORITY: Final = "Majority", "three of the five nodes. Elections and commits need one."


def listed(members: Sequence[int]) -> str:
    """Join the ids to a text such as `1, 2 and 4`."""
    *first, last = map(str, members)
    return f"{', '.join(first)} and {last}" if first else last
