"""The kinds of settings: what a value may be, and how it is written.

Each function that returns a field of `NodeConfig` takes `words`, which `raftkv-node --help` shows beside the
setting's name.
"""

import configparser
import contextlib
import dataclasses
import re
from collections.abc import Callable, Sequence
from enum import Enum, auto
from pathlib import Path
from typing import Any, Final

from raftkv.common.protocol.addresses import AddressError, check_address
from raftkv.common.protocol.endpoints import parse_endpoints, split_list
from raftkv.common.protocol.networks import parse_networks
from raftkv.common.system.paths import parse_path
from raftkv.common.system.units import parse_bytes, parse_seconds, parse_whole

MIB: Final = 1 << 20
GIB: Final = 1 << 30
TIB: Final = 1 << 40

Field = dataclasses.Field


class Derived(int):
    """The default of a limit that a node adapts to its machine. A value that the user sets is a plain `int`, even if
    it is equal."""


def is_derived(value: object) -> bool:
    """Whether this value is a default that the node may lower on a small machine."""
    return isinstance(value, Derived)


class ConfigError(ValueError):
    """A setting is invalid. The text is one line for the user."""

    def __init__(self, problem: str, variables: Sequence[str] = ()) -> None:
        super().__init__(f"{problem} (from the environment: {', '.join(variables)})" if variables else problem)
        self.problem = problem


class Comparison(Enum):
    """What a member reports about a setting, so that DOCTOR can compare it. Any user may read the report."""

    VALUE = auto()
    DIGEST = auto()
    """A hash of the items of a list, in any order."""
    PRESENCE = auto()
    """Only whether it is set."""
    NONE = auto()


def _field(default: Any, kind: str, words: str, comparison: Comparison = Comparison.VALUE, **more: Any) -> Any:
    metadata = {"kind": kind, "words": words, "unit": "", "comparison": comparison, **more}
    return dataclasses.field(default=default, metadata=metadata)


def per_member(field: Any) -> Any:
    """Mark a setting in which members may differ. DOCTOR compares all others."""
    return compared_by(Comparison.NONE, field)


def compared_by(comparison: Comparison, field: Any) -> Any:
    """Choose how DOCTOR compares this setting, in place of the usual way for its kind."""
    return dataclasses.field(default=field.default, metadata={**field.metadata, "comparison": comparison})


def number(default: float, low: float, high: float, words: str, unit: str = "") -> Any:
    """A number from `low` to `high`, both included. If the default is an `int`, the value must be one too."""
    return _field(default, "number", words, low=low, high=high, unit=unit)


def seconds(default: float, low: float, high: float, words: str) -> Any:
    return number(default, low, high, words, "seconds")


def size(default: int, low: int, high: int, words: str) -> Any:
    """A number of bytes."""
    return number(default, low, high, words, "bytes")


def switch(default: bool, words: str) -> Any:
    """On or off."""
    return _field(default, "switch", words)


def choice(choices: Sequence[str], words: str) -> Any:
    """One of several lower-case words, as a `str`. The first is the default."""
    return _field(choices[0], "choice", words, choices=tuple(choices))


def text(words: str, default: str = "") -> Any:
    """Any `str`."""
    return _field(default, "text", words, Comparison.DIGEST)


def address(words: str) -> Any:
    """The `host:port` on which to listen, as a `str`. Empty by default."""
    return _field("", "address", words, Comparison.NONE)


def addresses(words: str) -> Any:
    """Like `address`, for a list with commas or spaces between its items. Port 0 means any free one."""
    return _field("", "addresses", words, Comparison.NONE)


def endpoints(words: str) -> Any:
    """Like `addresses`, without port 0; an item may be a URL (protocol/endpoints.py)."""
    return _field("", "endpoints", words, Comparison.NONE)


def networks(words: str, default: str) -> Any:
    """A list of networks (protocol/networks.py), as a `str`."""
    return _field(default, "networks", words, Comparison.DIGEST)


def file(words: str) -> Any:
    """A file that the node reads, as a `Path`. The default is None, which users write as an empty text."""
    return _field(None, "file", words, Comparison.PRESENCE)


def expected(field: Field[Any]) -> str:
    """What a number, a switch or a choice must look like, for messages."""
    kind = field.metadata["kind"]
    unit = field.metadata["unit"]
    if kind == "number":
        whole = "a whole number" if isinstance(field.default, int) else "a number"
        return {
            "seconds": "a number of seconds, or a time as in 500 ms",
            "bytes": "a whole number of bytes, or a size as in 64 MiB",
        }.get(unit, whole)
    *others, last = field.metadata.get("choices", ("on", "off"))
    return f"{', '.join(others)} or {last}"


def parse(key: str, field: Field[Any], written: str) -> Any:
    """Convert the text of a setting to its value, and check it. Raises ConfigError, whose text begins with the key."""
    kind = field.metadata["kind"]
    value: Any
    try:
        if kind == "number":
            value = _number(field, written)
        elif kind == "switch":
            value = configparser.ConfigParser.BOOLEAN_STATES[written.lower()]
        elif kind == "file":
            value = _readable(key, written) if written else None
        elif kind == "choice":
            value = _choice(field, written.lower())
        else:
            value = written or field.default
    except ConfigError:
        raise
    except ValueError, KeyError:
        hint = _advice_on_commas(key, field, written) if kind == "number" else ""
        raise ConfigError(f"{key} must be {expected(field)}, not {written!r}{hint}") from None
    check(key, field, value)
    return value


def _choice(field: Field[Any], word: str) -> str:
    """If on and off are among the choices, accept them in all the spellings of a switch."""
    is_on = configparser.ConfigParser.BOOLEAN_STATES.get(word)
    return show_plain(is_on) if is_on is not None and {"on", "off"} <= {*field.metadata["choices"]} else word


def _number(field: Field[Any], written: str) -> float:
    plain: Callable[[str], float] = parse_whole if isinstance(field.default, int) else float
    return {"seconds": parse_seconds, "bytes": parse_bytes}.get(field.metadata["unit"], plain)(written)


def _advice_on_commas(key: str, field: Field[Any], written: str) -> str:
    """Say how to write a number that has a decimal comma, or commas between its thousands."""
    repairs = {"with a point instead of the comma": written.replace(",", ".")}
    if re.match(r"[1-9][\d,]*,\d{3}(?!\d)", written):
        repairs["without commas"] = written.replace(",", "")
    readings: list[tuple[float, str]] = []
    for advice, text in repairs.items():
        with contextlib.suppress(ValueError, ConfigError):
            value = _number(field, text)
            check(key, field, value)
            readings.append((value, advice))
    if len(readings) == 2:  # 1,500 can be either, and the reading nearer to the default is the likely one
        smaller, larger = readings[0][0], readings[1][0]
        usual = field.default if isinstance(field.default, int | float) else larger
        del readings[1 if usual**2 < smaller * larger else 0]
    return f"; write it {readings[0][1]}" if readings else ""


def _readable(key: str, written: str) -> Path:
    if "-----BEGIN" in written:  # the error leaves the value out, since it may be a private key
        raise ConfigError(f"{key} must be the name of a file, not its content")
    try:
        path = parse_path(written)
        path.open("rb").close()
    except OSError as e:
        raise ConfigError(f"{key}: {written} cannot be read: {e.strerror}") from None
    except ValueError as e:
        raise ConfigError(f"{key}: {e}") from None
    return path


def check(key: str, field: Field[Any], value: Any) -> None:
    """Raise ConfigError if the setting can't have this value. The error's text begins with the key."""
    kind = field.metadata["kind"]
    if kind == "number":
        low, high, unit = field.metadata["low"], field.metadata["high"], field.metadata["unit"]
        if not low <= value <= high:  # also true for nan
            hint = other_unit(value, low, high, unit)
            raise ConfigError(f"{key} must be from {low} to {high} {unit}".rstrip() + f", not {value}{hint}")
    elif kind == "choice" and value not in field.metadata["choices"]:
        raise ConfigError(f"{key} must be {expected(field)}, not {value!r}")
    try:
        if kind == "address" and value:
            check_address(value, needs_host=False)
        elif kind == "addresses":
            for word in split_list(value):
                check_address(re.sub(":0$", ":1", word), needs_host=False)
        elif kind == "endpoints":
            parse_endpoints(value)
        elif kind == "networks":
            parse_networks(value)
    except AddressError as e:
        raise ConfigError(f"{key}: {e}") from None


def other_unit(value: float, low: float, high: float, unit: str) -> str:
    """If the user probably meant another unit, return a hint how to write that; otherwise an empty text."""
    if unit == "seconds" and value > high and low <= value / 1000 <= high:
        return f"; for milliseconds write {value:g} ms"
    if unit == "bytes" and value < low and low <= value * MIB <= high:
        return f"; for megabytes write {value:g} MiB"
    return ""


def show(field: Field[Any]) -> str:
    """The default as a user may write it."""
    default: Any = field.default
    return _show_number(default, field.metadata["unit"]) if field.metadata["kind"] == "number" else show_plain(default)


def show_range(field: Field[Any]) -> str:
    """The lowest and the highest value of a number, as a user may write them."""
    return " to ".join(_show_number(field.metadata[end], field.metadata["unit"]) for end in ("low", "high"))


def _show_number(value: float, unit: str) -> str:
    if unit == "bytes":
        units = (GIB, "GiB"), (MIB, "MiB"), (1 << 10, "KiB"), (1, "byte" if value == 1 else "bytes")
        length, name = next(pair for pair in units if value >= pair[0] or pair[0] == 1)
        return f"{value / length:.15g} {name}"
    return f"{value:.15g}" + (" s" if unit == "seconds" else "")


def show_plain(value: object) -> str:
    """A setting's value as it is written in config.ini, without a unit."""
    if isinstance(value, bool):
        return "on" if value else "off"
    return f"{value:.15g}" if isinstance(value, int | float) else str(value or "")
