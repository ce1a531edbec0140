"""Records renewals of leases, and the passing of time, in the log, so that the next leader knows how long each lease
has left. A cluster without leases writes no such entries."""

from raftkv.common.protocol.requests import MAX_RENEWALS
from raftkv.core.raft.types import EntryKind, Proposal
from raftkv.core.state.etcd.leases import encode_renewals
from raftkv.server.services.requests.proposer import Done, Proposer


class RenewalLog:
    def __init__(self, proposer: Proposer) -> None:
        self._proposer = proposer
        self._entries: list[tuple[list[int], list[Done]]] = []
        """The leases and the callers of the next entries. Guarded by the replica's lock."""

    def record(self, leases: list[int], term: int, done: Done) -> None:
        """Record renewals if this member still leads `term`. `done` gets None once they are committed, or an RpcError.
        The caller holds the replica's lock. The renewals of one round of the replica share an entry."""
        is_first = not self._entries
        if is_first or len(self._entries[-1][0]) + len(leases) > MAX_RENEWALS:
            self._entries.append(([], []))
        ids, callers = self._entries[-1]
        ids.extend(leases)
        callers.append(done)
        if is_first:
            self._proposer.run_locked(lambda _: self._propose_waiting(term))

    def record_time(self, term: int) -> None:
        """Propose an entry without renewals. Safe from any thread."""
        self._propose([], [], term)

    def _propose_waiting(self, term: int) -> None:
        entries, self._entries = self._entries, []
        for leases, callers in entries:
            self._propose(leases, callers, term)

    def _propose(self, leases: list[int], callers: list[Done], term: int) -> None:
        self._proposer.propose_in_term(Proposal(EntryKind.RENEWALS, encode_renewals(leases)), term, callers)
