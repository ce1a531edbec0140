"""Revokes expired leases. Only the leader measures their time; the leases themselves are replicated state.

A lease never ends early. A new leader restarts the TTL of each lease, since the previous leader may have renewed the
lease just before it lost its leadership. As in etcd, the new leader also adds an election timeout. A revocation is
proposed only in the term in which the time was measured. Otherwise a leader that was paused could revoke leases that
its successor has renewed.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from raftkv.state.etcd.leases import Lease

_CHECK_INTERVAL_S: Final = 0.5


class LeaseTable(NamedTuple):
    """The part of this member's state that a check needs."""

    term: int
    """0: this member does not lead."""
    leases: Mapping[int, Lease]
    """All leases by id. Empty if this member does not lead."""
    is_corrupt: bool = False
    """The alarm CORRUPT is raised. Then no lease is revoked: the revocations would fail, and each check would add them
    to the log again."""


class Lessor:
    def __init__(
        self,
        read_leases: Callable[[], LeaseTable],
        revoke: Callable[[Mapping[int, Lease], int], None],
        election_timeout: float,
    ) -> None:
        """`revoke` gets leases by id, and a term. It proposes to revoke the leases if this member still leads that
        term."""
        self._read_leases = read_leases
        self._revoke = revoke
        self._election_timeout = election_timeout
        self._lock = threading.Lock()  # guards the next two
        self._term = 0
        """The term in which the deadlines are valid. The first check in a new term sets new ones."""
        self._deadlines: dict[object, float] = {}
        """`Lease.grant` -> deadline. The lease's id can't be the key, since a client may grant a new lease under the id
        of one that has just ended."""
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="leases", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._stopping.set()

    def keep_alive(self, lease: Lease, term: int) -> bool:
        """Renew a lease. The caller has confirmed that this member leads `term`. Returns False if the lease has
        expired: its revocation may already be in the log."""
        with self._lock:
            now = time.monotonic()
            if term == self._term:  # else the first check in the new term sets a later deadline
                if self._deadlines.get(lease.grant, now + lease.ttl) <= now:
                    return False
                self._deadlines[lease.grant] = now + lease.ttl
            return True

    def remaining(self, lease: Lease, term: int) -> int:
        """Return the remaining time of a lease in whole seconds."""
        with self._lock:
            deadline = self._deadlines.get(lease.grant) if term == self._term else None
        return lease.ttl if deadline is None else max(int(deadline - time.monotonic()), 0)

    def _run(self) -> None:
        while not self._stopping.wait(_CHECK_INTERVAL_S):
            self.check()

    def check(self) -> None:
        term, leases, is_corrupt = self._read_leases()
        with self._lock:
            overdue = self._find_overdue(term, leases)
        if overdue and not is_corrupt:
            self._revoke({id: leases[id] for id in overdue}, term)

    def _find_overdue(self, term: int, leases: Mapping[int, Lease]) -> list[int]:
        now = start = time.monotonic()
        known = self._deadlines
        if term != self._term:
            self._term, known, start = term, {}, now + self._election_timeout
        self._deadlines = {each.grant: known.get(each.grant, start + each.ttl) for each in leases.values()}
        return [id for id, lease in leases.items() if self._deadlines[lease.grant] <= now]
