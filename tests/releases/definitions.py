"""Reads the definitions of a checkout as syntax trees, without comments, docstrings and annotations.

A definition is a function, an assignment, a row of a table, or a class's head with the order of its fields. Its place
is its file and its name, such as `core/state/store.py: Store.put` or `core/state/operations.py: EFFECTS[Code.SET]`.
Type parameters count as annotations. So do type variables and type aliases, unless code uses them.
"""

import ast
import re
import zlib
from collections import defaultdict
from functools import cache

FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)
_TYPE_VARIABLES = ("TypeVar", "TypeVarTuple", "ParamSpec")


class _WithoutNotes(ast.NodeTransformer):
    """Removes docstrings and annotations."""

    def visit_Expr(self, node):
        return None if isinstance(node.value, ast.Constant) else self.generic_visit(node)

    def visit_Pass(self, node):
        return None  # it may have replaced a docstring

    def visit_arg(self, node):
        return ast.arg(node.arg)

    def visit_FunctionDef(self, node):
        node.returns = None
        node.type_params = []
        return self.generic_visit(node)

    def visit_AsyncFunctionDef(self, node):
        return self.visit_FunctionDef(node)

    def visit_AnnAssign(self, node):
        return node.value and ast.copy_location(ast.Assign([node.target], self.visit(node.value)), node)


def _assignments(statement):
    """Yield the name and the value of each assignment in a statement. Each row of a table counts as one."""
    match statement:
        case ast.Assign([ast.Tuple(targets)], ast.Tuple(values)):
            yield from zip(map(ast.unparse, targets), values, strict=True)
        case ast.Assign([target], ast.Dict(keys, values)) if keys and all(keys):
            for key, value in zip(keys, values, strict=True):
                yield f"{ast.unparse(target)}[{ast.unparse(key)}]", value
        case ast.Assign([target], value):
            yield ast.unparse(target), value
        case ast.TypeAlias(ast.Name(name)):
            yield name, statement


def _without_type_arguments(bases):
    plain = [base.value if isinstance(base, ast.Subscript) else base for base in bases]
    return [base for base in plain if ast.unparse(base) != "Generic"]


def _definitions(body, prefix=""):
    for statement in body:
        if isinstance(statement, ast.ClassDef):
            fields = [ast.Expr(each.target) for each in statement.body if isinstance(each, ast.AnnAssign)]
            yield from _definitions(statement.body, f"{prefix}{statement.name}.")
            statement.type_params = []
            statement.bases = _without_type_arguments(statement.bases)
            has_fields = statement.decorator_list or "NamedTuple" in map(ast.unparse, statement.bases)
            statement.body = fields if has_fields else []
            yield prefix + statement.name, statement
        elif _is_about_imports(statement):
            continue
        elif statement := _WithoutNotes().visit(statement):
            named = [(statement.name, statement)] if isinstance(statement, FUNCTIONS) else [*_assignments(statement)]
            yield from ((prefix + name, tree) for name, tree in named or [("(other statements)", statement)])


def _is_about_imports(statement):
    match statement:
        case ast.If(ast.Name("TYPE_CHECKING"), _, []) | ast.Assign([ast.Name("__lazy_modules__")]):
            return True
    return isinstance(statement, ast.Import | ast.ImportFrom)


def _declared_types(source):
    """Yield the names of a module's type variables and type aliases."""
    for statement in ast.parse(source).body:
        match statement:
            case ast.TypeAlias(ast.Name(name)):
                yield name
            case ast.Assign([ast.Name(name)], ast.Call(ast.Name(kind))) if kind in _TYPE_VARIABLES:
                yield name
            case ast.Assign([ast.Name(name)], ast.Subscript() | ast.BinOp(op=ast.BitOr())):
                if re.match("_?[A-Z][a-z]", name):
                    yield name


@cache
def definitions_in(source):
    """Return the code of each definition in a module, by its name. Several with one name, such as a property and its
    setter, count as one."""
    found = defaultdict(list)
    for name, tree in _definitions(ast.parse(source).body):
        found[name].append(ast.unparse(tree))
    return {name: "\n".join(codes) for name, codes in found.items()}


def definitions_of(sources):
    """Return the code of each definition, by its place. `sources` has the text of each file."""
    return {f"{file}: {name}": code for file, text in sources.items() for name, code in definitions_in(text).items()}


def checksum(codes):
    """Return a checksum of the definitions' trees, since the text from `ast.unparse` differs between Pythons."""
    nodes = [
        (type(node).__name__, len([*ast.iter_child_nodes(node)]), *map(ascii, _plain_fields(node)))
        for code in codes
        for node in ast.walk(_parsed(code))
    ]
    return f"{zlib.crc32(repr(nodes).encode()):08x}"


def _parsed(code):
    """Parse a definition. Each block gets a `pass`, since it may be empty without its docstring or its own `pass`."""
    return ast.parse(re.sub(r"(?m)^( *)(?!match )\S.*:$", r"\g<0>\n\1    pass", code))


def _plain_fields(node):
    return [value for _, value in ast.iter_fields(node) if isinstance(value, str | bytes | int | float)]


@cache
def _imports_from_protocol(source):
    """Return a file and a name for each name that the module imports from `common/protocol/`. For a whole
    module, the name is None."""
    imports = {}
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.ImportFrom) and f"{node.module}.".startswith("raftkv.common.protocol."):
            module = node.module.removeprefix("raftkv.common.protocol").lstrip(".")
            for each in node.names:
                file = f"common/protocol/{module or each.name}.py"
                imports[each.asname or each.name] = file, each.name if module else None
    return imports


def state_machine_in(sources):
    """Return the definitions of `core/state/`, and those of `common/protocol/` that they use, also indirectly.

    A class counts with all its methods, and a table with all its rows.
    """
    parts = defaultdict(list)
    for file, text in sources.items():
        for name in definitions_in(text):
            for outer in re.split(r"[.\[]", name)[0].strip("()").split(", "):
                parts[file, outer].append(name)
    own = {file: text for file, text in sources.items() if file.startswith("core/state/")}
    codes = [code for code in definitions_of(own).values() if not code.startswith((*_TYPE_VARIABLES, "type "))]
    used = {*re.findall(r"\w+", " ".join(codes))}
    unused_types = {(file, name) for file, text in own.items() for name in _declared_types(text) if name not in used}
    pending = [(file, outer) for file, outer in parts if file in own and (file, outer) not in unused_types]
    found = {}
    while pending:
        file, outer = pending.pop()
        imports = _imports_from_protocol(sources[file])
        if imports.get(outer, (None, None))[1]:
            pending.append(imports[outer])
        for name in parts.pop((file, outer), ()):
            code = found[f"{file}: {name}"] = definitions_in(sources[file])[name]
            for first, attribute in set(re.findall(r"(?<![\w.])(\w+)(?:\.(\w+))?", f"{name} {code}")):
                other, imported = imports.get(first, (file, first))
                pending.append((other, imported or attribute))
    return found
