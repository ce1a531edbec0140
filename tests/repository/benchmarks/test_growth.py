"""benchmarks/growth.py runs, and shows each cost with its ratio."""

import re

import pytest

from benchmarks import growth
from tests.support.long_tests import long_test


@long_test
@pytest.mark.parametrize(("name", "fewer"), [("keys", 2000), ("clients", 100), ("watchers", 100), ("leases", 100)])
def test_each_cost_is_shown_with_its_ratio(monkeypatch, capsys, tmp_path, name, fewer):
    monkeypatch.setitem(growth.MEASURES, name, (growth.MEASURES[name][0], fewer))
    for constant, small in {"_IDLE_S": 0.1, "_CALLS": 1000, "_READS": 1000, "_RANGES": 10}.items():
        monkeypatch.setattr(growth, constant, small)
    growth.compare(name, tmp_path)
    head, _, *lines = capsys.readouterr().out.strip().splitlines()
    assert head == f"| {name} | {fewer:,} | {10 * fewer:,} | ratio |"
    assert lines
    assert all(re.fullmatch(r"\| .+, (us|bytes) \| \S+ \| \S+ \| -?[\d.]+ \|", line) for line in lines)
