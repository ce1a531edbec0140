"""Linearizable reads on the leader (dissertation, 6.4).

With a valid lease, a read is served at once. Without one it needs ReadIndex: a quorum has to confirm the leader after
the read has arrived. Usually the driver has got that confirmation already (replica/confirmation_tracker.py). If not,
the read waits until a quorum has acknowledged a new round of requests.
"""

import math

from raftkv.core.raft.member import Leader, Member, WaitingRead
from raftkv.core.raft.tracker.confirmation import Confirmation, ReadQuorum
from raftkv.core.raft.tracker.lease import LeaderLease
from raftkv.core.raft.tracker.quorum import quorum_size


def accept_read(member: Member, leader: Leader, token: int, confirmed_in: int) -> None:
    """Store a read with the round that must confirm it, if it needs one."""
    under_lease = member.lease is not None and member.lease.is_valid(member.now, member.wall_time)
    # The current round is too old: another leader may have been elected between its start and the arrival of the read.
    round = 0 if under_lease or confirmed_in == member.current_term else leader.rounds.current + 1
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


def confirmation_of(member: Member) -> Confirmation:
    """Return the member's response to a leader that asks for a confirmation. Safe from any thread."""
    term = member.hard_state.term  # not the durable term, which changes later
    return Confirmation(term if term == member.accepted_term else 0, member.incarnation)


def publish_read_quorum(member: Member, leader: Leader) -> None:
    """Name the voters that can confirm reads: those whose replies to a round would count."""
    if not member.is_serving:
        return
    voters = member.configuration.voters
    trusted = {
        peer: progress.incarnation
        for peer, progress in leader.progress.items()
        if peer in voters and progress.is_trusted and leader.rounds.has_acknowledged(peer, progress.first_round)
    }
    needed = quorum_size(voters) - (1 if member.id in voters else 0)
    known = member.read_quorum
    # Keep the old object if nothing has changed, since a new one cancels the open request.
    if known is None or known.voters != trusted or known.needed != needed:
        member.read_quorum = ReadQuorum(member.current_term, trusted, needed)


def renew_lease(member: Member, leader: Leader) -> None:
    """Compute the lease and the read quorum anew. Call this whenever something changes that they depend on: the
    acknowledged rounds, the voters, or whether an entry of the leader's term is committed (`is_serving`)."""
    publish_read_quorum(member, leader)
    voters = member.configuration.voters
    # Call this even without leases: it drops old rounds, and a leader without followers gets no reply that would do so.
    acknowledged = leader.rounds.acknowledged_by_quorum(voters)
    if leader.has_released_lease:
        return
    if member.config.lease_duration and member.is_serving and acknowledged:
        duration = member.config.lease_duration_ms / 1000 * (1 - member.config.clock_drift)
        until = leader.rounds.quorum_round_began_at(voters) + duration
        wall_from = leader.rounds.oldest_wall_time
        lease = LeaderLease(member.current_term, until, wall_from, wall_from + duration)
        member.lease = lease if until > -math.inf else None
