"""benchmarks/distance: its table, and a short run."""

import re
import subprocess
import sys

import pytest

from benchmarks import ROOT
from benchmarks.distance.__main__ import table
from tests.support.long_tests import long_test


def test_a_ratio_above_one_always_means_faster() -> None:
    figures = {("a", 60, "put"): 64.0, ("b", 60, "put"): 128.0, ("a", 60, "large"): 400.0, ("b", 60, "large"): 200.0}
    figures |= {("a", 60, "kill"): None, ("b", 60, "kill"): 1.5}
    cells = [line.split(" | ")[-1] for line in table(figures, "ab", [60], ["put", "large", "kill"]).splitlines()[2:]]
    assert cells == ["**2.00x** 64 / 128 |", "**2.00x** 400 / 200 |", "fails / 1.50 |"]


@long_test
@pytest.mark.parametrize("network", [[], ["--proxies"]], ids=["best", "proxies"])
def test_a_put_at_a_follower_takes_two_round_trips(tmp_path, network) -> None:
    words = ["--alone", "--rtt", "40", "--only", "follower-put", "catch-up", "--data", tmp_path, *network]
    command = [sys.executable, "-m", "benchmarks.distance", *words]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert float(re.search(r"put at a follower, ms \| ([\d,]+)", done.stdout)[1].replace(",", "")) >= 80
