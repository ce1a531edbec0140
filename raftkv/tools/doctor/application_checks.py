"""Checks the applications' queues and locks. These findings never make DOCTOR fail, since a task may legitimately take
long.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from raftkv.client.errors import Error
from raftkv.common.protocol.celery_jobs import is_control_queue
from raftkv.common.protocol.client_identity import show_process
from raftkv.common.protocol.key_ranges import quoted_with_ending
from raftkv.common.protocol.lock_keys import name_of
from raftkv.common.protocol.schedule_records import is_too_long
from raftkv.tools.doctor.applications import longest_locks, read_queues, show_age, show_hold
from raftkv.tools.doctor.finding_table import NOTICE, WARNING
from raftkv.tools.doctor.remedies import with_command
from raftkv.tools.doctor.report import MAX_SHOWN, Finding, first_few
from raftkv.tools.doctor.view import ExaminedCluster
from raftkv.wire import raft_pb2 as wire

_LONG_MS: Final = 60_000
_MANY_ATTEMPTS: Final = 5
_BLOCKING_ATTEMPTS: Final = 3
"""The attempts after which a job that blocks its ordering key is reported. Other jobs are reported later."""
_COUNTED_HOLDS: Final = 100
"""The most holds of one queue that a leader lists."""
_IF_HUNG: Final = "If that is unusually long, inspect this process, and stop it if it hangs"
_IF_UNREACHABLE: Final = (
    "If you cannot stop it, release this hold, although the process may then run concurrently with the next holder"
)
_KILL_WORKER: Final = "kill the worker with SIGKILL and start it again, since a warm shutdown would wait for the task"
_TERMINATE: Final = "Celery's `terminate` discards the task, and works only with the pools prefork, gevent and eventlet"

type _Queues = Sequence[wire.QueuesResponse.Queue]


def check_applications(view: ExaminedCluster) -> Iterator[Finding]:
    if view.client is not None and view.leader is not None:
        with suppress(Error):  # other checks report a cluster that does not serve
            queues = [queue for queue in read_queues(view.client) if not is_control_queue(queue.name)]
            yield from first_few(_without_worker(queues))
            yield from first_few(_expired(queues))
            yield from first_few(_returning(view, queues))
            yield from first_few(_blocked(view, queues))
            yield from first_few(_held_jobs(view, queues))
            yield from first_few(_held_locks(view, longest_locks(view.client)))
            yield from first_few(_failed(view, queues))


def _without_worker(queues: _Queues) -> Iterator[Finding]:
    for queue in sorted(queues, key=lambda each: -each.waiting):
        if queue.waiting and queue.health.unserved_ms >= _LONG_MS:
            yield Finding.of(
                "no_worker",
                f"no worker has taken a job of the queue {quoted_with_ending(queue.name)} for "
                f"{show_age(queue.health.unserved_ms / 1000)}, with {queue.waiting} waiting",
                "Start a worker for this queue, or correct the queue's name in the program that enqueues the jobs.",
            )


def _expired(queues: _Queues) -> Iterator[Finding]:
    for queue in sorted(queues, key=lambda each: -each.health.expired):
        if queue.health.expired:
            if queue.running_limit or queue.rate_limit:
                remedy = "Check that this queue has workers, and that its limits (see QUEUES) are high enough"
            else:
                remedy = "Start more workers for this queue"
            yield Finding.of(
                "jobs_expired",
                f"{queue.health.expired} of the jobs in the queue {quoted_with_ending(queue.name)} expired before a "
                "worker took them",
                f"{remedy}, or give its jobs a longer expiry time.",
            )


def _returning(view: ExaminedCluster, queues: _Queues) -> Iterator[Finding]:
    advice = (
        "The worker's log should say why the job fails. Set max_attempts to limit the retries of future jobs. Move "
        "this job to the failed jobs (RETRY puts it back)"
    )
    for queue in sorted(queues, key=lambda each: -each.health.most_attempts):
        if (health := queue.health).most_attempts >= _MANY_ATTEMPTS:
            worker = f"; the last retry was by {show_process(health.retried_by)}" if health.retried_by else ""
            yield Finding.of(
                "job_returns",
                f"{_name_job(health.most_attempted, health.most_attempted_task)} keeps returning to the queue "
                f"{quoted_with_ending(queue.name)}, and has had {health.most_attempts} attempts{worker}",
                with_command(advice, view.client, "cancel --force", queue.name, health.most_attempted),
            )


def _blocked(view: ExaminedCluster, queues: _Queues) -> Iterator[Finding]:
    advice = (
        "The jobs of an ordering key run one at a time, so more workers do not help. If this job keeps failing or "
        "hangs, the worker's log should say why. To let the others run first, move it to the failed jobs (RETRY puts "
        "it back behind them)"
    )
    for queue in sorted(filter(_is_blocked, queues), key=lambda each: -each.health.blockage.waited_ms):
        blockage = queue.health.blockage
        first = blockage.first
        followers = "1 job" if blockage.followers == 1 else f"{blockage.followers} jobs"
        yield Finding.of(
            "key_blocked",
            f"the job {quoted_with_ending(first.id)} of the queue {quoted_with_ending(queue.name)} blocks {followers} "
            f"with the ordering key {quoted_with_ending(first.ordering_key)}, of which the oldest has waited for "
            f"{show_age(blockage.waited_ms / 1000)}; {_describe_blocker(first)}",
            with_command(advice, view.client, "cancel --force", queue.name, first.id),
        )


def _is_blocked(queue: wire.QueuesResponse.Queue) -> bool:
    """Whether an ordering key holds up jobs for long, and not merely a pause, a limit or a lack of workers."""
    blockage = queue.health.blockage
    first = blockage.first
    if queue.is_paused or not blockage.followers:
        return False
    if first.attempts >= _BLOCKING_ATTEMPTS:
        return True
    if first.state == wire.JobsResponse.DELAYED:
        # A long backoff is reported at once. The delay of a job without attempts comes from `put`, and is deliberate.
        return blockage.waited_ms + (first.due_ms if first.attempts else 0) >= _LONG_MS
    has_free_jobs = queue.ready or queue.health.is_at_limit
    return first.state == wire.JobsResponse.RUNNING and not has_free_jobs and blockage.waited_ms >= _LONG_MS


def _describe_blocker(job: wire.JobsResponse.Job) -> str:
    if job.state == wire.JobsResponse.RUNNING:
        return f"it is in attempt {job.attempts}, held by {show_process(job.process) or 'an unknown process'}"
    attempts = "1 attempt" if job.attempts == 1 else f"{job.attempts} attempts"
    if job.state == wire.JobsResponse.DELAYED:
        return f"it has had {attempts}, and is due in {show_age(job.due_ms / 1000)}"
    return f"it has had {attempts}, and waits for a worker"


def _failed(view: ExaminedCluster, queues: _Queues) -> Iterator[Finding]:
    advice = "After you have fixed the cause, RETRY requeues the jobs. DISCARD deletes them. To see why, list them"
    for queue in sorted(queues, key=lambda each: -each.failed):
        if queue.failed:
            jobs = "job" if queue.failed == 1 else "jobs"
            problem = f"the queue {quoted_with_ending(queue.name)} has {queue.failed} failed {jobs}"
            yield Finding.of("jobs_failed", problem, with_command(advice, view.client, "failed", queue.name))


def _held_jobs(view: ExaminedCluster, queues: _Queues) -> Iterator[Finding]:
    holds = [(hold, queue) for queue in queues for hold in queue.health.holds if hold.held_ms >= _LONG_MS]
    for rank, (hold, queue) in enumerate(sorted(holds, key=lambda each: -each[0].held_ms)):
        job = _name_job(hold.name, hold.task)
        problem = f"{job} of the queue {quoted_with_ending(queue.name)} {_held(hold, queue.waiting)}"
        if hold.state == wire.HoldReport.PREFETCHED:
            problem += "; it is only prefetched, and the worker has started no task in that time"
        if rank < MAX_SHOWN and queue.running > 1:  # listing all holds of all queues would burden the leader
            problem += _count_long_holds(view, queue.name)
        yield Finding.of("long_hold", problem, _advice_for_job(view, queue.name, hold))


def _count_long_holds(view: ExaminedCluster, name: bytes) -> str:
    """Return a clause with the number of the queue's long holds; empty unless there are several."""
    assert view.client is not None
    for queue in read_queues(view.client, name, _COUNTED_HOLDS):
        holds = [hold for hold in queue.health.holds if hold.held_ms >= _LONG_MS]
        if len(holds) > 1:
            count = f"at least {len(holds)}" if _COUNTED_HOLDS == len(holds) < queue.running else len(holds)
            prefetched = sum(hold.state == wire.HoldReport.PREFETCHED for hold in holds)
            detail = f" ({prefetched} prefetched)" if prefetched else ""
            return f"; {count} of the queue's {queue.running} running jobs have been held for over a minute{detail}"
    return ""


def _advice_for_job(view: ExaminedCluster, queue: bytes, hold: wire.Hold) -> str:
    if hold.state == wire.HoldReport.PREFETCHED:
        advice = (
            f"`celery inspect active` shows the task that blocks it. If that task hangs, {_KILL_WORKER}. Without "
            f"task_acks_late, this sets the running tasks aside. {_TERMINATE}."
        )
        return _with_release(view, hold, advice, "To give the prefetched task to another worker", queue, hold.name)
    if hold.task.name:
        is_of_django = hold.task.id.encode() == hold.name  # a Django task has its job's id, but a Celery task does not
        remedy = _KILL_WORKER if is_of_django else f"{_KILL_WORKER}. {_TERMINATE}"
        advice = (
            f"If that is unusually long, look for the task in the worker's log. If it hangs, {remedy}. "
            "To keep the task from blocking the next worker, first move it to the failed jobs (RETRY puts it back)"
        )
        return with_command(advice, view.client, "cancel --force", queue, hold.name)
    advice = f"{_IF_HUNG}: another worker then gets the job. QUEUES with the queue's name lists further holders."
    return _with_release(view, hold, advice, _IF_UNREACHABLE, queue, hold.name)


def _held_locks(view: ExaminedCluster, holds: Sequence[wire.Hold]) -> Iterator[Finding]:
    for hold in sorted(filter(_is_long, holds), key=lambda each: not (each.waiting or _is_run(each))):
        name = name_of(hold.name)
        if _is_run(hold):
            problem = (
                f"a run of the schedule {quoted_with_ending(name)} has not ended: its lock {_held(hold, hold.waiting)}"
            )
            if hold.success_ms:
                problem += f"; the last successful run took {show_age(hold.success_ms / 1000)}"
            advice = f"{_IF_HUNG}: another process then starts the next run when it is due."
        else:
            problem = f"the lock {quoted_with_ending(name)} {_held(hold, hold.waiting)}"
            advice = f"{_IF_HUNG}: that frees the lock."
        advice = _with_release(view, hold, advice, _IF_UNREACHABLE, name)
        yield Finding.of("long_hold", problem, advice, level=WARNING if hold.success_ms else NOTICE)


def _is_run(hold: wire.Hold) -> bool:
    return hold.state == wire.HoldReport.RUNNING


def _is_long(hold: wire.Hold) -> bool:
    return is_too_long(hold.held_ms / 1000, hold.success_ms / 1000) if _is_run(hold) else hold.held_ms >= _LONG_MS


def _with_release(view: ExaminedCluster, hold: wire.Hold, advice: str, purpose: str, *names: bytes) -> str:
    command = f"release --lease {hold.lease:x} --token {hold.token}"
    return with_command(f"{advice} {purpose}", view.client, command, *names)


def _name_job(id: bytes, task: wire.CeleryTask) -> str:
    job = f"the job {quoted_with_ending(id)}"
    return f"the task {task.name}[{task.id}] in {job}" if task.name else job


def _held(hold: wire.Hold, waiting: int) -> str:
    held = show_hold(show_process(hold.process, hold.program), hold.held_ms / 1000, hold.is_at_least)
    return f"has been {held}, with {waiting} waiting"
