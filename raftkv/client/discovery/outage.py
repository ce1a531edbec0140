"""Lets calls that wait without a timeout outlast an outage of the cluster, or its restore from a backup.

A restored cluster has a new id, and a client refuses any cluster but its first one: a stray node at a member's address
must not get its writes. So a waiting call lets the client start over only if no member of its cluster responds, and
another cluster has taken most of their addresses, and that cluster was made from the data of the client's.
Watches and mirrors follow that cluster without their client (watches/restored.py).
"""

import logging
from collections.abc import Awaitable, Callable
from typing import Final

from raftkv.client.discovery.cluster import Cluster
from raftkv.client.discovery.search import Backoff
from raftkv.client.errors import Error, NotApplied
from raftkv.client.failures import OTHER_CLUSTER, Cause
from raftkv.client.runtime.tasks import sleep

_LOG: Final = logging.getLogger("raftkv.client.outage")
_TRANSIENT: Final = ("UNAVAILABLE", "DEADLINE_EXCEEDED", "RESOURCE_EXHAUSTED", "ABORTED", "DATA_LOSS")
"""The codes of errors after which a later attempt may succeed. DATA_LOSS: the response of a transaction was lost."""
_OF_LAST_ATTEMPT: Final = ("CANCELLED", "FAILED_PRECONDITION", "INTERNAL", "UNKNOWN")
"""Further codes that count as transient if the call was retried until its timeout. They then describe only the last
attempt: the leader was stopping, had just been deposed, or had not heard from all members of a new cluster yet."""
STALL: Final = (
    "the client could not run meanwhile: a call into C held the interpreter's lock (GIL), the event loop was blocked, "
    "or the process was paused"
)


class Outage:
    """Retries calls during an outage. All waiting calls of a client share one, so that an outage is logged once."""

    def __init__(self, cluster: Cluster, start_over: Callable[[], None]) -> None:
        self.start_over = start_over
        self._cluster = cluster
        self._is_logged = self._has_logged_restore = False

    async def retry[T](self, call: Callable[[], Awaitable[T]]) -> T:
        """Repeat an idempotent call until it succeeds, or fails with an error that is not transient."""
        backoff = Backoff()
        while True:
            try:
                result = await call()
            except Error as error:
                await self.pause(error, backoff)
            else:
                self.end()
                return result

    async def pause(self, error: Error, backoff: Backoff, on_restore: Callable[[], None] | None = None) -> None:
        """Wait before the next attempt, or raise the error if it is not transient. After a restore, the client starts
        over, unless there is an `on_restore` to call instead."""
        if not self.is_transient(error):
            raise error
        self.begin(error)
        if on_restore is None:
            self.follow_restore()
        elif self.is_restored():
            on_restore()
        self._cluster.search.log.add("retrying a waiting call after %s", error.code)
        await sleep(backoff.next_seconds())

    def is_transient(self, error: Error) -> bool:
        is_transient = error.code in _TRANSIENT or (error._has_timed_out and error.code in _OF_LAST_ATTEMPT)
        is_transient = is_transient or (error.code == "UNAUTHENTICATED" and self._cluster.access.awaits_password_file)
        return is_transient and self._cluster.worker.refusal() is None

    def is_restored(self) -> bool:
        """Whether a restored copy has replaced the client's cluster. Raises NotApplied if a foreign one has."""
        members = self._cluster.search.members
        others = [member for member in members if member.failure.kind is Cause.OTHER_CLUSTER and member.other_origin]
        if 2 * len(others) <= len(members) or not all(member.error for member in members):
            return False
        if all(member.other_origin != self._cluster.search.origin for member in others):
            text = f"{others[0].address} {OTHER_CLUSTER} now, which is not known to be a restored copy"
            raise NotApplied(f"{text}: to use it, restart this program or create a new client", "FAILED_PRECONDITION")
        return True

    def follow_restore(self) -> None:
        """Start over if `is_restored`."""
        if not self.is_restored():
            return
        if not self._has_logged_restore:
            _LOG.warning("raftkv: the cluster was restored from a backup; following the restored one")
        self._has_logged_restore = True
        self.start_over()

    def begin(self, error: Error) -> None:
        if not self._is_logged:
            self._is_logged = True
            _LOG.warning("raftkv: waits for the cluster: %s", error._reason)

    def end(self) -> None:
        if self._is_logged:
            self._is_logged = self._has_logged_restore = False
            _LOG.warning("raftkv: goes on: the cluster serves again")
