"""Checks values of the JSON in a file. A valid checksum proves only that the file is intact. A file that was edited by
hand, or a snapshot from elsewhere, can still have any content.
"""

import struct
from typing import Final

MALFORMED: Final = (ValueError, TypeError, LookupError, AttributeError, RecursionError, struct.error)
"""What a decoder raises if its input has another shape than it expects."""
MAX_EXCEPTION_MESSAGE_BYTES: Final = 1000
"""How much of an exception's message the records of failed jobs and of schedules keep."""
_MAX_CHARACTER_BYTES: Final = 4


def number(value: object) -> int:
    """Raises ValueError unless the value is an integer from 0 that fits into 64 bits."""
    if type(value) is not int or not 0 <= value < 1 << 64:
        raise ValueError
    return value


def text(value: object) -> str:
    """Raises ValueError unless the value is a string."""
    if not isinstance(value, str):
        raise ValueError
    return value


def bounded(text: str, max_bytes: int) -> str:
    """Return the beginning of the text as valid UTF-8."""
    return text[:max_bytes].encode(errors="backslashreplace")[:max_bytes].decode(errors="ignore")


def mark_cut(text: str, max_bytes: int) -> str:
    """Add an ellipsis to a result of `bounded` if it may have been truncated.

    Records do not store whether it was. So the ellipsis always replaces the last character of a text near the limit,
    and something is then really omitted.
    """
    may_be_cut = len(text.encode()) > max_bytes - _MAX_CHARACTER_BYTES
    return f"{text[:-1]}…" if may_be_cut else text
