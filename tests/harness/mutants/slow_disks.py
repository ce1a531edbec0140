"""Mutants of what a leader does on a slow disk: it defers its syncs, and may hand over."""

from tests.harness.mutants.mutant import one_change

_DEFER = "core/raft/core.py", "Raft._defer_sync"
_ROUND = "core/replica/replica.py", "Replica.run_round"
_HANDOVER = "core/raft/transfer.py", "transfer_if_disk_lags"
_SPEED = "core/raft/tracker/disk_speed.py", "DiskSpeed"

_OF_DEFERRED_SYNCS = {
    "a follower applies before it syncs": (*_DEFER, " and self.is_serving", ""),
    "a sync is deferred although the hard state has changed": (*_DEFER, " or ready.hard_state is not None", ""),
    "a reply leaves before a deferred sync": (*_DEFER, "outbox = ready.messages\nready.messages = []", "outbox = []"),
    "a backlog starves a deferred sync": (*_DEFER, "self.now - self._deferred_at", "0"),
    "a reply is processed before a deferred sync": ("core/raft/core.py", "Raft.step", "self.is_sync_deferred", "False"),
    "a read before a deferred sync ignores the backlog": (
        *("core/raft/core.py", "Raft.release_reads"),
        *("self.applying_index", "self.committed_index"),
    ),
    "an early apply lacks its commit mark": (
        *("core/replica/replica.py", "Replica._carry_out"),
        *("if ready.committed:", "if ready.committed and not self.raft.is_sync_deferred:"),
    ),
    "an early apply counts as part of the sync": (*_ROUND, "self.raft.resume(now)", "pass"),
    "a leader times out while replies wait for its deferred sync": (*_ROUND, "raft.resume(now)", "raft.tick(now)"),
    "a lock-free read returns the revision of a later state": (
        *("core/replica/replica.py", "Replica.read_with_revision"),
        *(" or self.raft.log.committed_index != applied_index", ""),
    ),
}
_OF_HANDOVERS = {
    "one faster disk makes a leader hand over": (*_HANDOVER, "is_quorum(member.configuration.voters, ", "bool("),
    "spikes of a disk add up to a handover": (*_SPEED, "-_RECOVERY_WEIGHT * seconds", "0"),
    "handovers for a lagging disk do not back off": (*_SPEED, "self._doublings + 1", "0"),
    "a priority brings the leadership back to a lagging disk": (*_SPEED, "self.sync_time / 2", "math.inf"),
}

SLOW_DISKS = [
    *(
        one_change(name, *patch, "tests/modules/core/replica/test_deferred_sync.py")
        for name, patch in _OF_DEFERRED_SYNCS.items()
    ),
    *(
        one_change(name, *patch, "tests/modules/core/raft/test_lagging_disk.py")
        for name, patch in _OF_HANDOVERS.items()
    ),
    one_change(
        "a leader commits beyond its durable index",
        *("core/raft/replication.py", "commit_by_quorum", "min(index, matches[member.id])", "index"),
        "tests/modules/core/raft/test_paper_5_3.py",
    ),
    one_change(
        "a pause for heartbeats sends entries that are not synced",
        *("core/raft/core.py", "Raft.heartbeat_during_apply", "entries=self.log.is_durable", "entries=True"),
        "tests/modules/core/raft/test_busy_driver.py",
    ),
    one_change(
        "a lock-free Range ignores that authentication has been enabled",
        *("server/services/kv/service.py", "KV._read_without_lock", "caller.is_unchecked", "False"),
        "tests/modules/server/api/auth/test_authenticator.py",
    ),
    one_change(
        "the timer is not woken for the inputs that are left to it",
        *("server/node/replica_lock.py", "ReplicaLock._try_run", "self._wake.set()", "pass"),
        "tests/modules/server/node/test_replica_lock.py",
    ),
]
