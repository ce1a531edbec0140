"""Parses the options of commands, as in `WATCH jobs/ --prefix --limit 5`."""

import argparse
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from raftkv.common.system.units import parse_seconds
from raftkv.tools.console.arguments import Parser, WrongUsage
from raftkv.tools.console.words import UsageError, shown

type Options = Mapping[str, Callable[[str], Any] | None]
"""Name of the option -> function that parses its value, and may raise ValueError; None if the option has no value."""


def _parse(given: Sequence[str], options: Options) -> tuple[list[str], dict[str, Any]]:
    """Return the words that argparse does not know as options, and the options, still as text. Raises UsageError."""
    parser = Parser(add_help=False, exit_on_error=False, argument_default=argparse.SUPPRESS)
    for name, read in options.items():
        if read is None:
            parser.add_argument(f"--{name}", action="store_true")
        else:
            parser.add_argument(f"--{name}", action="append", nargs="?", const="")  # `read` reports a missing value
    try:
        found, words = parser.parse_known_args(given)
    except (argparse.ArgumentError, WrongUsage) as error:
        if flag := getattr(error, "argument_name", None):
            raise UsageError(f"{flag} takes no value") from None
        return [*given], {}  # an abbreviation fits several options
    return words, vars(found)


def is_option(word: str, options: Options) -> bool:
    return not _parse([word.partition("=")[0]], options)[0]


def split_program(given: Sequence[str], options: Options, most: int) -> tuple[Sequence[str], Sequence[str]]:
    """Split the words into those of the command itself, and those of the program that it has to run. The program begins
    after `--`, or after `most` words, not counting options and their values. Raises UsageError."""
    for i, word in enumerate(given):
        if word == "--":
            if i + 1 == len(given):  # for example, because a script's variable for the program is empty
                raise UsageError("a program must follow --")
            return given[:i], given[i + 1 :]
        if sum(not each.startswith("--") for each in _parse(given[: i + 1], options)[0]) > most:
            return given[:i], given[i:]
    return given, ()


def take_options(given: Sequence[str], options: Options) -> tuple[list[str], list[str], dict[str, Any]]:
    """Return the words that are not options, the words after `--`, and the options. Raises ValueError."""
    end = given.index("--") if "--" in given else len(given)
    words, taken = _parse(given[:end], options)
    for name, read in options.items():
        keyword = name.replace("-", "_")
        if read is not None and keyword in taken:
            taken[keyword] = [_read(name, read, value) for value in taken[keyword]][-1]
    return words, [*given[end + 1 :]], taken


def _read(name: str, read: Callable[[str], Any], value: str) -> Any:
    try:
        return read(value)
    except ValueError as error:
        raise ValueError(f"--{name} {value}".rstrip() + f": {error}") from None


def number(text: str) -> int:
    """Parse a whole number above 0."""
    if not (text.isascii() and text.isdigit() and text.strip("0")):
        raise ValueError(f"{shown(text)} is not a whole number from 1 on")
    if len(text) >= 20 or int(text) >= 1 << 63:
        raise ValueError(f"{shown(text)} is too large")
    return int(text)


def seconds(text: str) -> float:
    with suppress(ValueError):
        if 0 <= (found := parse_seconds(text)) < threading.TIMEOUT_MAX:
            return found
    raise ValueError(f"{shown(text)} is not a time, as in 10 (seconds) or 500ms")


def lease_id(text: str) -> int:
    """Parse the id of a lease, which is hexadecimal as in etcdctl. `RANGE --json` shows ids in decimal, so a number of
    more than 16 digits, too long for a hexadecimal id, is read as decimal. Ids that the cluster chooses always have
    that many."""
    with suppress(ValueError):
        id = int(text, 10 if text.isdigit() and len(text.lstrip("0")) > 16 else 16)
        if 0 < id < 1 << 63:
            return id
    raise ValueError(f"{shown(text)} is not the number of a lease: LEASE LIST shows the numbers of all leases")
