"""Revokes expired leases. Only the leader measures their time; the leases themselves are replicated state.

A lease never ends early. A renewal is acknowledged only once the log has it (renewals.py), so a new leader knows the
log time of each lease's last renewal, and deducts the log time that has passed since. Log time never advances faster
than real time: it is a sum of durations that leaders have measured one after the other, each on its own clock, and it
stands still while no leader serves. If an old log has no renewals, the first entry of renewals restarts the TTL of each
lease.

A change of leader loses the log time since the last entry, which makes leases end late. So an idle leader appends
entries that only record the time. Each costs every member a sync, so they are rare while no lease is about to expire.

A revocation is proposed only in the term in which the time was measured. Otherwise a leader that was paused could
revoke leases that its successor has renewed.
"""

import math
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from heapq import heappop, heappush
from typing import Final, NamedTuple

from raftkv.common.system import clock
from raftkv.core.state.etcd.leases import LeaseRecord

CHECK_INTERVAL_S: Final = 0.5
"""Seconds between two checks for expired leases."""
_RECORD_SHARE: Final = 0.1
_MIN_RECORD_S: Final = 1.0
_MAX_RECORD_S: Final = 60.0
"""The log time is recorded at intervals of `_RECORD_SHARE` of the time until the next expiry, within these bounds."""
_MAX_REFRESHED: Final = 100
"""The most outdated items of the heap that one check replaces ahead of their time, since renewals wait meanwhile."""
_MAX_GRACE_S: Final = 1.0
_STALL_S: Final = 2 * CHECK_INTERVAL_S
"""If two checks are further apart than this, the leader has stalled, for example in a long deletion, and renewals have
been delayed too."""
_CROWD: Final = 8
_CROWD_GRACE_S: Final = 5.0
"""If a new leader finds `_CROWD` or more clients in TLS handshakes, it lets no lease expire for this many seconds.
After an election all clients connect at once, and lease holders may be among them or queued behind them."""
_MAX_CROWD_S: Final = 60.0
"""`_CROWD_GRACE_S` applies only this early in a leader's term, since anybody can begin a handshake."""
_SLACK: Final = 1000
"""`Lessor._deadlines` is rebuilt when its entries for ended leases outnumber the live leases by more than this."""


class LeaseTable(NamedTuple):
    """The part of this member's state that a check needs."""

    term: int
    """The term that this member leads; 0: it does not lead."""
    leases: dict[int, LeaseRecord]
    """All leases by id. This is no copy, so each use must be one atomic call. Empty if this member does not lead."""
    is_corrupt: bool = False
    """The alarm CORRUPT is raised. Then no lease is revoked: the revocations would fail, and each check would add them
    to the log again."""
    time_ms: int | None = None
    """The current log time; None if leases may have been renewed without an entry in the log."""
    granted: Sequence[int] | None = None
    """The ids of the leases that were granted since the last table; None: not known."""
    recorded_ms: int = 0
    """The log time of the last applied entry, of whatever kind."""


class Lessor:
    def __init__(
        self,
        read_leases: Callable[[], LeaseTable],
        revoke: Callable[[Mapping[int, LeaseRecord], int], None],
        record_time: Callable[[int], None],
        election_timeout: float,
        pending_handshakes: Callable[[], int] = lambda: 0,
    ) -> None:
        """`revoke` gets leases by id, and a term. It proposes to revoke the leases if this member still leads that
        term. `record_time` gets a term, and under the same condition appends an entry that records the log time."""
        self._read_leases = read_leases
        self._revoke = revoke
        self._record_time = record_time
        self._grace = min(election_timeout, _MAX_GRACE_S)
        """A new leader ends no lease for this many seconds, so that the holders can find it. After a stall, the delayed
        renewals get the same time."""
        self._pending_handshakes = pending_handshakes
        self._checked_at = self._grace_until = self._leads_since = self._crowded_until = 0.0
        self._lock = threading.Lock()  # guards the next four
        self._expired_until = 0.0
        """Leases with a deadline up to this time have expired. Only `check` advances this time."""
        self._term = 0
        """The term in which the deadlines are valid."""
        self._checked_term = 0
        """The term of the last check."""
        self._deadlines: dict[object, float] = {}
        """`LeaseRecord.grant` -> deadline. The lease's id can't be the key, since a client may grant a new lease
        under the id of one that has just ended."""
        self._due: list[tuple[float, list[int]]] = []
        """A heap of (time, ids of leases that don't expire before that time). With this heap, a check looks only at the
        leases that are new or may have expired. Only the thread that calls `check` uses the heap."""

    def keep_alive(self, lease: LeaseRecord, term: int) -> bool:
        """Renew a lease. The caller has confirmed that this member leads `term`. Returns False if the lease has
        expired: its revocation may already be in the log."""
        with self._lock:
            self._enter(term)
            if self._deadlines.get(lease.grant, math.inf) <= self._expired_until:
                return False
            self._deadlines[lease.grant] = clock.now() + lease.ttl
            return True

    def remaining(self, lease: LeaseRecord, term: int, time_ms: int | None) -> int:
        """Return the remaining time of a lease in whole seconds. It is rounded down as in etcd, so it is less than the
        TTL even just after the grant. `time_ms` is as in LeaseTable."""
        with self._lock:
            deadline = self._deadlines.get(lease.grant) if term == self._term else None
        rest = _rest_of(lease, time_ms) if deadline is None else deadline - clock.now()
        return max(min(int(rest), lease.ttl - 1), 0)

    def check(self) -> None:
        """Revoke the expired leases, and record the log time if that is due. Called every CHECK_INTERVAL_S seconds,
        by a thread that may wait for the replica's lock."""
        table = self._read_leases()
        with self._lock:
            overdue = self._find_overdue(table)
            must_record = bool(table.leases) and self._must_record(table)
        if must_record:
            self._record_time(table.term)
        if overdue and not table.is_corrupt:
            self._revoke(overdue, table.term)

    def _must_record(self, table: LeaseTable) -> bool:
        """Whether an entry has to record the log time now."""
        if table.time_ms is None:
            return True
        now = self._checked_at
        interval = min(max(_RECORD_SHARE * (self._next_expiry(table.leases) - now), _MIN_RECORD_S), _MAX_RECORD_S)
        interval -= CHECK_INTERVAL_S / 2  # use the check that is nearest to the end of the interval
        # Record about half of each term at least. Otherwise frequent changes of leader would keep a lease for ever.
        return (table.time_ms - table.recorded_ms) / 1000 >= min(interval, (now - self._leads_since) / 2)

    def _next_expiry(self, leases: Mapping[int, LeaseRecord]) -> float:
        """Return a time before which no lease expires. Items at the top of the heap whose leases were all renewed or
        revoked are replaced first."""
        for _ in range(_MAX_REFRESHED):
            if not self._due:
                break
            due_at, ids = self._due[0]
            if any(self._deadlines[lease.grant] <= due_at for _, lease in self._timed(ids, leases)):
                break
            heappop(self._due)
            self._push(dict(self._timed(ids, leases)))
        return self._due[0][0] if self._due else math.inf

    def _timed(self, ids: list[int], leases: Mapping[int, LeaseRecord]) -> Iterator[tuple[int, LeaseRecord]]:
        """Yield those of the leases that exist and have a deadline. One without a deadline is new, and the next check
        finds it."""
        for id in ids:
            if (lease := leases.get(id)) and lease.grant in self._deadlines:
                yield id, lease

    def _enter(self, term: int) -> None:
        if term > self._term:
            self._term = term
            self._deadlines = {}

    def _find_overdue(self, table: LeaseTable) -> dict[int, LeaseRecord]:
        self._enter(table.term)
        if table.term != self._term:  # this member does not lead, or the table is out of date
            self._due = []
            return {}
        is_new_term = table.term != self._checked_term
        is_wasteful = len(self._deadlines) > 2 * len(table.leases) + _SLACK
        if is_new_term or is_wasteful or table.granted is None or not self._due:
            new = table.leases.copy()
            known, self._deadlines = self._deadlines, {}
            self._due = []
        else:
            new = {id: lease for id in table.granted if (lease := table.leases.get(id))}
            known = self._deadlines
        now = clock.now()  # read after the table, so that no lease is timed from before its grant
        if is_new_term:
            self._checked_term = table.term
            self._checked_at = now
            self._grace_until = now
            self._leads_since = self._crowded_until = now
            for lease in new.values():
                known.setdefault(lease.grant, now + max(_rest_of(lease, table.time_ms), self._grace))
        for lease in new.values():
            # A lease that ends with its keys may have begun as a key's deadline, so part of its time may be over.
            rest = _rest_of(lease, table.time_ms) if lease.ends_with_keys else lease.ttl
            self._deadlines[lease.grant] = known.get(lease.grant, now + rest)
        self._push(new)
        if not self._awaits_crowd(now):
            self._advance(now)
        self._checked_at = now
        return self._pop_due(table.leases)

    def _awaits_crowd(self, now: float) -> bool:
        if now >= self._leads_since + _MAX_CROWD_S:
            return False
        if self._pending_handshakes() >= _CROWD:
            self._crowded_until = now + _CROWD_GRACE_S
        return now < self._crowded_until

    def _advance(self, now: float) -> None:
        if now - self._checked_at > _STALL_S:
            # After a stall, expire only the leases that were due at the previous check. Expiring none would keep all
            # leases alive while one stall follows another.
            self._expired_until = self._checked_at
            self._grace_until = now + self._grace
        elif now >= self._grace_until:
            self._expired_until = now

    def _push(self, leases: Mapping[int, LeaseRecord]) -> None:
        """Add the leases to the heap, with one item for each deadline. The leases that one check finds share a deadline
        if they have the same TTL, as those of keys often do."""
        by_deadline: defaultdict[float, list[int]] = defaultdict(list)
        for id, lease in leases.items():
            by_deadline[self._deadlines[lease.grant]].append(id)
        for item in by_deadline.items():
            heappush(self._due, item)

    def _pop_due(self, leases: Mapping[int, LeaseRecord]) -> dict[int, LeaseRecord]:
        """Return the leases that have expired. They stay in the heap until they are revoked, since a revocation may
        fail."""
        due: dict[int, LeaseRecord] = {}
        while self._due and self._due[0][0] <= self._expired_until:
            due.update(self._timed(heappop(self._due)[1], leases))
        self._push(due)
        return {id: lease for id, lease in due.items() if self._deadlines[lease.grant] <= self._expired_until}


def _rest_of(lease: LeaseRecord, time_ms: int | None) -> float:
    """The seconds that a lease has left according to the log. Log times are rounded down to milliseconds."""
    return lease.ttl if time_ms is None else lease.ttl - max(time_ms - lease.renewed_ms - 1, 0) / 1000
