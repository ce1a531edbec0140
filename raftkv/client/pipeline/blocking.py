"""The driver of a `Client`: a thread that waits for a call sends it and reads the response itself.

If several threads wait, one of them is the *reader*. It waits for the socket, without the lock, and wakes the others
when their responses arrive. When it leaves, it wakes a successor. If no caller is left but responses are still expected
(for a future, a renewal, or a wait for a job), a reader thread takes over. The role only saves wakeups: any thread may
read under the lock, and the worker does if a response is late.

The fallback driver (interrupts.py, rule 5) has its own connection and session. Its writes must not overtake those of
earlier futures, so callers leave all I/O steps to other threads while futures are pending. Renewals and revocations
also use the fallback driver while an interrupt has suspended a step.
"""

import threading
import time
from concurrent.futures import Future
from functools import partial
from typing import Any, Final

from raftkv.client.discovery.cluster import Cluster
from raftkv.client.errors import NotApplied
from raftkv.client.pipeline.calls import GRACE_S, PENDING, LoneCall, PendingCall
from raftkv.client.pipeline.driver import CLOSE_S, IDLE_TICK_S, LONG_TICK_S, QUIET_S, TICK_S, Driver
from raftkv.client.pipeline.failed_writes import FailedWrites
from raftkv.client.pipeline.futures import CallFuture, Futures
from raftkv.client.runtime.atomics import Role
from raftkv.client.runtime.tasks import CALLERS_THREAD, RUNNER
from raftkv.client.runtime.threads import why_own_thread
from raftkv.client.runtime.waiting import NEVER, Mailbox, callers_wakeup
from raftkv.client.runtime.worker import Worker
from raftkv.common.rpc.stream import Stream
from raftkv.common.system.timed_waits import Wakeup
from raftkv.common.system.unpatched_clock import monotonic

_FEW_CALLERS: Final = 3
_SERVED_AT: Final[dict[tuple[str, int], float]] = {}
"""`Supervisor.served_at`, shared by all blocking clients of the process. While a leader serves any of them, none
searches for another. A search starts threads, and those of hundreds of clients would compete for the GIL until all
responses are late, and leases expire."""
_WAITING: Final[set[int]] = set()
"""The ids of the drivers whose callers have already waited a tick without a response. The more there are, the longer
the ticks become, since ticks compete for the GIL too."""
_TICK_SPACING_S: Final = 0.005


class BlockingDriver(Driver):
    def __init__(self, cluster: Cluster, fails_fast: bool = False) -> None:
        super().__init__(cluster, fails_fast)
        self._supervisor.served_at = _SERVED_AT
        self._callers: dict[PendingCall, Wakeup | None] = {}
        """Maps each call whose thread can become the reader to that thread's wakeup, or to None if the thread is not
        asleep.
        """
        self._reader = Role()
        """The reader's role. Its holder is the reader's `PendingCall` or `LoneCall`, or the reader thread."""
        self._futures = Futures(self.worker, cluster.timeout)
        self._reader_thread = self._new_reader_thread()
        self._fallback: BlockingDriver | None = None
        self._is_fallback = False
        self._diverted: set[int] = set()
        """The threads that may have futures pending on the fallback driver. Their later calls go there too, to preserve
        the order.
        """
        self.waits_for_writes = True
        """Whether closing waits for pending writes. False after the client's `with` block, which has either waited
        already or must not wait.
        """
        self._closes_after = 0.0
        """The deadline until which `_close` waits for the writes of futures. Set if the caller of `close` could not
        wait itself.
        """
        self.worker.steps.append(self._check_reader_thread)

    # ---- calls that wait ---------------------------------------------------------------------------------------------

    def exchange(self, lone: LoneCall, seconds: float) -> Any:
        """The fast path: if the driver is idle, send the call and wait at most `seconds`. Returns the result if an
        ordinary response arrives. Otherwise returns PENDING, and `lone.as_pending()` tells whether the call has begun,
        and how it has ended.
        """
        stream = self._readable
        worker = self.worker
        if self._is_busy or stream is None or self.io.owners or self._diverted or self._futures.pending:
            return PENDING
        if len(self._callers) >= _FEW_CALLERS or threading.get_ident() in worker.threads or worker.loss():
            return PENDING
        result = PENDING
        try:
            if self._reader.claim(lone) is not lone:
                return PENDING
            if self._locked(self._begin_exchange, lone, stream, 0) is True:
                began = monotonic()
                tick_s = self._spaced(TICK_S) if _WAITING else TICK_S
                stream.wait(min(max(QUIET_S, tick_s), seconds), tick_s)
                if (result := self._locked(self._end_exchange, lone, stream, LONG_TICK_S)) is PENDING:
                    self._attend(self._leave_exchange(lone), began + seconds - monotonic())
                    return PENDING
            self._reader.vacate()
            if self._callers or self._is_busy or (self.waits and self._expects_data()):
                self._find_reader()
        except BaseException:
            self.abandon(call := self._leave_exchange(lone))
            self._leave(call)
            raise
        return result

    def _leave_exchange(self, lone: LoneCall) -> PendingCall:
        """Move a call from the fast path (`exchange`) to the general path, and return it. This needs no lock: the next
        step adopts the call, unless an earlier step has.
        """
        call = lone.as_pending()
        if self._session.exchange is lone:
            call.claim()
            call.is_submitted = True
        self._callers[call] = None
        self._reader.resign(lone)
        return call

    def run(self, call: PendingCall) -> Any:
        """Block until the call has ended, and return its result."""
        driver = self
        try:
            if (self.io.owners or self._diverted) and not call.is_submitted:
                driver = self.for_caller()
            has_ended = call.outcome is not PENDING or driver._wait(call, call.deadline - monotonic())
            has_ended = has_ended or any(map(partial(driver._wait, call), call.wait_times()))
        except BaseException:
            driver.abandon(call)
            raise
        return call.result() if has_ended else driver._give_up(call)

    async def finish(self, call: PendingCall) -> Any:
        if RUNNER.get() is CALLERS_THREAD:
            return self.run(call)
        if self.io.is_blocked_by_caller(self.worker.threads) and not (call.is_submitted or self.worker.refusal()):
            return await self._get_fallback().finish(call)
        return await self._finish_in_background(call)

    async def wait_for(self, call: PendingCall, seconds: float) -> bool:
        if RUNNER.get() is CALLERS_THREAD:
            return self.for_caller()._wait(call, seconds)
        self.submit(call)
        return await call.ended(seconds)

    def _wait(self, call: PendingCall, seconds: float) -> bool:
        """Begin the call unless it has begun, and return whether it ends within this time."""
        is_new = not call.is_submitted
        if is_new and not self._is_busy and seconds > 0:
            self.exchange(call.as_lone(), seconds)
            if call.is_submitted:
                return call.outcome is not PENDING
        if threading.get_ident() in self.worker.threads and not self.worker.is_inherited():
            reason = why_own_thread("a future's callback must not wait for a call: use the _async form")
            raise call.error("FAILED_PRECONDITION", reason)
        if self._futures.pending:
            self.submit(call)
            return call.wait(seconds)
        return self._attend(call, seconds)

    def _attend(self, call: PendingCall, seconds: float) -> bool:
        """Like `_wait`, but without the fast path: the caller runs I/O steps, or sleeps while another thread reads."""
        try:
            self._callers[call] = None
            if self.enqueue(call):
                if len(self._callers) > _FEW_CALLERS and not self._is_busy:
                    # The last response has woken the other calling threads too. Yield to them, so that their next calls
                    # share a request with this call.
                    self._responses_due = (call.kind,)
                    time.sleep(0)
                self.run_step()
            until = monotonic() + seconds
            tick_s = TICK_S
            while call.outcome is PENDING and seconds > 0:
                stream = self._readable
                if stream is not None and self._reader.claim(call) is call:
                    is_woken = self._await_data(stream, call, seconds, self._spaced(tick_s))
                    self.run_step(reads=True)
                elif not (is_woken := self._sleep(call, min(seconds, tick_s + LONG_TICK_S))):
                    self.run_step()
                if call.outcome is not PENDING:
                    break
                if not is_woken:
                    tick_s = min(2 * tick_s, LONG_TICK_S)
                    _WAITING.add(id(self))
                seconds = until - monotonic()
            self._leave(call)
        except BaseException:
            self._leave(call)
            raise
        return call.outcome is not PENDING

    def _await_data(self, stream: Stream, call: PendingCall, seconds: float, tick_s: float) -> bool:
        """Wait for data on the stream. Returns False if the time is over first, or a step is due."""
        stream.ends_wait = False  # reset before reading any state that other threads change
        return call.outcome is not PENDING or stream.wait(min(max(self._quiet_s(), tick_s), seconds), tick_s)

    def _spaced(self, tick_s: float) -> float:
        return max(tick_s, min(len(_WAITING) * _TICK_SPACING_S, IDLE_TICK_S)) if _WAITING else tick_s

    def _sleep(self, call: PendingCall, seconds: float) -> bool:
        """Wait until the call ends, or a reader is needed. Returns False if the time is over first."""
        self._reader.resign(call)
        wakeup = self._callers[call] = callers_wakeup()
        if call.outcome is not PENDING or (self._readable and self._reader.holder() is None):
            return True
        return wakeup.wait(seconds)

    def _leave(self, call: PendingCall) -> None:
        self._callers.pop(call, None)
        if _WAITING:
            _WAITING.discard(id(self))
        self._reader.resign(call)
        if self._callers or self._is_busy or self.waits:
            self._find_reader()

    def _find_reader(self) -> None:
        if self._readable and self._reader.holder() is None and not self._wake_caller() and self._expects_data():
            self._reader_thread.try_wake()

    def _expects_data(self) -> bool:
        waits = self.waits
        tentative = self.tentative_waits
        return self._is_busy or len(waits) > len(tentative) or not tentative.issuperset(waits.copy())

    def _wake_caller(self) -> bool:
        for call, wakeup in self._callers.copy().items():
            if call.outcome is PENDING:
                if wakeup is not None:
                    wakeup.set()
                return True
        return False

    def _is_attended(self) -> bool:
        return bool(self._callers) or isinstance(self._reader.holder(), LoneCall)

    def _notify(self, calls: list[PendingCall]) -> None:
        futures = self._futures
        for call in calls:
            if call in futures.pending:
                futures.ended.append(call)
            elif (wakeup := self._callers.get(call)) is not None:
                wakeup.set()
            if call.callbacks:
                call.run_callbacks()
        if futures.ended:
            self._reader_thread.try_wake()

    # ---- futures, and the reader thread ------------------------------------------------------------------------------

    def begin(self, call: PendingCall) -> Future[Any]:
        """Submit the call, and return its future. Raises NotApplied."""
        if (self.io.owners or self._diverted) and (fallback := self.for_caller()) is not self:
            self._diverted.add(threading.get_ident())
            return fallback.begin(call)
        if not self._futures.is_used:
            self._futures.begin_use()
        try:
            future = self._futures.pending[call] = CallFuture(call, self._futures)
            self.submit(call)
        except BaseException:
            self._futures.pending.pop(call, None)
            self.abandon(call)
            raise
        return future

    def refused(self, call: PendingCall, error: NotApplied) -> Future[Any]:
        """Return the future of a call that `begin` has refused."""
        failed = PendingCall(call.code, b"", b"", b"", 0.0)  # a step may change `call` at any moment
        failed.claim()
        failed.outcome = error
        future = CallFuture(failed, self._futures)
        future.count_failure(error)
        future.set_exception(error)
        return future

    @property
    def failures(self) -> FailedWrites:
        """The failed writes whose futures the program has not looked at, including those of the fallback driver."""
        return self._futures.failures

    @property
    def has_failures(self) -> bool:
        return bool(self.failures)

    @property
    def has_futures(self) -> bool:
        return bool(self._futures.pending) or (self._fallback is not None and self._fallback.has_futures)

    def _new_reader_thread(self) -> Worker:
        thread = Worker(self.worker)
        thread.steps.append(partial(self._read_in_background, thread))
        thread.failed = self._recover
        return thread

    def _read_in_background(self, thread: Worker) -> float:
        is_over = self.worker.is_over  # read before completing futures: once it is set, all calls have ended
        self._futures.complete_ended(thread)
        if is_over:
            thread.end()
        stream = self._readable
        if thread.is_over or stream is None or not self._expects_data():
            return NEVER
        if self._wake_caller() or self._reader.claim(thread) is not thread:
            return NEVER
        try:
            stream.wait(TICK_S if self._futures.pending else IDLE_TICK_S)
            self.run_step(reads=True)
        finally:
            self._reader.resign(thread)
            self._wake_caller()
        return 0.0

    def _check_reader_thread(self) -> float:
        if not self._futures.pending:
            return NEVER
        if self._futures.is_stuck(now := monotonic()):
            self._reader_thread.end()
            self._reader_thread = self._new_reader_thread()
        if self._futures.ended:
            try:
                self._reader_thread.wake()
            except RuntimeError:  # the system cannot start a thread
                self._futures.complete_ended(self.worker)
        return now + TICK_S

    def wait_for_calls(self) -> None:
        """Wait for the unfinished futures, and the calls of other threads, but at most for the timeout."""
        if self.worker.refusal() is None and not self.is_nested():
            until = monotonic() + self.cluster.timeout + sum(GRACE_S)
            self._futures.wait_for_writes(until)
            adopted: list[PendingCall] = []
            if isinstance(lone := self._reader.holder(), LoneCall):
                adopted = [call for call in self.unfinished_calls() if call in lone.pending]
            for call in [*adopted, *self._futures.pending.copy(), *self._callers.copy()]:
                call.wait(until - monotonic())
        if self._fallback is not None:
            self._fallback.wait_for_calls()

    def wait_for_writes(self, until: float) -> None:
        """Wait for the writes of the unfinished futures, before the client is closed."""
        if self.is_nested():
            self._closes_after = until
        else:
            self._futures.wait_for_writes(until)
        if self._fallback is not None:
            self._fallback.wait_for_writes(until)

    def _close(self) -> None:
        self._futures.wait_for_writes(self._closes_after)
        super()._close()
        self._drop_fallback()
        thread = self._reader_thread
        if thread.is_running or self._futures.pending:
            self._reader_thread.try_wake()
            thread.wait(Mailbox[None](), monotonic() + CLOSE_S)
            if not thread.is_over:  # it is stuck, or could not be started
                thread.end()
                self._futures.complete_ended(Worker())
        self._futures.count_unfinished()
        if not self._is_fallback:
            self._futures.log_failures()

    # ---- the fallback driver -----------------------------------------------------------------------------------------

    def for_caller(self) -> BlockingDriver:
        thread = threading.get_ident()
        fallback = self._fallback
        if thread in self._diverted and not (fallback and fallback._futures.pending):
            self._diverted.discard(thread)
        if not (thread in self.io.owners or thread in self._diverted):
            return self
        if self.worker.is_own_thread() or self.worker.refusal():
            return self
        self.io.is_suspended |= thread in self.io.owners
        return self._get_fallback().for_caller()

    def _get_fallback(self) -> BlockingDriver:
        if (fallback := self._fallback) is None:
            addresses = [member.address for member in self._search.members if member.is_given]
            cluster = Cluster(addresses, self._timeout, self.cluster.access, self.cluster)
            fallback = BlockingDriver(cluster, self._breaker.is_enabled)
            fallback.waits = self.waits
            fallback._futures.failures = self.failures
            fallback._is_fallback = True
            self._fallback = fallback
        return fallback

    def start_over(self) -> None:
        super().start_over()
        self.worker.post(self._drop_fallback)

    def _drop_fallback(self) -> None:
        fallback, self._fallback = self._fallback, None
        if fallback is not None:
            fallback.close()
