"""The loop of `Queue.work`, which calls a handler with each job of a queue or a group.

While jobs are waiting, one request acknowledges a job and takes the next, so a job costs one commit instead of two.
These remain separate operations under separate leases, and either can fail without the other.

An interrupt or a cancellation may end the loop anywhere. The loop then only closes its tickets, and the background
thread settles each job according to its progress: a job that has not started gets its attempt back, a started one
returns to the queue, and a finished one is acknowledged.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from types import AsyncGeneratorType, GeneratorType
from typing import Final, Generic, TypeVar

from raftkv.client.arguments import check_function
from raftkv.client.coordination.holding import closing
from raftkv.client.coordination.jobs import LOG, AsyncJob, Job, Jobs
from raftkv.client.coordination.tickets import Stop, checked_stop
from raftkv.client.errors import Error, NotHeld, WrongType
from raftkv.client.portal import Portal
from raftkv.protocol.versions import DEADLINES_VERSION

V = TypeVar("V")
_RETRY_DELAYS_S: Final = (1, 2, 4, 8, 16, 32, 60)
"""The delay after each failed attempt. The last one also applies to all further attempts."""
_CLEANUP_S: Final = 1.0
"""How long a loop that ends waits for the background thread to settle its jobs, besides the time of the network."""
_AWAITABLE: Final = (
    "the handler returns an awaitable, which a blocking queue cannot run: pass a plain function, or use AsyncClient"
)
_GENERATOR: Final = "the handler returns a generator, whose code would never run: pass a function without `yield`"
_FUTURE: Final = "the handler returns a future, so the job may not be done yet: let the handler wait for its result"


class WorkLoop(Generic[V]):
    """One call of `work`."""

    def __init__(self, jobs: Jobs[V], stop: Stop | None, through_outages: bool) -> None:
        self._jobs = jobs
        self._store = jobs.renewer.store
        self._stop = checked_stop(stop)
        self._through_outages = through_outages
        self._current: AsyncJob[V] | None = None
        self._next: AsyncJob[V] | None = None
        """The job that is being taken, or has been taken and not started."""

    def run_blocking(self, handler: Callable[[Job[V]], object], portal: Portal) -> None:
        """The handler runs outside the portal, so that it has its caller's context variables, and may use asyncio."""
        _check_handler(handler)
        if inspect.iscoroutinefunction(handler):
            raise WrongType(_AWAITABLE)
        try:
            while job := portal.call(self._take()):
                blocking = Job(portal, job)
                try:
                    job._ticket.mark_started()
                    result = handler(blocking)
                except Exception as error:
                    portal.call(self._retry(job, error))
                else:
                    self._accept(job, result)
                    portal.call(self._acknowledge(job))
            self._close_tickets()
        finally:
            self._close_tickets()  # twice: interrupts.py, rule 3
            with suppress(Error):  # the client is closed
                portal.call(self._await_cleanup())

    async def run(self, handler: Callable[[AsyncJob[V]], object]) -> None:
        _check_handler(handler)
        try:
            while job := await self._take():
                try:
                    job._ticket.mark_started()
                    result = handler(job)
                    while inspect.isawaitable(result):
                        result = await result
                except Exception as error:
                    await self._retry(job, error)
                else:
                    self._accept(job, result)
                    await self._acknowledge(job)
            self._close_tickets()
        except BaseException as error:
            self._close_tickets()
            if not isinstance(error, GeneratorExit):  # a coroutine that is being destroyed must not wait
                await self._await_cleanup()
            raise
        await self._await_cleanup()

    def _is_stopped(self) -> bool:
        return self._stop is not None and self._stop.is_set()

    async def _take(self) -> AsyncJob[V] | None:
        """Return the job that came with the last acknowledgement, or wait for one. Returns None after `stop`."""
        self._current = None
        while not self._is_stopped():
            if (job := self._next) is not None:
                if job.is_held():
                    self._current = job
                    self._next = None
                    return job
                job.give_back()
            await self._new_job().take(None, blocking=True, timeout=None, stop=self._stop)
        return None

    async def _take_if_free(self) -> None:
        with suppress(Error):  # if the cause persists, `_take` waits or raises it
            await self._new_job().take(None, blocking=False, timeout=None)

    def _new_job(self) -> AsyncJob[V]:
        self._next = self._jobs.new_job(None, self._through_outages)
        return self._next

    def _accept(self, job: AsyncJob[V], result: object) -> None:
        """Mark the job as finished. Raises WrongType if the handler's result shows that its work has not been done."""
        if result is not None and (reason := _why_unfinished(result)):
            if inspect.iscoroutine(result):
                result.close()  # else Python warns that it was never awaited
            job._ticket.mark_unstarted()
            raise WrongType(reason)
        if not job._is_settled:
            job._ticket.mark_finished()

    async def _acknowledge(self, job: AsyncJob[V]) -> None:
        if job._is_settled:
            return
        job._is_settled = True
        is_emulated = self._store._driver.state_version < DEADLINES_VERSION  # by old_nodes.py, in several requests
        takes_next = not (self._jobs.seems_empty or is_emulated or self._is_stopped())
        try:
            await closing(job.holder(), job._ticket.ack(self._take_if_free if takes_next else None))
        except Error as error:
            self._tolerate(error, job, "is done, but may run again")

    async def _retry(self, job: AsyncJob[V], failure: Exception) -> None:
        text = "raftkv: job %r of the queue %r has failed in attempt %d"
        LOG.error(text, job.id, job.queue, job.attempts, exc_info=failure)
        if not job._is_settled:
            try:
                await job.release(_RETRY_DELAYS_S[min(job.attempts, len(_RETRY_DELAYS_S)) - 1])
            except Error as error:
                self._tolerate(error, job, "returns without a delay")

    def _tolerate(self, error: Error, job: AsyncJob[V], consequence: str) -> None:
        """Log the loss of a job or an outage, and raise any other error."""
        if not (isinstance(error, NotHeld) or self._store.outage.is_transient(error)):
            raise error
        LOG.warning("raftkv: job %r of the queue %r %s: %s", job.id, job.queue, consequence, error)

    def _close_tickets(self) -> None:
        for job in self._current, self._next:
            if job is not None:
                job._ticket.close()

    async def _await_cleanup(self) -> None:
        await self._jobs.renewer.await_revocations(_CLEANUP_S + self._store.cluster.search.distance_s)


def _check_handler(handler: object) -> None:
    check_function("handler", handler)
    if inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler):
        raise WrongType(_GENERATOR)


def _why_unfinished(result: object) -> str | None:
    if inspect.isawaitable(result):
        return _AWAITABLE
    if isinstance(result, GeneratorType | AsyncGeneratorType):
        return _GENERATOR
    return _FUTURE if isinstance(result, Future) else None
