"""Mutants of workers that prefetch jobs, and of leaders that gather writes."""

from tests.harness.mutants.mutant import Mutant, one_change

_BATCHES, _ENGINE = "client/coordination/queues/batches.py", "client/coordination/queues/engine.py"


def _of_prefetch(name: str, module: str, place: str, old: str, new: str, test: str) -> Mutant:
    return one_change(
        f"batching: {name}",
        module,
        place,
        old,
        new,
        f"tests/modules/client/coordination/queues/test_prefetch.py::{test}",
    )


def _of_gathering(name: str, module: str, place: str, old: str, new: str) -> Mutant:
    return one_change(f"batching: {name}", module, place, old, new, "tests/modules/core/replica/test_gathering.py")


BATCHING = [
    _of_prefetch(
        "a prefetched job begins after its hold was lost",
        *(_BATCHES, "Batch.next_job", "job.is_held() and ", ""),
        "test_job_whose_hold_is_lost_does_not_begin",
    ),
    _of_prefetch(
        "jobs with a single attempt are prefetched",
        *(_BATCHES, "checked_prefetch", "max_attempts == 1", "False"),
        "test_batches_double_up_to_the_limit",
    ),
    _of_prefetch(
        "a job on a later attempt begins before its neighbours have returned",
        *(_ENGINE, "Engine.next_job", "await self._await_settled()", "pass"),
        "test_job_on_a_later_attempt_is_held_alone",
    ),
    _of_prefetch(
        "later jobs overtake those that a slow batch returns",
        *(_ENGINE, "Engine.refill", "self.batch.was_cut_short()", "False"),
        "test_later_jobs_do_not_overtake_those_that_a_slow_batch_returns",
    ),
    _of_gathering(
        "a renewal is held", "core/replica/gathering.py", "Gathering.arrived", "self._is_urgent = True", "pass"
    ),
    _of_gathering(
        "a follower's wait overtakes its held write",
        *("core/replica/intake.py", "Intake._gather"),
        "isinstance(item, FollowerWaits)",
        "False",
    ),
]
