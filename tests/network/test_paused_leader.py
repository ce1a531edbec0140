"""Members on different machines, whose leader's clocks stand still while a hypervisor pauses it."""

import subprocess
import sys

import pytest

from tests.harness.nemesis import sandbox
from tests.support.long_tests import long_test, merge_test
from tests.support.processes import ROOT

pytestmark = pytest.mark.skipif(bool(sandbox.why_not()), reason=f"no namespaces: {sandbox.why_not()}")


def read_after_pause(directory, *words):
    command = sandbox.command([sys.executable, "-m", "tests.harness.network.paused_leader", str(directory), *words])
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


@merge_test
def test_by_default_a_resumed_leader_serves_no_old_value(tmp_path):
    assert read_after_pause(tmp_path, "hypervisor") == "refused"


@long_test
def test_with_leases_on_a_resumed_leader_serves_the_old_value(tmp_path):
    """This shows that the test above would notice a stale read."""
    assert read_after_pause(tmp_path, "hypervisor", "LEASES=on") == "old"


@merge_test
def test_leader_that_is_restored_from_a_checkpoint_serves_no_old_value_under_its_lease(tmp_path):
    assert read_after_pause(tmp_path, "checkpoint", "LEASES=on") == "refused"
