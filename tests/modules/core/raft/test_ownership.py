"""Only raftkv/core/raft changes a member's state. The rest of the package reads it, and calls the methods of `Raft`.

The check reads the source, so it also covers code that rarely runs. It knows a member and its parts by the name `raft`
or by their types, and follows them through attributes, items, assignments and loops within one file.
"""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[4] / "raftkv"
DEFINITIONS = [node for path in (PACKAGE / "core/raft").rglob("*.py") for node in ast.parse(path.read_bytes()).body]
CLASSES = {
    node.name: node
    for node in DEFINITIONS
    if isinstance(node, ast.ClassDef)
    and not any("frozen=True" in ast.unparse(each) for each in node.decorator_list)
    and all(ast.unparse(base) == "Member" for base in node.bases)
}
"""The classes whose objects can change."""


def functions_in(body: list[ast.stmt]) -> list[ast.FunctionDef]:
    return [node for node in body if isinstance(node, ast.FunctionDef) and not node.decorator_list]


def names_in(node: ast.AST | None) -> set[str]:
    return {last_name(each) for each in ast.walk(node)} if node else set()


def last_name(node: ast.AST) -> str:
    return node.id if isinstance(node, ast.Name) else node.attr if isinstance(node, ast.Attribute) else ""


READERS = {
    *("allowance_for", "are_awaited", "at", "holds", "log_time", "payload_bytes", "position", "require_log", "term"),
    *("is_leader_unreachable", "known_stall", "refuses_writes", "stall_timeout", "to_store", "wiped"),
}
"""The functions and methods of raftkv/core/raft that others may call, because they change nothing."""
INPUTS = {method.name for method in functions_in(CLASSES["Raft"].body) if not method.name.startswith("_")}
STEPS = {function.name for function in functions_in(DEFINITIONS) if names_in(function.args) & CLASSES.keys()} - READERS
METHODS = {method.name for each in CLASSES.values() for method in functions_in(each.body)} - READERS
MUTATORS = {
    *("add", "append", "appendleft", "clear", "discard", "extend", "insert", "pop", "popitem", "popleft", "remove"),
    *("reverse", "setdefault", "sort", "update", "difference_update", "intersection_update", "__setattr__"),
}


def is_raft(node: ast.AST) -> bool:
    return last_name(node) in ("raft", "_raft")


def is_state(node: ast.AST, aliases: set[str]) -> bool:
    match node:
        case ast.Name(id=name):
            return is_raft(node) or name in aliases
        case ast.Attribute(value=owner, attr=name):
            return is_raft(node) or f"{last_name(owner)}.{name}" in aliases or is_state(owner, aliases)
        case ast.Subscript(value=inner) | ast.NamedExpr(value=inner) | ast.Starred(value=inner) | ast.List([inner]):
            return is_state(inner, aliases)
        case ast.Call(func=ast.Attribute(value=owner, attr="get" | "items" | "values")):
            return is_state(owner, aliases)
        case (
            ast.Call(func=ast.Name(id="cast" | "getattr" | "list" | "sorted" | "vars"), args=parts)
            | ast.BoolOp(values=parts)
        ):
            return any(is_state(part, aliases) for part in parts)
        case ast.IfExp(body=one, orelse=other):
            return is_state(one, aliases) or is_state(other, aliases)
    return isinstance(node, ast.Call) and last_name(node.func) == "Raft"


def bindings(target: ast.expr, value: ast.expr) -> Iterator[tuple[str, ast.expr]]:
    if isinstance(target, ast.Tuple):
        values = value.elts if isinstance(value, ast.Tuple) else [value] * len(target.elts)
        for pair in zip(target.elts, values, strict=False):
            yield from bindings(*pair)
    else:
        yield ast.unparse(target), value


def aliases_in(scope: ast.AST, types: set[str], known: set[str]) -> set[str]:
    aliases, bound = set(known), []
    for node in ast.walk(scope):
        if isinstance(node, ast.arg) and names_in(node.annotation) & types:
            aliases.add(node.arg)
        elif isinstance(node, ast.Assign):
            bound += [pair for target in node.targets for pair in bindings(target, node.value)]
        elif isinstance(node, ast.AnnAssign | ast.NamedExpr) and node.value:
            bound += bindings(node.target, node.value)
        elif isinstance(node, ast.For | ast.comprehension):
            bound += bindings(node.target, node.iter)
    while found := {name for name, value in bound if name not in aliases and is_state(value, aliases)}:
        aliases |= found
    return aliases


def is_change(node: ast.AST, aliases: set[str]) -> bool:
    if isinstance(node, ast.Attribute | ast.Subscript):
        return not isinstance(node.ctx, ast.Load) and is_state(node.value, aliases)
    if not isinstance(node, ast.Call):
        return False
    name = last_name(node.func)
    if isinstance(node.func, ast.Attribute) and is_state(node.func.value, aliases):
        return name not in INPUTS | READERS if is_raft(node.func.value) else name in METHODS | MUTATORS
    arguments = [*node.args, *(keyword.value for keyword in node.keywords)]
    return name in {*STEPS, "setattr", "delattr"} and any(is_state(each, aliases) for each in arguments)


def changes_in(source: str) -> list[str]:
    tree = ast.parse(source)
    imports = [n for n in ast.walk(tree) if isinstance(n, ast.ImportFrom) and "raftkv.core.raft" in (n.module or "")]
    types = {"Raft", *(n.asname or n.name for each in imports for n in each.names if n.name in {*CLASSES, "Role"})}
    scopes = [inner for node in tree.body for inner in (node.body if isinstance(node, ast.ClassDef) else [node])]
    attributes = {name for scope in scopes for name in aliases_in(scope, types, set()) if name.startswith("self.")}
    found = []
    for scope in scopes:
        aliases = aliases_in(scope, types, attributes)
        found += [f"line {node.lineno}: {ast.unparse(node)}" for node in ast.walk(scope) if is_change(node, aliases)]
    return found


def test_no_other_folder_changes_a_members_state() -> None:
    sources = {
        path: path.read_text("utf-8") for path in PACKAGE.rglob("*.py") if PACKAGE / "core/raft" not in path.parents
    }
    users = {path: text for path, text in sources.items() if re.search(r"raft\b(?!\.proto|\.types)", text)}
    assert PACKAGE / "core/replica/replica.py" in users
    found = [f"{path.relative_to(PACKAGE)}, {change}" for path, text in users.items() for change in changes_in(text)]
    assert found == [], "give `Raft` an input for this, or add a function that only reads to READERS"


def test_an_assignment_to_any_attribute_is_found() -> None:
    names = {
        n.attr for n in ast.walk(CLASSES["Member"]) if isinstance(n, ast.Attribute) and isinstance(n.ctx, ast.Store)
    }
    assert names > {"abstains", "is_listening", "joined", "removed_by"}
    for name in names:
        assert changes_in(f"self._raft.{name} = 0") == [f"line 1: self._raft.{name}"]


@pytest.mark.parametrize(
    "source",
    [
        "before, raft.abstains = raft.abstains, True",
        "node.raft.role.heartbeat_due += 1",
        "del raft.round_trips[2]",
        "setattr(raft, 'joined', 0)",
        "raft.voteless.add(2)",
        "raft.become_follower(7)",
        "raft._begin_input(0)",
        "raft.log.configurations.compact(7)",
        "elections.start_election(replica.raft)",
        "if (backlog := raft.backlog).size: backlog.applied_in(1)",
        "def f(self):\n role, other = self.raft.role, 0\n role.election_deadline = 0",
        "for peer, progress in sorted(raft.role.progress.items()): progress.match_index = 0",
        "from raftkv.core.raft.member import Leader\ndef f(leader: Leader | None): leader.transfer = None",
        "class A:\n def f(self, core: Raft): self._log = core.log\n def g(self): self._log.append([])",
    ],
)
def test_an_indirect_change_is_found(source: str) -> None:
    assert len(changes_in(source)) == 1


def test_reads_and_inputs_are_allowed() -> None:
    assert not changes_in("def f(self, raft):\n self.raft = raft\n raft.tick(0)\n self.seen.add(raft.log.position(1))")
