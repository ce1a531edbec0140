"""A mutant: the real code with one known bug, and the tests that should notice it.

A `Patch` names a module, a class or function in it (`Raft._commit_by_majority`), a piece of text that must occur there
exactly once, and its replacement. When the code has changed and the text is no longer there, `Mutant.sources` raises
LookupError; tests/mutants/test_mutants.py names every such mutant.
"""

import ast
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[3]


@dataclass(frozen=True, slots=True)
class Patch:
    """One piece of a module's text, and what takes its place.

    In `old` and `new`, lines after the first are indented relative to the line on which the piece begins.
    """

    module: str
    """A file, relative to raftkv/."""
    place: str
    """The class or function that holds the piece, with dots; empty: the module."""
    old: str
    new: str

    def apply(self, source: str) -> str:
        """The module's source with the bug.

        Raises LookupError if the piece is not there exactly once, and SyntaxError if the result is no code.
        """
        first, last = _extent(source, self.place)
        lines = source.splitlines(keepends=True)
        text = "".join(lines[first - 1 : last])
        found = [begin for begin in _occurrences(text, self.old.partition("\n")[0]) if self._is_whole_at(text, begin)]
        if len(found) != 1:
            raise LookupError(f"{self.module}, {self.place or 'the module'}: {len(found)} times {self.old!r}")
        (begin,) = found
        indent = _indent_at(text, begin)
        end = begin + len(_indented(self.old, indent))
        text = text[:begin] + _indented(self.new, indent) + text[end:]
        compile(f"if True:\n{text}" if text.startswith(" ") else text, self.module, "exec")
        return "".join([*lines[: first - 1], text, *lines[last:]])

    def _is_whole_at(self, text: str, begin: int) -> bool:
        return text.startswith(_indented(self.old, _indent_at(text, begin)), begin)


@dataclass(frozen=True, slots=True)
class Mutant:
    """The code with one bug."""

    name: str
    patches: tuple[Patch, ...]
    tests: tuple[str, ...] = ()
    """Files, folders or single tests for pytest; at least one test must fail."""
    seeds: tuple[int, ...] = ()
    """Seeds with which the simulator has found the bug."""

    @property
    def expected(self) -> list[str]:
        """The tests that should notice, as `--list` shows them."""
        return [*self.tests, *(["the simulator"] if self.seeds else [])]

    def depends_on(self, files: Collection[str]) -> bool:
        """Whether one of the files, relative to the project, holds its code or a test that is to notice it."""
        code = {f"raftkv/{patch.module}" for patch in self.patches}
        tests = tuple(test.partition("::")[0] for test in self.tests)
        return any(file in code or file.startswith(tests) for file in files)

    def sources(self, root: Path = ROOT) -> dict[str, str]:
        """The patched modules, by file relative to raftkv/. Raises what `Patch.apply` raises."""
        patched: dict[str, str] = {}
        for patch in self.patches:
            source = patched.get(patch.module) or (root / "raftkv" / patch.module).read_text()
            patched[patch.module] = patch.apply(source)
        return patched


def one_change(name: str, module: str, place: str, old: str, new: str, *tests: str) -> Mutant:
    """A mutant with a single patch."""
    return Mutant(name, (Patch(module, place, old, new),), tests)


# ---- places in a source ----------------------------------------------------------------------------------------------


def _extent(source: str, place: str) -> tuple[int, int]:
    """The first and the last line of a class or function, decorators included; of all, if `place` is empty."""
    node: ast.AST = _parsed(source)
    first, last = 1, source.count("\n") + 1
    for name in place.split(".") if place else ():
        inner = [n for n in ast.iter_child_nodes(node) if getattr(n, "name", None) == name]
        if len(inner) != 1:
            raise LookupError(f"there are {len(inner)} of {name!r} in {place!r}")
        (node,) = inner
        assert isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef), name
        assert node.end_lineno is not None
        first = min([node.lineno, *(decorator.lineno for decorator in node.decorator_list)])
        last = node.end_lineno
    return first, last


_parsed: Final = lru_cache(maxsize=None)(ast.parse)


def _occurrences(text: str, piece: str) -> Iterator[int]:
    begin = text.find(piece)
    while begin != -1:
        yield begin
        begin = text.find(piece, begin + 1)


def _indent_at(text: str, offset: int) -> str:
    line = text[text.rfind("\n", 0, offset) + 1 :]
    return line[: len(line) - len(line.lstrip(" "))]


def _indented(piece: str, indent: str) -> str:
    return piece.replace("\n", "\n" + indent)
