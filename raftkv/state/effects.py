"""What each operation on a single key does. Its row in protocol/operations.py says all else about it.

An effect takes the key's value (None if there is no such key) and the operation's `value` and `expected`. It returns
the result and the key's new value (None deletes the key). Unless the status is DONE, the key stays as it is. The store
takes care of revisions, the history, leases and the limit on the state's size.

Every member applies the effect, also when it replays an old log. So an effect depends on its arguments alone, never
raises, and never changes once it is released.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from raftkv.protocol import errors
from raftkv.protocol.operations import DONE, Code, Result, Status

Change = tuple[Result, bytes | None]
Effect = Callable[[bytes | None, bytes, bytes], Change]

_NOT_DONE: Final = Result(Status.NOT_DONE)
_MALFORMED: Final = Result(Status.MALFORMED)
_NOT_A_NUMBER: Final = Result(Status.FAILED, errors.NOT_A_NUMBER.number)
_OVERFLOW: Final = Result(Status.FAILED, errors.OVERFLOW.number)
_NUMBER: Final = re.compile(rb"0|-?[1-9][0-9]{0,18}")
"""Stricter than `int`, whose rules depend on Python's version."""
_LOWEST: Final = -(1 << 63)
_HIGHEST: Final = (1 << 63) - 1


def malformed(old: bytes | None, value: bytes, expected: bytes) -> Change:
    """For an operation without an effect: OPEN_SESSION or CLOSE_SESSION in the wrong place."""
    return _MALFORMED, None


def _delete(old: bytes | None, value: bytes, expected: bytes) -> Change:
    return _NOT_DONE if old is None else DONE, None


def _set_if_absent(old: bytes | None, value: bytes, expected: bytes) -> Change:
    return DONE if old is None else _NOT_DONE, value


def _compare_and_set(old: bytes | None, value: bytes, expected: bytes) -> Change:
    return DONE if old == expected else _NOT_DONE, value


def _increment(old: bytes | None, amount: bytes, expected: bytes) -> Change:
    """The amount and the key's value are decimal numbers. A missing key counts as 0."""
    if amount != b"1" and not _NUMBER.fullmatch(amount):  # the usual amount needs no pattern
        return _MALFORMED, None
    if old is not None and not _NUMBER.fullmatch(old):
        return _NOT_A_NUMBER, None
    number = int(amount) + int(old or 0)
    if not _LOWEST <= number <= _HIGHEST:
        return _OVERFLOW, None
    return Result(Status.DONE, number % (1 << 64)), b"%d" % number


EFFECTS: Final[dict[int, Effect]] = {
    Code.DELETE: _delete,
    Code.SET_IF_ABSENT: _set_if_absent,
    Code.COMPARE_AND_SET: _compare_and_set,
    Code.INCREMENT: _increment,
}
"""SET is left out: the store applies it without a call, since most writes are SETs."""
