"""Waits for the end of one job (`Queue.wait`), by a watch of its key."""

from typing import Final

from raftkv.client.coordination.queues.job_status import JobStatus, read_job
from raftkv.client.discovery.search import Backoff
from raftkv.client.errors import Error, WaitTimeout
from raftkv.client.runtime.waiting import NEVER
from raftkv.client.store import RemoteStore
from raftkv.client.watches.feed import Feed, feed_opener
from raftkv.common.protocol.key_ranges import quoted
from raftkv.common.protocol.queue_keys import FAILURE_RECORDS, JOBS
from raftkv.common.system.unpatched_clock import monotonic

_READ_S: Final = 2.0
"""The minimum timeout of a read, so that a wait with a short timeout still finds a job that has ended."""
_RECORD_S: Final = 1.0
"""How long to wait for the record of a failure, which a worker writes just after it has set the job aside. The
network's latency is added."""


class JobWait:
    """One call of `wait`. It has to run on the scheduler that owns the client's watches."""

    def __init__(self, store: RemoteStore, name: bytes, id: bytes, seconds: float) -> None:
        """`seconds` is -1 for a wait without a timeout."""
        self._store = store
        self._name = name
        self._id = id
        self._seconds = seconds
        self._until = NEVER if seconds < 0 else monotonic() + seconds
        self._pending_at = 0
        """A revision at which the job was in the queue. A job with the same id that failed before this revision is a
        different job.
        """

    async def run(self) -> JobStatus | None:
        status = await self._read()
        if not _is_pending(status):
            return status
        feed = self._watch(JOBS + self._id)
        try:
            while _is_pending(status):
                await self._await_deletion(feed)
                status = await self._read()
        finally:
            feed.close()
        if status is not None and status.state == "failed" and status.failure is None:
            return await self._with_record(status)
        return status

    def _watch(self, suffix: bytes) -> Feed:
        """Watch a key of the queue, starting with its current state. This misses no deletion, even after a compaction
        or a restore.
        """
        feed = feed_opener(self._store, (self._name + suffix, b""), None, previous=False, state=True)()
        feed.retries_in_outage = True
        return feed

    async def _await_deletion(self, feed: Feed) -> None:
        """Return when the job's key has been deleted, or is missing from the state."""
        while await feed.wait(self._left()):
            events = feed.pop_all()
            for event in events:
                if event.kind != "delete":  # after a reset, the cluster may have been restored to an earlier revision
                    self._pending_at = event.revision if event.kind == "put" else 0
            kinds = [event.kind for event in events]
            if "delete" in kinds or kinds[-1] == "reset":
                return
        raise self._timeout()

    async def _with_record(self, status: JobStatus) -> JobStatus:
        """Return the status of a job that has just failed, with its record if that arrives soon."""
        until = min(self._until, monotonic() + _RECORD_S + 6 * self._store.cluster.search.distance_s)
        feed = self._watch(FAILURE_RECORDS + status.id.encode(errors="surrogateescape"))
        try:
            while await feed.wait(max(until - monotonic(), 0)):
                if feed.pop().kind == "put" and (later := await self._read()) and later.failure:
                    return later
        except Error:
            pass  # the job's state is known, and the record is optional
        finally:
            feed.close()
        return status

    async def _read(self) -> JobStatus | None:
        store = self._store
        backoff = Backoff()
        while True:
            deadline = monotonic() + min(store.timeout, max(self._left(), _READ_S))
            try:
                status = await read_job(store, self._name, self._id, deadline, self._pending_at)
            except Error as error:
                if not self._left() and store.outage.is_transient(error):
                    raise self._timeout() from error
                await store.outage.pause(error, backoff)
            else:
                store.outage.end()
                return status

    def _left(self) -> float:
        return max(self._until - monotonic(), 0)

    def _timeout(self) -> WaitTimeout:
        job = f"the job {quoted(self._id)} of the queue {quoted(self._name)}"
        return WaitTimeout(f"{job} is not known to have ended after {self._seconds:g} s; it is not cancelled")


def _is_pending(status: JobStatus | None) -> bool:
    return status is not None and status.state not in ("done", "failed")
