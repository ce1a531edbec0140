"""The checks, the exit status and the manual agree with the table of findings."""

import ast
import sys

import pytest

from raftkv.tools.doctor.finding_table import FINDINGS, NOTICE, Exit
from raftkv.tools.doctor.report import Finding, Report
from tests.support.long_tests import quick_test
from tests.support.processes import ROOT, run

pytestmark = quick_test


@pytest.fixture(scope="module")
def calls():
    """The calls that make a finding, including those that no test reaches."""
    modules = [ast.parse(path.read_text("utf-8")) for path in (ROOT / "raftkv/tools/doctor").rglob("*.py")]
    calls = [node for module in modules for node in ast.walk(module) if isinstance(node, ast.Call)]
    return [call for call in calls if ast.unparse(call.func) in ("Finding", "Finding.of")]


def name_in(call):
    assert isinstance(call.args[0], ast.Constant), f'write Finding.of("name", ...) instead of {ast.unparse(call)}'
    return call.args[0].value


def test_checks_make_exactly_the_declared_findings(calls):
    assert set(map(name_in, calls)) == set(FINDINGS), "see raftkv/tools/doctor/finding_table.py"


def test_check_chooses_a_level_only_if_the_row_explains_it(calls):
    varying = {name_in(call) for call in calls if any(keyword.arg == "level" for keyword in call.keywords)}
    assert [name for name in varying if not FINDINGS[name].other_level] == []


def test_only_notices_and_long_runs_pass():
    passing = {name: row for name, row in FINDINGS.items() if row.exit is Exit.PASSES}
    assert {row.level for row in passing.values()} == {NOTICE}
    assert [name for name, row in passing.items() if row.other_level] == ["long_hold"]


@pytest.mark.parametrize(
    ("name", "fails", "fails_for_production"),
    [("no_leader", True, True), ("no_spare", True, True), ("short_lease", True, False), ("long_hold", False, False)],
)
def test_row_decides_the_exit_status(name, fails, fails_for_production):
    findings = [Finding.of(name, "the problem", "The fix.")]
    assert Report(findings, "").has_failed == fails
    assert Report(findings, "", allows_notices=True).has_failed == fails_for_production


def test_manual_is_current(tmp_path):
    done = run([sys.executable, str(ROOT / "scripts/generate_monitoring.py"), "--check"], tmp_path, 60)
    assert done.status == 0, done.stderr
