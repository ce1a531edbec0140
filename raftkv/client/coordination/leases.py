"""Leases that a client keeps alive until the program ends them.

When a lease ends, the cluster deletes the keys that were written with it. Unless a client revokes the lease, it lasts
for at least `ttl` seconds after the cluster has received the last renewal. The client counts this time from the moment
when it sent the renewal, less a margin, on a clock that also runs while the machine is suspended. So the program learns
that the lease of a lock is lost before another client can get the lock. Timers are late if the process was stopped or
its event loop was blocked. So `is_alive` and `lost.is_set()` read the clock themselves.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Final, Literal, cast

from raftkv.client.clock import now
from raftkv.client.errors import NOT_DONE, Error, NotApplied, NotHeld
from raftkv.client.failures import REFUSALS
from raftkv.client.outage import STALL
from raftkv.client.pipeline.calls import Applied
from raftkv.client.portal import Blocking, Portal
from raftkv.client.store import RemoteStore, StoreCall, new_lease_id, this_process
from raftkv.protocol.operations import Code, encode_numbers
from raftkv.rpc import StatusCode
from raftkv.rpc.sockets.portable import start_thread
from raftkv.wire.etcd import rpc_pb2 as rpc

TTL_S: Final = 10
"""The default time to live of a lease."""
_DRIFT: Final = 0.01
"""The fraction by which the nodes' clocks may run faster than this one. The default of their setting CLOCK_DRIFT is the
same number."""
_NOTICE_S: Final = 0.1
"""How long before the end of a lease the program learns that it is lost, so that it has time to react."""
_RENEWALS: Final = 3
"""How often a lease is renewed within its TTL."""
_TOGETHER_S: Final = 0.2
"""Renewals that are due within this time are sent together."""
_MAX_RENEWALS: Final = 16
"""The most renewals in flight. If thousands were sent at once, the last ones would time out."""
_CHECK_INTERVAL_S: Final = 0.5
"""The longest interval between checks for expired leases. Timers stop while the machine is suspended: when it resumes,
an expired lease is reported after at most this time."""
_IDLE_S: Final = 5.0
"""How long an unused lease is kept for the next lock."""
_MAX_IDLE: Final = 256
"""The most unused leases that are kept."""
_AGAIN_S: Final = 0.2
"""The pause after a renewal or a revocation that has failed."""
_LATER_S: Final = 0.05
_CLOSE_S: Final = 1.0
"""How long a client that is closed waits for its leases to be revoked."""
_LOG: Final = logging.getLogger(__name__)

INHERITED: Final = (
    "not held: it was acquired before a fork (or a patch by gevent or eventlet), "
    f"and stays with the parent process; {NOT_DONE}"
)

OnLost = Callable[[], object]
"""A function that is called when a lease is lost. With AsyncClient, it may be a coroutine function."""
Work = Callable[[], Coroutine[Any, Any, object]]


class AsyncLoss(asyncio.Event):
    """An event that is set when a lease is lost."""

    def __init__(self, has_run_out: Callable[[], bool]) -> None:
        super().__init__()
        self._has_run_out = has_run_out

    def is_set(self) -> bool:
        return super().is_set() or self._has_run_out()

    async def wait(self) -> Literal[True]:
        return self.is_set() or await super().wait()


class Loss(threading.Event):
    """Like AsyncLoss, for threads."""

    def __init__(self, has_run_out: Callable[[], bool]) -> None:
        super().__init__()
        self._has_run_out = has_run_out

    def is_set(self) -> bool:
        return super().is_set() or self._has_run_out()

    def wait(self, timeout: float | None = None) -> bool:
        return self.is_set() or super().wait(timeout) or self.is_set()


def _in_thread(on_lost: OnLost) -> None:
    """Call `on_lost` in a thread of its own, since it may block and the client's event loop must not."""
    try:
        start_thread("on_lost", on_lost)
    except RuntimeError:  # the system cannot start another thread
        on_lost()


class AsyncLease:
    """A lease, for the tasks of an event loop.

        async with client.lease(ttl=10) as lease: ...

    The end of the block revokes the lease, which deletes its keys. Without a block, call `grant` to get the lease, and
    `revoke` to end it.
    """

    def __init__(self, renewer: LeaseRenewer, ttl: int, on_lost: OnLost | None = None) -> None:
        self._id, self._ttl = 0, ttl
        self.lost = cast(asyncio.Event, renewer.new_loss(self.has_run_out))
        """Set when the lease has ended, unless the program has revoked it or closed the client."""
        self.events: list[Any] = [self.lost]
        """All events to set when the lease is lost."""
        self.waits: list[Any] = []
        """Events to set when the lease ends, whether it was lost or revoked. Tasks wait for them."""
        self.on_lost = on_lost
        self._renewer = renewer
        self._until = 0.0
        self._is_kept = False
        """The lease has been granted, and is neither revoked nor known to be lost."""
        self.renew_at = 0.0
        self.idle_since = float("inf")
        self.trusts_clock = True
        """If not, the lease counts as alive until the cluster says that it has ended."""
        self._epoch = renewer.epoch

    def __repr__(self) -> str:
        state = f"{self.remaining:.1f} s left" if self.is_alive else "lost" if self.lost.is_set() else "not granted"
        return f"<AsyncLease {self._id:x}, ttl {self._ttl}, {state}>"

    async def __aenter__(self) -> AsyncLease:
        return await self.grant()

    async def __aexit__(self, *_: object) -> None:
        with suppress(NotHeld):  # in a forked process
            await self.revoke()

    async def grant(self) -> AsyncLease:
        """Get the lease from the cluster, and keep it alive from now on."""
        if self._is_inherited or not self.is_alive:
            await self._renewer.grant(self)
        return self

    async def revoke(self) -> None:
        """End the lease, and delete its keys. During an outage, the client repeats this in the background."""
        if self._is_inherited:
            raise NotHeld(INHERITED)
        await self._renewer.revoke(self)

    @property
    def id(self) -> int:
        """The lease's id in the cluster; 0 until it is granted."""
        return self._id

    @property
    def ttl(self) -> int:
        """The time to live in seconds. The cluster may grant more than the program has asked for."""
        return self._ttl

    @property
    def _is_inherited(self) -> bool:
        """Whether a parent process has granted the lease."""
        return self._renewer.is_inherited(self._epoch) and self._is_kept

    @property
    def remaining(self) -> float:
        """For how many seconds the lease is certain to last, even without another renewal."""
        return max(0.0, self._until - now()) if self._is_kept else 0.0

    @property
    def is_alive(self) -> bool:
        """Whether the lease is certain to exist in the cluster."""
        return self._is_kept and (now() < self._until or not self.trusts_clock)

    def has_run_out(self) -> bool:
        """Whether the lease has expired, but `lose` has not been called yet."""
        return self._is_kept and now() >= self._until and self.trusts_clock

    # ---- for the renewer ---------------------------------------------------------------------------------------------

    def reserve(self, id: int) -> None:
        """An operation may grant the lease with this id. Until it is granted, `drop` revokes that; 0: it has not."""
        self._id = id

    def begin(self, id: int, ttl: int, sent: float) -> None:
        self._id, self._ttl, self._until = id, ttl, _end_of(ttl, sent)
        self.lost.clear()
        self._is_kept, self._epoch = True, self._renewer.epoch

    def extend(self, ttl: int, sent: float) -> None:
        """Extend the lease after a successful renewal, which was sent at `sent`. But a lost lease stays lost, since the
        program may already know of the loss."""
        if self.is_alive:
            self._until = max(self._until, _end_of(ttl, sent))

    def next_event(self) -> float:
        return min(self._until, self.renew_at) if self.trusts_clock else self.renew_at

    def end(self) -> None:
        """Mark the lease as ended, lost or not, and wake the tasks that wait for this."""
        self._is_kept = False
        for wait in self.waits:
            wait.set()

    def lose(self) -> None:
        """Tell the program that the lease has expired, or that the cluster has ended it. A second call does nothing: by
        then, the lock that had this lease may be held again with a new lease, and must not be reported as lost."""
        if not self._is_kept:
            return
        self.end()
        for event in self.events:
            event.set()
        if self.on_lost is not None:
            try:
                if self._renewer.for_threads:
                    _in_thread(self.on_lost)
                elif asyncio.iscoroutine(outcome := self.on_lost()):
                    self._renewer.start(outcome)
            except Exception:
                _LOG.exception("the callback for a lost lease has failed")


def _end_of(ttl: int, sent: float) -> float:
    return sent + ttl * (1 - _DRIFT) - _NOTICE_S


class LeaseRenewer:
    """Renews all leases of a client in one task, and reports those that are lost."""

    def __init__(self, store: RemoteStore, for_threads: bool = False) -> None:
        self.store = store
        self.for_threads = for_threads
        """Whether the leases are those of a `Client`, and not of an `AsyncClient`."""
        self.new_loss = Loss if for_threads else AsyncLoss
        self.epoch = 0
        """Grows with each `reset`. Leases of earlier epochs are those of a parent process."""
        self.reset()
        store.at_start_over.append(self._lose_all)

    def reset(self) -> None:
        """Begin without leases."""
        self.epoch += 1
        self._leases: dict[AsyncLease, None] = {}
        """The leases to keep alive, in the order of their grants. A set would have a different order in each run, and
        the simulator of the tests has to reproduce runs."""
        self._task: asyncio.Task[None] | None = None
        self._jobs: set[asyncio.Task[Any]] = set()
        """The running tasks of `start`. They need a reference, since the event loop keeps none."""
        self.withdrawals: set[asyncio.Task[None]] = set()
        """The tasks that are deleting the keys of failed attempts to get a lock."""
        self._idle: dict[AsyncLease, None] = {}
        """Leases without keys, for the next locks."""
        self.later: dict[Work, bool] = {}
        """The jobs of `start_later` -> whether the next timer starts it."""
        self._has_timer = False
        self._ran_at = 0.0
        """When `_run` has last looked at the leases."""
        self._few = asyncio.Semaphore(_MAX_RENEWALS)
        self._is_closed = False

    def is_inherited(self, epoch: int) -> bool:
        """Whether this epoch is that of a parent process. Afterwards the renewer is ready for use in this process."""
        self.store.renew()
        return epoch != self.epoch

    async def grant(self, lease: AsyncLease) -> None:
        self._check()
        sent, granting = now(), self.start(self.store.grant(lease.ttl))
        try:
            granted = await asyncio.shield(granting)
        except asyncio.CancelledError:
            if granting.cancelled():
                self._check()  # `close` has cancelled only the grant, not this task
            granting.add_done_callback(self._return)
            raise
        await self._keep(lease, granted.ID, granted.TTL, sent)

    async def attach(
        self, lease: AsyncLease, code: int, name: bytes, value: bytes, number: int, sending: Callable[[StoreCall], None]
    ) -> Applied:
        """Apply an operation that may give the lease a key, and that grants it if it is new. `sending` gets the call
        first. If the lease has ended, it counts as lost, and nothing is done."""
        self._check()
        if lease.id:
            sending(call := self.store.new_call(code, name, value, encode_numbers(lease.id, 0, number)))
            try:
                return cast(Applied, await self.store.finish(call))
            except NotApplied as refusal:
                if refusal.code != "NOT_FOUND":
                    raise
                self.lose(lease)  # it was revoked, or has expired while this process was paused
                return Applied(False, 0)
        ttl = max(lease.ttl, await self.store.min_ttl())
        lease.reserve(id := new_lease_id())
        sending(call := self.store.new_call(code, name, value, encode_numbers(id, ttl, number) + this_process()))
        try:
            sent, applied = now(), cast(Applied, await self.store.finish(call))
        except BaseException as error:
            if call.is_withdrawn or isinstance(error, NotApplied):
                lease.reserve(0)
            raise
        if applied.is_done or (applied.revision and code != Code.TAKE_JOB):  # else no key has got the lease
            await self._keep(lease, id, ttl, sent)
        else:
            lease.reserve(0)
        return applied

    async def _keep(self, lease: AsyncLease, id: int, ttl: int, sent: float) -> None:
        """Renew a lease from now on, whose grant was sent at `sent`."""
        self._check()
        if now() - sent > ttl / _RENEWALS:
            # The response was late, and the TTL counts from the sending. So renew the lease at once.
            sent = now()
            if not await self.store.keep_alive(id):
                raise NotApplied("the lease had ended before its grant was known", "UNAVAILABLE")
            self._check()
        lease.begin(id, ttl, sent)
        lease.renew_at = sent + lease.ttl / _RENEWALS
        self._leases[lease] = None
        if self._task is None or self._task.done():
            self._task, self._ran_at = asyncio.create_task(self._run()), now()

    def _check(self) -> None:
        """Raise NotApplied if the client is closed. Otherwise a task that waits for a lock would get a new lease after
        `close` has revoked its old one."""
        if self._is_closed:
            raise NotApplied(f"the client is closed; {NOT_DONE}", "CANCELLED")

    async def revoke(self, lease: AsyncLease) -> None:
        """End the lease. Returns when the cluster has ended it, at the latest when it has expired or after the client's
        timeout."""
        remaining = lease.remaining
        job = self.drop(lease)
        if job is not None and remaining:
            await asyncio.wait({job}, timeout=min(remaining, self.store.timeout))

    def reuse(self, ttl: int) -> AsyncLease:
        """Return a lease for the key of a lock: an unused one if possible, and otherwise a new one."""
        for lease in reversed(self._idle):  # so that those expire that are not needed any more
            if lease.ttl == ttl and lease.remaining > ttl / 2:
                del self._idle[lease]
                lease.idle_since = float("inf")
                return lease
        return AsyncLease(self, ttl)

    async def free(self, lease: AsyncLease, leave: Callable[[float | None], Coroutine[Any, Any, object]]) -> bool:
        """Delete a key with `leave`, which takes a deadline, and keep its lease for another lock. Like `revoke`, this
        waits at most until the lease has expired, and then goes on in the background. Returns False if the cluster has
        responded that the key no longer existed."""
        if not lease.is_alive:
            await self.revoke(lease)
            return True
        lease.events, lease.on_lost = [lease.lost], None
        seconds = min(lease.remaining, self.store.timeout) if lease.trusts_clock else self.store.timeout
        try:
            await leave(time.monotonic() + seconds)
        except NotHeld:
            self.drop(lease)
            return False
        except BaseException as error:
            self.drop(lease, lambda: leave(None))
            if not isinstance(error, Error):
                raise
        else:
            self.keep_idle(lease)
        return True

    def keep_idle(self, lease: AsyncLease) -> None:
        """Keep a lease that has no key for another lock or job."""
        lease.events, lease.on_lost, lease.trusts_clock = [lease.lost], None, True
        if lease.is_alive and len(self._idle) < _MAX_IDLE:  # it may have expired before its key was deleted
            lease.idle_since = now()
            self._idle[lease] = None
        else:
            self.drop(lease)

    def drop(self, lease: AsyncLease, undo: Work | None = None) -> asyncio.Task[None] | None:
        """Stop renewing a lease, and revoke it in the background, after `undo`."""
        if lease.has_run_out():
            self.lose(lease)
        lease.end()
        self._forget(lease)
        return self.start(self._revoke(lease.id, undo)) if lease.id and not self._is_closed else None

    async def close(self) -> None:
        """Revoke all leases when the client is closed. They do not count as lost."""
        leases, self._leases = self._leases, {}
        for lease in leases:
            self.drop(lease)
        self._is_closed = True
        caller = asyncio.current_task()  # it is one of the jobs if `on_lost` closes the client
        if jobs := self._jobs - {caller}:
            await asyncio.wait(jobs, timeout=_CLOSE_S + self.store.cluster.search.distance_s)
        for task in (*self._jobs, self._task):
            if task is not None and task is not caller:
                task.cancel()

    def _return(self, granting: asyncio.Task[rpc.LeaseGrantResponse]) -> None:
        """Revoke a lease that was granted after the caller of `grant` had been cancelled."""
        if not granting.cancelled() and granting.exception() is None and not self._is_closed:
            self.start(self._revoke(granting.result().ID))

    def start_later(self, job: Work) -> None:
        """Start a job after _LATER_S, or twice that, unless it is removed from `later` before. A timer for each would
        take a tenth of the time of a lock."""
        self.later[job] = False
        if not self._has_timer:
            self._has_timer = True
            asyncio.get_running_loop().call_later(_LATER_S, self._start_due)

    def _start_due(self) -> None:
        jobs, self._has_timer = [*self.later.items()], False
        self.later.clear()
        for job, is_due in () if self._is_closed else jobs:  # the loop of a closed client may stop before a task begins
            if is_due:
                self.start(job())
            else:
                self.start_later(job)
                self.later[job] = True

    def start(self, job: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        task = asyncio.create_task(job)
        self._jobs.add(task)
        task.add_done_callback(self._jobs.discard)
        return task

    async def _revoke(self, id: int, undo: Work | None = None) -> None:
        """Revoke a lease. During an outage, try again until it is over: otherwise the lease's key could keep other
        clients from a lock for the rest of its TTL, which does not run during the outage."""
        while True:
            try:
                try:
                    if undo is not None:
                        await undo()
                except Error as error:
                    if self.store.outage.is_transient(error):
                        raise
                await self.store.revoke(id)
                return
            except Error as error:
                if self._is_closed or StatusCode[error.code] in REFUSALS:
                    _LOG.info("a lease could not be revoked, so it ends when its time is over: %s", error)
                    return
                await asyncio.sleep(_AGAIN_S)

    async def _run(self) -> None:
        while self._leases:
            at = now()
            for lease in [*self._leases]:
                if lease.has_run_out():
                    self.lose(lease)
                elif lease.idle_since < at - _IDLE_S:
                    self.drop(lease)
                elif lease.renew_at <= at + _TOGETHER_S:
                    lease.renew_at = at + lease.ttl / _RENEWALS
                    self.start(self._renew(lease))
            self._ran_at = at
            wake_at = min((lease.next_event() for lease in self._leases), default=at)
            await asyncio.sleep(min(max(wake_at - now(), 0.0), _CHECK_INTERVAL_S))

    async def _renew(self, lease: AsyncLease) -> None:
        try:
            async with self._few:
                id, sent = lease.id, now()
                ttl = await self.store.keep_alive(id)
        except Error:
            lease.renew_at = now() + _AGAIN_S
            return
        if id != lease.id:
            return  # it has been revoked and granted anew
        if ttl:
            lease.extend(ttl, sent)
        elif lease in self._leases:
            self.lose(lease)

    def lose(self, lease: AsyncLease) -> None:
        """Stop renewing a lease that the cluster has ended, or may end from now on, and report the loss."""
        stall = now() - self._ran_at
        if lease.has_run_out() and lease not in self._idle and stall > _CHECK_INTERVAL_S + lease.ttl / _RENEWALS:
            text = "raftkv: a lock, job or lease with a ttl of %d s is lost after %.1f s; %s. Choose a longer ttl"
            _LOG.warning(text, lease.ttl, stall, STALL)
            self._ran_at = now()  # one warning is enough for all leases
        self._forget(lease)
        lease.lose()

    def _lose_all(self) -> None:
        """A restored cluster may have a lease without the keys that it has now, so its renewal would prove nothing."""
        for lease in [*self._leases]:
            self.lose(lease)

    def _forget(self, lease: AsyncLease) -> None:
        self._leases.pop(lease, None)
        self._idle.pop(lease, None)


class Lease(Blocking[AsyncLease]):
    """A lease, for threads.

        with client.lease(ttl=10) as lease: ...

    The end of the block revokes the lease, which deletes its keys. Without a block, call `grant` to get the lease, and
    `revoke` to end it.
    """

    def __init__(self, portal: Portal, twin: AsyncLease) -> None:
        super().__init__(portal, twin)
        self.lost = cast(threading.Event, twin.lost)
        """Set when the lease has ended, unless the program has revoked it or closed the client."""

    def __enter__(self) -> Lease:
        return self.grant()

    def __exit__(self, *_: object) -> None:
        with suppress(NotApplied):  # the client is closed, and has ended its leases
            self.revoke()

    def grant(self) -> Lease:
        """Get the lease from the cluster, and keep it alive from now on."""
        self._portal.run(self._twin.grant(), undo=AsyncLease.revoke)
        return self

    # Generated from AsyncLease by scripts/generate_blocking.py, up to the end of the class:
    # revoke, id, ttl, remaining, is_alive, _is_inherited

    def revoke(self) -> None:
        """End the lease, and delete its keys. During an outage, the client repeats this in the background."""
        self._portal.run(self._twin.revoke())

    @property
    def id(self) -> int:
        """The lease's id in the cluster; 0 until it is granted."""
        return self._twin.id

    @property
    def ttl(self) -> int:
        """The time to live in seconds. The cluster may grant more than the program has asked for."""
        return self._twin.ttl

    @property
    def remaining(self) -> float:
        """For how many seconds the lease is certain to last, even without another renewal."""
        return self._twin.remaining

    @property
    def is_alive(self) -> bool:
        """Whether the lease is certain to exist in the cluster."""
        return self._twin.is_alive

    @property
    def _is_inherited(self) -> bool:
        """Whether a parent process has granted the lease."""
        return self._twin._is_inherited
