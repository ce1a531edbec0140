"""The lease that a leader should have. The algorithm renews it only when something has changed; this computes it
anew."""

from raftkv.core.raft.core import Raft
from raftkv.core.raft.member import Leader
from raftkv.core.raft.tracker.lease import LeaderLease
from raftkv.core.raft.tracker.quorum import reached_by_quorum


def lease_due(raft: Raft) -> LeaderLease | None:
    """The lease that follows from the acknowledged rounds; None: there is none."""
    role, config = raft.role, raft.config
    if not isinstance(role, Leader) or role.has_released_lease or not raft.is_serving or not config.lease_duration:
        return None
    rounds = role.rounds
    reached = reached_by_quorum(raft.configuration.voters, {**rounds._acknowledged, raft.id: rounds.current})
    duration = config.lease_duration_ms / 1000 * (1 - config.clock_drift)
    for round, began, wall_time in rounds._began:
        if round == reached:
            return LeaderLease(raft.current_term, began + duration, wall_time, wall_time + duration)
    return None
