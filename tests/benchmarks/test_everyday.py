"""benchmarks/everyday runs at small sizes, and counts the calls that fail."""

import asyncio
import re
import subprocess
import sys

import pytest

from benchmarks import ROOT
from benchmarks.everyday.load import Turn, cell, repeat
from benchmarks.programs import find_redis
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
def test_blocking_processes_are_compared_with_one_redis_and_a_replicated_one():
    rows, rate = rows_of("--only", "processes", "--blocking", "2"), r"[\d,]+ \(\d+\)"
    assert len(rows) == 8
    assert all(re.fullmatch(rf"[12] \| {rate}( \| \*\*[\d.]+x\*\* {rate}){{2}}", cells) for _, cells in rows), rows


@slow_test
def test_a_secured_cluster_is_compared_with_an_open_one():
    rows = rows_of("--only", "secured", "--blocking", "1", "--seconds", "0.001")
    assert [name for name, _ in rows] == ["get", "set", "set with ttl", "put a job"]
    assert all(re.fullmatch(r"[\d,]+( \| \*\*[\d.]+x\*\* [\d,]+){2}", cells) for _, cells in rows), rows


@slow_test
def test_a_queue_with_delayed_jobs_is_compared_with_a_short_one():
    [(name, cells)] = rows_of("--only", "queue", "--rows", "delayed", "--delayed", "100", "--processes", "2")
    assert name == "100 delayed jobs"
    assert re.fullmatch(rf"{RATIO} \| 0", cells)


@slow_test
def test_a_job_takes_more_memory_than_its_value():
    [(name, cells)] = rows_of("--only", "memory", "--rows", "waiting", "--items", "5000")
    assert name == "waiting job"
    assert all(int(each.replace(",", "")) > 100 for each in cells.split(" | "))


def test_failed_calls_are_counted_and_add_nothing_to_the_rate():
    async def fail(_):
        raise NotHeld("the job is lost")

    assert asyncio.run(repeat(fail, 3, 0.0)) == Turn(rate=0, failed=3)


def test_a_cell_compares_the_outer_turns_with_the_inner_ones():
    assert cell([Turn(rate, 0) for rate in (3000, 1000, 1500, 2000)]) == "**2.00x** 2,500 / 1,250"
