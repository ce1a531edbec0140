"""The lists `__lazy_modules__`, in which Python ignores a mistake."""

import ast
import subprocess
import sys

from raftkv.client.features import LAZY_MODULES
from tests.repository.test_compiled_modules import MODULES as COMPILED
from tests.support.copies import ROOT
from tests.support.long_tests import quick_test

pytestmark = quick_test

SOURCES = {path.relative_to(ROOT).as_posix(): path.read_text("utf-8") for path in (ROOT / "raftkv").rglob("*.py")}
WITH_LIST = {name: source for name, source in SOURCES.items() if "\n__lazy_modules__ = " in source}


def without_effect(source):
    """Return the listed modules that no later statement at the top level imports."""
    listed = set()
    for node in ast.parse(source).body:
        match node:
            case ast.Assign([ast.Name("__lazy_modules__")], names):
                listed = {*(LAZY_MODULES if ast.unparse(names) == "LAZY_MODULES" else ast.literal_eval(names))}
            case ast.Import(names):
                listed -= {each.name for each in names}
            case ast.ImportFrom(module):
                listed -= {module}
    return listed


def test_each_listed_module_is_imported_below_the_list():
    assert "raftkv/client/client.py" in WITH_LIST
    found = {name: unused for name, source in WITH_LIST.items() if (unused := without_effect(source))}
    sharing = [found.pop(name, set()) for name, source in WITH_LIST.items() if "= LAZY_MODULES" in source]
    assert set.intersection(*sharing) == set()
    assert found == {}


def test_entry_without_effect_is_noticed():
    assert without_effect("import a\n__lazy_modules__ = ['a', 'b', 'c', 'd']\nimport b\nfrom c import d") == {"a", "d"}


def test_no_compiled_module_has_a_list():
    """mypyc would import the modules at once."""
    assert WITH_LIST.keys() & {*COMPILED} == set()


def test_browsers_programs_need_only_the_standard_library_if_the_lists_are_ignored():
    """Pyodide's Python 3.14 ignores them."""
    program = """
import sys
sys.set_lazy_imports_filter(lambda *_: False)
from raftkv.common.system import packages
absent = "bcrypt cronsim cryptography fastcrc google grpc h11 prompt_toolkit rich yaml"
sys.modules.update(dict.fromkeys(absent.split()))
packages.allow_fallbacks()
import raftkv.lab.part2.skeleton, raftkv.lab.verdict, raftkv.tools.playground.browser
"""
    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
