"""The history has the commits that the compatibility tests run, and the tags of releasing.md keep them."""

import re
import shutil
import sys

import pytest

from tests.support import releases
from tests.support.processes import run
from tests.support.releases import COMMITS, RELEASES, ROOT, has_commit, program_of


def test_download_without_history_fails_the_check_in_one_line(tmp_path):
    (tmp_path / "tests/support").mkdir(parents=True)
    done = run([sys.executable, shutil.copy(releases.__file__, tmp_path / "tests/support")], tmp_path, 120)
    [line] = done.stderr.splitlines()
    assert done.status == 1
    assert " ".join(COMMITS) in line
    assert "git fetch --tags" in line


def test_commit_that_the_check_does_not_know_is_refused(tmp_path):
    with pytest.raises(AssertionError, match="add HEAD to COMMITS"):
        program_of("HEAD", tmp_path)


def test_commands_tag_each_release_that_was_made_without_a_tag():
    if not all(map(has_commit, COMMITS)):
        pytest.skip("this checkout lacks the releases' commits")
    tags = dict(re.findall(r"(?m)^git tag v(\S+) (\w+)$", (ROOT / "docs/maintaining/releasing.md").read_text()))
    versions = re.findall(r"(?m)^(?:##|\|) (\d+\.\d+\.\d+)", (ROOT / "CHANGELOG.md").read_text())
    assert [*reversed(tags)] == versions[versions.index("2.0.0") :]
    assert tags == RELEASES
    for version, commit in tags.items():
        assert run(["git", "grep", f'^__version__ = "{version}"', commit, "--", "raftkv"], ROOT, 120).status == 0
