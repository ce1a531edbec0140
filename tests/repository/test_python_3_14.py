"""The code uses no syntax or built-in that Python 3.14 lacks: Pyodide, Wine and the fuzzer have no later version."""

import sys

import pytest

from tests.support.long_tests import quick_test
from tests.support.processes import ROOT, run

pytestmark = quick_test


def check(path):
    """Ruff always reports syntax errors. The rule F821 finds undefined names."""
    options = "--target-version=py314", "--select=F821", "--output-format=concise", "--no-cache"
    return run([sys.executable, "-m", "ruff", "check", *options, str(path)], ROOT, 120)


def test_no_file_needs_a_later_python():
    done = check(ROOT)
    assert done.status == 0, done.stdout + done.stderr


@pytest.mark.parametrize(
    ("source", "finding"),
    [
        ("lazy import json", "invalid-syntax"),
        ("lazy from json import loads", "invalid-syntax"),
        ("[*row for row in ()]", "invalid-syntax"),
        ("sentinel('MISSING')", "Undefined name `sentinel`"),
        ("frozendict(a=1)", "Undefined name `frozendict`"),
    ],
)
def test_check_finds_the_features_of_python_3_15(tmp_path, source, finding):
    (tmp_path / "module.py").write_text(source)
    assert finding in check(tmp_path).stdout
