"""What the calls of the native API share: the server, the budgets, and the thread that ends overdue calls."""

import time
from collections import Counter, deque
from collections.abc import Callable
from typing import Protocol

from raftkv.common.rpc import StatusCode
from raftkv.common.system import timed_waits
from raftkv.common.system.threads import new_thread
from raftkv.server.services.host import RunInBackground
from raftkv.server.services.server import Server


class ExpiringCall(Protocol):
    """A call that waits for the replica."""

    def is_waiting(self) -> bool: ...

    def expire(self) -> None:
        """Respond that the call has timed out, unless it has been responded to."""


class ClientContext:
    def __init__(self, server: Server, run_in_background: RunInBackground, run_long: RunInBackground) -> None:
        """`run_in_background` gets work that would hold the replica's lock, or block a connection's thread, for too
        long. `run_long` gets long lists and large responses, and has a single thread: several busy ones would be no
        faster, and would keep the interpreter's lock from the heartbeats."""
        self.server = server
        self.host = server.host
        self.limits = server.limits
        self.response_budget = server.response_budget
        self.run_in_background = run_in_background
        self.run_long = run_long
        self.large_takes = server.leader_only.large_takes
        self.refused: Counter[StatusCode] = Counter()
        """How many requests in streams were refused, by status. If two threads count at once, one count may be lost,
        which does no harm."""
        self._calls: deque[tuple[float, ExpiringCall]] = deque()
        """The calls to which the client gave no deadline, each as (end of its timeout, call). Sorted, since all of them
        have the same timeout."""
        self._waiting_for_budget: deque[Callable[[], None]] = deque()
        self._stopping = timed_waits.event()
        # This needs a thread of its own, since the one that holds the replica's lock may be blocked by a hanging disk.
        self._thread = new_thread("deadline-reaper", self._end_expired_calls)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._stopping.set()

    def run_within_budget(self, work: Callable[[], None]) -> None:
        """Like `run_long`, once the response budget allows a large response."""
        self.run_long(lambda: self._waiting_for_budget.append(work) if self.response_budget.is_short else work())

    def expire_later(self, call: ExpiringCall) -> None:
        """End the call after `limits.call_timeout`, the timeout for calls without a deadline."""
        self._calls.append((time.monotonic() + self.limits.call_timeout, call))

    def _end_expired_calls(self) -> None:
        timeout = self.limits.call_timeout
        while not self._stopping.wait(min(timeout / 10, 0.25)):
            now = time.monotonic()
            while self._calls and (self._calls[0][0] <= now or not self._calls[0][1].is_waiting()):
                self._calls.popleft()[1].expire()
            self.response_budget.disconnect_stuck(now - timeout)
            for _ in range(len(self._waiting_for_budget)):
                self.run_within_budget(self._waiting_for_budget.popleft())
