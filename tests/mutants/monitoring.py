"""Mutants of metrics, of the node's log, and of the command DOCTOR."""

from __future__ import annotations

from tests.mutants.mutant import Mutant, Patch

_TEST_FINDINGS = "tests/cli/doctor/test_findings.py"


def _mutant(name: str, module: str, place: str, old: str, new: str, test: str) -> Mutant:
    return Mutant(name, (Patch(module, place, old, new),), (test,))


MONITORING = [
    _mutant(
        "the idle time before an entry counts towards its commit time",
        *("replica/commit_times.py", "CommitTimes.after_round"),
        *("elif self._began is None and last_index > self._last_index:", "elif self._began is None:"),
        "tests/replica/test_commit_times.py",
    ),
    _mutant(
        "the duration of every call is measured, not of a sample",
        *("rpc/counting/tally.py", "Tally._measure", "self.time_next, began = None, time.monotonic()"),
        *("began = time.monotonic()", "tests/services/http/test_metrics.py"),
    ),
    _mutant(
        "the traceback of a bug is missing in a JSON log",
        *("cli/process/node_log.py", "JsonFormatter.format", "if record.exc_info:", "if False:"),
        "tests/cli/process/test_node_log.py",
    ),
    _mutant(
        "the doctor counts learners towards a majority",
        *("doctor/view.py", "View.voters", "for member in newest.members if not member.is_learner"),
        *("for member in newest.members", _TEST_FINDINGS),
    ),
    _mutant(
        "the doctor ignores the error with which it has measured a clock",
        *("doctor/cluster_checks.py", "_odd_ones", "abs(value - median) - error - its_error"),
        *("abs(value - median)", _TEST_FINDINGS),
    ),
]
