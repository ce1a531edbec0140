"""A thread that reads many connections. In each round of its loop, it reads the data that has arrived, and then calls a
function that can process all requests together.

An idle connection costs no time, and no client can delay the others: neither reading nor sending ever blocks, and the
time that a round spends on reading is limited. Only the function may block, on a disk that hangs. A substitute thread
can then read the connections, and counts as the loop's thread until the function returns.
"""

import math
import select
import socket
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, Protocol

from raftkv.common.system import sockets, timed_waits
from raftkv.common.system.threads import new_thread

_LONGEST_READING_S: Final = 0.005
"""After this time, a round stops reading and processes the data. The next round reads the rest."""
_BLOCKED_S: Final = 1.0
"""A loop whose `work` has taken this long may get a substitute."""
_ALIVE_CHECK_S: Final = 0.05
_READABLE: Final = sockets.READABLE
_WRITABLE: Final = sockets.WRITABLE
_NEW_EPOLL: Final[Any] = getattr(select, "epoll", None)  # mypyc refuses `select.epoll` on macOS
_HAS_EPOLL: Final = _NEW_EPOLL is not None
"""Systems without epoll() have poll() or select(), whose cost grows with the number of connections. Python's
`selectors` would make the same choice, but a client's write of a key would take 3% longer."""


class Readable(Protocol):
    """A socket that the loop watches. The methods are called by the loop's thread."""

    def fileno(self) -> int: ...

    def can_read(self, now: float) -> None:
        """Data has arrived, or the connection has ended."""

    def can_write(self) -> None:
        """The socket accepts more data. Called only after `Loop.watch_writing`."""


def _nothing() -> None: ...


class Loop:
    def __init__(
        self,
        name: str,
        work: Callable[[], None],
        tick: Callable[[float], float] | None = None,
        max_connections: int | None = None,
    ) -> None:
        """`work` is called after the reading in each round. `tick` gets the time (time.monotonic), and returns the time
        at which it has to be called again. An exception ends the thread (system/threads.py)."""
        self.work = work
        self._tick = tick
        self._max_connections = max_connections
        self._poll: Any = None
        self._readables: dict[int, Readable] = {}
        """File descriptor -> connection."""
        self._awaken: socket.socket | None = None
        """A byte sent here wakes the loop."""
        self._awoken: socket.socket
        self._ready: deque[tuple[int, int]] = deque()
        """(descriptor, event) pairs that are not processed yet. If a descriptor belongs to another connection by now,
        `can_read` may find no data."""
        self.after_work: list[Callable[[], None]] = []
        """Functions to call once `work` has run. Only for the loop's thread."""
        self.alarm: Callable[[], None] = _nothing
        """Called between the reading and `work`, once `alarm_at` has come."""
        self.alarm_at = math.inf
        """A time of time.monotonic, which is reset before `alarm` is called. Only for the loop's thread."""
        self._submitted: deque[Callable[[], None]] = deque()
        self._is_stopping = False
        self._thread = new_thread(name, self._run)
        self._thread_id = 0
        self.woke_at = 0.0
        """When the loop last had something to do."""
        self._working_since = math.inf
        """When the round began whose `work` is running; infinite outside `work`."""
        self._substitute: threading.Thread | None = None
        self._substitute_lock = threading.Lock()

    def start(self) -> None:
        self._poll = _NEW_EPOLL() if _HAS_EPOLL else sockets.new_poll()
        self._awaken, self._awoken = socket.socketpair()
        # Where the pair uses TCP, Nagle's algorithm would delay a wake-up until the previous one is acknowledged.
        sockets.tune(self._awaken, socket.IPPROTO_TCP, "TCP_NODELAY", 1)
        self._awaken.setblocking(False)
        self._awoken.setblocking(False)
        self._poll.register(self._awoken, _READABLE)
        self._thread.start()

    def stop(self) -> None:
        """Stop the thread, if there is one, after it has done the submitted work. Call this from another thread."""
        self._is_stopping = True
        if self._awaken is not None:
            self.wake()
            self._thread.join()
            if _HAS_EPOLL:
                self._poll.close()
            self._awaken.close()
            self._awoken.close()

    def submit(self, work: Callable[[], None]) -> None:
        """Let the loop's thread call `work` soon. Safe from any thread."""
        self._submitted.append(work)
        self.wake()

    def run(self, work: Callable[[], None]) -> None:
        """Like `submit`, but wait until the work is done. Call this from another thread, or before `start`."""
        done = timed_waits.event()

        def run() -> None:
            work()
            done.set()

        if self._thread.is_alive():
            self.submit(run)
        # A thread that has failed is still alive while its handler runs, but does no more work.
        while self._thread.is_alive() and not done.wait(_ALIVE_CHECK_S):
            pass
        if not done.is_set():
            work()

    def raise_alarm(self) -> None:
        """Let the loop call `alarm` when it has read all that has arrived. Safe from any thread."""
        if threading.get_ident() == self._thread_id:
            self.alarm_at = 0.0
        else:
            self.submit(self._set_alarm)

    def _set_alarm(self) -> None:
        self.alarm_at = 0.0

    def wake(self) -> None:
        if self._awaken is not None:
            with suppress(OSError):  # the loop has ended, or will wake up anyway, since the socket's buffer is full
                self._awaken.send(b"\0")

    @property
    def is_blocked(self) -> bool:
        """Whether the current call of `work` has taken long. Safe from any thread."""
        return time.monotonic() - self._working_since >= _BLOCKED_S

    def start_substitute(self) -> None:
        """If the loop is blocked, let another thread read its connections and call the submitted functions until `work`
        returns. That thread does not call `work`, `tick` or `alarm`. Safe from any thread."""
        with self._substitute_lock:
            if self._substitute is not None:
                return
            # The loop and its substitute never read connections at the same time: this method sets `_substitute` before
            # it reads `_working_since`, and the loop resets `_working_since` before it reads `_substitute`.
            self._substitute = new_thread("substitute", self._run_substitute)
            if self.is_blocked:
                with suppress(RuntimeError):  # the system can't start another thread
                    self._substitute.start()
                    return
            self._substitute = None

    # Only for the loop's thread.

    def watch(self, readable: Readable) -> None:
        self._poll.register(readable, _READABLE)
        self._readables[readable.fileno()] = readable

    def has_capacity(self) -> bool:
        """Whether the loop can take one more connection."""
        return self._max_connections is None or len(self._readables) < self._max_connections

    def watch_writing(self, readable: Readable, is_watched: bool, reads: bool = True) -> None:
        """Without `reads`, `can_read` is called only if the connection fails, or if data was reported before."""
        self._poll.modify(readable, (_READABLE if reads else 0) | (_WRITABLE if is_watched else 0))

    def forget(self, readable: Readable) -> None:
        self._poll.unregister(readable)
        del self._readables[readable.fileno()]

    def _run(self) -> None:
        self._thread_id = threading.get_ident()
        due = 0.0 if self._tick else math.inf
        while not self._is_stopping or self._submitted:
            if not self._ready:
                until = min(due, self.alarm_at)
                seconds = None if until == math.inf else max(until - time.monotonic(), 0.0)
                self._ready.extend(self._poll.poll(seconds if _HAS_EPOLL or seconds is None else 1000 * seconds))
            self.woke_at = now = time.monotonic()
            if self._tick is not None and now >= due:
                due = self._tick(now)
            self._read(now)
            if now >= self.alarm_at:
                self.alarm_at = math.inf
                self.alarm()
            while True:
                self._working_since = now
                try:
                    self.work()
                finally:
                    self._working_since = math.inf
                    if self._substitute is not None:
                        self._stop_substitute()
                if not self.after_work:
                    break
                while self.after_work:  # a sent response may let a waiting request begin, so `work` runs again
                    self.after_work.pop()()

    def _run_substitute(self) -> None:
        while self._substitute is not None:
            while self.after_work:
                self.after_work.pop()()
            if not self._ready:
                self._ready.extend(self._poll.poll(None))
            self._read(time.monotonic())

    def _stop_substitute(self) -> None:
        with self._substitute_lock:
            substitute = self._substitute
            self._substitute = None
            if substitute is not None:
                self.wake()
                substitute.join()
                self.wake()  # `work` has yet to run for what the substitute has read

    def _read(self, now: float) -> None:
        ready = self._ready
        is_first = True
        while ready and (is_first or time.monotonic() - now < _LONGEST_READING_S):
            is_first = False
            descriptor, events = ready.popleft()
            readable = self._readables.get(descriptor)
            if readable is not None:
                if events & _WRITABLE:
                    readable.can_write()
                if events != _WRITABLE:
                    readable.can_read(now)
            elif descriptor == self._awoken.fileno():
                self._awoken.recv(4096)
                while self._submitted:
                    self._submitted.popleft()()
