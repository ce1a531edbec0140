"""Decides when a leader proposes a clock entry (state/deadlines/clock.py), and which reads have to wait for one.

A key ends only by an entry that deletes it. If a read hid an overdue key instead, the next leader could show it again.
"""

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from raftkv.common.protocol.versions import DEADLINES_VERSION
from raftkv.core.raft.core import Raft
from raftkv.core.raft.member import Leader
from raftkv.core.raft.tracker.quorum import quorum_size
from raftkv.core.raft.types import EntryKind, LogPosition, Proposal
from raftkv.core.replica.inputs import Applied, NotLeader, Outcome, Query, Served
from raftkv.core.state.deadlines.clock import ClockEntry
from raftkv.core.state.deadlines.expiry import delays_behind_sweep, needs_sweep
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.record import FLAGS_AT, TIMED_FLAGS, lease_of

type WallClocks = Callable[[], Mapping[int, tuple[float, float]]]
"""Returns, for the members that have responded lately, the least and the most seconds by which their wall clocks are
ahead of the replica's `now`."""

_IDLE_S: Final = 1.0
"""The interval between clock entries while there are deadlines. After an outage, only the time since the last clock
entry has to be measured by the wall clocks."""
_PAUSE_S: Final = 0.05
"""The pause after a clock entry. The keys that expire within it share the next one."""
_MOST_IN_ENTRY: Final = 500


class Timekeeper:
    def __init__(self, raft: Raft, machine: StateMachine, wall_clocks: WallClocks) -> None:
        self._raft = raft
        self._machine = machine
        self._wall_clocks = wall_clocks
        self._last = LogPosition(0, 0)
        self._term_before = 0
        """The term of the clock entry before the last one. A term's second clock entry follows its first at once."""
        self._last_at = -math.inf

    def keep_time(self, now: float) -> None:
        """Propose a clock entry if one is due. Call this in each round, and before each write: a term's first clock
        entry has to precede the write, so that the write finds no key that has expired in the gap between the terms."""
        machine = self._machine
        leader = self._raft.role
        needs_entries = machine.leases.deadlines.count > 0 or machine.expects_deadline or machine.quotas.has_work
        if not needs_entries and machine.clock.origin_ms is None:
            return
        if not isinstance(leader, Leader) or leader.transfer is not None or machine.cluster_version < DEADLINES_VERSION:
            return
        if self._last.term != self._raft.hard_state.term or (needs_entries and self._is_due(leader, now)):
            machine.expects_deadline = False
            self._term_before = self._last.term
            self._last = self._propose((), now)
            self._last_at = now
            self._end_delays(leader, now)

    def _end_delays(self, leader: Leader, now: float) -> None:
        """Propose to end the delays of due jobs ahead of a backlog of expired keys.

        A read finds an overdue key by itself, but a waiting worker gets its job only once the delay's key is deleted.
        """
        if delays := delays_behind_sweep(self._machine, leader.log_time(now), _MOST_IN_ENTRY):
            # This entry needs no bounds of the wall clocks: the clock entry just before it has the same reading.
            self._last = self._raft.propose(Proposal(EntryKind.SETTINGS, ClockEntry(None, delays).encode()), now)

    def _is_due(self, leader: Leader, now: float) -> bool:
        if self._machine.applied_index < self._last.index:
            return False
        # Quotas make progress only when entries are applied, so keep proposing.
        if self._last.term != self._term_before or self._machine.quotas.has_work:
            return True
        waited = now - self._last_at
        # During the pause, another entry is due only for keys that were already overdue at the last clock entry.
        until = now if waited >= _PAUSE_S else self._last_at
        return waited >= _IDLE_S or needs_sweep(self._machine, leader.log_time(until))

    def overdue(self, records: Iterable[bytes | None], now: float) -> list[int]:
        """The ids of the deadlines in these records that may have passed. Safe from any thread."""
        timed = [record for record in records if record and record[FLAGS_AT] >= TIMED_FLAGS]
        machine = self._machine
        leader = self._raft.role
        if timed and isinstance(leader, Leader) and machine.clock.unmeasured is None:
            time_ms = leader.log_time(now)
            timed = [each for each in timed if machine.has_deadline(each) and machine.left_ms(each, time_ms) <= 0]
        return [*map(lease_of, timed)]

    def propose_deletion(self, deadlines: Sequence[int], now: float) -> LogPosition:
        """Propose clock entries that delete the keys with these deadlines. Returns the position of the last entry.
        Raises NotLeaderError."""
        begins = range(0, len(deadlines), _MOST_IN_ENTRY)
        return [self._propose(deadlines[begin : begin + _MOST_IN_ENTRY], now) for begin in begins][-1]

    def _propose(self, deadlines: Sequence[int], now: float) -> LogPosition:
        return self._raft.propose(Proposal(EntryKind.SETTINGS, ClockEntry(self._bounds(now), deadlines).encode()), now)

    def _bounds(self, now: float) -> tuple[int, int] | None:
        leader = self._raft.role
        voters = self._raft.configuration.voters
        clocks = [ahead for member, ahead in self._wall_clocks().items() if member in voters]
        quorum = quorum_size(voters)
        if len(clocks) < quorum or not isinstance(leader, Leader):
            return None
        earliest = sorted(least for least, _ in clocks)[-quorum]
        latest = sorted(most for _, most in clocks)[quorum - 1]
        # The log time may stand still until the leader begins to serve, but no longer.
        serves_at = max(now, leader.serve_from)
        time_ms = leader.log_time(now)
        return math.floor((now + earliest) * 1000) - time_ms, math.ceil((serves_at + latest) * 1000) - time_ms


class ReadAfterExpiry:
    """A `ReplicaCaller` that serves a query once the entry that deletes the query's overdue keys is applied."""

    def __init__(self, query: Query, machine: StateMachine) -> None:
        self._query = query
        self._machine = machine

    def is_waiting(self) -> bool:
        return True

    def respond(self, outcome: Outcome) -> None:
        query = self._query
        query.caller.respond(Served(query.read(self._machine)) if isinstance(outcome, Applied) else NotLeader(0))
