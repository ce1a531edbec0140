"""Takes jobs from several queues at once (`client.queue_group`)."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Generic, TypeVar, overload

from raftkv.client.arguments import Seconds, checked_name
from raftkv.client.coordination.holds.leases import OnLost
from raftkv.client.coordination.holds.tickets import Stop, checked_stop
from raftkv.client.coordination.queues.jobs import AsyncJob, Job, Jobs
from raftkv.client.coordination.queues.work_loop import WorkLoop
from raftkv.client.errors import WrongType, WrongValue
from raftkv.client.portal import Blocking
from raftkv.protocol.queue_keys import MAX_GROUP

V = TypeVar("V")


def checked_names(names: Iterable[str | bytes]) -> list[bytes]:
    if isinstance(names, str | bytes) or not isinstance(names, Iterable):
        raise WrongType(f"names must be a list, not {type(names).__name__}")
    checked = [*dict.fromkeys(map(checked_name, names))]
    if not 0 < len(checked) <= MAX_GROUP:
        raise WrongValue(f"a group must have 1 to {MAX_GROUP} queues, not {len(checked)}")
    return checked


class AsyncQueueGroup(Generic[V]):
    """`QueueGroup` for the tasks of an event loop."""

    def __init__(self, jobs: Jobs[V]) -> None:
        self._jobs = jobs

    def __repr__(self) -> str:
        return f"<AsyncQueueGroup {self._jobs.names!r}>"

    @overload
    async def take(
        self, timeout: None = None, on_lost: OnLost | None = None, *, stop: None = None, through_outages: bool = False
    ) -> AsyncJob[V]: ...

    @overload
    async def take(
        self,
        timeout: Seconds | None = None,
        on_lost: OnLost | None = None,
        *,
        stop: Stop | None = None,
        through_outages: bool = False,
    ) -> AsyncJob[V] | None: ...

    async def take(
        self,
        timeout: Seconds | None = None,
        on_lost: OnLost | None = None,
        *,
        stop: Stop | None = None,
        through_outages: bool = False,
    ) -> AsyncJob[V] | None:
        """As `QueueGroup.take`."""
        job = self._jobs.new_job(on_lost, through_outages)
        return job if await job.take(None, True, timeout, stop=checked_stop(stop)) else None

    async def work(
        self,
        handler: Callable[[AsyncJob[V]], object],
        *,
        stop: Stop | None = None,
        through_outages: bool = False,
        prefetch: int = 1,
    ) -> None:
        """As `QueueGroup.work`. The handler's result is awaited if it is awaitable."""
        await WorkLoop(self._jobs, stop, through_outages, prefetch).run(handler)


class QueueGroup(Blocking[AsyncQueueGroup[V]]):
    """Several queues that one worker serves."""

    @overload
    def take(
        self, timeout: None = None, on_lost: OnLost | None = None, *, stop: None = None, through_outages: bool = False
    ) -> Job[V]: ...

    @overload
    def take(
        self,
        timeout: Seconds | None = None,
        on_lost: OnLost | None = None,
        *,
        stop: Stop | None = None,
        through_outages: bool = False,
    ) -> Job[V] | None: ...

    def take(
        self,
        timeout: Seconds | None = None,
        on_lost: OnLost | None = None,
        *,
        stop: Stop | None = None,
        through_outages: bool = False,
    ) -> Job[V] | None:
        """Wait for a job of any of the queues, and hold it. The arguments are those of `Queue.take`."""
        job = Job(self._portal, self._twin._jobs.new_job(on_lost, through_outages))
        return job if job._acquiring(job._twin.take(None, True, timeout, stop=checked_stop(stop))) else None

    def work(
        self,
        handler: Callable[[Job[V]], object],
        *,
        stop: Stop | None = None,
        through_outages: bool = False,
        prefetch: int = 1,
    ) -> None:
        """Call `handler` with the jobs of all these queues, as `Queue.work` does."""
        WorkLoop(self._twin._jobs, stop, through_outages, prefetch).run_blocking(handler, self._portal)
