"""Merges two changes of a text, line by line. Unlike in diff3, changes of adjacent lines do not conflict."""

from __future__ import annotations

import re
from collections.abc import Iterator
from difflib import SequenceMatcher
from typing import NamedTuple


class _Change(NamedTuple):
    start: int
    end: int
    lines: list[str]


def merge(base: str, preferred: str, other: str) -> tuple[str, bool]:
    """Returns the text with the changes of both, and whether it lacks one of `other` because of a conflict."""
    lines = _lines(base)
    winners = [*_changes(lines, _lines(preferred))]
    others = [each for each in _changes(lines, _lines(other)) if each not in winners]
    fitting = [each for each in others if not any(each.start < w.end and w.start < each.end for w in winners)]
    for start, end, new in sorted(fitting + winners, key=lambda each: each[:2], reverse=True):
        lines[start:end] = new
    return "".join(f"{line}\n" for line in lines), fitting != others


def _lines(text: str) -> list[str]:
    """A pod's variable counts as one line with its value, which could otherwise end up under another name."""
    return re.split(r"\n(?! +value: )", text.removesuffix("\n"))


def _key(line: str) -> str:
    """The items of a list in YAML all begin with the same key, so they count whole."""
    return line.partition("\n")[0] if line.lstrip().startswith("- ") else re.sub("(=|: ).*", "", line)


def _changes(base: list[str], changed: list[str]) -> Iterator[_Change]:
    """Lines are matched by their keys, so that a new value and a new line beside it are two changes."""
    old_keys, new_keys = ([_key(line) for line in lines] for lines in (base, changed))
    for _, start, end, first, last in SequenceMatcher(None, old_keys, new_keys, autojunk=False).get_opcodes():
        if end - start == last - first:
            pairs = enumerate(changed[first:last], start)
            yield from (_Change(at, at + 1, [line]) for at, line in pairs if line != base[at])
        else:
            yield _Change(start, end, changed[first:last])
