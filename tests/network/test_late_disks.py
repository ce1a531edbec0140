"""Outside loopback, a new cluster waits for all its founders."""

import subprocess
import sys

import pytest

from tests.harness.nemesis import sandbox
from tests.support.long_tests import slow_test
from tests.support.processes import ROOT


@slow_test
@pytest.mark.skipif(bool(sandbox.why_not()), reason=sandbox.why_not())
@pytest.mark.parametrize("transport", ["builtin", "grpcio"])
def test_two_of_three_founders_without_their_disks_wait_and_say_for_whom(tmp_path, transport):
    command = sandbox.command([sys.executable, "-m", "tests.harness.network.late_disks", str(tmp_path), transport])
    done = subprocess.run(
        command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=300, check=False
    )
    assert done.returncode == 0, done.stdout
