"""Counts what a state machine applies, for metrics. The counts are not part of the replicated state."""

from typing import Final

from raftkv.common.protocol.celery_jobs import is_control_queue
from raftkv.common.protocol.queue_keys import IN_QUEUES, JOBS, TAKEN, split_key
from raftkv.core.state.coordination.job_outcomes import JobOutcomes
from raftkv.core.storage.durations import Durations

_TTL_LIMITS_S: Final = tuple(2**n for n in range(24))
"""The histogram buckets for the TTLs of granted leases. They are the same as etcd's."""


class Activity:
    """The counters of one state machine. Only the thread that holds the replica's lock changes them. Any thread may
    read them, except for `job_outcomes`."""

    def __init__(self) -> None:
        self.apply_cpu_s = 0.0
        """The CPU time that applying entries has taken, as measured by the callers of `StateMachine.apply`."""
        self.puts = 0
        self.deletes = 0
        """As in etcd, a deletion of a range counts once, and the end of a lease once for each key."""
        self.transactions = 0
        """The number of transactions that have a write in either branch."""
        self.granted_ttls = Durations(_TTL_LIMITS_S)
        self.revoked_leases = 0
        self.refused_for_space = 0
        """Writes that did not fit into MAX_STATE_BYTES."""
        self.expired_keys = 0
        self.expired_jobs = 0
        self.expired_control_messages = 0
        """How many of `expired_jobs` were Celery's control messages (`is_control_queue`)."""
        self.job_outcomes = JobOutcomes()

    def count_expired(self, key: bytes) -> None:
        name, part, _ = split_key(key) if key.find(IN_QUEUES) >= 0 else (b"", b"", b"")
        if part == JOBS:
            self.expired_jobs += 1
            self.expired_control_messages += is_control_queue(name)
        elif part != TAKEN:  # the keys for a job's delay and priority do not count as expired keys
            self.expired_keys += 1
