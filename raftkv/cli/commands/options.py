"""Parses the options of commands, as in `WATCH jobs/ --prefix --limit 5`."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from raftkv.cli.words import Mistake, shown
from raftkv.node.units import parse_seconds

Options = Mapping[str, Callable[[str], Any] | None]
"""Name of the option -> function that parses its value, and may raise ValueError; None if the option has no value."""


def option_in(word: str, options: Options) -> str:
    """Return the option that a word names, or an empty text. The name may be shortened, and a value may follow it."""
    name = word[2:].partition("=")[0] if word.startswith("--") else ""
    meant = [option for option in options if name and option.startswith(name)]
    return name if name in options else meant[0] if len(meant) == 1 else ""


def split_program(given: Sequence[str], options: Options, most: int) -> tuple[Sequence[str], Sequence[str]]:
    """Split the words into those of the command itself, and those of the program that it has to run. The program begins
    after `--`, or after `most` words, not counting options and their values. Raises Mistake."""
    count, is_value = 0, False
    for i, word in enumerate(given):
        if word == "--":
            if i + 1 == len(given):  # for example, because a script's variable for the program is empty
                raise Mistake("a program must follow --")
            return given[:i], given[i + 1 :]
        if not is_value and not word.startswith("--"):
            count += 1
            if count > most:
                return given[:i], given[i:]
        option = option_in(word, options)
        is_value = not is_value and option != "" and "=" not in word and options[option] is not None
    return given, ()


def take_options(given: Sequence[str], options: Options) -> tuple[list[str], list[str], dict[str, Any]]:
    """Return the words that are not options, the words after `--`, and the options. Raises ValueError."""
    words, taken = list[str](), dict[str, Any]()
    rest = iter(given)
    for word in rest:
        if word == "--":
            break
        name, (_, has_value, value) = option_in(word, options), word.partition("=")
        if not name:
            words.append(word)
            continue
        read = options[name]
        if read is None:
            if has_value:
                raise ValueError(f"--{name} takes no value")
            taken[name.replace("-", "_")] = True
        else:
            taken[name] = _read(name, read, value if has_value else next(rest, ""))
    return words, [*rest], taken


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
    try:
        found = parse_seconds(text)
    except ValueError:
        found = -1
    if not 0 <= found < threading.TIMEOUT_MAX:
        raise ValueError(f"{shown(text)} is not a time, as in 10 (seconds) or 500ms")
    return found


def lease_id(text: str) -> int:
    """Parse the id of a lease, which is hexadecimal as in etcdctl. `RANGE --json` shows ids in decimal, so a number of
    more than 16 digits, too long for a hexadecimal id, is read as decimal. Ids that the cluster chooses always have
    that many."""
    try:
        id = int(text, 10 if text.isdigit() and len(text.lstrip("0")) > 16 else 16)
    except ValueError:
        id = 0
    if not 0 < id < 1 << 63:
        raise ValueError(f"{shown(text)} is not the number of a lease: LEASE LIST shows the numbers of all leases")
    return id
