"""Which tier and shard a test gets, and which examples Hypothesis draws."""

import os
import re
import shutil
import sys

import pytest

from tests.support.copies import ROOT
from tests.support.long_tests import slow_test
from tests.support.processes import run

pytestmark = slow_test

MARKED = """
from tests.support.long_tests import *

pytestmark = slow_test

def test_of_the_module(): ...

@quick_test
@slow_variants
@pytest.mark.parametrize("n", [pytest.param(0, marks=long_test), 1, 2])
def test_variants(n): ...
"""
RANDOM = """
from hypothesis import given, strategies

@given(strategies.integers())
def test_random(n):
    print("example", n)
"""


@pytest.fixture
def output(tmp_path):
    """Of pytest, with this project's settings."""
    files = {"modules/core/raft/test_a": "def test_core(): ...", "test_b": MARKED, "test_c": RANDOM}
    (tmp_path / "tests/modules/core/raft").mkdir(parents=True)
    for name, source in files.items():
        (tmp_path / f"tests/{name}.py").write_text(source)
    for name in "pyproject.toml", "tests/conftest.py":
        shutil.copy(ROOT / name, tmp_path / name)

    def output(*words):
        env = {**os.environ, "PYTHONPATH": str(ROOT), "RAFTKV_LONG_TESTS": "0", "CI": "true"}
        done = run([sys.executable, "-m", "pytest", "-q", *words], tmp_path, 120, env=env)
        assert done.status == 0, done
        return done.stdout

    return output


@pytest.mark.parametrize(
    ("word", "expected"),
    [
        ("--tier=quick", "core variants[1]"),
        ("--tier=merge", "random"),
        ("--tier=slow", "of_the_module variants[2]"),
        ("--tier=long", "variants[0]"),
        ("tests", "core of_the_module variants[1] variants[2] random"),
        ("tests/test_b.py::test_variants", "variants[0] variants[1] variants[2]"),
    ],
)
def test_selection(output, word, expected):
    assert re.findall(r"::test_(\S+)", output("--collect-only", word)) == expected.split()


def test_new_file_moves_no_test_to_another_shard(output, tmp_path):
    def add(name):
        (tmp_path / f"tests/test_new_{name}.py").write_text("def test_nothing(): ...")

    def first_shard():
        return {*re.findall(r"test_new_(\w)\.py::", output("--collect-only", "--shard=1/3", "tests"))}

    for name in "bcdefghijk":
        add(name)
    before = first_shard()
    add("a")
    assert before
    assert first_shard() - {"a"} == before


def test_hypothesis_repeats_its_examples_in_ci_unless_it_gets_another_seed(output):
    def examples(*words):
        return re.findall(r"example (\S+)", output("-s", "-m", "hypothesis", *words))

    assert examples() == examples() != examples("--hypothesis-seed=1") == examples("--hypothesis-seed=1")


def test_each_folder_has_quick_tests_unless_all_of_them_need_other_programs():
    done = run([sys.executable, "-m", "pytest", "--collect-only", "-q", "--tier=quick"], ROOT, 250)
    paths = [path.relative_to(ROOT).as_posix() for path in ROOT.glob("tests/*/**/test_*.py")]
    folder = re.compile(r"^tests/(?:modules/(?:core/|common/|server/)?|repository/)?(\w+)/", re.M)
    without_quick_tests = {*folder.findall("\n".join(paths))} - {"support", "modules", *folder.findall(done.stdout)}
    assert without_quick_tests == {"browser", "grpc_interop", "hosts", "manual", "network", "vm", "windows"}
