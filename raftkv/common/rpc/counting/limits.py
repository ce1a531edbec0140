"""Limits for the calls of all connections together: the total size of requests, and deadlines."""

import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Protocol

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.sockets.accounts import MEMBERS, Account

_TICK_S: Final = 0.1
_LONGEST_S: Final = 3600.0
"""How far ahead `Deadlines` stores exact deadlines. A call with a later deadline is stored at this distance, and added
again when that time has come."""
SMALL_REQUEST_BYTES: Final = 4096
"""A complete request up to this size passes the `LargeRequestLimiter` at once. The limit on calls bounds such
requests."""
_ALWAYS_ADMITTED: Final = 2
"""The `LargeRequestLimiter` admits this many requests however large they are."""
_RECENT_S: Final = 1.0
"""The time constant with which a `Loan` forgets the bytes that have arrived."""
_LARGEST_LOAN: Final = 8 << 20
"""More than Linux lets a TCP connection have in flight by default."""
TOO_MUCH: Final = "too much arrives at once for the node's memory"


class Arriving:
    """Limits the total size of all messages that are incomplete, or that their receivers can't process yet."""

    def __init__(self, limit: int, share: float = 1.0, reserved: int = 0, of_clients: int = 0) -> None:
        """`share` is the part of the limit that the clients at one address may use. `reserved` bytes of the limit are
        only for members: a follower must get its entries even if clients have used up the rest. `of_clients` is a
        lower limit for the bytes of clients alone; 0: there is none."""
        self._limit = limit
        self._limit_of_clients = limit - reserved
        self._of_clients = min(of_clients or limit, limit)
        self._share = int(self._of_clients * share)
        self._lock = threading.Lock()
        self._bytes = self._client_bytes = 0

    def usage(self) -> tuple[int, int]:
        """The bytes, and their limit."""
        return (self._client_bytes, self._of_clients) if self._of_clients < self._limit else (self._bytes, self._limit)

    def change(self, by: int, account: Account = MEMBERS) -> bool:
        """Add `by` to the number of bytes. Returns False, and changes nothing, if that would exceed the limit."""
        limit = self._limit_of_clients if account.is_limited else self._limit
        with self._lock:
            if by > 0 and self._bytes + by > limit:
                return False
            if account.is_limited:
                if by > 0 and (account.arriving + by > self._share or self._client_bytes + by > self._of_clients):
                    return False
                self._client_bytes += by
            self._bytes += by
            account.arriving += by
            return True

    def transfer(self, size: int, source: Account, target: Account) -> None:
        with self._lock:
            source.arriving -= size
            target.arriving += size
            self._client_bytes += size * (target.is_limited - source.is_limited)


class RequestTicket:
    """A request's place at the `LargeRequestLimiter`."""

    __slots__ = ("buffered", "is_admitted_at_once", "is_complete", "size", "start")

    def __init__(self, size: int, buffered: int, is_complete: bool, start: Callable[[], None]) -> None:
        """`buffered` is the memory that the request takes while it waits. `start` is called when it is admitted, unless
        that happens at once."""
        self.size = size
        self.buffered = buffered
        self.is_complete = is_complete
        self.start = start
        self.is_admitted_at_once = False


class Loan:
    """The part of a stream's flow-control window that it has borrowed from the `LargeRequestLimiter`."""

    __slots__ = ("recent_bytes", "resized_at", "size")

    def __init__(self) -> None:
        self.size = 0
        self.recent_bytes = 0.0
        self.resized_at = 0.0


class LargeRequestLimiter:
    """Lets the large requests of clients take turns on a node with little memory. Safe from any thread.

    A request passes the limiter twice. When its size is known, it needs a ticket to *arrive*. Until then its client has
    to wait: the flow-control window is not extended, or an HTTP/1.1 connection is not read. The ticket is for the whole
    size, so an admitted request can always finish arriving. The *complete* request of a unary call needs another ticket
    to be processed, which takes several copies of it. Complete requests do not wait for arriving ones, whose clients
    may be slow. Each kind is admitted in order, and is refused only if too many bytes of its kind wait.

    A stream of many requests would need a round trip for each window, or for each large request. So a busy stream
    borrows a larger window from an allowance that all streams share. A request that fits into it needs no ticket to
    arrive.
    """

    def __init__(
        self, limit: int, window: int, queue_limit: Callable[[], int], submit: Callable[[Callable[[], None]], None]
    ) -> None:
        """`limit` is the most bytes of requests that are processed at once. `window` is how many bytes of a call may
        arrive without a ticket. `queue_limit` returns how many bytes of each kind may wait now. `submit` has to call a
        function in the loop that reads the clients' connections."""
        self.limit = limit
        self.window = window
        self.queue_limit = queue_limit
        self._submit = submit
        self._lock = threading.Lock()  # guards the rest
        self._arriving = _Turns()
        self._complete = _Turns()
        self._unlent = 2 * limit
        """What is left of the allowance for loans."""

    def usage(self) -> tuple[int, int]:
        """The waiting bytes of the kind that is closer to its limit, and that limit."""
        return max(self._arriving.waiting_bytes, self._complete.waiting_bytes), self.queue_limit()

    def enter(self, ticket: RequestTicket) -> bool:
        """Admit the request, or let it wait. Returns False if it is refused; otherwise `leave` has to follow."""
        turns = self._complete if ticket.is_complete else self._arriving
        queue_limit = self.queue_limit()
        with self._lock:
            if not turns.waiting and self._fits(ticket, queue_limit):
                ticket.is_admitted_at_once = True
                turns.admit(ticket)
            elif turns.waiting_bytes + ticket.buffered <= queue_limit:
                turns.waiting[ticket] = None
                turns.waiting_bytes += ticket.buffered
            else:
                return False
        return True

    def leave(self, ticket: RequestTicket) -> None:
        """Return the ticket, and admit the requests that fit now. Doing this again has no effect."""
        queue_limit = self.queue_limit()
        admitted = []
        with self._lock:
            (self._complete if ticket.is_complete else self._arriving).remove(ticket)
            for turns in (self._complete, self._arriving):
                while turns.waiting and self._fits(first := next(iter(turns.waiting)), queue_limit):
                    turns.remove(first)
                    turns.admit(first)
                    admitted.append(first)
        for each in admitted:
            self._submit(each.start)

    def resize(self, loan: Loan, processed: int, now: float) -> int:
        """Adapt a stream's loan after it has processed this many more bytes. Returns the change of its window.

        The loan is twice the recent bytes, so it grows with each round trip while the window limits the client. It
        leaves half of the rest of the allowance to others. HTTP/2 can't take back a part of a stream's window, so the
        loan shrinks by at most the processed bytes.
        """
        # The processed bytes age too: a slow stream has taken minutes or days to send them.
        loan.recent_bytes = (loan.recent_bytes + processed) / (1 + (now - loan.resized_at) / _RECENT_S)
        loan.resized_at = now
        with self._lock:
            wanted = min(int(2 * loan.recent_bytes), (self._unlent + loan.size) // 2, _LARGEST_LOAN)
            change = max(wanted - loan.size, -processed)
            loan.size += change
            self._unlent -= change
        return change

    def repay(self, loan: Loan) -> None:
        """Return the loan of a stream that has ended."""
        with self._lock:
            self._unlent += loan.size
            loan.size = 0

    def _fits(self, ticket: RequestTicket, queue_limit: int) -> bool:
        complete = self._complete
        if ticket.is_complete:
            return len(complete.admitted) < _ALWAYS_ADMITTED or complete.bytes + ticket.size <= self.limit
        # An arriving request will soon be complete, and must then find a place, so the complete ones count too.
        if len(self._arriving.admitted) < _ALWAYS_ADMITTED and not complete.waiting:
            return True
        return self._arriving.bytes + complete.bytes + complete.waiting_bytes + ticket.size <= queue_limit // 2


class _Turns:
    """The tickets of one kind."""

    def __init__(self) -> None:
        self.admitted: set[RequestTicket] = set()
        self.waiting: dict[RequestTicket, None] = {}
        self.bytes = self.waiting_bytes = 0

    def admit(self, ticket: RequestTicket) -> None:
        self.admitted.add(ticket)
        self.bytes += ticket.size

    def remove(self, ticket: RequestTicket) -> None:
        if ticket in self.admitted:
            self.admitted.remove(ticket)
            self.bytes -= ticket.size
        elif ticket in self.waiting:
            del self.waiting[ticket]
            self.waiting_bytes -= ticket.buffered


class TimedCall(Protocol):
    """The part of a `Call` that `Deadlines` and `RpcServer` use."""

    deadline: float | None
    step: int
    is_over: bool

    def end_early(self, code: StatusCode, details: str) -> None: ...


class Deadlines:
    """Finds calls whose deadlines have passed, to a tenth of a second. The time to add or remove a call does not depend
    on their number. Safe from any thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()  # guards the rest
        self._calls: dict[int, dict[TimedCall, None]] = {}
        self._done = int(time.monotonic() / _TICK_S)
        """The number of the last step whose calls have been removed. A step is a period of _TICK_S seconds."""

    def add(self, call: TimedCall, deadline: float, now: float) -> int:
        """Add a call. Returns the step to pass to `remove`."""
        step = int(min(deadline, now + _LONGEST_S) / _TICK_S) + 1
        with self._lock:
            step = max(step, self._done + 1)  # `step` may be over if the thread has been suspended since `now`
            calls = self._calls.get(step)
            if calls is None:
                calls = self._calls[step] = {}
            calls[call] = None
        return step

    def remove(self, call: TimedCall, step: int) -> None:
        with self._lock:
            calls = self._calls.get(step)
            if calls is not None:
                calls.pop(call, None)

    def expired(self, now: float) -> list[TimedCall]:
        """Remove and return the calls whose deadlines have passed. Only one thread may call this."""
        with self._lock:
            since, self._done = self._done, max(self._done, int(now / _TICK_S))
            calls = [call for step in range(since + 1, self._done + 1) for call in self._calls.pop(step, ())]
        for call in calls:
            if call.deadline is not None and call.deadline > now:
                call.step = self.add(call, call.deadline, now)
                # The call may have ended meanwhile, and have looked for itself in its old step.
                if call.is_over:
                    self.remove(call, call.step)
        return [call for call in calls if call.deadline is not None and call.deadline <= now]


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits and counters that the calls of all connections share."""

    max_message_bytes: int
    max_calls: int
    """The most calls that a connection may have at the same time."""
    arriving: Arriving
    deadlines: Deadlines
    limiter: LargeRequestLimiter | None = None
    """None on a machine with much memory."""
