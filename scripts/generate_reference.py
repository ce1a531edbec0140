#!/usr/bin/env python3
"""Copies the signatures and docstrings of the classes that docs/programming/reference*.md name into those pages.

The copies are for readers on a git host; the site replaces them (site_hooks.py, which also explains the comments that
name the classes). Each member gets the anchor that it has on the site, such as `raftkv.Client.get`, so one link works
in both places. With --check the script writes nothing, and exits with 1 if a page is out of date.
"""

import argparse
import ast
import itertools
import pkgutil
import re
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PAGES = sorted(ROOT.glob("docs/programming/reference*.md"))
SECTION = re.compile(r"<!-- ::: ([^\n]*) -->\n.*?<!-- end -->", re.DOTALL)
HIDDEN = re.compile(r"_.*|compare|operation")


def definition(kind: type) -> ast.ClassDef:
    """Parses the source, since the docstrings of attributes do not exist at run time."""
    tree = ast.parse((ROOT / f"{kind.__module__.replace('.', '/')}.py").read_text(encoding="utf-8"))
    return next(node for node in tree.body if isinstance(node, ast.ClassDef) and node.name == kind.__name__)


def signature(function: ast.FunctionDef | ast.AsyncFunctionDef, module: str) -> str:
    if any(ast.unparse(each).endswith(("property", ".setter")) for each in function.decorator_list):
        return ""
    for node in ast.walk(function.args):
        if isinstance(node, ast.arg):
            node.annotation = None
    for node in ast.walk(function.args):
        if isinstance(node, ast.Name) and node.id.isupper():  # a reader can't look up a constant
            value = getattr(sys.modules[module], node.id)
            node.id = repr(value) if isinstance(value, int | float | str) else "..."
    return "(" + re.sub(r"^(self|cls)\b(, )?", "", ast.unparse(function.args)) + ")"


def members(body: list[ast.stmt], module: str) -> Iterator[tuple[str, str, str]]:
    """Yield the name, the signature and the docstring of each method and attribute."""
    for node, following in itertools.zip_longest(body, body[1:]):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield node.name, signature(node, module), ast.get_docstring(node) or ""
            if node.name == "__init__":
                yield from (
                    (name[5:], "", text)
                    for name, _, text in members(node.body, module)
                    if name.startswith("self.") and text
                )
        elif isinstance(node, ast.Assign | ast.AnnAssign):
            target = node.target if isinstance(node, ast.AnnAssign) else node.targets[0]
            yield ast.unparse(target), "", ast.get_docstring(ast.Module([following], [])) or ""


def section(found: re.Match[str]) -> str:
    path, *only = found[1].removesuffix(" --own").split()
    kind = pkgutil.resolve_name(path.removesuffix("()"))
    bases = [kind] if found[1].endswith(" --own") else kind.__mro__
    described: dict[str, tuple[str, str]] = {}
    for base in bases:
        if base.__module__.startswith("raftkv."):
            for name, arguments, text in members(definition(base).body, base.__module__):
                if name not in described or not described[name][1]:  # an overload has no docstring
                    described[name] = arguments, text
    lines = [f"<!-- ::: {found[1]} -->", f"### `{kind.__name__}`", "", ast.get_docstring(definition(kind)) or "", ""]
    names = only or [name for name in described if not HIDDEN.fullmatch(name)]
    if path.endswith("()") and "__init__" in described:
        described[kind.__name__] = described["__init__"]
        names.insert(0, kind.__name__)
    for name in names:
        arguments, text = described.get(name, ("", ""))
        target = path.removesuffix("()") + ("" if name == kind.__name__ else f".{name}")
        item = f'* <a id="{target}"></a>**`{name}{arguments}`**'
        lines.append(item + (": " + textwrap.indent(text, "  ").lstrip() if text else ""))
    return "\n".join(lines).rstrip() + "\n\n<!-- end -->"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true")
    check = parser.parse_args().check
    for page in PAGES:
        old = page.read_text(encoding="utf-8")
        new = SECTION.sub(section, old)
        if not check:
            page.write_text(new, encoding="utf-8")
        elif new != old:
            sys.exit(f"{page.relative_to(ROOT)} differs from the source: run scripts/generate_reference.py")


if __name__ == "__main__":
    main()
