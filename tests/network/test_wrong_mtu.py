"""Real nodes whose large packets are dropped, and thin links and slow disks that must not be taken for that."""

import shutil
import subprocess
import sys

import pytest

from tests.harness.nemesis import sandbox
from tests.network.test_translation import why_not
from tests.support.long_tests import long_test
from tests.support.processes import ROOT
from tests.support.releases import LAST_RELEASE, has_commit


@long_test
@pytest.mark.skipif(bool(why_not()), reason=why_not())
@pytest.mark.skipif(not shutil.which("tc"), reason="tc is not installed")
@pytest.mark.parametrize(
    "words",
    [
        "leader",
        "leader tls",
        "leader grpcio",
        "leader_with_a_mebibyte",
        "leader_with_half_a_mebibyte grpcio",
        "leader_without_successor",
        "leader_without_successor grpcio",
        "writes_through_the_former_leader",
        "all_links",
        "all_links tls",
        "all_links grpcio",
        "second_term_without_a_handshake tls",
        "follower tls",
        "follower grpcio",
        "all_links mixed",
        "snapshot",
        "snapshot grpcio",
        "thin_link",
        "very_thin_link mixed",
        "slowest_link_for_grpcio grpcio",
        "very_large_entry large",
        "very_large_entry large grpcio",
        "snapshot_on_a_thin_link",
        "slow_and_hung_disks",
        "slow_and_hung_disks grpcio",
    ],
)
def test_only_lost_packets_count_as_a_stall(words, tmp_path):
    if "mixed" in words and not has_commit(LAST_RELEASE):
        pytest.skip("this checkout lacks the release's commit")
    command = sandbox.command([sys.executable, "-m", "tests.harness.network.wrong_mtu", str(tmp_path), *words.split()])
    done = subprocess.run(
        command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=300, check=False
    )
    assert done.returncode == 0, done.stdout
