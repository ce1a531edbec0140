"""Limits the memory that a node uses for clients: for waiting requests, and for responses that clients have not read.

A `RequestBudget` counts a request from before the replica gets it until the replica has responded. A `ResponseBudget`
counts a response from before its values are copied until the socket has accepted its last byte, or the call has ended.

Clients that do not read their responses must not affect the others:

* Half of the budget for responses is reserved for small ones. A single large response may exceed the other half,
  because otherwise the largest responses could never be sent. But it must fit into the memory that the stored data
  leaves free.
* When half of the budget is used, it is *short*. Then a stream with SMALL_RESPONSE_BYTES or more of unsent responses
  processes no further request.
* Responses of etcd's API that are sent in pieces may use a further eighth. Otherwise a single large response that is
  not read would block all lists for minutes.
* MAX_SHARE_PER_ADDRESS limits how much of the budget for large responses one address may use.
* No thread waits for the budget, because that would delay other calls. If it is exhausted, a request is refused at
  once.
* While the budget is short, a client with more than SMALL_RESPONSE_BYTES of unsent responses is disconnected if it
  reads no whole response for too long. The time allowed grows with the unsent bytes, because the client's network may
  be slow, and the server can't see that a part of a response has been read.
"""

import math
import threading
import time
from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

from raftkv.common.protocol.client_limits import EXCEEDS_MEMORY
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.call import at_end
from raftkv.common.rpc.errors import RpcError, no_effect
from raftkv.common.rpc.sockets.accounts import MEMBERS, Account
from raftkv.common.system.units import show_bytes

_LEAST_BYTES: Final = 512
"""A waiting request counts at least this much, however short it is."""

MAX_UNSENT_OF_STREAM: Final = 8 << 20
"""A stream with this many bytes of unsent responses processes no further request."""
SMALL_RESPONSE_BYTES: Final = 64 << 10
SLOWEST_BYTES_PER_S: Final = 256 << 10
"""A client that reads its responses more slowly than this is treated as if it did not read."""


class RequestBudget:
    """Limits the bytes of the requests that wait for the replica. Safe from any thread."""

    def __init__(self, limit: int, share: int) -> None:
        """`share` is the limit for one address."""
        self._limit = limit
        self._share = share
        self.used = 0
        self._lock = threading.Lock()

    def reserve(self, payload_bytes: int, account: Account = MEMBERS) -> int:
        """Reserve memory for a request. Returns the amount to release later. Raises RpcError if the budget is
        exhausted."""
        amount = max(payload_bytes, _LEAST_BYTES)
        with self._lock:
            has_capacity = self.used + amount <= self._limit
            if has_capacity and (account.waiting + amount <= self._share or not account.is_limited):
                self.used += amount
                account.waiting += amount
                return amount
        what = "there are too many waiting requests"
        reason = account.refusal(what) if has_capacity else f"{what} (MAX_WAITING_BYTES)"
        raise no_effect(StatusCode.RESOURCE_EXHAUSTED, reason, "try again later")

    def release(self, amount: int, account: Account = MEMBERS) -> None:
        with self._lock:
            self.used -= amount
            account.waiting -= amount


class ResponseHolder(Protocol):
    """A stream or a single call that may have unsent responses."""

    @property
    def account(self) -> Account: ...

    def unsent(self) -> tuple[int, float]:
        """Return how many bytes of responses the client has not read, and since when (time.monotonic) they have waited:
        since it last read a response, or since the oldest unread one was created, whichever is later."""

    def disconnect(self) -> None:
        """End the call at once: drop its unsent responses, and release their memory."""


class ResponseBudget:
    """Limits the bytes of unsent responses. Safe from any thread."""

    def __init__(self, limit: int, share: float = 1.0, free_memory: Callable[[], float] = lambda: math.inf) -> None:
        """`share` is the part of the budget for large responses that one address may use. `free_memory` returns how
        many bytes of memory the stored data leaves free."""
        self.free_memory = free_memory
        self._limit = limit
        self._half = limit // 2
        self._share = int(self._half * share)
        self.reserve_bytes = limit // 8
        self.is_reserve_used_up = False
        """Whether responses of etcd's API are waiting because the `reserve_bytes` are used up. `LargeResponseSender`
        sets this flag.
        """
        self._used = [0, 0]
        """The bytes used by small responses, and by large ones."""
        self._lock = threading.Lock()  # guards the above
        self._holders: set[ResponseHolder] = set()
        """The calls that `disconnect_stuck` checks. Single operations on a set are atomic."""

    @property
    def used(self) -> int:
        return sum(self._used)

    @property
    def is_short(self) -> bool:
        """Whether only small responses fit the budget. This may change at any time, unless the caller holds the
        lock."""
        return sum(self._used) >= self._half

    def lacks_budget(self, is_sent_whole: bool) -> bool:
        """Whether a further large response could not be sent now."""
        return self.is_short and (is_sent_whole or self.is_reserve_used_up)

    def is_short_for(self, account: Account) -> bool:
        """Whether only small responses fit the budget for clients at this address, because the budget is short or they
        have used their share."""
        return self.is_short or (account.is_limited and account.unsent >= self._share)

    @property
    def largest_response(self) -> float:
        """The size of the largest response that this member can hold in memory as a whole."""
        return max(self._limit, self.free_memory())

    def refusal_of(self, size: int) -> RpcError | None:
        """The error for a response that would exhaust the memory by itself; None if it fits."""
        if size <= self.largest_response:
            return None
        problem = f"a response of {show_bytes(size)} {EXCEEDS_MEMORY}"
        return no_effect(StatusCode.RESOURCE_EXHAUSTED, problem, "read fewer keys at a time, or add memory")

    def reserve(self, size: int, account: Account = MEMBERS) -> None:
        """Reserve memory for a response before it is created. Raises RpcError if the budget is exhausted."""
        if size > self._limit and (refusal := self.refusal_of(size)):
            raise refusal
        with self._lock:
            has_capacity = self._has_budget_for(size)
            if has_capacity and (size <= SMALL_RESPONSE_BYTES or not self.is_short_for(account)):
                self._used[size > SMALL_RESPONSE_BYTES] += size
                account.unsent += size
                return
        what = "too many responses wait for clients"
        reason = account.refusal(what) if has_capacity else f"{what} (MAX_UNSENT_BYTES)"
        raise no_effect(StatusCode.RESOURCE_EXHAUSTED, reason, "take the responses that have come, and try again later")

    def charge(self, size: int, reserved: int = 0, account: Account = MEMBERS) -> None:
        """Replace the reserved size of a response by its real size. The response is sent even if this exceeds the
        limit."""
        with self._lock:
            self._used[reserved > SMALL_RESPONSE_BYTES] -= reserved
            self._used[size > SMALL_RESPONSE_BYTES] += size
            account.unsent += size - reserved

    def release(self, size: int, account: Account = MEMBERS) -> None:
        """Release the memory of a response that has been sent, or never will be."""
        self.charge(0, size, account)

    def _has_budget_for(self, size: int) -> bool:
        if size > SMALL_RESPONSE_BYTES:
            return not self.is_short
        small, large = self._used
        return not size or small + min(large, self._half) + size <= self._limit

    # ---- clients that do not read ------------------------------------------------------------------------------------

    def watch(self, holder: ResponseHolder) -> None:
        """Let `disconnect_stuck` check this call until `forget`."""
        self._holders.add(holder)

    def forget(self, holder: ResponseHolder) -> None:
        self._holders.discard(holder)

    def disconnect_stuck(self, since: float) -> None:
        """While the budget is short, disconnect the clients that have read no response since this time. Each client
        gets extra time to read its unsent responses at SLOWEST_BYTES_PER_S.
        """
        if sum(self._used) < self._share:
            return  # no address can have used up its share
        for holder in self._holders.copy():
            if not self.is_short_for(holder.account):
                continue
            size, stalled_since = holder.unsent()
            if size > SMALL_RESPONSE_BYTES and stalled_since + size / SLOWEST_BYTES_PER_S < since:
                holder.disconnect()


class Reservation:
    """The part of a `ResponseBudget` that the only response of a call uses (a `ResponseHolder`)."""

    def __init__(self, call: Any, size: int) -> None:
        self.call = call
        self.account: Account = call.account
        self.size = size
        self.stalled_since = time.monotonic()

    def hold(self, budget: ResponseBudget) -> None:
        """Keep this reservation, which the budget has already counted, and release it when the call ends."""

        def release() -> None:
            budget.forget(self)
            budget.release(self.size, self.account)

        budget.watch(self)
        at_end(self.call, release)

    def unsent(self) -> tuple[int, float]:
        return self.size, self.stalled_since

    def disconnect(self) -> None:
        self.call.cancel()


def size_of_list(keys: Sequence[bytes]) -> int:
    """The size of a response that lists the keys."""
    return sum(len(key) for key in keys) + _LISTED_KEY * len(keys)


_LISTED_KEY: Final = 3
"""The most bytes that the encoding adds to a key of less than 16 KiB: one for the tag, and two for the length."""
