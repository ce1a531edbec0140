"""The methods `take` and `work`, for one queue (queue.py) and for several at once (`client.queue_group`)."""

from collections.abc import Callable, Iterable
from typing import Any, overload

from raftkv.client.arguments import Seconds, as_bytes, checked_name, warn_if_pattern
from raftkv.client.coordination.holds.leases import OnLost
from raftkv.client.coordination.holds.waiting import Stop, checked_stop
from raftkv.client.coordination.queues.jobs import AsyncJob, Job, Jobs, check_parts, checked_queue_name
from raftkv.client.coordination.queues.selection import NamedQueues, QueuesByPrefix, QueueSelector
from raftkv.client.coordination.queues.work_loop import WorkLoop
from raftkv.client.errors import WrongType, WrongValue
from raftkv.client.portal import Blocking
from raftkv.common.protocol.queue_keys import MAX_GROUP


def group_selector(names: Iterable[str | bytes] | None, prefix: str | bytes | None, ordered: bool) -> QueueSelector:
    """Check the arguments of `queue_group` that choose its queues."""
    if names is not None and prefix is None:
        return NamedQueues(_checked_names(names), ordered)
    if names is not None or prefix is None:
        raise WrongType("a group needs either a list of names or prefix=, but not both")
    if ordered:
        raise WrongValue("a group by prefix serves its queues in turn: for ordered=True, list their names")
    if not (checked := as_bytes("prefix", prefix)):
        raise WrongValue('the prefix of a group must not be empty: give the queues a common one, such as "jobs/"')
    check_parts("a prefix", checked.rpartition(b"/")[0], b".jobs", b".taken")
    if checked.endswith(b"*"):  # a glob pattern matches no queue, so the workers would wait for ever
        warn_if_pattern(checked)
    return QueuesByPrefix(checked)


def _checked_names(names: Iterable[str | bytes]) -> list[bytes]:
    if isinstance(names, str | bytes) or not isinstance(names, Iterable):
        advice = "for all queues whose names begin with a prefix, pass prefix="
        raise WrongType(f"names must be a list, not {type(names).__name__}: {advice}")
    checked = [*dict.fromkeys(checked_queue_name(checked_name(name)) for name in names)]
    if not 0 < len(checked) <= MAX_GROUP:
        raise WrongValue(f"a group must have 1 to {MAX_GROUP} queues, not {len(checked)}")
    return checked


class AsyncConsumer[V]:
    """`Consumer` for the tasks of an event loop."""

    def __init__(self, jobs: Jobs[V]) -> None:
        self._jobs = jobs

    @property
    def shared(self) -> Jobs[V]:
        """The settings and state of this queue or group, for the library's own modules."""
        return self._jobs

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
        """As `Queue.take`."""
        job = AsyncJob(self._jobs, on_lost, through_outages)
        return job if await job.take(None, True, timeout, stop=checked_stop(stop)) else None

    async def work(
        self,
        handler: Callable[[AsyncJob[V]], object],
        *,
        stop: Stop | None = None,
        through_outages: bool = False,
        prefetch: int = 1,
    ) -> None:
        """As `Queue.work`. The handler's result is awaited if it is awaitable."""
        await WorkLoop(self._jobs, stop, through_outages, prefetch).run(handler)


class AsyncQueueGroup[V](AsyncConsumer[V]):
    """`QueueGroup` for the tasks of an event loop."""

    def __repr__(self) -> str:
        return f"<AsyncQueueGroup {self._jobs.selector!r}>"


class Consumer[A: AsyncConsumer[Any], V](Blocking[A]):
    """The methods that a queue and a group of queues share."""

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
        """Wait for the next job that no worker holds, and hold it. Returns None if there is none within `timeout`
        seconds, or before the event `stop` is set. Without a timeout, it waits through outages too. `on_lost` is called
        if the job's lease ends while this worker holds it. If `timeout` expires while a request is in flight, the call
        waits up to 5 seconds for the response.

        With `through_outages`, the job is lost only when the cluster says so, and `ack` waits for the cluster, even
        after `stop` is set. The worker then keeps the job through an outage of any length. In a network partition,
        however, it does not learn that another worker has taken the job.
        """
        job = AsyncJob(self._twin.shared, on_lost, through_outages)
        try:
            is_held = self._portal.call(job.take(None, True, timeout, stop=checked_stop(stop)))
            return Job(self._portal, job) if is_held else None
        except BaseException:  # an interrupt may come after the coroutine has ended
            job.ticket.close()
            raise

    def work(
        self,
        handler: Callable[[Job[V]], object],
        *,
        stop: Stop | None = None,
        through_outages: bool = False,
        prefetch: int = 1,
    ) -> None:
        """Call `handler` with one job after the other, until the event `stop` is set.

        A job is acknowledged when the handler returns, unless the handler has called `ack` or `release`. If it raises
        an `Exception`, that is logged, and the job is retried after the next delay of the queue's `backoff`. If the
        queue has `keep`, the value that the handler returns is stored as the job's result.
        A handler that returns an awaitable, a generator or a future has not done its job, so `work` returns the job to
        the queue and raises WrongType.

        After a lost job or an outage, the loop logs a warning and continues. It raises errors that waiting cannot fix,
        such as a missing permission or a closed client. In the block of a lock, it raises NotHeld once that is lost.
        `through_outages` is as in `take`.

        When `stop` is set, `work` lets the handler finish, acknowledges its job, and returns. `stop` may be an event of
        `threading`, `multiprocessing` or `asyncio`. If Ctrl-C, `sys.exit()` or a cancellation interrupts the handler,
        `work` returns the job, which has used an attempt. It then passes the exception on, even if the handler's
        cleanup fails.

        A job is quarantined, so that it runs alone, if its worker has died in two attempts in a row, or in the one
        before its last. The process's other loops then pause for up to 10 seconds. The job waits up to 5 of these
        seconds for their running jobs to end. A process never runs two quarantined jobs at once. A cancellation or an
        interrupt does not count as a death.

        With `prefetch`, from 1 to 1000, one request acknowledges and takes up to that many jobs, but only as many as
        the handler finishes in about 20 ms. If the handler then takes longer than 0.2 seconds, the finished jobs are
        acknowledged, and the others return to the queue. A worker that is killed repeats up to `prefetch` finished
        jobs, and costs each prefetched job one attempt. A prefetched job no longer expires. A job on a later attempt is
        handled alone, and with `max_attempts=1` nothing is prefetched.

        An `AsyncQueue` awaits the handler's result if it is awaitable, and runs each job in a task of its own. If you
        cancel `work`, the handler is cancelled once, and keeps its job until it has cleaned up. The handler is also
        cancelled when its job is lost, and `work` then goes on. A blocking handler has to check `job.lost`.
        """
        WorkLoop(self._twin.shared, stop, through_outages, prefetch).run_blocking(handler, self._portal)


class QueueGroup[V](Consumer[AsyncQueueGroup[V], V]):
    """Several queues that one worker serves. `take` and `work` are as for a `Queue`, with the jobs of all of them."""
