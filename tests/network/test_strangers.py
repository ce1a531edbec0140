"""Members on public addresses serve each other and private networks, but no stranger."""

import subprocess
import sys

import pytest

from raftkv.common.rpc.transports import TRANSPORTS
from tests.harness.nemesis import sandbox
from tests.network.test_translation import why_not
from tests.support.long_tests import slow_test
from tests.support.processes import ROOT
from tests.support.releases import LAST_RELEASE, has_commit


@slow_test
@pytest.mark.skipif(bool(why_not()), reason=why_not())
@pytest.mark.parametrize(
    "words",
    [
        *(f"{scenario} {transport}" for scenario in ("members", "snapshot") for transport in TRANSPORTS),
        *("changes", "translation", "embedded", "ipv6", "tls", "upgrade"),
    ],
)
def test_only_members_and_private_networks_are_served(words, tmp_path):
    if words == "upgrade" and not has_commit(LAST_RELEASE):
        pytest.skip("this checkout lacks the release's commit")
    program = [sys.executable, "-m", "tests.harness.network.strangers", str(tmp_path), *words.split()]
    command = sandbox.command(["env", "GRPC_DNS_RESOLVER=native", *program])
    done = subprocess.run(
        command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=300, check=False
    )
    assert done.returncode == 0, done.stdout
