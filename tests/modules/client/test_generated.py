"""The blocking classes are plain source that is current, and tools that read source understand them."""

import ast
import inspect
import runpy
import subprocess
import sys

import pytest

import raftkv
from raftkv import Client
from tests.support.long_tests import long_test
from tests.support.processes import ROOT

PROGRAM = """
import raftkv
from raftkv import AsyncClient, Client

reveal_type(Client().lock("name").acquire(timeout=1))
reveal_type(AsyncClient().lock("name").token)
raftkv.Clinet
Client().incr("key", "1")
Client().set_many({"text": "1", "bytes": b"2"})
"""
EDITOR = """
import jedi

def script(text):
    return jedi.Script("from raftkv import Client; " + text, environment=jedi.InterpreterEnvironment())

print(*[each.name for each in script("Client().set").complete()])
print(*[each.name for each in script("Client().lock('name').acquire(").get_signatures()[0].params])
"""
"""It needs a process of its own: pytest's import hook hides the source from Jedi."""


def statements(source):
    """Without imports and layout, which ruff changes after the generation."""
    return [ast.unparse(node) for node in ast.parse(source).body if not isinstance(node, ast.Import | ast.ImportFrom)]


def test_blocking_methods_are_current():
    generated = runpy.run_path(str(ROOT / "scripts/generate_blocking.py"))["generate"]()
    assert {"client.py", "locks.py", "users.py", "views.py"} <= {path.name for path in generated}
    for path, source in generated.items():
        assert statements(path.read_text("utf-8")) == statements(source), f"{path}: run scripts/generate_blocking.py"


@pytest.mark.parametrize("name", [name for name in raftkv.__all__ if name.startswith("Async")])
def test_twin_for_asyncio_has_the_same_members(name):
    blocking, twin = getattr(raftkv, name.removeprefix("Async")), getattr(raftkv, name)
    members = {member for member in dir(blocking) if not (member.startswith("_") or member.endswith("_async"))}
    assert members - {*dir(twin)} == set()
    for member, method in inspect.getmembers(blocking, inspect.isfunction):
        if member in members and method.__module__.startswith("raftkv."):
            assert parameters(getattr(twin, member)) == parameters(method), member


def parameters(method):
    return [(each.name, each.kind) for each in inspect.signature(method).parameters.values()]


@long_test
def test_jedi_completes_methods_and_shows_their_parameters():
    found = subprocess.run([sys.executable, "-c", EDITOR], cwd=ROOT, capture_output=True, text=True)
    methods = [name for name in dir(Client) if name.startswith("set")]
    assert found.stdout.splitlines() == [" ".join(methods), "blocking timeout"], found


@long_test
def test_mypy_knows_the_types_and_finds_a_misspelt_name(tmp_path):
    (program := tmp_path / "program.py").write_text(PROGRAM)
    found = subprocess.run([sys.executable, "-m", "mypy", program], cwd=ROOT, capture_output=True, text=True)
    flag, token, misspelt, argument, _ = found.stdout.splitlines()
    assert flag.endswith('bool"')
    assert token.endswith('int"')
    assert '"Clinet"' in misspelt
    assert 'Argument 2 to "incr"' in argument
