"""benchmarks/python_calls counts in all processes, and fails if an operation has grown."""

import re
import subprocess
import sys

import pytest

from benchmarks import ROOT
from benchmarks.python_calls.__main__ import changes, report
from tests.support.long_tests import long_test, slow_test
from tests.support.releases import LAST_RELEASE, program_of


def calls(of_leader):
    return {"leader": {"a.py:f": of_leader}, "followers": {"a.py:f": 30, "b.py:g": 10}, "client": {"c.py:h": 10}}


def run(*arguments):
    command = [sys.executable, "-m", "benchmarks.python_calls", *arguments]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(("of_leader", "ratio", "status"), [(40, "0.90", 0), (54, "1.04", 0), (56, "1.06", 1)])
def test_only_growth_beyond_the_tolerance_fails(capsys, of_leader, ratio, status):
    assert report({"set": calls(of_leader)}, {"set": calls(50)}, 5) == status
    out, err = capsys.readouterr()
    assert f"| set | {of_leader} | 40 | 10 | {of_leader + 50} | 100 | {ratio} |" in out
    assert err.endswith(": set\n") == bool(status)


def test_new_and_removed_functions_are_listed():
    now = calls(50.2) | {"client": {"c.py:new": 3}}
    assert [*changes(now, calls(50))] == ["* client: -10 c.py:h", "* client: +3 c.py:new"]


@long_test
def test_each_operation_is_counted_here_and_in_the_last_release(tmp_path):
    program_of(LAST_RELEASE, tmp_path)
    done = run("--times", "5", "--tolerance", "inf")
    assert done.returncode == 0, done.stderr
    rows = dict(re.findall(r"(?m)^\| (.+?) \| (\d.*) \|$", done.stdout))
    assert len(rows) == 16
    for row in "set, open", "set, secured":
        assert "0" not in rows[row].split(" | "), done.stdout


@slow_test
def test_unknown_release_is_reported_in_one_line():
    done = run("--release", "no-such-release")
    assert (done.returncode, done.stdout) == (1, "")
    assert re.fullmatch(r"python_calls: .*no-such-release.*\n", done.stderr)
