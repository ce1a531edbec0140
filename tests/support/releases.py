"""The programs of earlier versions, from the repository's history.

As a program, it fails if the history lacks one of them. .ci/run runs it, since pytest only skips the tests then.
"""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
RELEASES = {
    "0.1.0": "9add7d6282dd",
    "1.0.0": "41fb915f8c18",
    "1.1.0": "bc5b2ae89efc",
    "1.2.0": "9ffadf2e1d0d",
    "1.3.0": "e4a27862ec15",
    "1.4.0": "136a45262885",
    "1.5.0": "5747ba972712",
    "1.6.0": "cbb31d4f18e9",
    "1.7.0": "f6446e6b278c",
    "1.8.0": "a37963288847",
    "1.9.0": "b52fb100ecce",
    "1.10.0": "91b210932b04",
    "2.0.0": "63782e5ce946",
}
LAST_RELEASE = RELEASES["2.0.0"]
"""The only release whose nodes and programs must work with this version. Of the others, only the data must."""
FIRST_RELEASES = ["1323f259ac87", "bc0742b1ed42"]
"""Two earlier releases that were also called 0.1.0, each with formats of its own."""
FROZEN_MACHINES = {8: "bc5b2ae89efc", 9: "9ffadf2e1d0d", 10: "69e10ffb7c1d", 11: "75ad5faa2018", 12: "3e4a914e9e60"}
"""For each version of the state machine, the commit since which its operations must not change."""
COMMITS = [*dict.fromkeys([*FIRST_RELEASES, *RELEASES.values(), *FROZEN_MACHINES.values()])]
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


def sources_of(project):
    """Return the text of each module, by its path in the package."""
    package = project / "raftkv"
    return {path.relative_to(package).as_posix(): path.read_text("utf-8") for path in package.rglob("*.py")}


if __name__ == "__main__" and (missing := [commit for commit in COMMITS if not has_commit(commit)]):
    sys.exit(
        f"the compatibility tests need commits that this checkout lacks ({' '.join(missing)}): run `git fetch --tags`, "
        'in a shallow clone with --unshallow, or see "Tagging the earlier releases" in '
        "docs/maintaining/releasing.md"
    )
