"""The summary of many runs, and when it reports a failure."""

from collections import Counter
from dataclasses import replace

import pytest

from tests.harness.simulation import cli
from tests.harness.simulation.disk import Boundary
from tests.harness.simulation.plan import CONFIRMATIONS_FROM, Fault
from tests.harness.simulation.simulation import Report
from tests.harness.simulation.summary import ENOUGH_SEEDS, EXPECTED, Summary, summarize
from tests.support.long_tests import slow_variants

EVERYTHING = Counter({(table, row): 1 for table, rows in EXPECTED.items() for row in rows})
WELL = Report(seed=1, violation="", events=10, seconds=1.0, counts=EVERYTHING, cpu_seconds=0.1)


def summary_without(table: str, row: str, runs: int, first: int = CONFIRMATIONS_FROM) -> Summary:
    """Of so many runs in which only this never happened."""
    counts = Counter({what: times for what, times in EVERYTHING.items() if what != (table, row)})
    return summarize(replace(WELL, seed=seed, counts=counts) for seed in range(first, first + runs))


def test_a_thousand_runs_with_every_kind_of_fault_succeed() -> None:
    assert summarize(replace(WELL, seed=seed) for seed in range(ENOUGH_SEEDS)).is_well


@slow_variants
@pytest.mark.parametrize("boundary", Boundary)
def test_a_thousand_runs_without_a_crash_at_some_boundary_fail(boundary: Boundary) -> None:
    summary = summary_without("crashes at", boundary, runs=ENOUGH_SEEDS)
    assert not summary.is_well
    assert f"NEVER HAPPENED: crashes at: {boundary}" in summary.lines()


@pytest.mark.parametrize("fault", Fault)
@slow_variants
def test_a_thousand_runs_without_some_fault_fail(fault: Fault) -> None:
    assert not summary_without("faults", fault, runs=ENOUGH_SEEDS).is_well


def test_low_seeds_need_no_wrong_mtu() -> None:
    assert summary_without("faults", Fault.WRONG_MTU, runs=ENOUGH_SEEDS, first=1).is_well
    assert not summary_without("faults", Fault.DROP, runs=ENOUGH_SEEDS, first=1).is_well


def test_fewer_runs_may_lack_some_faults() -> None:
    assert summary_without("crashes at", "fsync", runs=ENOUGH_SEEDS - 1).is_well


def test_a_fault_that_never_happened_is_shown() -> None:
    assert f"    {0:>13,}  fsync" in summary_without("crashes at", "fsync", runs=1).lines()


def test_a_violation_is_named_with_the_command_that_replays_it() -> None:
    summary = summarize([WELL, replace(WELL, seed=17, violation="two leaders")])
    assert not summary.is_well
    assert "VIOLATION in seed 17: two leaders" in summary.lines()
    assert "    replay with: scripts/simulate.py --seed 17" in summary.lines()


def test_a_violation_gives_exit_status_1(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    def simulate(seed: int, write: object = None) -> Report:
        return replace(WELL, seed=seed, violation="two leaders" if seed == 17 else "")

    monkeypatch.setattr(cli, "simulate", simulate)
    assert cli.main(["--seed", "16"]) == 0
    assert cli.main(["--seed", "17"]) == 1
    assert "VIOLATION in seed 17" in capsys.readouterr().out


def test_wrong_usage_gives_exit_status_2() -> None:
    with pytest.raises(SystemExit, match="2"):
        cli.main(["--seeds", "0"])
