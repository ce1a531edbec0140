"""Finds the branches of an effect that are never taken.

It runs a copy of the effect's source, in which each branch reports itself. A trace function would conflict with
coverage, differ between versions of Python, and see nothing of a compiled module.
"""

import ast
import sys
from pathlib import Path

import raftkv


class Branches:
    """Those of an effect, and of the functions in its module that it calls and none of the `trusted` effects does."""

    def __init__(self, effect, trusted):
        module = sys.modules[effect.__module__]
        self._file = Path(module.__file__)
        if self._file.suffix != ".py":  # mypyc can give a module a `__file__` in a folder that does not exist
            self._file = Path(raftkv.__file__).parents[1] / f"{module.__name__.replace('.', '/')}.py"
        tree = ast.parse(self._file.read_text("utf-8"))
        functions = {node.name: node for node in tree.body if isinstance(node, ast.FunctionDef)}
        shared = _called_by([each.__name__ for each in trusted if each.__module__ == module.__name__], functions)
        self.untaken = set()
        for name in {effect.__name__} | _called_by([effect.__name__], functions) - shared:
            for node in [*ast.walk(functions[name])]:
                self._instrument(node)
        names = {"__name__": module.__name__, "_report_branch": self._take}
        exec(compile(ast.fix_missing_locations(tree), f"<copy of {self._file.name}>", "exec"), names)
        self.effect = names[effect.__name__]
        """Call this in place of the effect."""

    def _instrument(self, node):
        if isinstance(node, ast.If | ast.IfExp | ast.While) and not isinstance(node.test, ast.Constant):
            node.test = self._report(node.test, node.test, (True, False))
        elif isinstance(node, ast.For | ast.ExceptHandler | ast.match_case):
            node.body.insert(0, ast.Expr(self._report(node.body[0], ast.Constant(True), (True,))))

    def _report(self, node, value, outcomes):
        place = f"{self._file.name}:{node.lineno}: `{ast.unparse(node).splitlines()[0]}` is never "
        texts = (place + "false", place + "true") if False in outcomes else ("", place + "reached")
        self.untaken |= {texts[outcome] for outcome in outcomes}
        return ast.Call(ast.Name("_report_branch", ast.Load()), [ast.Constant(texts), value], [])

    def _take(self, texts, value):
        self.untaken.discard(texts[bool(value)])
        return value


def _called_by(names, functions):
    """These functions, and all that they name, directly or not."""
    found, pending = set(), [*names]
    while pending:
        if (name := pending.pop()) in functions and name not in found:
            found.add(name)
            pending += [node.id for node in ast.walk(functions[name]) if isinstance(node, ast.Name)]
    return found
