"""A cluster behind address translation, in network namespaces."""

import functools
import shutil
import subprocess
import sys

import pytest

from tests.harness.nemesis import sandbox
from tests.support.long_tests import long_test
from tests.support.processes import ROOT


@functools.cache
def why_not() -> str:
    """Why there can be no such network here; empty if there can."""
    if not shutil.which("nft"):
        return "nftables is not installed"
    if reason := sandbox.why_not():
        return reason
    probe = subprocess.run(sandbox.command(["nft", "list", "ruleset"]), capture_output=True, text=True, check=False)
    return probe.stderr.strip()


@long_test
@pytest.mark.skipif(bool(why_not()), reason=why_not())
def test_cluster_behind_address_translation_survives_changes_of_address(tmp_path):
    command = sandbox.command([sys.executable, "-m", "tests.harness.network.translation", str(tmp_path)])
    done = subprocess.run(
        command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=300, check=False
    )
    assert done.returncode == 0, done.stdout
