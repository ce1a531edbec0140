"""Real nodes whose addresses fail, and faults that must change no leader."""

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
        "dropping_firewall",
        "dropping_firewall grpcio",
        "rejecting_firewall",
        "stateful_firewall tls",
        "stateful_firewall_at_a_follower_too",
        "deleted_record",
        "deleted_record grpcio",
        "no_successor",
        "firewall_at_every_member",
        "no_names_at_any_member",
        "no_names_at_the_followers",
        "name_server_is_down dns",
        "followers_restart tls",
        "saturated_links tls",
        "leader_runs_out_of_descriptors",
        "no_fault nat",
        "dropping_firewall mixed",
        "new_address",
        "new_address_needs_no_restart everywhere",
        "own_name_on_loopback_with_join",
        "link_local_addresses_on_grpcio",
    ],
)
def test_majority_serves_whatever_happens_to_an_address(words, tmp_path):
    if "mixed" in words and not has_commit(LAST_RELEASE):
        pytest.skip("this checkout lacks the release's commit")
    command = sandbox.command(
        [sys.executable, "-m", "tests.harness.network.unreachable", str(tmp_path), *words.split()]
    )
    done = subprocess.run(
        command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=300, check=False
    )
    assert done.returncode == 0, done.stdout
