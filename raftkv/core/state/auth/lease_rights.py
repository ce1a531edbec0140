"""Remembers which rights cover all keys of a large lease.

A user may renew a lease, or attach a key to it, only with the right to all its keys. To check 20,000 keys for each such
request would cost several times as much as the request. So they are checked once, and then each key that is attached.
This is not part of the replicated state, and only ever confirms a right: a refusal comes from checking all keys.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

Allows = Callable[[bytes, bytes], bool]
"""`may_read` or `may_write` of a `Rights`. Its results never change, since new rights are a new object."""

_MAX_CHECKS: Final = 32
"""The most rights whose results are cached for one lease. Each key that is attached is checked against all of them."""


def allows_all(allows: Allows, keys: tuple[bytes, ...]) -> bool:
    return not keys or allows(min(keys), max(keys) + b"\0") or all(allows(key, b"") for key in keys)


@dataclass(slots=True)
class _Check:
    """Whether one right covers the keys that a lease had when it was checked, and the keys that were attached later.

    Each field is written by one thread only, so neither thread can overwrite the other's result.
    """

    covered_earlier_keys: bool = False
    covers_later_keys: bool = True


class LeaseRights:
    """Caches which rights cover all keys of one lease."""

    def __init__(self) -> None:
        self._checks: dict[Allows, _Check] = {}

    def cover(self, allows: Allows, copy_keys: Callable[[], tuple[bytes, ...]]) -> bool:
        """Whether the right covers all keys of the lease. Safe from any thread."""
        check = self._checks.get(allows)
        if check is not None and check.covered_earlier_keys and check.covers_later_keys:
            return True
        # The check is registered before the keys are copied. So a key that is being attached is either in the copy, or
        # `note_attached` finds the check.
        check = self._checks[allows] = _Check()
        check.covered_earlier_keys = allows_all(allows, copy_keys())
        if not check.covered_earlier_keys:
            self._checks.pop(allows, None)
        elif len(kept := list(self._checks)) > _MAX_CHECKS:
            self._checks.pop(kept[0], None)
        return check.covered_earlier_keys

    def note_attached(self, key: bytes) -> None:
        """Check a new key against each cached right. Call this after the key has been added to the lease."""
        for allows, check in self._checks.copy().items():  # this copy is atomic
            if not allows(key, b""):
                check.covers_later_keys = False
