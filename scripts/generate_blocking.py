#!/usr/bin/env python3
"""Generates the client's blocking methods from its asyncio methods.

    .venv/bin/python scripts/generate_blocking.py

The section "operations" of `Client` is that of `AsyncClient` without `async` and `await`. So are those of `View`
and `CoordinationMethods`.

Locks, leases and the like are written once, as coroutines (tasks.py). A blocking object holds its asyncio twin,
and runs the twin's methods on the caller's thread. Such a class ends with a comment that lists these methods:

    # Generated from AsyncLock by scripts/generate_blocking.py, up to the end of the class:
    # acquire(_acquiring), release, locked

A name in parentheses is the method that runs the coroutine, in place of `Portal.call`.

`Users` has no background tasks, so it is the other way round: `AsyncUsers` runs the methods of its twin in a thread.
"""

import argparse
import ast
import re
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

CLIENT = Path(__file__).resolve().parent.parent / "raftkv" / "client"
OPERATIONS = re.compile(r"    # ---- operations -+\n(?:    # .*\n)*(\n(?:.*\n)*?)(?:    # ---- |class |\Z)")
"""The group is the code of the section, which ends at the next section or with its class."""
MARKER = re.compile(
    r"    # Generated from (\w+) by scripts/generate_blocking\.py.*\n((?:    # .*\n)+)(?:(?:    .*)?\n)*"
)

Function = ast.FunctionDef | ast.AsyncFunctionDef


def without_async(text: str) -> str:
    return re.sub(r"\bAsync(?=[A-Z])", "", text.replace("async def ", "def "))


def with_operations(target: str, source: str) -> str:
    """Replace the first operations of `target` by the last ones of `source`, made blocking. Docstrings stay."""
    lines = source.splitlines()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Await):
            lines[node.lineno - 1] = lines[node.lineno - 1].replace("await ", "", 1)
        elif isinstance(node, Function):
            is_overload = ast.unparse(node.body[0]) == "..."  # its body is in the last line of its signature
            for number in range(node.lineno - 1, node.body[0].lineno - (not is_overload)):
                lines[number] = without_async(lines[number])
            if twin := re.match(r"Async(?!Client)(\w+)", ast.unparse(node.returns)):
                return_blocking_object(node, twin[1], lines)
    start, end = OPERATIONS.search(target).span(1)
    return target[:start] + OPERATIONS.findall("\n".join(lines) + "\n")[-1] + target[end:]


def blocking_client(client: str, source: str) -> str:
    """Return client.py with the operations and the imports of `source`, which is async_client.py."""
    client = with_operations(client, source)
    imports = [ast.unparse(node) for node in ast.parse(source).body if isinstance(node, ast.Import | ast.ImportFrom)]
    imports.remove("from raftkv.client.features import LAZY_MODULES")  # it stands before the others
    imports += [without_async(each) for each in imports if "raftkv" in each]  # ruff removes the unused ones
    return client.replace("\nimport ", "\n".join(["", *imports, "import "]), 1)


def return_blocking_object(method: Function, twin: str, lines: list[str]) -> None:
    if f"self._new_{method.name}(" in ast.unparse(method):
        return  # that method creates the object, and this one keeps it
    for node in ast.walk(method):
        if isinstance(node, ast.Return):
            first = node.lineno - 1
            if re.search(rf"Async{twin}\(self[,)]", lines[first]):  # it only calls the client, without an event loop
                lines[first] = without_async(lines[first])
            else:
                lines[first] = lines[first].replace("return ", f"return {twin}(self._portal, ", 1)
                lines[node.end_lineno - 1] += ")"


def forwarding_method(method: Function, lines: list[str], runner: str, in_thread: bool) -> str:
    """Return a method with the same signature and docstring that calls `method` of the twin."""
    signature = without_async("\n".join(lines[method.lineno - 1 : method.body[0].lineno - 1]))
    docstring = lines[method.body[0].lineno - 1 : method.body[0].end_lineno] if ast.get_docstring(method) else []
    if any(ast.unparse(each) == "property" for each in method.decorator_list):
        return "\n".join(["    @property", signature, *docstring, f"        return self._twin.{method.name}\n"])
    arguments = [each.arg for each in method.args.args[1:]] + [f"{a.arg}={a.arg}" for a in method.args.kwonlyargs]
    call, returns = f"self._twin.{method.name}({', '.join(arguments)})", ast.unparse(method.returns)
    if in_thread:
        signature = signature.replace("def ", "async def ", 1)
        call = f"await in_thread({', '.join([f'self._twin.{method.name}', *arguments])})"
    elif returns.startswith("AsyncIterator"):
        call = f"self._portal.iterate({call})"
    elif isinstance(method, ast.AsyncFunctionDef):
        call = f"self.{runner or '_portal.call'}({call})"
    return "\n".join([signature, *docstring, f"        {'' if returns == 'None' else 'return '}{call}\n"])


def generate() -> dict[Path, str]:
    """Return the text of each file that has generated code, not yet formatted."""
    sources = {path: path.read_text(encoding="utf-8") for path in sorted(CLIENT.rglob("*.py"))}
    classes = {
        node.name: (node, source.splitlines())
        for source in sources.values()
        for node in ast.parse(source).body
        if isinstance(node, ast.ClassDef)
    }

    def find(class_name: str, name: str) -> tuple[Function, list[str]]:
        node, lines = classes[class_name]
        if found := [each for each in node.body if isinstance(each, Function) and each.name == name]:
            return found[-1], lines
        bases = [base for base in (ast.unparse(each).partition("[")[0] for each in node.bases) if base in classes]
        return find(bases[0], name) if bases else sys.exit(f"{class_name} has no method {name}")

    def rest_of_class(marker: re.Match[str]) -> str:
        listed = re.findall(r"(\w+)(?:\((\w+)\))?", marker[2])
        in_thread = not marker[1].startswith("Async")
        methods = [forwarding_method(*find(marker[1], name), runner, in_thread) for name, runner in listed]
        return "\n".join([marker.string[marker.start() : marker.end(2)], *methods, "\n"])

    generated = {path: MARKER.sub(rest_of_class, source) for path, source in sources.items() if MARKER.search(source)}
    for path in (CLIENT / "keys" / "views.py", CLIENT / "coordination" / "methods.py"):
        generated[path] = with_operations(sources[path], sources[path])
    client = CLIENT / "client.py"
    return {**generated, client: blocking_client(sources[client], sources[CLIENT / "async_client.py"])}


def main() -> None:
    argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter).parse_args()
    if find_spec("ruff") is None:  # without it, the files would be left unformatted
        sys.exit(f"{sys.executable} lacks ruff: run scripts/test.sh once, then .venv/bin/python {sys.argv[0]}")
    generated = generate()
    for path, text in generated.items():
        path.write_text(text, encoding="utf-8")
    for command in (["check", "--fix-only", "--select", "F401,I"], ["format"]):
        subprocess.run([sys.executable, "-m", "ruff", *command, "--quiet", *generated], check=True)


if __name__ == "__main__":
    main()
