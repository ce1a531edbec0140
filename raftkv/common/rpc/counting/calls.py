"""Limits the number of concurrent calls of some methods."""

import math
import threading
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.call import AnyCall, at_end, fail_call
from raftkv.common.rpc.counting.address_limit import AddressLimit
from raftkv.common.rpc.counting.limits import SMALL_REQUEST_BYTES, TOO_MUCH, LargeRequestLimiter, RequestTicket
from raftkv.common.rpc.counting.reserve import UserReserve
from raftkv.common.rpc.errors import RpcError, no_effect
from raftkv.common.rpc.sockets.accounts import Account
from raftkv.common.system import timed_waits

type Handler = Callable[[bytes, AnyCall], None]
"""Processes the request of a call."""
_MAX_WAITING_BYTES: Final = 64 << 20
"""The most bytes of requests that may wait for other calls to end."""
_TOO_MANY_BYTES: Final = f"the requests that wait have too many bytes (at most {_MAX_WAITING_BYTES >> 20} MiB)"
_LATER: Final = "try again later"


class _Waiting(NamedTuple):
    """A request whose call still has to wait for others."""

    data: bytes
    handler: Handler
    since: float


class Calls:
    """Limits the number of concurrent calls of some methods. Further calls are refused, or wait until others have
    ended, and are then processed in order."""

    def __init__(
        self,
        limit: int,
        too_many: str,
        max_waiting: int = 0,
        submit: Callable[[Callable[[], None]], None] = lambda work: work(),
        share: float = 1.0,
        queue_timeout_s: float = math.inf,
        user_of: Callable[[AnyCall], str] | None = None,
        connections: AddressLimit | None = None,
        limiter: LargeRequestLimiter | None = None,
    ) -> None:
        """At most `limit` calls are processed at the same time, and `max_waiting` more may wait. `too_many` is the text
        of a refusal. If calls may wait, `submit` gets the function that starts them, and has to call it in the thread
        of an event loop. The thread that ends a call must not start others itself, because it may be applying entries
        of the Raft log, with the replica's lock held. The clients at one IP address may have at most the fraction
        `share` of the waiting calls, or of all calls if none may wait. In that case, `user_of` gives each user a
        `UserReserve`, and `connections` counts the connections that the calls occupy. When its turn has come, a
        client's request that is not small still has to pass the `limiter`."""
        self._limiter = limiter
        self._limit = limit
        self._too_many = too_many
        self.max_calls = limit + max_waiting
        self._submit = submit
        self.queue_timeout_s = queue_timeout_s
        """A request without a deadline is refused if it has waited longer than this when its turn comes."""
        self._lock = threading.Lock()  # guards the rest
        self._changed = timed_waits.condition(self._lock)
        self._is_watched = False
        """A thread waits until all calls have ended."""
        self.count = self.refused = 0
        self._waiting: dict[AnyCall, _Waiting | None] = {}
        """The waiting calls, in order. None: the request has not arrived yet."""
        self._bytes = 0
        """The size of the waiting requests."""
        self._is_start_pending = False
        """`_start_waiting` has been submitted, and has not run yet."""
        self.are_long = not max_waiting
        """Whether the calls may stay open without a time limit. In that case, calls above the limit are refused instead
        of waiting."""
        self._share = max(int((max_waiting or limit) * share), 1)
        self._counted: dict[AnyCall, Account] = {}
        """The calls that count towards the limit of their client's address."""
        self._counts: Counter[Account] = Counter()
        self._user_of = user_of
        self._connections = connections
        self._users: dict[AnyCall, str] = {}
        self._reserve = UserReserve(limit, self._share)

    def admit(self, call: AnyCall) -> None:
        """Count a call until its end. Raises RpcError if there are too many."""
        self.enter(call)
        at_end(call, partial(self.leave, call))

    def enter(self, call: AnyCall) -> None:
        """Count a call until `leave`. Raises RpcError if there are too many."""
        user = "" if self._user_of is None else self._user_of(call)
        with self._lock:
            has_reserve = user != "" and self._reserve.admits(user, self.count)
            if self.count >= self.max_calls and not has_reserve:
                self.refused += 1
                raise no_effect(StatusCode.RESOURCE_EXHAUSTED, self._too_many, _LATER)
            has_to_wait = not has_reserve and (self._waiting or self.count >= self._limit)
            if has_to_wait or self.are_long:
                self._count_for_address(call, has_reserve)
            if self._connections is not None:
                try:
                    self._connections.enter(call, user)
                except RpcError:
                    self._take_out(call)
                    raise
            if has_to_wait:
                self._waiting[call] = None
            if user:
                self._users[call] = user
                self._reserve.change(user, 1)
            self.count += 1

    def _count_for_address(self, call: AnyCall, has_reserve: bool) -> None:
        account = call.account
        if account.is_limited:
            if self._counts[account] >= self._share and not has_reserve:
                self.refused += 1
                refusal = account.refusal(f"there are {self._share} calls")
                raise no_effect(StatusCode.RESOURCE_EXHAUSTED, refusal, _LATER)
            self._counts[account] += 1
            self._counted[call] = account

    def has_to_wait(self, data: bytes, call: AnyCall, handler: Handler) -> bool:
        """Whether the request of an admitted call has to wait. If so, it is passed to `handler` later, by way of
        `submit`, or refused because the node is overloaded."""
        if self._limiter is not None and len(data) > SMALL_REQUEST_BYTES and call.account.is_limited:
            handler = partial(_process_when_admitted, self._limiter, handler)
            if not (call in self._waiting and self._keep(call, _Waiting(data, handler, time.monotonic()))):
                handler(data, call)
            return True
        return call in self._waiting and self._keep(call, _Waiting(data, handler, time.monotonic()))

    def _keep(self, call: AnyCall, waiting: _Waiting) -> bool:
        """Store a waiting request, or refuse it if too many bytes wait. Returns False if the call's turn has come
        meanwhile."""
        limit = _MAX_WAITING_BYTES
        if self._limiter is not None and len(waiting.data) > SMALL_REQUEST_BYTES:
            at_limiter, queue_limit = self._limiter.usage()  # both queues share the limiter's limit
            limit = min(limit, queue_limit - at_limiter)
        with self._lock:
            if call not in self._waiting:
                return False
            has_capacity = self._bytes + len(waiting.data) <= limit
            if has_capacity:
                self._waiting[call] = waiting
                self._bytes += len(waiting.data)
        if not has_capacity:
            problem = _TOO_MANY_BYTES if limit == _MAX_WAITING_BYTES else TOO_MUCH
            fail_call(call, no_effect(StatusCode.RESOURCE_EXHAUSTED, problem, _LATER))
        return True

    def wait_idle(self, seconds: float) -> None:
        """Wait until all calls have ended, but at most this many seconds."""
        with self._changed:
            self._is_watched = True
            self._changed.wait_for(lambda: not self.count, max(seconds, 0.0))

    def leave(self, call: AnyCall) -> None:
        """Stop counting a call that has ended, and start waiting ones."""
        with self._lock:
            self.count -= 1
            if self._connections is not None:
                self._connections.leave(call)
            if call in self._users:
                self._reserve.change(self._users.pop(call), -1)
            if self._waiting or self._counted:
                self._take_out(call)
            if self._is_watched and not self.count:
                self._changed.notify_all()
            must_submit = bool(self._waiting) and not self._is_start_pending
            self._is_start_pending = self._is_start_pending or must_submit
        if must_submit:
            self._submit(self._start_waiting)

    def _take_out(self, call: AnyCall) -> _Waiting | None:
        waiting = self._waiting.pop(call, None)
        self._bytes -= len(waiting.data) if waiting else 0
        if self._counted and (account := self._counted.pop(call, None)) is not None:
            self._counts[account] -= 1
            if not self._counts[account]:
                del self._counts[account]
        return waiting

    def _start_waiting(self) -> None:
        """Start as many waiting calls as the limit allows."""
        with self._lock:
            self._is_start_pending = False
            capacity = max(self._limit - self.count + len(self._waiting), 0)
            begun = [(call, self._take_out(call)) for call in [*islice(self._waiting, capacity)]]
        oldest = time.monotonic() - self.queue_timeout_s
        for call, waiting in begun:
            if waiting is None:
                continue
            if waiting.since < oldest and call.time_remaining() is None:
                fail_call(call, no_effect(StatusCode.RESOURCE_EXHAUSTED, "the node is overloaded", _LATER))
            else:
                waiting.handler(waiting.data, call)


def _process_when_admitted(limiter: LargeRequestLimiter, handler: Handler, data: bytes, call: AnyCall) -> None:
    """Process a request when the limiter admits it. Its ticket is returned at the end of the call."""
    ticket = RequestTicket(len(data), len(data), True, partial(handler, data, call))
    if not limiter.enter(ticket):
        fail_call(call, no_effect(StatusCode.RESOURCE_EXHAUSTED, TOO_MUCH, _LATER))
        return
    at_end(call, partial(limiter.leave, ticket))
    if ticket.is_admitted_at_once:
        handler(data, call)
