"""Turns a solution of the first part into the skeleton of the second."""

import ast
import re
from importlib import resources
from typing import Final

_IMPORT: Final = re.compile(r"^from +raftkv\.lab(?:\.interface)? +import *(\*)?", re.MULTILINE)
_NEW_IMPORT: Final = "from raftkv.lab.part2 import "
_NEW_NAMES: Final = {
    *("now", "lease_duration", "clock_drift", "data", "last_applied", "respond", "on_apply"),
    *("log_limit", "log_offset", "snapshot", "save_snapshot"),
    *("on_log_full", "on_install_snapshot", "on_snapshot_reply"),
}


def is_part2(source: str) -> bool:
    return bool(re.search(r"^ *(from|import) +raftkv\.lab\.part2\b", source, re.MULTILINE))


def extended(source: str) -> str:
    """Return the source with the second part's import, and with its empty handlers at the end of the class `Node`.

    Raises ValueError with a text that continues a sentence about the source.
    """
    if is_part2(source):
        raise ValueError("has the second part already")
    node = _node_class(source)
    if taken := sorted(_NEW_NAMES & _own_names(node)):
        raise ValueError(f"defines {', '.join(taken)}, which the second part needs; rename yours first")
    lines = source.split("\n")
    indent = lines[node.body[0].lineno - 1][: node.body[0].col_offset]
    if not (indent.isspace() and _IMPORT.search(source)):
        raise ValueError("needs the line `from raftkv.lab import *`, and an indented body in `class Node(Server)`")
    handlers = (resources.files("raftkv.lab.part2") / "handlers.txt").read_text("utf-8").rstrip()
    handlers = re.sub(r"(?m)^ +", lambda spaces: indent * (len(spaces[0]) // 4), handlers)
    lines.insert(node.end_lineno or 0, f"\n{handlers}")
    text = _IMPORT.sub(lambda old: f"{_NEW_IMPORT}*" if old[1] else f"{_NEW_IMPORT}*\n{_NEW_IMPORT}", "\n".join(lines))
    return text.rstrip("\n") + "\n"


def _node_class(source: str) -> ast.ClassDef:
    try:
        statements = ast.parse(source).body
    except (SyntaxError, ValueError, RecursionError, MemoryError) as error:
        raise ValueError(f"is not valid Python: {error}".replace("<unknown>, ", "")) from None
    for statement in reversed(statements):
        if isinstance(statement, ast.ClassDef) and statement.name == "Node":
            return statement
    raise ValueError("has no `class Node(Server)`")


def _own_names(node: ast.ClassDef) -> set[str]:
    """Return the names of the class's methods, and of the attributes that they set on `self`."""
    methods = {each.name for each in node.body if isinstance(each, ast.FunctionDef)}
    stored = (each for each in ast.walk(node) if isinstance(each, ast.Attribute) and isinstance(each.ctx, ast.Store))
    return methods | {each.attr for each in stored if ast.unparse(each.value) == "self"}
