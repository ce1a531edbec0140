"""Watches all nodes for violations of the paper's figure 3, and for acknowledged writes that are lost or read stale.

The checks do not know which rules are switched off. Each node checks Leader Append-Only itself (raft/invariants.py).
"""

from collections.abc import Callable
from typing import NamedTuple

from raftkv.core.raft.types import Entry, LogPosition
from raftkv.tools.playground.labels import MAX_LETTERS, label_of
from raftkv.tools.playground.node import PlayNode
from raftkv.tools.playground.requests import PlaygroundRequest


class _Sighting(NamedTuple):
    entry: Entry
    node: int
    term: int


class SafetyChecks:
    def __init__(self, report: Callable[[str], None]) -> None:
        self.violations: dict[str, str] = {}
        """The name of a property -> its first violation, in words."""
        self._report = report
        self._leaders: dict[int, int] = {}
        self._stored: dict[LogPosition, _Sighting] = {}
        """Every entry seen in a log, with the term of the entry before it. If all logs agree on that previous term for
        each entry, then Log Matching holds by induction."""
        self._applied: dict[int, _Sighting] = {}
        """The applied entries by index, each with the term in which it was first applied."""
        self._checked: dict[int, tuple[LogPosition, int]] = {}
        """Node -> its last entry and its applied index at the last check."""
        self._acknowledged: set[LogPosition] = set()
        self._last_writes: dict[str, tuple[LogPosition, str | None]] = {}
        """Key -> its latest acknowledged write."""
        self._expected: dict[int, tuple[LogPosition, str | None]] = {}
        """The number of a read -> the latest write that was acknowledged when the read began."""

    def _violate(self, name: str, text: str) -> None:
        if name not in self.violations:
            self.violations[name] = text
            self._report(f"{name}: {text.removesuffix('.')}")

    def check(self, node: PlayNode) -> None:
        """Call this after each round of a node."""
        if node.leads and self._leaders.get(node.raft.current_term) != node.id:
            self._check_leader(node)
        last, applied = self._checked.get(node.id, (None, 0))
        if last != node.raft.log.last:
            self._check_log(node, applied + 1)
        if applied != node.machine.applied_index:
            self._check_applied(node, applied + 1)
        self._checked[node.id] = node.raft.log.last, node.machine.applied_index

    def _check_leader(self, node: PlayNode) -> None:
        term = node.raft.current_term
        if (other := self._leaders.setdefault(term, node.id)) != node.id:
            self._violate("Election Safety", f"Nodes {other} and {node.id} have both been elected in term {term}.")
        for entry, _, committed_in in self._applied.values():
            if committed_in < term and not node.raft.log.holds(entry.position):
                label = label_of(entry)
                text = f"Node {node.id} leads term {term} without {label}, which was committed at index {entry.index}."
                self._violate("Leader Completeness", text)

    def _check_log(self, node: PlayNode, first: int) -> None:
        for entry in node.entries(first):
            before = node.disk.term(entry.index - 1)
            seen = self._stored.setdefault(entry.position, _Sighting(entry, node.id, before))
            if (seen.entry.payload, seen.term) != (entry.payload, before):
                self._violate(
                    "Log Matching",
                    f"Nodes {seen.node} and {node.id} both have an entry of term {entry.term} at index {entry.index}, "
                    f"but their logs differ at index {entry.index - (seen.term != before)}.",
                )

    def _check_applied(self, node: PlayNode, first: int) -> None:
        for entry in node.entries(first):
            if entry.index > node.machine.applied_index:
                break
            seen = self._applied.setdefault(entry.index, _Sighting(entry, node.id, node.raft.current_term))
            if seen.entry == entry:
                continue
            old = label_of(seen.entry)
            self._violate(
                "State Machine Safety",
                f"At index {entry.index}, node {seen.node} has applied {old} of term {seen.entry.term}, and node "
                f"{node.id} {label_of(entry)} of term {entry.term}.",
            )
            if node.leads and seen.entry.position in self._acknowledged:
                self._violate("Lost write", f"The write {old} was acknowledged, and another entry has replaced it.")

    def begin_read(self, read: PlaygroundRequest) -> None:
        if read.key in self._last_writes:
            self._expected[read.number] = self._last_writes[read.key]

    def check_response(self, request: PlaygroundRequest, node: PlayNode) -> None:
        """Call this at the moment at which a request succeeds."""
        applied = LogPosition(node.machine.applied_term, node.machine.applied_index)
        if request.kind == "write":
            self._acknowledged.add(applied)
            if request.key not in self._last_writes or self._last_writes[request.key][0] < applied:
                self._last_writes[request.key] = applied, request.value
        elif request.number in self._expected:
            position, value = self._expected.pop(request.number)
            if request.value != value and (applied.index < position.index or not node.raft.log.holds(position)):
                found = (request.value or request.response)[:MAX_LETTERS]
                written = f"{request.key}={value}"
                text = f"Node {node.id} has responded “{found}” after {written[:MAX_LETTERS]} was acknowledged."
                self._violate("Stale read", text)
