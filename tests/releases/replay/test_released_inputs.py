"""The entries of the last release's own tests have the same outcomes on this version.

These tests come from the repository's history, and run on that release's code. So neither an edit of today's tests nor
a refactoring changes the entries.
"""

import os
import sys
from contextlib import closing

import pytest

from raftkv.core.raft.types import Entry, EntryKind
from tests.harness.replay.comparison import Comparison
from tests.harness.replay.outcomes import receive
from tests.harness.replay.plugin import fail_for
from tests.harness.replay.recording import Log
from tests.support.long_tests import slow_test
from tests.support.processes import run
from tests.support.releases import LAST_RELEASE, program_of

GENERATED = "guards or random or agree or memory or copy"
"""Selects the tests that take most of the time, since they generate their inputs or need very many keys."""


def export_logs(release, keywords, file):
    """Run the release's tests of the state machine, and return pytest's output."""
    plugin = "tests.harness.replay.export"
    command = [sys.executable, "-m", "pytest", "-q", "--no-replay", "--assert=plain", "-p", plugin]
    command += [f"--export-logs={file}", "-k", keywords, "tests/modules/core/state"]
    environment = {**os.environ, "PYTHONPATH": str(release), "RAFTKV_LONG_TESTS": "0", "PYTEST_ADDOPTS": ""}
    done = run(command, release, 800, env=environment)
    # A released test may fail with a later Python or library, and nobody can fix it. Its entries still count.
    assert done.status in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED), done.stdout + done.stderr
    return done.stdout


def logs_in(file):
    with file.open("rb") as stream:
        while stream.peek():
            origin, snapshot, rows, assigned = receive(stream)
            entries = [Entry(index, term, EntryKind(kind), *rest) for index, term, kind, *rest in rows]
            yield Log(f"the last release's {origin}", snapshot, entries, assigned)


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "keywords", [pytest.param(f"not ({GENERATED})", id="examples"), pytest.param(GENERATED, id="rest", marks=slow_test)]
)
def test_entries_of_the_last_releases_tests_have_the_same_outcomes(keywords, tmp_path):
    release = program_of(LAST_RELEASE, tmp_path / "release").parent
    output = export_logs(release, keywords, tmp_path / "logs")
    logs = [*logs_in(tmp_path / "logs")]
    (tmp_path / "logs").unlink()  # it is large, and pytest keeps the directory
    assert sum(len(log.entries) for log in logs) > 10_000, f"the release's tests have applied few entries:\n{output}"
    with closing(Comparison(lambda: release)) as comparison:
        fail_for(comparison.first_difference(logs))
