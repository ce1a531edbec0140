"""Parses times and sizes with units: `500 ms`, `2s`, `64 MiB`. A number without a unit means seconds or bytes."""

import re
from collections.abc import Mapping
from typing import Final

_SECONDS: Final[Mapping[str, tuple[int, int]]] = {
    **dict.fromkeys(("us", "µs", "μs", "microsecond", "microseconds"), (1, 1_000_000)),
    **dict.fromkeys(("ms", "msec", "millisecond", "milliseconds"), (1, 1000)),
    **dict.fromkeys(("s", "sec", "second", "seconds"), (1, 1)),
    **dict.fromkeys(("m", "min", "minute", "minutes"), (60, 1)),
    **dict.fromkeys(("h", "hour", "hours"), (3600, 1)),
    **dict.fromkeys(("d", "day", "days"), (86400, 1)),
}
"""Unit -> (multiplier, divisor). With a single factor such as 0.001, results would have rounding errors."""
_BYTES: Final[Mapping[str, int]] = {
    **dict.fromkeys(("b", "byte", "bytes"), 1),
    **{prefix + "ib": 1 << 10 * i for i, prefix in enumerate("kmgt", 1)},
    **{prefix + "b": 1000**i for i, prefix in enumerate("kmgt", 1)},
}
"""Unit -> bytes. `64M` is not allowed: some programs take it for MB, others for MiB."""


def parse_seconds(text: str) -> float:
    """Parse a time, and return it in seconds. Raises ValueError."""
    number, unit = _split(text, _SECONDS)
    multiplier, divisor = _SECONDS[unit or "s"]
    return float(number) * multiplier / divisor


def parse_whole(text: str) -> int:
    """Parse an integer, also in the form 8.589934592e+09, in which Helm writes a large number. Raises ValueError."""
    if re.fullmatch(r"[0-9.]+[eE]\+?[0-9]+", text) and float(text).is_integer():
        return int(float(text))
    return int(text)


def parse_bytes(text: str) -> int:
    """Parse a size, and return it in bytes. Raises ValueError."""
    number, unit = _split(text, _BYTES)
    if not unit:
        return parse_whole(number)
    size = float(number) * _BYTES[unit]
    if not size.is_integer():
        raise ValueError(f"not a whole number of bytes: {text}")
    return int(size)


def _split(text: str, units: Mapping[str, object]) -> tuple[str, str]:
    """Return the number and the unit in lower case, which is empty if there is none."""
    match = re.fullmatch(r"([-+.0-9e]*[0-9.])\s*([a-zµμ]+)", text.strip().lower())
    if match is None:
        return text, ""
    if match[2] not in units:
        raise ValueError(f"unknown unit: {text}")
    return match[1], match[2]


def show_seconds(seconds: float) -> str:
    """Format a time for a message. A long one is also given in minutes, hours or days."""
    if seconds < 1:
        return f"{seconds * 1000:g} ms"
    for unit, length in ("days", 86400), ("hours", 3600), ("minutes", 60):
        if seconds >= 2 * length:
            return f"{seconds:g} s (about {seconds / length:.0f} {unit})"
    return f"{seconds:g} s"


def show_bytes(size: float) -> str:
    """Format a size for a message, with one decimal at most."""
    for unit in "TiB", "GiB", "MiB", "KiB":
        if size >= (length := _BYTES[unit.lower()]):
            return f"{round(size / length, 1):g} {unit}"
    return f"{size:g} B"


def show_keys(count: int) -> str:
    """Format the number of keys for a message."""
    return "1 key" if count == 1 else f"{count} keys"
