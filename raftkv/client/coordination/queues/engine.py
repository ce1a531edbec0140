"""Takes, prefetches, settles, retries and quarantines jobs for every kind of worker.

Two drivers use an engine. work_loop.py runs one job after the other, for `work` and for Django. dispatcher.py hands the
jobs to Celery, which runs many at once.

While jobs are waiting, one request acknowledges a batch of jobs and takes the next (batches.py), so a job costs at most
one commit. These remain separate operations under separate leases, and each can fail without the others.

An interrupt or a cancellation may end a driver anywhere. It then only calls `close`, and the background thread settles
each job according to its progress: a job that has not started gets its attempt back, a started one returns to the
queue, and a finished one is acknowledged.
"""

import math
from collections.abc import Awaitable, Callable
from typing import Any, Final

from raftkv.client.coordination.holds.leases import OnLost
from raftkv.client.coordination.holds.waiting import POLL_S, Stop
from raftkv.client.coordination.queues.batches import Batch
from raftkv.client.coordination.queues.crashes import CrashMarker
from raftkv.client.coordination.queues.job_log import LOG, log_fields
from raftkv.client.coordination.queues.job_ticket import ack_and_take
from raftkv.client.coordination.queues.jobs import AsyncJob, Jobs
from raftkv.client.coordination.queues.lost_locks import raise_if_lost, stop_at_loss
from raftkv.client.coordination.queues.options import retry_delay
from raftkv.client.coordination.queues.quarantine import Quarantine
from raftkv.client.errors import Error, NotHeld
from raftkv.client.failures import REFUSALS
from raftkv.client.runtime.tasks import sleep
from raftkv.common.protocol.key_ranges import quoted
from raftkv.common.rpc import StatusCode

NOT_ACKNOWLEDGED: Final = "is done, but may run again"
_SUSPECT_DELAY_S: Final = 5
"""The delay of a suspected poison job while the quarantine is occupied by another job whose handler takes long."""
_CLEANUP_S: Final = 1.0
"""How long an engine waits for the background thread to settle its jobs, plus the network's latency."""
_REFUSED_PAUSE_S: Final = 2.0
"""The pause after a refused take. Each attempt may cost the members a handshake or a password check."""

type OnRefusal = Callable[[Error], bool]
"""Called with the error if the worker lacks a login or a permission. Returns whether the worker should wait and retry.
"""


class Engine[V]:
    """The jobs of one consumer, from before they are taken until they are settled or handed over."""

    def __init__(
        self,
        jobs: Jobs[V],
        stop: Stop | None,
        through_outages: bool,
        *,
        on_lost: OnLost | None = None,
        on_refusal: OnRefusal | None = None,
        quarantine: Quarantine | None = None,
    ) -> None:
        self._jobs = jobs
        self._store = jobs.renewer.store
        self._stop = stop_at_loss(self._store, stop)
        self._through_outages = through_outages
        self._on_lost = on_lost
        self._on_refusal = on_refusal
        self._quarantine = quarantine
        self.batch: Batch[V] = Batch(jobs.renewer)
        self._former_jobs: list[AsyncJob[V]] = []
        """The jobs of the previous batch, until they are acknowledged."""

    # ---- taking ------------------------------------------------------------------------------------------------------

    async def next_job(self, prefetch: int, max_attempts: int) -> AsyncJob[V] | None:
        """Return the next job for a work loop, or None after `stop`. Raises NotHeld if a lock around the loop is lost.
        The loop must have settled the previous job."""
        while not self._is_stopped():
            if job := self.batch.next_job():
                marker = CrashMarker(self._jobs.renewer, job.ticket, max_attempts)
                if job.attempts == 1 or await self._admit(job, await marker.count_crashes(), max_attempts):
                    job.marker = marker
                    return job
            await self.refill(self.batch.next_size(prefetch))
            if prefetch > 1 and self.batch.separate_retries():
                await self._await_settled()
                if returned := self.batch.first_returned:  # else each batch could return the same job of a group
                    self._jobs.selector.repeat_turn(returned.ticket.take_operation)
        await self._replace_batch(0)
        raise_if_lost(self._stop)
        return None

    async def refill(self, count: int) -> None:
        """Begin a new batch with up to `count` jobs that are free now. If it gets none, wait for one job. The batch
        stays empty after `stop` or a refusal."""
        if self.batch.was_cut_short():  # else later jobs could overtake those that are being returned
            await self.await_cleanup()
        must_wait = self._jobs.seems_empty or (self._quarantine is not None and self._quarantine.is_paused())
        await self._replace_batch(0 if must_wait or self._is_stopped() or not self._store.min_ttl else count)
        if not (self.batch.waiting or self._is_stopped()):
            await self._wait_for_job()

    async def _replace_batch(self, count: int) -> None:
        """Acknowledge the finished jobs, and take `count` jobs if they are free, in one request."""
        finished = [job for job in self.batch.end() if not job.is_settled]
        self._former_jobs = self.batch.jobs
        self.batch = Batch(self._jobs.renewer)
        new = [self._new_job() for _ in range(count)]
        for job in finished:
            job.is_settled = True
        outcomes = await ack_and_take(self._store, [job.ticket for job in finished], [job.as_take() for job in new])
        self._former_jobs = []
        self.batch.waiting.extend([job for job in new if job.ticket.is_acquired])
        failures = [(job, error) for job, error in zip(finished, outcomes, strict=True) if error]
        if errors := [error for job, error in failures if not self._log_if_harmless(job, error, NOT_ACKNOWLEDGED)]:
            raise errors[0]

    async def _wait_for_job(self) -> None:
        job = self._new_job()
        try:
            if await job.take(None, True, timeout=None, stop=self._stop):
                job.ticket.mark_unstarted()
                self.batch.waiting.append(job)
        except Error as error:
            if not (self._on_refusal and _is_refusal(error) and (self._on_refusal(error) or self._is_stopped())):
                raise
            await sleep(_REFUSED_PAUSE_S)

    def _new_job(self) -> AsyncJob[V]:
        self.batch.jobs.append(job := AsyncJob(self._jobs, self._on_lost, self._through_outages))
        job.ticket.quarantine = self._quarantine
        job.ticket.stop = self._stop
        job.ticket.on_refusal = self._on_refusal
        return job

    def hand_over(self, job: AsyncJob[V]) -> None:
        """Pass a job of the batch to the caller, which must then settle it."""
        job.ticket.mark_started()
        self.batch.jobs.remove(job)

    def _is_stopped(self) -> bool:
        return self._stop is not None and self._stop.is_set()

    # ---- poison jobs -------------------------------------------------------------------------------------------------

    async def _admit(self, job: AsyncJob[V], crashes: int, max_attempts: int) -> bool:
        """Quarantine a redelivered job if it may kill the process. Returns False if the job was returned to its queue
        instead.
        """
        quarantine = self._quarantine
        if quarantine is not None and crashes >= (1 if 0 < max_attempts <= job.attempts else 2):
            # If a job has crashed even in quarantine, delay it after each restart, so that the other jobs run first.
            delay = max(math.ceil(retry_delay(crashes) - quarantine.uptime), 0) if crashes > 2 else 0
            if delay or not quarantine.begin():
                delay = delay or (0 if quarantine.is_paused() else _SUSPECT_DELAY_S)
                await self._send(job, job.release(delay, count_attempt=False), "has not started")
                return False
            log_job(LOG.warning, job, "may have killed its worker, so attempt %d runs alone", job.attempts)
            while quarantine.awaits_others() and job.is_held() and not self._is_stopped():
                await sleep(POLL_S)
            await self.await_cleanup()  # the prefetched jobs of the other loops return in the background
        if job.is_held() and not self._is_stopped():
            return True
        self._end_quarantine()
        job.give_back()
        return False

    def _end_quarantine(self) -> None:
        if self._quarantine is not None:
            self._quarantine.end()

    # ---- settling ----------------------------------------------------------------------------------------------------

    async def settle(self, job: AsyncJob[V], failure: BaseException | None) -> None:
        """Schedule a retry of a job from `next_job` if it has failed.
        Otherwise acknowledge it with the next request."""
        if failure is not None:
            await self._send(job, job.retry_later(), "could not be scheduled for a retry")
        elif not job.is_settled:
            self.batch.finished.append(job)
        if job.attempts > 1 and job.marker is not None:
            self._end_quarantine()
            await job.marker.note_survival()
        if job.ticket.is_set_aside:
            await job.record_failure(failure)

    async def _send(self, job: AsyncJob[V], settlement: Awaitable[None], consequence: str) -> None:
        try:
            await settlement
        except Error as error:
            if not self._log_if_harmless(job, error, consequence):
                raise

    def _log_if_harmless(self, job: AsyncJob[V], error: Error, consequence: str) -> bool:
        """Log the error and return True if the job is lost, or if the worker can wait until the error clears."""
        can_pass = self._store.outage.is_transient(error) or (self._on_refusal is not None and _is_refusal(error))
        if is_harmless := can_pass or isinstance(error, NotHeld):
            log_job(LOG.warning, job, "%s: %s", consequence, error)
        return is_harmless

    async def _await_settled(self) -> None:
        """Wait until the cluster has confirmed the returns and acknowledgements that the background thread sends."""
        for done in self._jobs.renewer.revocations():
            while not (await done.wait(POLL_S) or self._is_stopped()):
                self._jobs.renewer.check_open()

    def close(self) -> None:
        """Let the background thread settle all jobs. This never blocks, and is idempotent."""
        self.batch.end()
        for job in self._former_jobs + self.batch.jobs:
            job.ticket.close()
        if self._quarantine is not None:
            self._quarantine.end()
            self._quarantine.mark_idle()

    async def await_cleanup(self) -> None:
        await self._jobs.renewer.await_revocations(_CLEANUP_S + self._store.cluster.search.distance_s)


def _is_refusal(error: Error) -> bool:
    return StatusCode[error.code] in REFUSALS


def log_job(log: Callable[..., None], job: AsyncJob[Any], text: str, *arguments: object, **options: Any) -> None:
    """Log a message that begins with the job's id and queue. `log` is a method of `LOG`."""
    fields = log_fields(job.queue, job.ticket.job)
    log("raftkv: job %r of the queue %s " + text, job.id, quoted(job.queue), *arguments, extra=fields, **options)
