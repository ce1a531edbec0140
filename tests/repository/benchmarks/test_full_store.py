"""benchmarks/full_store has a row for every call, and fails if a small one grows with the store."""

import inspect
import re
import subprocess
import sys

import pytest

import raftkv
from benchmarks import ROOT
from benchmarks.full_store import adapters, commands, library, rpcs
from benchmarks.full_store.__main__ import TABLES, report
from raftkv.contrib.django import Cache
from raftkv.contrib.limits import Storage
from raftkv.server.api.http.gateway import PATHS
from raftkv.server.api.state_gate import KINDS
from raftkv.tools.shell.command_table import COMMANDS
from tests.support.long_tests import slow_test

WITHOUT_REQUESTS = {"Absent", "Delete", "Equals", "Exists", "Get", "Outcome", "Put", "Unchanged"}
"""The parts of a transaction, and its result."""


def methods_of(cls):
    return {name for name, _ in inspect.getmembers(cls, inspect.isfunction) if not name.startswith("_")}


def test_each_method_of_the_library_has_a_row():
    expected = set()
    for name in set(raftkv.__all__) - WITHOUT_REQUESTS:
        cls = getattr(raftkv, name)
        if inspect.isclass(cls) and not issubclass(cls, tuple) and not name.startswith("Async"):
            expected |= {f"{name}.{method}".removeprefix("Client.") for method in methods_of(cls)}
    assert library.TABLE.methods() == {*expected, *methods_of(raftkv.AsyncClient), "Queue.failed"}


def test_each_command_has_a_row():
    assert commands.TABLE.methods() == set(COMMANDS)


def test_each_method_of_the_cache_and_of_the_rate_limiter_has_a_row():
    own = {f"{cls.__name__}.{name}" for cls in (Cache, Storage) for name in methods_of(cls) & vars(cls).keys()}
    assert adapters.TABLE.methods() == {*own, "Celery", "Django"}


def test_each_rpc_of_etcd_has_a_row():
    assert rpcs.TABLE.methods() == {path.rpartition("/")[2] for path in KINDS if "pb." in path}


def test_each_page_and_each_request_of_the_web_page_has_a_row():
    scripts = "".join(path.read_text(encoding="utf-8") for path in (ROOT / "raftkv/server/web/page").glob("*.js"))
    requests = {f"/v3/{path}" for path in PATHS if re.search(f'"(v3/)?{path}"', scripts)}
    assert rpcs.PAGES.methods() == {*requests, *(path for path in KINDS if path.count("/") == 1), "/debug/vars"}


def test_rows_have_distinct_names():
    names = [name for table in TABLES for name in (*table.small, *table.large)]
    assert len(set(names)) == len(names)


@pytest.mark.parametrize(("name", "full_ms", "status"), [("get", 2.0, 0), ("get", 2.1, 1), ("backup", 900.0, 0)])
def test_only_a_small_call_fails_by_growing(capsys, name, full_ms, status):
    assert report({name: 0.5}, {name: full_ms}) == status
    out, err = capsys.readouterr()
    assert f"| {name} | 0.50 | {full_ms:.2f} |" in out
    assert (name in err) == bool(status)


@slow_test
def test_all_rows_run():
    command = [sys.executable, "-m", "benchmarks.full_store", "--keys", "2000", "--repeat", "1"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert "After a restart" in done.stdout, done.stderr  # the exit status depends on times
    measured = re.findall(r"^\| (.*) \| [\d.]+ \| [\d.]+ \|", done.stdout, re.MULTILINE)
    assert measured == [name for table in TABLES for name in (*table.small, *table.large)]
