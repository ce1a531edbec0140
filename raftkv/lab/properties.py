"""Checks the properties of the paper's figure 3, and that no read is stale."""

from collections.abc import Iterable
from typing import NamedTuple

from raftkv.lab.interface import LEADER, Entry


class Violation(Exception):
    def __init__(self, rule: str, text: str) -> None:
        self.rule = rule
        """A key of `RULES` in story.py, or "Python"."""
        self.text = text

    def caused_by(self, rule: str) -> Violation:
        """Return this violation of a property of figure 3 as a violation of `rule`, the rule of figure 2 that should
        have prevented it."""
        return Violation(rule, f"{self.text} That breaks {self.rule}.")


class State(NamedTuple):
    """All that the judge sees of a node, besides its messages."""

    id: int
    role: str
    term: int
    vote: int | None
    commit: int
    log: list[Entry]
    """A copy of the node's log. Successive states share it as long as the log does not change."""
    offset: int = 0
    """The node has discarded the entries up to this index. `log` still has them."""

    @property
    def last(self) -> tuple[int, int]:
        """The term and the index of the last entry. The pair is greater for a log that is more up-to-date (5.4.1)."""
        return self.log[-1].term, len(self.log) - 1

    def holds(self, index: int, term: int) -> bool:
        return 0 <= index < len(self.log) and self.log[index].term == term

    def leads(self, term: int) -> bool:
        return self.role == LEADER and self.term == term


def names(ids: Iterable[int]) -> str:
    *others, last = (f"S{id}" for id in ids)
    return f"{', '.join(others)} and {last}" if others else last


class Properties:
    def __init__(self, states: dict[int, State]) -> None:
        self._states = states
        self._entries: dict[tuple[int, int], list[Entry]] = {}
        """(index, term) -> the entry before it, and the entry."""
        self._committed: list[tuple[Entry, int]] = []
        """The committed entries from index 1 on, each with the term of the node that committed it first."""
        self.leaders: dict[int, int] = {}
        self.applied: dict[int, int] = {}
        """The highest commit index of each node since its start."""
        self.writes: dict[str, int] = {}
        """Command -> the index at which it is committed, or 0."""
        self.reads: list[int] = []
        """For each read, the index of the last write that was committed when it began."""

    def begin_write(self) -> str:
        command = f"w{len(self.writes) + 1}"
        self.writes[command] = 0
        return command

    def begin_read(self) -> int:
        self.reads.append(max(self.writes.values(), default=0))
        return len(self.reads) - 1

    def check_read(self, id: int, read: int, commit: int) -> None:
        if max(commit, self.applied[id]) < self.reads[read]:
            text = f"S{id} answers read {read} without entry {self.reads[read]}, which was committed before the read."
            raise Violation("Stale read", text)

    def check_new_leader(self, node: State) -> None:
        if (other := self.leaders.setdefault(node.term, node.id)) != node.id:
            raise Violation("Election Safety", f"S{other} and S{node.id} both lead term {node.term}.")
        for index, (entry, term) in enumerate(self._committed, 1):
            if term < node.term and not node.holds(index, entry.term):
                raise Violation("Leader Completeness", f"S{node.id} leads without the committed entry {index}.")

    def check_log(self, before: State, node: State) -> None:
        log = node.log
        has_only_grown = log[: len(before.log)] == before.log
        if not has_only_grown and node.role == before.role == LEADER:
            raise Violation("Leader Append-Only", f"S{node.id} leads, and has changed entries of its log.")
        for index in range(len(before.log) if has_only_grown else 1, len(log)):
            pair = log[index - 1 : index + 1]
            term = log[index].term
            if (index, term) not in self._entries and (term != node.term or self.leaders.get(term) != node.id):
                text = f"S{node.id} has an entry of term {term} at index {index}, where no leader of that term put one."
                raise Violation("Log Matching", text)
            if self._entries.setdefault((index, term), pair) != pair:
                where = index - (self._entries[index, term][1] == log[index])
                text = f"its entry {where} is not the one that S{self.leaders[term]} had as the leader of that term."
                raise Violation("Log Matching", f"S{node.id} has term {term} at index {index}, but {text}")
        if not has_only_grown:
            self._check_applied(node, 1)
        self.check_commit_is_final("Leader Completeness")

    def check_commit(self, node: State, rule: str) -> None:
        known = len(self._committed)
        applied = self.applied[node.id]
        self.applied[node.id] = max(applied, node.commit)
        self._check_applied(node, applied + 1)
        if len(self._committed) > known:
            self.check_commit_is_final(rule)

    def _check_applied(self, node: State, first: int) -> None:
        id = node.id
        applied = self.applied[node.id]
        if applied >= len(node.log):
            raise Violation("State Machine Safety", f"S{id} has committed entry {applied}, which is not in its log.")
        for index, entry in enumerate(node.log[first : applied + 1], first):
            if index > len(self._committed):
                self._committed.append((entry, node.term))
                self._record_commit(id, index, entry)
            elif self._committed[index - 1][0] != entry:
                raise Violation(
                    "State Machine Safety", f"S{id} commits another entry {index} than was committed before."
                )

    def _record_commit(self, id: int, index: int, entry: Entry) -> None:
        if isinstance(entry.command, str) and entry.command in self.writes:
            if self.writes[entry.command]:
                raise Violation("Leaders 2", f"S{id} commits the write {entry.command} a second time.")
            self.writes[entry.command] = index

    def check_commit_is_final(self, rule: str) -> None:
        """Raise Violation if a node that lacks the last committed entry could be elected.

        This accepts any commit rule that is safe, not only that of the paper.
        """
        if not (index := len(self._committed)):
            return
        for rival in self._states.values():
            if not rival.holds(index, self._committed[-1][0].term):
                last = rival.last
                voters = [id for id, voter in self._states.items() if voter.last <= last]
                if 2 * len(voters) > len(self._states):
                    text = f"S{rival.id} lacks it, can win the votes of {names(voters)}, and would overwrite it."
                    raise Violation(rule, f"Entry {index} is committed. But {text}")
