"""The programs of earlier versions, from the repository's history.

As a program, it fails if the history lacks one of them. .ci/run runs it, since pytest only skips the tests then.
"""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
LAST_RELEASE = "b52fb100ecce"
BEFORE_CONNECTION_CHECKS = "b52fb100ecce"
"""1.9.0, whose followers do not check whether they can connect to their leader."""
BEFORE_STALLS = "a37963288847"
"""1.8.0, whose followers do not report that they are busy. It lacks the records of schedules, and allows a larger
store on some small machines."""
BEFORE_FITTED_LIMITS = "f6446e6b278c"
"""1.7.0, whose limits do not follow the machine, and which lacks GetMany and the records of failed jobs."""
BEFORE_HUNG_STATE = "cbb31d4f18e9"
"""1.6.0, whose leader keeps claiming that role while its disk hangs."""
BEFORE_WINDOWS = "5747ba972712"
"""1.5.0, whose nodes do not run on Windows."""
BEFORE_APPLY = "136a45262885"
"""1.4.0, which lacks `raftkv apply` and pings, and does not observe its clients."""
BEFORE_BACKLOGS = "e4a27862ec15"
"""1.3.0, whose members report no backlog."""
BEFORE_SETUP = "9ffadf2e1d0d"
"""1.2.0, which lacks `raftkv setup` and relays."""
BEFORE_DEADLINES = "bc5b2ae89efc"
"""1.1.0, which lacks deadlines, quotas and priorities."""
BEFORE_QUEUES = "41fb915f8c18"
"""1.0.0, which lacks the operations for times to live, locks and queues."""
PEER_RELEASES = [
    LAST_RELEASE,
    BEFORE_STALLS,
    BEFORE_FITTED_LIMITS,
    BEFORE_HUNG_STATE,
    BEFORE_WINDOWS,
    BEFORE_APPLY,
    BEFORE_BACKLOGS,
    BEFORE_SETUP,
]
"""The releases whose nodes work with those of this version."""
FROZEN_MACHINES = {8: "bc5b2ae89efc", 9: "9ffadf2e1d0d", 10: "69e10ffb7c1d"}
"""For each version of the state machine, the commit since which its operations must not change."""
OLDER_RELEASES = ["1323f259ac87", "bc0742b1ed42", "9add7d6282dd", BEFORE_QUEUES, BEFORE_DEADLINES]
"""The releases whose nodes are refused. Their clients and their data still work."""
COMMITS = [*dict.fromkeys([*OLDER_RELEASES, *PEER_RELEASES, *FROZEN_MACHINES.values()])]
"""All commits that tests may run."""


def has_commit(commit):
    """False in a shallow clone, or in a copy without git."""
    command = ["git", "-C", ROOT, "cat-file", "-e", commit]
    return bool(shutil.which("git")) and subprocess.run(command, capture_output=True, check=False).returncode == 0


def program_of(commit, directory):
    """Unpack that version into the directory. Returns its raft_node.py."""
    assert commit in COMMITS, f"add {commit} to COMMITS, so that .ci/run notices if it is missing"
    if not has_commit(commit):
        pytest.skip("this checkout lacks the release's commit")
    archive = subprocess.run(["git", "-C", ROOT, "archive", commit], capture_output=True, check=True)
    directory.mkdir(exist_ok=True)
    subprocess.run(["tar", "-x", "-C", directory], input=archive.stdout, check=True)
    return directory / "raft_node.py"


if __name__ == "__main__" and (missing := [commit for commit in COMMITS if not has_commit(commit)]):
    sys.exit(
        f"the compatibility tests need commits that this checkout lacks ({' '.join(missing)}): run `git fetch --tags`, "
        'in a shallow clone with --unshallow, or see "Tagging the earlier releases" in CONTRIBUTING.md'
    )
