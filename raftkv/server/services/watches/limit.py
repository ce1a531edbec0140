"""Limits the watches of all clients of a member, and the events that they have not read."""

import threading
from collections.abc import Callable
from typing import Final

from raftkv.common.protocol.client_limits import CLIENT_LIMITS, TOO_MANY_WATCHES
from raftkv.common.protocol.operations import MAX_NAME_BYTES
from raftkv.common.rpc.counting.reserve import UserReserve
from raftkv.common.rpc.sockets.accounts import Account

_KEY_BYTES_PER_WATCH: Final = 1024
"""A watch counts once more towards the limit for each multiple of this size in the bounds of its range."""


class WatchLimit:
    """Counts the watches and their unsent bytes. Only the hub's thread may call `admit` and `release`."""

    def __init__(
        self,
        max_watches: int,
        share: float,
        max_unsent_bytes: int,
        max_key_bytes: int = MAX_NAME_BYTES,
        find: Callable[[bytes], bytes | None] = lambda _: None,
    ) -> None:
        """`share` is the part of the watches that one address may have. A single key may exceed `max_key_bytes` if
        `find` returns its record, since clients of etcd's API can write longer keys."""
        self._max_key_bytes = max_key_bytes
        self._find = find
        self.max_watches = max_watches
        self.max_unsent_bytes = max_unsent_bytes
        self._share = max(int(max_watches * share), 1)
        self._reserve = UserReserve(max_watches, self._share)
        self.used = self.refused = self.unsent_bytes = 0
        self.lock = threading.Lock()
        """Guards `unsent_bytes`, and the streams' own counts of them."""

    def admit(self, start: bytes, end: bytes, account: Account, user: str) -> str:
        """Count a watch of this range until `release`, or return the reason for its refusal."""
        size = max(len(start), len(end))
        if size > self._max_key_bytes and (end or self._find(start) is None):
            advice = "watch a shorter prefix"
            return f"the key has {size} bytes; at most {self._max_key_bytes} are allowed in a watch: {advice}"
        weight = _weight(start, end)
        has_capacity = self.used + weight <= self.max_watches
        has_share = account.watches + weight <= self._share or not account.is_limited
        if (has_capacity and has_share) or self._reserve.admits(user, self.used, weight):
            self._reserve.change(user, weight)
            self.used += weight
            account.watches += weight
            return ""
        self.refused += 1
        reason = account.refusal(TOO_MANY_WATCHES) if has_capacity else f"{TOO_MANY_WATCHES} at this member"
        return f"{reason}: {CLIENT_LIMITS['watches'].fix}"

    def release(self, start: bytes, end: bytes, account: Account, user: str) -> None:
        weight = _weight(start, end)
        self._reserve.change(user, -weight)
        self.used -= weight
        account.watches -= weight


def _weight(start: bytes, end: bytes) -> int:
    return 1 + (len(start) + len(end)) // _KEY_BYTES_PER_WATCH
