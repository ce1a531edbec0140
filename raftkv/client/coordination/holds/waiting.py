"""Implements the waiting for a call that acquires a lock or a job, subject to its timeout and its `stop` event."""

import math
from collections.abc import Callable
from typing import Any, Final, Protocol

from raftkv.client.coordination.holds.leases import KeptLease, LeaseRenewer
from raftkv.client.discovery.search import Backoff, gave_up
from raftkv.client.errors import Error, NotApplied, WrongType, not_done
from raftkv.client.pipeline.calls import CALL
from raftkv.client.runtime.tasks import Signal
from raftkv.client.store import StoreCall
from raftkv.common.system.unpatched_clock import monotonic
from raftkv.wire.raft_pb2 import WaitRequest, WaitResponse

_RESPONSE_S: Final = 1.0
"""The minimum wait for the cluster's response, even with a shorter timeout."""
_SLOW_RESPONSE_S: Final = 9.0
"""The minimum wait for the cluster's response while the leader responds to other requests, so that slow disks cause no
error. A client's first attempt takes three requests, each of which may take 3 s."""
_IN_FLIGHT_GRACE_S: Final = 5.0
"""How long an attempt may exceed its timeout while its request is in flight (`Waiter.is_sent`)."""
_RECHECK_S: Final = 0.05
"""How long an attempt whose timeout is over waits before it checks again whether to give up."""
POLL_S: Final = 0.1
"""The interval at which a waiter polls its `stop` event. Events of threading, multiprocessing and asyncio have no
common method for waiting.
"""


class Stop(Protocol):
    """An event of `threading`, `multiprocessing` or `asyncio`."""

    def is_set(self) -> bool: ...


def checked_stop(stop: Stop | None) -> Stop | None:
    if stop is not None and not hasattr(stop, "is_set"):
        raise WrongType(f"stop must be an event, not {type(stop).__name__}")
    return stop


class AttemptAborted(Exception):
    """The attempt has timed out, or its `stop` event is set."""


class Waiter:
    """The waiting state of one acquisition. Only the acquiring thread or task may wait. Any thread may call `wake`,
    `is_sent` and `is_known_blocked`.
    """

    is_behind = False
    """Whether the cluster has responded that the lock is held by another client, or that there is no job."""
    is_blocked_locally: Callable[[], bool] | None = None
    """Set while this ticket waits behind others of the same client. Returns whether one of those holds the lock or has
    found it unavailable.
    """
    _signal: Signal | None = None
    _call: StoreCall | None = None

    def __init__(self, renewer: LeaseRenewer, timeout: float, stop: Stop | None, awaits_writes: bool) -> None:
        """With `awaits_writes`, a write that has been sent is awaited even after the timeout or `stop`."""
        self._renewer = renewer
        self._store = renewer.store
        self._began = monotonic()
        self._stop = stop
        self._awaits_writes = awaits_writes
        self.timeout = timeout
        self.is_unlimited = stop is None and timeout == math.inf

    def wake(self) -> None:
        """Wake the waiter. No wakeup is lost, since the waiter creates its signal before it checks its condition."""
        if (signal := self._signal) is not None:
            signal.set()

    def is_sent(self) -> bool:
        """Whether a write is in flight that has to be awaited.
        A write that has not been sent yet is withdrawn instead."""
        call = self._call
        return self._awaits_writes and call is not None and call.code != CALL and not call.withdraw()

    def is_known_blocked(self) -> bool:
        """Whether the cluster has confirmed that the lock or job is not free, to this waiter or to one ahead of it."""
        return self.is_behind or ((is_blocked := self.is_blocked_locally) is not None and is_blocked())

    async def wait_at_leader(self, request: WaitRequest, lease: KeptLease) -> int:
        """Register as a waiter at the leader, and wait for its `Wakeup` (raft.proto). Returns the revision in that
        message, or 0 if the lease expires first."""
        backoff = Backoff()
        revision = 0
        while not (revision or lease.is_expired()):
            request.token, wakeups = self._store.expect(self.wake)
            may_be_registered = True
            try:
                revision = (await self.ask(request)).revision or await self.await_wakeup(wakeups, lease)
                # A broken stream wakes the waiter with 0, but the request may have been sent on the next stream.
                may_be_registered = not revision
            except Error as error:
                may_be_registered = not isinstance(error, NotApplied)
                if not self.is_behind:
                    raise
                await self._store.outage.pause(error, backoff)  # the ticket keeps its position while its lease lasts
            finally:
                self._store.forget(request.token, may_be_registered)
        return revision

    async def await_wakeup(self, wakeups: list[int], lease: KeptLease) -> int:
        if not wakeups:
            self.is_behind = True
            self._store.outage.end()
            await self.sleep_until(lambda: bool(wakeups) or lease.is_expired())
        return wakeups[0] if wakeups else 0

    async def sleep_until(self, condition: Callable[[], bool]) -> None:
        signal = self._signal = Signal()
        try:
            self._renewer.sleepers[signal] = None
            while not condition():
                await signal.wait(self.time_left())
                signal.clear()
        finally:
            self._renewer.sleepers.pop(signal, None)

    async def ask(self, request: WaitRequest) -> WaitResponse:
        call = self._store.new_call(CALL, b"Wait", request.SerializeToString())
        return WaitResponse.FromString(await self.finish(call))

    async def finish(self, call: StoreCall) -> Any:
        """Like `RemoteStore.finish`, but subject to the attempt's timeout and `stop`."""
        seconds = self.time_left()
        try:
            self._call = call
            while seconds is not None and not await self._store.wait_for(call, seconds):
                seconds = self.time_left()
        except BaseException:
            self._store.abandon(call)
            raise
        finally:
            self._call = None
        return await self._store.finish(call)

    def time_left(self) -> float | None:
        """Return the seconds that the caller may wait before it calls this again, or None for no limit. Raises
        AttemptAborted after the timeout or `stop`, and NotApplied if the client is closed.
        """
        self._renewer.check_open()
        if self.is_unlimited:
            return None
        if self._stop is not None and self._stop.is_set() and not self.is_sent():
            raise AttemptAborted
        waited = monotonic() - self._began
        if waited < self.timeout:
            return min(self.timeout - waited, math.inf if self._stop is None else POLL_S)
        waited -= self._store.cluster.search.distance_s
        if self._may_respond_yet(waited) or (waited < self.timeout + _IN_FLIGHT_GRACE_S and self.is_sent()):
            return _RECHECK_S
        raise AttemptAborted

    def _may_respond_yet(self, waited: float) -> bool:
        """Whether an attempt whose timeout is over should still wait for the cluster's first response."""
        if self.is_known_blocked():
            return False
        if waited < _RESPONSE_S:
            return True
        return waited < min(_SLOW_RESPONSE_S, self._store.timeout - POLL_S) and self._store.is_leader_reachable

    def timeout_error(self) -> Error:
        search = self._store.cluster.search
        waited = max(self.timeout, _RESPONSE_S, math.floor(monotonic() - self._began))
        code, text = "UNAVAILABLE", gave_up("the cluster does not respond", waited)
        if search.leader is None:
            code, text = search.why_no_leader(waited)
        return not_done(NotApplied, text, code)
