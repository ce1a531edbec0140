"""benchmarks/reads.py runs at small sizes."""

import re
import shutil
import subprocess
import sys

import pytest

from benchmarks import ROOT, programs
from tests.support.long_tests import long_test, slow_test


def figures_of(*arguments):
    """Row -> its figure with a quorum's confirmation, and the one that it is compared with."""
    command = [sys.executable, "-m", "benchmarks.reads", "--seconds", "0.1", "--rounds", "1", "--processes", "2"]
    done = subprocess.run([*command, *arguments], cwd=ROOT, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, ""), done.stdout
    rows = re.findall(r"(?m)^\| (.+?) \| ([\d,.]+) \| ([\d,.]+) \| \*\*[\d.]+\*\* \|$", done.stdout)
    return {title: [float(figure.replace(",", "")) for figure in figures] for title, *figures in rows}


@slow_test
def test_each_read_is_compared_with_the_lease():
    figures = figures_of("--only", "rates")
    assert len(figures) == 10
    assert all(min(both) > 0 for both in figures.values())


@long_test
def test_a_confirmation_takes_a_round_trip():
    figures = figures_of("--only", "link", "--rows", "get", "get at a follower")
    assert figures["get"][0] >= 20 > figures["get"][1]
    assert figures["get at a follower"][0] >= 40


@long_test
@pytest.mark.skipif(
    not (shutil.which("cc") and programs.find_etcd() and programs.has_go_client()),
    reason="needs a C compiler, and scripts/install_clients.sh benchmarks",
)
def test_get_is_measured_on_a_slow_disk_and_beside_etcd():
    assert [*figures_of("--only", "disk", "etcd", "--rows", "get")] == ["get", "linearizable get of 2 KB, 64 callers"]
