"""Linearizable reads on the leader (dissertation, 6.4).

With a valid lease, a read is served at once. Without one it waits for ReadIndex: a quorum has to acknowledge a round of
requests that began after the read arrived.
"""

from __future__ import annotations

import math

from raftkv.core.raft.member import Leader, Member, WaitingRead
from raftkv.core.raft.tracker.lease import LeaderLease


def accept_read(member: Member, leader: Leader, token: int) -> None:
    """Store a read with the round that must confirm it."""
    under_lease = member.lease is not None and member.lease.is_valid(member.now)
    # The current round is too old: another leader may have been elected between its start and the arrival of the read.
    round = 0 if under_lease else leader.rounds.current + 1
    leader.reads.append(WaitingRead(token, member.log.committed_index, round))
    leader.needed_round = max(leader.needed_round, round)


def release_reads(member: Member, leader: Leader, applied_index: int) -> list[int]:
    """Remove and return the reads that can be served once the entries up to `applied_index` have been applied."""
    released: list[int] = []
    if member.is_serving:
        confirmed = leader.rounds.acknowledged_by_quorum(member.configuration.voters)
        while leader.reads and leader.reads[0].round <= confirmed:
            if max(leader.reads[0].index, leader.term_start_index) > applied_index:
                break
            released.append(leader.reads.popleft().token)
    return released


def renew_lease(member: Member, leader: Leader) -> None:
    """Compute the lease anew. Call this whenever something changes that the lease depends on: the acknowledged rounds,
    the voters, or whether an entry of the leader's term is committed (`is_serving`)."""
    voters = member.configuration.voters
    # Call this even without leases: it drops old rounds, and a leader without followers gets no reply that would do so.
    acknowledged = leader.rounds.acknowledged_by_quorum(voters)
    if leader.has_released_lease:
        return
    if member.config.lease_duration and member.is_serving and acknowledged:
        duration = member.config.lease_duration_ms / 1000 * (1 - member.config.clock_drift)
        until = leader.rounds.quorum_round_began_at(voters) + duration
        member.lease = LeaderLease(member.current_term, until) if until > -math.inf else None
