"""Records renewals of leases, and the passing of time, in the log, so that the next leader knows how long each lease
has left. A cluster without leases writes no such entries."""

from __future__ import annotations

from typing import Final

from raftkv.raft.types import EntryKind, Proposal
from raftkv.server.backend import Backend, Done
from raftkv.state.etcd.leases import encode_renewals

_MOST_IN_ENTRY: Final = 500


class RenewalLog:
    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._waiting: list[tuple[int, Done]] = []
        """Leases for the next entry. Guarded by the replica's lock."""

    def record(self, lease: int, term: int, done: Done) -> None:
        """Record a renewal if this member still leads `term`. `done` gets None once it is committed, or an RpcError.
        The caller holds the replica's lock. The renewals of one round of the replica share an entry."""
        self._waiting.append((lease, done))
        if len(self._waiting) == 1:
            self._backend.run_locked(lambda _: self._propose_waiting(term))

    def record_time(self, term: int) -> None:
        """Propose an entry without renewals. Safe from any thread."""
        self._propose([], term)

    def _propose_waiting(self, term: int) -> None:
        waiting, self._waiting = self._waiting, []
        for begin in range(0, len(waiting), _MOST_IN_ENTRY):
            self._propose(waiting[begin : begin + _MOST_IN_ENTRY], term)

    def _propose(self, renewals: list[tuple[int, Done]], term: int) -> None:
        proposal = Proposal(EntryKind.RENEWALS, encode_renewals([lease for lease, _ in renewals]))
        self._backend.propose_in_term(proposal, term, [done for _, done in renewals])
