"""Merges two changes of a text, line by line. Unlike in diff3, changes of adjacent lines do not conflict."""

import re
import sys
from collections.abc import Callable, Iterator
from difflib import SequenceMatcher
from typing import NamedTuple

import yaml


class _Change(NamedTuple):
    start: int
    end: int
    lines: list[str]


def merge(base: str, preferred: str, other: str, accepts: Callable[[str], bool] | None = None) -> tuple[str, bool]:
    """Merge the changes that `preferred` and `other` have made to `base`. In a conflict, `preferred` wins.

    Returns the merged text, and whether a change of `other` was left out. A change of `other` is also left out if
    `accepts` refuses the resulting text.
    """
    lines = _lines(base)
    winners = [*_changes(lines, _lines(preferred))]
    others = [each for each in _changes(lines, _lines(other)) if each not in winners]
    fitting = [each for each in others if not any(each.start < w.end and w.start < each.end for w in winners)]
    if accepts and not accepts(_applied(lines, fitting + winners)):
        accepted: list[_Change] = []
        for each in fitting:
            if accepts(_applied(lines, [*accepted, each, *winners])):
                accepted.append(each)
        fitting = accepted
    return _applied(lines, fitting + winners), fitting != others


def is_sound_yaml(merged: str, *sources: str) -> bool:
    """Whether merged YAML is valid, and has each key only at a place where one of its sources has it.

    If the indentation of one source was changed, merging by lines can move a key into another mapping.
    """
    paths = _key_paths(merged)
    return bool(paths) and paths <= {path for each in sources for path in _key_paths(each)}


def indented_like(base: str, edited: str) -> str:
    """Restore the indentation of YAML that a formatter has changed, since it would conflict with every other change.

    This drops the comments. Returns `edited` itself if the lines of `base` have kept their indentation.
    """

    def content(line: str) -> str:
        return re.sub(r"""["']| # from \S+$""", "", line)

    try:
        lines = _lines(yaml.serialize_all(yaml.compose_all(edited), width=sys.maxsize, allow_unicode=True))
    except yaml.YAMLError, RecursionError:
        return edited
    restored = set(lines).intersection(_lines(base)).difference(_lines(edited))
    if {line.lstrip() for line in restored}.isdisjoint(line.lstrip() for line in _lines(edited)):
        return edited
    spellings = {content(line): line for line in _lines(base)}  # a formatter also changes quotes
    heading = _lines(base)[0]
    return "".join(f"{spellings.get(content(line), line)}\n" for line in [heading, *lines])


def _key_paths(text: str) -> set[tuple[str, ...]]:
    """Return the path of every key in the YAML, or an empty set if it is invalid.

    A duplicate key counts as invalid: PyYAML accepts it, but Compose and Kubernetes do not.
    """

    def below(node: yaml.Node, path: tuple[str, ...]) -> Iterator[tuple[str, ...]]:
        yield path
        if isinstance(node, yaml.MappingNode):
            values = {str(key.value): value for key, value in node.value}
            if len(values) < len(node.value):
                raise yaml.YAMLError
            for key, value in values.items():
                yield from below(value, (*path, key))
        elif isinstance(node, yaml.SequenceNode):
            for item in node.value:
                yield from below(item, path)

    try:
        return {path for document in yaml.compose_all(text) for path in below(document, ())}
    except yaml.YAMLError, RecursionError:
        return set()


def _applied(base: list[str], changes: list[_Change]) -> str:
    lines = [*base]
    for start, end, new in sorted(changes, key=lambda each: each[:2], reverse=True):
        lines[start:end] = new
    return "".join(f"{line}\n" for line in lines)


def _lines(text: str) -> list[str]:
    """Split a text into the lines to merge.

    The name and the value of a pod's variable stay together, since the value could otherwise end up under another name.
    """
    return re.split(r"\n(?! +value: )", text.removesuffix("\n"))


def _key(line: str) -> str:
    """Return the key by which a line is matched with its other version: the part before the value.

    The items of a YAML list all begin with the same key, so for them it is the whole first line.
    """
    return line.partition("\n")[0] if line.lstrip().startswith("- ") else re.sub("(=|: ).*", "", line)


def _changes(base: list[str], changed: list[str]) -> Iterator[_Change]:
    """Yield the changes from `base` to `changed`.

    Lines are matched by their keys, so that a new value and a new line beside it are two changes.
    """
    old_keys, new_keys = ([_key(line) for line in lines] for lines in (base, changed))
    for kind, start, end, first, last in SequenceMatcher(None, old_keys, new_keys, autojunk=False).get_opcodes():
        if kind in ("delete", "replace") and all("\n" in line for line in base[start:end] + changed[first:last]):
            # A pod's variables are independent. Each is a separate change, so that a conflict affects only one.
            yield from (_Change(at, at + 1, []) for at in range(start, end))
            if first < last:
                yield _Change(end, end, changed[first:last])
        elif end - start == last - first:
            pairs = enumerate(changed[first:last], start)
            yield from (_Change(at, at + 1, [line]) for at, line in pairs if line != base[at])
        else:
            yield _Change(start, end, changed[first:last])
