"""Loads a private copy of the algorithm in which some rules are switched off.

The copies are not in `sys.modules`, and no imported module is changed. So a real node can't get one, even in the same
process. They are made from the source, which also works where the package is compiled.
"""

import builtins
from collections.abc import Sequence
from functools import cache
from types import CodeType, ModuleType, SimpleNamespace
from typing import Any, Final

from raftkv.tools.playground.node import PlayNode
from raftkv.tools.playground.switches import SWITCHES, Edit, source_of

COPIED: Final = frozenset(
    {
        *(f"core.raft.{name}" for name in ("catch_up", "configuration_change", "core", "elections", "founders")),
        *(f"core.raft.{name}" for name in ("incarnations", "invariants", "member", "priority", "reads")),
        *("core.raft.replication", "core.raft.transfer"),
        *("core.replica.replica", "core.replica.snapshots", "core.replica.timekeeper"),
        *("server.web.member_view", "server.web.recorder", "tools.playground.node"),
    }
)
"""The modules that are copied: the edited ones, every module through which a node imports them, and `raft.member`,
whose compiled class cannot be subclassed."""


@cache
def node_class(off: frozenset[str]) -> type[PlayNode]:
    """The class of nodes that lack these rules, which are keys of SWITCHES."""
    if not off:
        return PlayNode
    edits = [edit for name in sorted(off) for edit in SWITCHES[name].edits]
    copy: type[PlayNode] = _Copies(edits).load("tools.playground.node").PlayNode
    return copy


@cache
def _compile(module: str, *edits: Edit) -> CodeType:
    source = source_of(module)
    for edit in edits:
        source = edit.apply(source)
    return compile(source, f"<the playground's copy of raftkv.{module}>", "exec")


class _Copies:
    def __init__(self, edits: Sequence[Edit]) -> None:
        self._edits = edits
        self._modules: dict[str, ModuleType] = {}

    def load(self, name: str) -> ModuleType:
        if name not in self._modules:
            module = self._modules[name] = ModuleType(f"raftkv.{name}")
            vars(module)["__builtins__"] = {**vars(builtins), "__import__": self._import}
            exec(_compile(name, *(edit for edit in self._edits if edit.module == name)), vars(module))
        return self._modules[name]

    def _import(self, name: str, globals: Any = None, locals: Any = None, fromlist: Any = (), level: int = 0) -> object:
        real = __import__(name, globals, locals, fromlist, level)
        short = name.removeprefix("raftkv.")
        if short in COPIED:
            return self.load(short)
        inner = {each: self.load(f"{short}.{each}") for each in fromlist or () if f"{short}.{each}" in COPIED}
        return SimpleNamespace(**vars(real) | inner) if inner else real
