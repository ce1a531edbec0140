"""The operation INCREMENT, which adds a number to the value of a key."""

from __future__ import annotations

import re
from typing import Final

from raftkv.protocol.errors import RequestError, RequestFailed
from raftkv.protocol.operations import Result, Status
from raftkv.state.record import lease_of, value_of
from raftkv.state.store import MALFORMED, Store

_NUMBER: Final = re.compile(rb"0|-?[1-9][0-9]{0,18}")
"""Stricter than `int`, whose rules depend on Python's version."""
_LIMIT: Final = 1 << 63
_NOT_A_NUMBER: Final = Result(Status.FAILED, RequestError.NOT_A_NUMBER.number)
_OVERFLOW: Final = Result(Status.FAILED, RequestError.OVERFLOW.number)
_NO_SPACE: Final = Result(Status.NO_SPACE)


def increment(store: Store, key: bytes, amount: bytes) -> Result:
    """Add `amount` to the key's value; both are decimal numbers. A missing key counts as 0. The key keeps its lease.
    `Result.value` is the new number in two's complement."""
    if not _NUMBER.fullmatch(amount):
        return MALFORMED
    old = store.find(key)
    value, lease = (b"0", 0) if old is None else (value_of(old), lease_of(old))
    if not _NUMBER.fullmatch(value):
        return _NOT_A_NUMBER
    number = int(value) + int(amount)
    if not -_LIMIT <= number < _LIMIT:
        return _OVERFLOW
    new = b"%d" % number
    if old is None or len(new) > len(value):
        try:
            store.require_room([(key, len(new) + (8 if lease else 0))])
        except RequestFailed:
            return _NO_SPACE
    store.put(key, new, lease, store.revision + 1)
    store.revision += 1
    return Result(Status.DONE, number % (2 * _LIMIT))
