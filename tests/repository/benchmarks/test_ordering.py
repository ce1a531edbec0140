"""The benchmark of ordering keys runs."""

import sys

from tests.support.long_tests import slow_test
from tests.support.processes import ROOT, run


@slow_test
def test_each_situation_gets_a_row_in_both_tables():
    done = run([sys.executable, "-m", "benchmarks.ordering", "--jobs", "200", "--rounds", "1"], ROOT, 120)
    assert done.status == 0, done.stderr
    assert done.stdout.count("| 10 ordering keys, behind 200 blocked jobs |") == 2
    assert "| plain, in the last release |" in done.stdout
