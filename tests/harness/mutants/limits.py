"""Mutants of the limits of queues, and of groups by prefix. Their model has to notice each."""

from tests.harness.mutants.mutant import Mutant, one_change

_LIMITS = "core/state/coordination/queue_limits.py"
_INDEX = "core/state/coordination/job_index.py"
_QUEUES = "core/state/coordination/queues.py"
_WAITS = "server/services/coordination/waits.py"
_MODEL = "tests/modules/core/state/coordination/test_limits_at_random.py"

_CHANGES = {
    "one job too many runs": (
        _LIMITS,
        "QueueLimits.allowance",
        "limits.running - running",
        "limits.running + 1 - running",
    ),
    "a take by name ignores them": (_QUEUES, "_choose", "name in jobs.limits.by_name and", "False and"),
    "a take is not counted": (_QUEUES, "_take", "if name in store.jobs.limits.buckets:", "if False:"),
    "a quiet time saves up without end": (
        _LIMITS,
        "TokenBucket._used_at",
        "self._per_ms, 0)",
        "self._per_ms, -10**15)",
    ),
    "a slow rate allows no job": (_LIMITS, "TokenBucket.__init__", "self._per_ms, _JOB)", "self._per_ms, 0)"),
    "a count expires too early": (_LIMITS, "TokenBucket.after_take", "used // (1000 * self._per_ms) + 1", "1"),
    "a snapshot loses them": ("core/state/store.py", "Store.restore_keys", "self.jobs.enable_limits()", "pass"),
    "a throttled queue is forgotten": (
        _INDEX,
        "JobIndex._update_readiness",
        "self.limits.throttle(name, bucket.refilled_ms)",
        "pass",
    ),
    "a refilled queue is not ready": (_INDEX, "JobIndex.release_throttled", "self._ready.add(name)", "pass"),
    "a group misses later queues": (_INDEX, "JobIndex.update", "self._ready is not None or ", ""),
    "a queue keeps its turn": (_INDEX, "JobIndex.ready_queues", 'max(after + b"\\0", prefix)', "max(after, prefix)"),
    "a group leaves its prefix": (_INDEX, "JobIndex.ready_queues", "name.startswith(prefix) and ", ""),
    "a turn outlasts its entry": ("core/state/machine.py", "StateMachine.apply", "self.jobs.turns = {}", "pass"),
    "a repeated take by prefix loses its job": (_QUEUES, "recall_job_by_prefix", "taken_at == revision", "False"),
    "a refill wakes no worker": (_INDEX, "JobIndex.release_throttled", "self.changed.setdefault(name, 0)", "pass"),
    "the timer is set only once": (_WAITS, "Waits.follow", "self._set_timer(machine)", "pass"),
    "a worker at the limit polls": (_WAITS, "Waits.ask", "takeable(name, time_ms)", "free(name)"),
    "a job wakes no group by prefix": (_WAITS, "_PrefixWaiters.first_for", "name[:length]", "name"),
}

LIMITS: list[Mutant] = [one_change(f"limits: {name}", *change, _MODEL) for name, change in _CHANGES.items()]
