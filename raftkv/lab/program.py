"""Runs a learner's source so that an endless loop ends, at the same point on each machine. This is no sandbox."""

import ast
import builtins
import gc
import itertools
import operator
import re
import sys
from collections.abc import Callable, Iterator
from difflib import get_close_matches
from inspect import getmembers, isfunction
from random import Random
from traceback import walk_tb
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final

from raftkv.lab.interface import (
    CANDIDATE,
    FOLLOWER,
    LEADER,
    AppendReply,
    Effects,
    Entry,
    Saved,
    Server,
    VoteReply,
    is_entry,
)
from raftkv.lab.part2 import interface as part2
from raftkv.lab.part2.skeleton import is_part2

_FILE: Final = "<your node>"
_MODULE: Final = "raftkv_lab_solution"
_MAX_ITERATIONS: Final = 20_000
"""The most iterations that all loops of one handler call may take together."""
_MAX_REAL_ITERATIONS: Final = 20_000_000
"""The limit of iterations in a real process, whose log is much longer."""
_MAX_RELOADS: Final = 20
"""After this many loads, the solution is assumed to keep global state, and its module is reloaded at every start."""
_ENDLESS_ITERATORS: Final = (itertools.count, itertools.cycle, itertools.repeat, type(iter(int, 1)))
_HANDLERS: Final = {
    *("on_election_timeout", "on_heartbeat_timeout", "on_write", "on_read"),
    *("on_request_vote", "on_vote_reply", "on_append_entries", "on_append_reply"),
}
_FOLLOW_UPS: Final = ("on_apply", "on_log_full")
"""The handlers whose effects add to those of the handler before them."""
_REPLIES: Final[dict[str, Any]] = {"on_request_vote": VoteReply, "on_append_entries": AppendReply}
_PART2_REPLIES: Final[dict[str, Any]] = {
    **_REPLIES,
    "on_request_vote": part2.VoteReply,
    "on_install_snapshot": part2.SnapshotReply,
}
_WRONG_INIT: Final = (
    "Node.__init__ has to take (self, id, peers, saved), and first call super().__init__(id, peers, saved). "
    "It is simpler to remove it, and to make your attributes in start(self)"
)
_WRONG_IMPORT: Final = "the second part needs `from raftkv.lab.part2 import *`, and no other import of raftkv.lab"
ONE_FILE: Final = (
    "A solution is one file: copy your helpers into it, and import only raftkv.lab and the standard library."
)


class SolutionError(Exception):
    """The solution can't be compiled, has raised an exception, or has misused the interface. The text is one line."""


class EndlessLoop(BaseException):
    """A loop has exceeded its limit of iterations. It is no Exception, so a learner's `except Exception` misses it."""


class _CountIterations(ast.NodeTransformer):
    def __init__(self, limit: int) -> None:
        self._limit = limit

    def visit(self, node: ast.AST) -> ast.AST:
        self.generic_visit(node)
        # A `while` has half the limit of a `for`, so that an endless `while` is blamed, and not a finite `for` inside
        # it.
        limit = ast.Constant(self._limit * (1 if isinstance(node, ast.While) else 2))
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
        is_same = len(parts) == len(self._parts) and all(map(operator.is_, parts, self._parts, strict=True))
        return is_same and not self._has_hidden_state


class Program:
    def __init__(self, source: str, on_run: Callable[[], object] = lambda: None, is_simulated: bool = True) -> None:
        """Compile a solution. Raises SolutionError.

        `on_run` is called before each run of a cluster, as a heartbeat. If `is_simulated` is false, the solution's
        `print` works as usual, and its loops may be much longer.
        """
        self._limit = _MAX_ITERATIONS if is_simulated else _MAX_REAL_ITERATIONS
        self._hooks: dict[str, object] = {"__count__": self._count, "__counted__": self._counted}
        if is_simulated:
            self._hooks["print"] = self._print
        try:
            tree = _CountIterations(self._limit).visit(ast.parse(source, _FILE))
            assert isinstance(tree, ast.Module)
            self._code = compile(ast.fix_missing_locations(tree), _FILE, "exec", dont_inherit=True)
        except SyntaxError as error:
            raise SolutionError(f"Line {error.lineno or 1}: {type(error).__name__}: {error.msg}") from None
        except (ValueError, RecursionError, MemoryError) as error:  # the parser's stack overflows with MemoryError
            raise SolutionError(f"Python can't compile this text: {str(error) or 'it is nested too deep'}") from None
        self.imports = {*_imported_packages(tree)}
        self.is_part2 = is_part2(source)
        self._replies = _PART2_REPLIES if self.is_part2 else _REPLIES
        self._modules: dict[int, tuple[ModuleType, _Watch | None]] = {}
        self._loads = 0
        self._lines = source.split("\n")
        self.on_run = on_run
        self.host: part2.Host | None = None
        """The host of a node that is given none. `lab run` sets it for a solution of the second part."""
        self.iterations = 0
        self.printed: list[str] | None = None
        """Collects the learner's `print` while a story is told."""

    def new_node(self, id: int, peers: tuple[int, ...], saved: Saved, host: part2.Host | None = None) -> Server:
        """Create a node from its saved state, and call its `start`. The second part needs a `host`.

        Raises SolutionError.
        """
        self.iterations = 0
        try:
            check_log(list(saved[2]), self.is_part2)
            kind = getattr(self._fresh_module(id), "Node", None)
            if not (isinstance(kind, type) and issubclass(kind, Server)):
                raise NameError("the file has no `class Node(Server)`")
            if issubclass(kind, part2.Server) != self.is_part2:
                raise ImportError(_WRONG_IMPORT, name=part2.__name__)
            node = _construct(kind, id, peers, saved, host or self.host)
            node.start()
            _check_types(node)
        except BaseException as error:
            raise _as_solution_error(error, None) from None
        return node

    def call(self, node: Server, name: str, *arguments: object) -> tuple[Any, Effects]:
        """Call a handler, and return its result and its effects. Raises SolutionError."""
        effects = node._lab_effects
        handler = None
        if name not in _FOLLOW_UPS:
            effects.clear()
        self.iterations = 0
        try:
            handler = getattr(node, name, None)
            if handler is None:
                handler = _misspelt(node, name)
                found = f", but it has {handler.__name__}" if handler else ""
                raise AttributeError(f"your class has no {name}{found}")
            result = handler(*arguments)
            _check_types(node)
            wanted = self._replies.get(name)
            if wanted and result is not None and not (isinstance(result, wanted) and type(result[0]) is int):
                raise TypeError(f"{name} has to return {wanted.__name__}(term, {wanted._fields[1]}), not {result!r}")
        except BaseException as error:
            raise _as_solution_error(error, handler) from None
        return result, effects

    def forget_effects(self, node: Server) -> None:
        """Drop the effects that have been carried out, so that the next follow-up handler does not repeat them."""
        node._lab_effects.clear()

    def quote(self, error: str) -> list[str]:
        """Return a list with the source line that an error names, or an empty list."""
        number = int(found[1]) if (found := re.match(r"Line (\d+): ", error)) else 0
        return [f"{number} | {line.strip():.200}" for line in self._lines[number - 1 : number]]

    def _fresh_module(self, id: int) -> ModuleType:
        """Return the solution's module for a starting node. Nodes share no globals, and a crash loses them.

        A module whose globals are unchanged is reused, since defining a few dataclasses at each start would take longer
        than the rest of the run.
        """
        module, watch = self._modules.get(id, (None, None))
        if module and watch and watch.is_unchanged():
            return module
        module = sys.modules[_MODULE] = ModuleType(_MODULE)  # `dataclasses` looks the module up in sys.modules
        vars(module).update(self._hooks, __package__="")
        exec(self._code, vars(module))
        self._loads += 1
        watch = _Watch(vars(module), [*self._hooks.values()]) if self._loads < _MAX_RELOADS else None
        self._modules[id] = module, watch
        return module

    def _count(self, limit: int) -> bool:
        self.iterations += 1
        if self.iterations > limit:
            raise EndlessLoop(f"this loop has not ended after {limit} iterations")
        return True

    def _counted(self, value: Any) -> Any:
        """Count the items of an endless iterator, so that a loop in C, such as `list(itertools.count())`, ends too."""
        if type(value) in _ENDLESS_ITERATORS:
            return (each for each in value if self._count(2 * self._limit))
        return value

    def _print(self, *words: object, **_: object) -> None:
        if self.printed is not None:
            self.printed.append(" ".join(map(str, words)))


def _imported_packages(tree: ast.AST) -> Iterator[str]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name.partition(".")[0] for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module:
            yield node.module.partition(".")[0]


def _construct(kind: type[Server], id: int, peers: tuple[int, ...], saved: Saved, host: part2.Host | None) -> Server:
    node = kind.__new__(kind)
    if host:
        vars(node)["_lab_host"] = host
    try:
        kind.__init__(node, id, peers, saved)
    except TypeError, AttributeError:
        if hasattr(node, "_lab_effects"):  # Server.__init__ has run, so this is an ordinary error
            raise
    if not hasattr(node, "_lab_effects"):
        raise SolutionError(f"{_line_of(kind.__init__)}TypeError: {_WRONG_INIT}")
    return node


def _misspelt(node: Server, name: str) -> Any:
    """The method that was probably meant to have this name, or None."""
    methods = dict(getmembers(type(node), isfunction))
    return next((methods[each] for each in get_close_matches(name, methods.keys() - _HANDLERS, cutoff=0.8)), None)


def _check_types(node: Server) -> None:
    if type(node.current_term) is not int or type(node.commit_index) is not int:
        raise TypeError("current_term and commit_index have to be whole numbers")
    if node.role not in (FOLLOWER, CANDIDATE, LEADER):
        raise TypeError(f"the role has to be FOLLOWER, CANDIDATE or LEADER, not {node.role!r}")
    if not hasattr(node, "voted_for"):
        raise AttributeError("voted_for has to be an id or None, but it was deleted")
    if isinstance(node, part2.Server):
        if type(node.log_offset) is not int or type(node.last_applied) is not int:
            raise TypeError("log_offset and last_applied have to be whole numbers")
        if not isinstance(node.snapshot, part2.Snapshot):
            raise TypeError(f"self.snapshot has to be a Snapshot(index, term, state), not {node.snapshot!r}")
    if not node.log or node.log != node._lab_effects.checked_log:
        check_log(node.log, isinstance(node, part2.Server))
        node._lab_effects.checked_log = list(node.log)


def check_log(log: object, may_be_compacted: bool = False) -> None:
    """Raise TypeError unless this is a list of entries that begins with the placeholder."""
    if may_be_compacted:
        if not (isinstance(log, list) and log and all(map(is_entry, log))):
            raise TypeError(f"the log has to be a list of Entry(term, command) with at least log[0], not {log!r}")
    elif not (isinstance(log, list) and log[:1] == [Entry(0)] and all(map(is_entry, log))):
        raise TypeError(f"the log has to be a list of Entry(term, command) that begins with Entry(0), not {log!r}")


def _as_solution_error(error: BaseException, handler: object) -> BaseException:
    if isinstance(error, KeyboardInterrupt):
        return error
    text = explain(error)
    return SolutionError(text if text.startswith("Line ") else _line_of(handler) + text)


def explain(error: BaseException) -> str:
    """The exception in one line, which begins with the learner's line if it has one."""
    if isinstance(error, SolutionError):
        return str(error)
    lines = [line for frame, line in walk_tb(error.__traceback__) if frame.f_code.co_filename == _FILE]
    text = f"{type(error).__name__}: {error}".removesuffix(": ")[:400]
    if isinstance(error, ModuleNotFoundError) or (isinstance(error, ImportError) and not error.name):
        text += f". {ONE_FILE}"
    if not lines:
        return text
    line, *callers = dict.fromkeys(reversed(lines))
    return f"Line {line}: {text}" + "".join(f", called from line {each}" for each in callers[:3])


def _line_of(function: object) -> str:
    """Return a prefix such as `Line 7: ` if the function is the learner's, and otherwise an empty text."""
    code = getattr(function, "__code__", None)
    return f"Line {code.co_firstlineno}: " if code and code.co_filename == _FILE else ""
