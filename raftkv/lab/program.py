"""Runs a learner's source so that an endless loop ends, at the same point on each machine. This is no sandbox."""

from __future__ import annotations

import ast
import builtins
import gc
import itertools
import operator
import sys
from collections.abc import Callable, Iterator
from random import Random
from traceback import walk_tb
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final

from raftkv.lab.interface import Saved, Server

_FILE: Final = "<your node>"
_MODULE: Final = "raftkv_lab_solution"
_MAX_ITERATIONS: Final = 20_000
"""Of all loops in one handler."""
_MAX_RELOADS: Final = 20
"""A module that has changed so often keeps state, and is not watched any longer."""
_ENDLESS_ITERATORS: Final = (itertools.count, itertools.cycle, itertools.repeat, type(iter(int, 1)))


class EndlessLoop(BaseException):
    """A learner's `except Exception` does not catch it."""


class _CountIterations(ast.NodeTransformer):
    def visit(self, node: ast.AST) -> ast.AST:
        self.generic_visit(node)
        # A `while` reaches its limit first, so that a finite `for` inside it is not blamed.
        limit = ast.Constant(_MAX_ITERATIONS * (1 if isinstance(node, ast.While) else 2))
        count = ast.Call(ast.Name("__count__", ast.Load()), [limit], [])
        if isinstance(node, ast.While | ast.For):
            node.body.insert(0, ast.Expr(count))
        elif isinstance(node, ast.comprehension):
            node.ifs.insert(0, count)
        elif isinstance(node, ast.Call) and ast.unparse(node.func).endswith(("count", "cycle", "repeat", "iter")):
            return ast.Call(ast.Name("__counted__", ast.Load()), [node], [])
        return node


class _Watch:
    """Tells whether anything that a module's globals refer to has changed, such as an attribute of a class."""

    def __init__(self, names: dict[str, Any], ignored: list[object]) -> None:
        self._objects: list[object] = [names]
        seen = {id(each) for each in (names, vars(builtins), *ignored)}
        for each in self._objects:
            for part in gc.get_referents(each):
                is_imported = (isinstance(part, type) and part.__module__ != _MODULE) or (
                    isinstance(part, FunctionType) and part.__globals__ is not names
                )
                if not (id(part) in seen or is_imported or isinstance(part, ModuleType | CodeType | str | int)):
                    seen.add(id(part))
                    self._objects.append(part)
        self._parts = gc.get_referents(*self._objects)
        self._has_hidden_state = any(isinstance(each, Iterator | Random | bytearray) for each in self._objects)

    def is_unchanged(self) -> bool:
        parts = gc.get_referents(*self._objects)
        is_same = len(parts) == len(self._parts) and all(map(operator.is_, parts, self._parts))
        return is_same and not self._has_hidden_state


class Program:
    def __init__(self, source: str, on_run: Callable[[], object] = lambda: None) -> None:
        """Raises SyntaxError. `on_run` is called before each run of a cluster, as a sign of life."""
        tree = ast.parse(source, _FILE)
        _CountIterations().visit(tree)
        self._code = compile(ast.fix_missing_locations(tree), _FILE, "exec", dont_inherit=True)
        self._modules: dict[int, tuple[ModuleType, _Watch | None]] = {}
        self._loads = 0
        self.lines = source.split("\n")
        self.on_run = on_run
        self.iterations = 0
        self.printed: list[str] | None = None
        """Collects the learner's `print` while a story is told."""

    def new_node(self, id: int, peers: tuple[int, ...], saved: Saved) -> Server:
        kind = getattr(self._fresh_module(id), "Node", None)
        if not (isinstance(kind, type) and issubclass(kind, Server)):
            raise NameError("the file has no `class Node(Server)`")
        node = kind(id, peers, saved)
        if not hasattr(node, "_lab_effects"):
            raise TypeError("Node.__init__ has to call super().__init__; better make your attributes in start")
        node.start()
        return node

    def _fresh_module(self, id: int) -> ModuleType:
        """Nodes share no globals, and a crash loses them. But an unchanged module is used again: to define a few
        dataclasses at each start would take longer than all the rest."""
        module, watch = self._modules.get(id, (None, None))
        if module and watch and watch.is_unchanged():
            return module
        module = sys.modules[_MODULE] = ModuleType(_MODULE)  # dataclasses look it up there
        hooks: dict[str, object] = {"__count__": self._count, "__counted__": self._counted, "print": self._print}
        vars(module).update(hooks)
        exec(self._code, vars(module))
        self._loads += 1
        self._modules[id] = module, _Watch(vars(module), [*hooks.values()]) if self._loads < _MAX_RELOADS else None
        return module

    def _count(self, limit: int) -> bool:
        self.iterations += 1
        if self.iterations > limit:
            raise EndlessLoop(f"this loop has not ended after {limit} iterations")
        return True

    def _counted(self, value: Any) -> Any:
        """Ends a loop that runs in C, such as `list(itertools.count())`."""
        if type(value) in _ENDLESS_ITERATORS:
            return (each for each in value if self._count(2 * _MAX_ITERATIONS))
        return value

    def _print(self, *words: object, **_: object) -> None:
        if self.printed is not None:
            self.printed.append(" ".join(map(str, words)))


def explain(error: BaseException) -> str:
    """The exception in one line, which begins with the learner's line if it has one."""
    lines = [line for frame, line in walk_tb(error.__traceback__) if frame.f_code.co_filename == _FILE]
    text = f"{type(error).__name__}: {error}".removesuffix(": ")[:400]
    if not lines:
        return text
    line, *callers = dict.fromkeys(reversed(lines))
    return f"Line {line}: {text}" + "".join(f", called from line {each}" for each in callers[:3])


def line_of(function: object) -> str:
    """`Line 7: ` for a function of the learner."""
    code = getattr(function, "__code__", None)
    return f"Line {code.co_firstlineno}: " if code and code.co_filename == _FILE else ""
