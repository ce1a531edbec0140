"""Checks the promises of InstallSnapshot, and excuses what leases and compaction change about the other messages."""

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from typing import Final

from raftkv.lab import promises as first
from raftkv.lab.interface import LEADER, AppendEntries, AppendReply, Effects
from raftkv.lab.part2.interface import Host, InstallSnapshot, Reply, Request
from raftkv.lab.part2.properties import Properties
from raftkv.lab.properties import State, Violation

_SLOW_REPAIR: Final = 4
"""After so many refusals in a row, each one entry before the last, a leader gets the hint to skip entries."""


class Promises(first.Promises):
    _properties: Properties

    def __init__(self, states: dict[int, State], properties: Properties, hosts: dict[int, Host]) -> None:
        super().__init__(states, properties)
        self._hosts = hosts
        self._sent_ranges: set[tuple[int, int, int]] = set()
        """The term, the `prev_log_index` and the number of entries of each AppendEntries."""
        self._refusals: dict[tuple[int, int], range] = {}
        """(follower, term) -> the latest run of `prev_log_index` that it has refused, one after the other."""

    @contextmanager
    def without_hints(self) -> Iterator[None]:
        hints = dict(self.hints)
        try:
            yield
        finally:
            self.hints = hints

    def check_request(
        self, before: State, node: State, peer: int, request: Request, reply: Reply, effects: Effects
    ) -> None:
        is_excused = False
        if isinstance(request, InstallSnapshot):
            is_excused = not reply[1]
            if request.term >= before.term:
                self._check_install(before, node, request, reply)
                before = before._replace(log=node.log)
            request = _as_heartbeat(request)
            reply = AppendReply(*reply)
        elif isinstance(request, AppendEntries):
            is_excused = request.prev_log_index < before.offset
            if not reply[1] and request.term == node.term:
                self._hint_at_slow_repair(node, request.prev_log_index)
        with self.without_hints() if is_excused else nullcontext():
            super().check_request(before, node, peer, request, reply, effects)

    def check_step(self, before: State, node: State, effects: Effects, rule: str | None) -> None:
        try:
            super().check_step(before, node, effects, rule)
        except Violation as violation:
            if violation.rule == "Stale read" and self._hosts[node.id].has_read_clock:
                text = violation.text
                if node.role == LEADER and node.log[min(node.commit, len(node.log) - 1)].term < node.term:
                    text += " It has not yet committed an entry of its own term."
                raise Violation("Leader leases", text) from None
            raise

    def _check_confirmed(self, node: State, read: int) -> None:
        """A node that reads its clock may have a lease, so only a read that is really stale counts against it."""
        if not self._hosts[node.id].has_read_clock:
            super()._check_confirmed(node, read)

    def _check_sent(self, before: State, node: State, request: Request) -> None:
        id = node.id
        if isinstance(request, InstallSnapshot):
            self._properties.check_snapshot(id, request.snapshot)
            if self._properties.leaders.get(request.term) != id:
                text = f"S{id} sends InstallSnapshot in term {request.term}, which it does not lead."
                raise Violation("Election Safety", text)
            request = _as_heartbeat(request)
        elif isinstance(request, AppendEntries):
            self._check_not_discarded(before, node, request)
        try:
            super()._check_sent(before, node, request)
        except Violation as violation:
            if node.offset and violation.rule in ("Leaders 3", "Up-to-date logs"):
                raise Violation("Log offset", violation.text) from None
            raise

    def _check_not_discarded(self, before: State, node: State, request: AppendEntries) -> None:
        """Raise Violation if a leader sends entries that it claims to have discarded.

        It may still send a heartbeat with an early `prev_log_index`, or repeat a request.
        """
        term, prev, prev_term, entries, _, _ = request
        if prev >= (offset := min(before.offset, node.offset)) or not offset:
            self._sent_ranges.add((term, prev, len(entries)))
        elif not node.holds(prev, prev_term) or (entries and (term, prev, len(entries)) not in self._sent_ranges):
            text = f"with prev {prev}:{prev_term}, but has discarded the entries up to {node.offset}"
            raise Violation("Snapshots for followers", f"S{node.id} sends AppendEntries {text}.")

    def _check_install(self, before: State, node: State, request: InstallSnapshot, reply: Reply) -> None:
        id = node.id
        index, term, _ = request.snapshot
        if reply[1] and not node.holds(index, term):
            raise Violation("InstallSnapshot 7 and 8", f"S{id} says yes, but lacks the snapshot's entry {index}.")
        if not before.holds(index, term) and node.holds(index, term) and len(node.log) > index + 1:
            text = f"S{id} keeps entries after the snapshot, although its own entry {index} was not of term {term}."
            raise Violation("InstallSnapshot 7 and 8", text)
        self._check_acknowledged(node, node.term, "InstallSnapshot 6")

    def _hint_at_slow_repair(self, follower: State, prev: int) -> None:
        run = self._refusals.get((follower.id, follower.term), range(0))
        if prev not in run:
            run = range(prev, run.stop if run.start == prev + 1 else prev + 1)
            self._refusals[follower.id, follower.term] = run
        # A leader that skips whole terms also goes back by one entry if each term has only one.
        if len(run) >= _SLOW_REPAIR and len({entry.term for entry in follower.log[run.start : run.stop]}) <= 1:
            text = "A leader steps back by one entry at a time. A refusal's note could tell it where to continue."
            self.hint("Skipping a term", text)


def _as_heartbeat(request: InstallSnapshot) -> AppendEntries:
    """Return the AppendEntries whose success promises the same as that of this request."""
    return AppendEntries(request.term, request.snapshot.index, request.snapshot.term)
