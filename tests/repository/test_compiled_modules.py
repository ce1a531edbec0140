"""The compiled modules (setup.py) have no code that mypyc accepts without an error and compiles wrongly."""

import ast
import re
from collections import defaultdict

from tests.support.copies import ROOT
from tests.support.long_tests import slow_test

GROUPS = ast.literal_eval(re.search(r"GROUPS = (\{.*?\})", (ROOT / "setup.py").read_text(), re.DOTALL)[1])
MODULES = [f"raftkv/{name}.py" for names in GROUPS.values() for name in names.split()]


def renamed_exceptions(source: str) -> list[str]:
    """Functions in which two `except` clauses give the same name to exceptions of different types. In C the name has
    the type of the first, so the second clause would raise a TypeError."""
    found = []
    for function in ast.walk(ast.parse(source)):
        if isinstance(function, ast.FunctionDef):
            types = defaultdict(set)
            for clause in ast.walk(function):
                if isinstance(clause, ast.ExceptHandler) and clause.name:
                    types[clause.name].add(ast.unparse(clause.type))
            found += [function.name for each in types.values() if len(each) > 1]
    return found


def test_each_compiled_module_exists() -> None:
    assert len(MODULES) > 40
    assert [module for module in MODULES if not (ROOT / module).is_file()] == []


@slow_test
def test_names_of_exceptions_have_one_type_in_a_function() -> None:
    found = {module: renamed_exceptions((ROOT / module).read_text()) for module in MODULES}
    assert {module: names for module, names in found.items() if names} == {}


def test_methods_take_the_calls_of_both_transports() -> None:
    """In C, a parameter of the type `Call` accepts only that class, and so none of grpcio's calls."""
    methods = [
        module
        for module in MODULES
        if module.startswith(("raftkv/server/services/", "raftkv/server/api/", "raftkv/common/rpc/methods.py"))
    ]
    assert [module for module in methods if re.search(r"\w: Call\b", (ROOT / module).read_text())] == []


@slow_test
def test_plain_classes_inherit_only_from_compiled_ones_that_allow_it() -> None:
    """Else each creation of an object raises a TypeError. Protocols and exceptions stay classes of Python."""
    trees = {path.relative_to(ROOT).as_posix(): ast.parse(path.read_text()) for path in ROOT.glob("raftkv/**/*.py")}
    classes = [(name, node) for name in trees for node in ast.walk(trees[name]) if isinstance(node, ast.ClassDef)]
    final = {
        node.name
        for module, node in classes
        if module in MODULES
        and not re.search(
            "allow_interpreted_subclasses|Protocol|Exception|Error",
            " ".join(map(ast.unparse, [*node.decorator_list, *node.bases])),
        )
    }
    plain = [(module, node) for module, node in classes if module not in MODULES]
    assert [(module, node.name) for module, node in plain if final & {*map(ast.unparse, node.bases)}] == []


def test_a_second_type_is_found() -> None:
    clauses = "try: ...\n except A as e: ...\n except B as {}: ...\n"
    assert renamed_exceptions(f"def f():\n {clauses.format('e')}") == ["f"]
    assert renamed_exceptions(f"def f():\n {clauses.format('other')}") == []


def attributes_known_as_none(test: ast.expr, outcome: bool) -> set[str]:
    """The attributes that are None if `test` has this outcome."""
    match test:
        case ast.Compare(ast.Attribute() as attribute, [ast.Is() | ast.IsNot() as operator], [ast.Constant(None)]):
            return {ast.unparse(attribute)} if isinstance(operator, ast.Is) == outcome else set()
        case ast.BoolOp(operator, parts) if isinstance(operator, ast.And) == outcome:
            return set().union(*(attributes_known_as_none(part, outcome) for part in parts))
        case ast.UnaryOp(ast.Not(), operand):
            return attributes_known_as_none(operand, not outcome)
    return set()


def reads_of_none(body: list[ast.stmt], known: set[str] = frozenset()) -> list[str]:
    """Attributes that are read although the type checker knows that they are None. This makes sense only after a call
    that has changed them, which it does not see. In C the value has the type None, so reading it would raise a
    TypeError."""
    found, known = [], set(known)
    for statement in body:
        blocks = [getattr(statement, name, []) for name in ("body", "orelse", "finalbody")]
        nodes = [node for node in ast.walk(statement) if isinstance(node, ast.Attribute)]
        written = {ast.unparse(node) for node in nodes if isinstance(node.ctx, ast.Store)}
        if isinstance(statement, ast.If):
            found += reads_of_none([ast.Expr(statement.test)], known)
            found += reads_of_none(statement.body, known | attributes_known_as_none(statement.test, True))
            found += reads_of_none(statement.orelse, known | attributes_known_as_none(statement.test, False))
            if isinstance(statement.body[-1], ast.Return | ast.Raise | ast.Continue | ast.Break):
                known |= attributes_known_as_none(statement.test, False)
        elif isinstance(statement, ast.Assert):
            known |= attributes_known_as_none(statement.test, True)
        elif any(blocks):
            found += [name for block in blocks for name in reads_of_none(block, known - written)]
        else:
            found += [
                ast.unparse(node) for node in nodes if isinstance(node.ctx, ast.Load) and ast.unparse(node) in known
            ]
        known -= written
    return found


@slow_test
def test_no_attribute_is_read_while_its_type_is_none() -> None:
    found = {}
    for module in MODULES:
        for function in ast.walk(ast.parse((ROOT / module).read_text())):
            if isinstance(function, ast.FunctionDef) and (names := reads_of_none(function.body)):
                found[module, function.name] = names
    assert found == {}


def test_a_read_after_a_hidden_change_is_found() -> None:
    def found(source: str) -> list[str]:
        return reads_of_none(ast.parse(source).body)

    assert found("if not a.x or a.y is not None:\n  raise E\na.change()\nz = a.y is None") == ["a.y"]
    assert found("assert a.y is None\na.change()\nz = a.y") == ["a.y"]
    assert found("if a.y is None:\n  a.y = 1\nz = a.y") == []
    assert found("if a.y is not None:\n  z = a.y\nz = a.y") == []
