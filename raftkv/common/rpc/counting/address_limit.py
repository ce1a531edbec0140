"""Limits the connections from one address, with a reserve for each user there.

The server can't know the user when it accepts a connection, since the client may still have to log in. So on a cluster
with users it accepts connections above the limit, up to a ceiling, and serves short calls on them. Only a long call,
such as a stream, keeps a connection from being closed as idle. Above the limit, such a call needs the user's reserve.
"""

import threading
from collections import Counter
from collections.abc import Callable
from typing import Final

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.call import AnyCall
from raftkv.common.rpc.counting.reserve import FULL_USERS, UserReserve
from raftkv.common.rpc.errors import no_effect
from raftkv.common.rpc.sockets.accounts import Account

_PARTS: Final = FULL_USERS + 1
"""The reserve is divided into this many parts. One stays free for logins and other short calls."""


class AddressLimit:
    """Counts the connections that each user's long calls occupy at an address. Safe from any thread."""

    def __init__(self, limit: int, total: int = 0, has_users: Callable[[], bool] = bool) -> None:
        """`limit` is the limit on connections for one address, and `total` for all addresses together. The reserve is
        at most half of the difference between the two."""
        self.limit = limit
        self.refused = 0
        """The number of long calls that were refused."""
        self._has_users = has_users
        headroom = max(total - limit, 0) // 2
        self._lock = threading.Lock()  # guards the rest
        self._reserve = UserReserve(limit, max(headroom // _PARTS, 1))
        self._ceiling = limit + min(_PARTS * self._reserve.per_user, headroom)
        self._calls: dict[AnyCall, tuple[str, object]] = {}
        """Long call -> (the address and name of the call's user, the connection that the call occupies)."""
        self._counts: Counter[tuple[str, object]] = Counter()

    @property
    def ceiling(self) -> int:
        """The most connections that one address may have, including the reserve."""
        return self._ceiling if self._has_users() else self.limit

    def refusal(self, account: Account) -> str:
        return f"{self.limit} connections from {account.host} are in use (MAX_CONNECTIONS_PER_ADDRESS)"

    def enter(self, call: AnyCall, user: str) -> None:
        """Count the connection of a long call until `leave`. Raises RpcError if the address is above its limit and the
        user's reserve can't cover the connection."""
        account = call.account
        if not account.is_limited or not self._has_users():
            return
        holder = user and f"{account.host} {user}"
        key = holder, call.peer() if hasattr(call, "peer") else call  # a call in JSON counts as a connection
        with self._lock:
            if key not in self._counts:
                self._check(account, holder)
                self._reserve.change(holder, 1)
            self._calls[call] = key
            self._counts[key] += 1

    def _check(self, account: Account, holder: str) -> None:
        if len(account.connections) <= self.limit:
            return
        others = sum(connection.has_calls for connection in [*account.connections]) - 1
        if others >= self.limit and not self._reserve.admits(holder, others):
            self.refused += 1
            raise no_effect(StatusCode.RESOURCE_EXHAUSTED, self.refusal(account), "close unused clients")

    def leave(self, call: AnyCall) -> None:
        with self._lock:
            if (key := self._calls.pop(call, None)) is not None:
                self._counts[key] -= 1
                if not self._counts[key]:
                    del self._counts[key]
                    self._reserve.change(key[0], -1)
