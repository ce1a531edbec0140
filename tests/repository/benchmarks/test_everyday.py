"""benchmarks/everyday runs at small sizes, and counts the calls that fail."""

import asyncio
import re
import shutil
import subprocess
import sys

import pytest

from benchmarks import ROOT
from benchmarks.everyday import bulk, production
from benchmarks.everyday.__main__ import main
from benchmarks.everyday.load import Turn, cell, repeat
from benchmarks.programs import find_etcd, find_redis
from raftkv import NotHeld
from tests.support.long_tests import slow_test

RATIO = r"\*\*[\d.]+x\*\* [\d,]+ / [\d,]+"


def rows_of(*arguments):
    command = [sys.executable, "-m", "benchmarks.everyday", "--seconds", "0.05", *arguments]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, ""), done.stdout
    assert done.stdout.endswith("\n0 calls failed\n")
    return re.findall(r"(?m)^\| (.+?) \| (.*) \|$", done.stdout)[1:]


@slow_test
@pytest.mark.skipif(not find_redis(), reason="needs scripts/install_clients.sh benchmarks")
def test_each_call_is_compared_with_redis():
    rows = rows_of("--only", "calls", "--callers", "4")
    assert len(rows) == 11
    assert all(re.fullmatch(rf"{RATIO} \| {RATIO}", cells) for _, cells in rows), rows


@slow_test
@pytest.mark.skipif(not find_redis(), reason="needs scripts/install_clients.sh benchmarks")
def test_nodes_and_clients_of_each_package_are_compared_with_redis_as_in_production(tmp_path):
    shutil.copytree(ROOT / "raftkv", tmp_path / "raftkv")
    with (tmp_path / "raftkv/__init__.py").open("a") as file:
        file.write(f"import sys\nwith open({str(tmp_path / 'users')!r}, 'a') as f: print(sys.orig_argv[-1], file=f)\n")
    options = "--blocking", "2", "--seconds", "0.001", "--runs", "3", "--package", ROOT, "--package", tmp_path
    rows, rate = rows_of("--only", "production", *options), r"[\d,]+ \([\d,]+\)"
    del rows[6]  # the head of the second table
    names = ["get", "set", "lock and unlock", "job: put, take, ack", "worker with a backlog", "worker with prefetch=16"]
    assert [name for name, _ in rows] == names * 2
    assert all(re.fullmatch(rf"{rate}( \| \*\*[\d.]+x\*\* {rate}){{2}}", cells) for _, cells in rows), rows
    users = (tmp_path / "users").read_text()
    assert (users.count("raftkv.tools.daemon.main"), users.count("--multiprocessing-fork")) == (3, 2)


@slow_test
@pytest.mark.skipif(not shutil.which("cc"), reason="needs a C compiler")
def test_two_packages_are_compared_with_delayed_syncs():
    options = "--blocking", "1", "--sync-ms", "20", "--package", ROOT, "--package", ROOT, "--rows", "set", "prefetch"
    rows = dict(rows_of("--only", "packages", *options))
    assert [*rows] == ["set", "worker with prefetch=16"]
    assert all(re.fullmatch(RATIO, cells) for cells in rows.values()), rows
    assert int(rows["set"].split()[1]) <= 50


@pytest.mark.parametrize(
    ("part", "error"),
    [("calls", "needs --only production"), ("processes", "has no raftkv"), ("secured", "has no raftkv")],
)
def test_a_package_that_would_not_be_measured_is_refused(part, error, tmp_path, capsys):
    with pytest.raises(SystemExit, match="2"):
        main(["--only", part, "--package", str(tmp_path)])
    assert error in capsys.readouterr().err


def test_a_row_is_the_run_with_the_median_ratio_to_the_replicated_redis():
    runs = [
        {"ours": Turn(ours, 0, ours / 10), "replicated Redis": Turn(replicated, 0, 2), "one Redis": Turn(alone, 0, 1)}
        for ours, replicated, alone in [(100, 200, 800), (200, 800, 900), (300, 400, 500)]
    ]
    assert production.cells(runs, "ours") == "100 (10) | **0.50x** 200 (2) | **0.12x** 800 (1)"


@slow_test
@pytest.mark.skipif(not (find_redis() and shutil.which("cc")), reason="needs Redis and a C compiler")
def test_syncs_of_both_systems_are_delayed():
    rows = dict(rows_of("--only", "disks", "--rows", "10 ms"))
    assert [*rows] == ["10 ms: get", "10 ms: set", "10 ms: get_many"]
    ours, theirs, _ = rows["10 ms: set"].split(" | ")
    assert min(float(ours.split()[0]), float(theirs.split()[0])) >= 10


@slow_test
def test_a_job_takes_more_memory_than_its_value():
    [(name, cells)] = rows_of("--only", "memory", "--rows", "waiting", "--items", "5000")
    assert name == "waiting job"
    assert all(int(each.replace(",", "")) > 100 for each in cells.split(" | "))


@slow_test
@pytest.mark.skipif(not (find_redis() and find_etcd()), reason="needs scripts/install_clients.sh benchmarks")
def test_bulk_calls_are_compared_with_redis_or_etcd():
    rows, timing = rows_of("--only", "bulk", "--scale", "0.01", "--runs", "2"), r"[\d,]+ \([\d,]+ \+ [\d,]+\)"
    assert [name.partition(",")[0] for name, _ in rows] == [*bulk.ROWS]
    cells = rf"{timing} \| (Redis|etcd) {timing} \| \*\*[\d.]+x\*\* \| [\d.]+x"
    assert all(re.fullmatch(cells, each) for _, each in rows), rows


def test_failed_calls_are_counted_and_add_nothing_to_the_rate():
    async def fail(_):
        raise NotHeld("the job is lost")

    assert asyncio.run(repeat(fail, 3, 0.0)) == Turn(rate=0, failed=3)


def test_a_cell_has_the_rates_of_the_run_with_the_median_ratio():
    turns = [Turn(rate, 0) for a, b in [(100, 200), (200, 800), (300, 400)] for rate in (a, b, b, a)]
    assert cell(turns) == "**0.50x** 100 / 200"
    assert cell(turns[:8]) == "**0.25x** 200 / 800"


def test_a_cell_compares_the_outer_turns_with_the_inner_ones():
    assert cell([Turn(rate, 0) for rate in (3000, 1000, 1500, 2000)]) == "**2.00x** 2,500 / 1,250"
