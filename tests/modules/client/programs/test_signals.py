"""Real signals also strike within a line, such as between a lock's `__enter__` and its block."""

import json
import subprocess
import sys

import pytest

from raftkv.testing import RaftCluster
from tests.support.long_tests import LONG, slow_variants
from tests.support.processes import ROOT

SIGNALS = 20_000 if LONG else 500


@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    ("is_secured", "transport", "signals"),
    [(True, "builtin", SIGNALS), (False, "builtin", SIGNALS), (False, "grpcio", SIGNALS // 10)],
    ids=["secured", "open", "grpcio"],
)
@slow_variants
def test_client_works_after_each_signal(is_secured, transport, signals):
    with RaftCluster(1, tls=is_secured, users={"ann": "secret"} if is_secured else None) as cluster:
        arguments = {"addresses": cluster.addresses, "transport": transport}
        if is_secured:
            arguments.update(ca=str(cluster.ca), user="ann", password="secret")
        command = [
            sys.executable,
            "-m",
            "tests.modules.client.programs.signalled",
            str(signals),
            "1",
            json.dumps(arguments),
        ]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    print(f"{int(done.stdout)} of {signals} signals have struck an exchange")
    assert (int(done.stdout) > 0) == (transport == "builtin")
