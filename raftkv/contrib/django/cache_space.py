"""Keeps a cache without a quota from filling the store, which would stop the writes of all programs.

Asking the leader before each write would add a round trip to it. So a process gets a small allowance of bytes for a
short time, and asks again when either is used up. Its threads share the allowance without a lock: a race costs one more
request, or admits one more entry.
"""

import math
import time
from dataclasses import dataclass
from typing import Final
from weakref import WeakKeyDictionary

from raftkv import Client
from raftkv.client.internal import limits_of

_FULL: Final = 0.75
"""The fraction of the store's limit from which the cache adds no entry."""
_ALLOWANCE: Final = 1 / 1024
"""A process's allowance, as a fraction of the store's limit. Even 256 processes that use theirs at once can't overflow
the last quarter.
"""
_CHECK_S: Final = 0.2
_CHECK_QUOTA_S: Final = 60.0
_OVERHEAD_BYTES: Final = 256
"""An upper bound of the store's overhead for an entry, besides its key and value."""


@dataclass(slots=True)
class _Allowance:
    free_bytes: float
    """The bytes that remain until the store reaches `_FULL`."""
    bytes_left: float
    """What this process may add before it asks again."""
    expires_at: float


_allowances: Final[WeakKeyDictionary[Client, dict[str, _Allowance]]] = WeakKeyDictionary()
"""The allowances by client and prefix. The backend can't hold them, since Django creates one for each thread or
request.
"""


def admit(client: Client, prefix: str, sizes: list[int]) -> list[bool]:
    """Return, for each entry, whether the cache with this prefix may add it. `sizes` has the bytes of each entry's key
    and value.
    """
    sizes = [size + _OVERHEAD_BYTES for size in sizes]
    allowances = _allowances.setdefault(client, {})
    allowance = allowances.get(prefix)
    if (
        allowance is None
        or allowance.bytes_left < min(sum(sizes), allowance.free_bytes)
        or allowance.expires_at < time.monotonic()
    ):
        allowance = allowances[prefix] = _ask(client, prefix.encode())
    admitted = []
    for size in sizes:
        admitted.append(fits := size <= allowance.free_bytes)
        allowance.free_bytes -= size * fits
        allowance.bytes_left -= size * fits
    return admitted


def _ask(client: Client, prefix: bytes) -> _Allowance:
    usage = limits_of(client, prefix)
    if not usage.quota_bytes or any(prefix.startswith(quota.prefix) for quota in usage.quotas):
        return _Allowance(math.inf, math.inf, time.monotonic() + _CHECK_QUOTA_S)
    free_bytes = _FULL * usage.quota_bytes - usage.state_bytes
    return _Allowance(free_bytes, _ALLOWANCE * usage.quota_bytes, time.monotonic() + _CHECK_S)
