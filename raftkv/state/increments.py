"""The operation INCREMENT, which adds a number to the value of a key."""

from __future__ import annotations

import re
from typing import Final

from raftkv.protocol.errors import RequestError
from raftkv.protocol.operations import Result, Status
from raftkv.state.record import FLAGS_AT, VALUE_AT, value_of

_NUMBER: Final = re.compile(rb"0|-?[1-9][0-9]{0,18}")
"""Stricter than `int`, whose rules depend on Python's version."""
_LOWEST: Final = -(1 << 63)
_HIGHEST: Final = (1 << 63) - 1
_NOT_A_NUMBER: Final = Result(Status.FAILED, RequestError.NOT_A_NUMBER.number)
_OVERFLOW: Final = Result(Status.FAILED, RequestError.OVERFLOW.number)
_MALFORMED: Final = Result(Status.MALFORMED)
_DONE: Final = Status.DONE


def increment(record: bytes | None, amount: bytes) -> tuple[Result, bytes]:
    """Add `amount` to the value in a key's record; both are decimal numbers. A missing key counts as 0.

    Returns the result, whose value is the new number in two's complement, and what follows the head of the new record:
    the number and the key's lease. That is empty after a failure."""
    if amount == b"1":
        number = 1
    elif _NUMBER.fullmatch(amount):
        number = int(amount)
    else:
        return _MALFORMED, b""
    lease = b""
    if record is not None:
        value = record[VALUE_AT:]
        if record[FLAGS_AT] & 0x80:
            value = value_of(record)
            lease = record[VALUE_AT + len(value) :]
        if not _NUMBER.fullmatch(value):
            return _NOT_A_NUMBER, b""
        number += int(value)
    if not _LOWEST <= number <= _HIGHEST:
        return _OVERFLOW, b""
    return Result(_DONE, number if number >= 0 else number + (1 << 64)), b"%d" % number + lease
