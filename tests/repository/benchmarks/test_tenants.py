"""The benchmark of groups by prefix runs."""

import sys

from tests.support.long_tests import slow_test
from tests.support.processes import ROOT, run


@slow_test
def test_each_part_reports_its_figures():
    options = ["--queues", "20", "--backlog", "1000", "--rounds", "1"]
    done = run([sys.executable, "-m", "benchmarks.tenants", *options], ROOT, 120)
    assert done.status == 0, done.stderr
    assert done.stdout.count("| by prefix, 19 others") == 5
    assert "a backlog of 1,000 jobs" in done.stdout
