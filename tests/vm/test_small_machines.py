"""A container of 256 MiB, a machine of 512 MiB and a disk of 1 GiB are enough, as a real kernel counts them."""

import pytest

from tests.harness.hosts.cache import NoHosts
from tests.harness.vm.loads import LOADS
from tests.harness.vm.machine import run_in_machine
from tests.support.long_tests import long_test

SECONDS = 1800


@long_test
@pytest.mark.timeout(SECONDS + 600)
@pytest.mark.parametrize("load", LOADS)
def test_nodes_survive(load, tmp_path):
    memory_mib = 512 if load == "whole_machine" else 3072
    try:
        status, console = run_in_machine(["-m", "tests.harness.vm.loads", load], tmp_path, memory_mib, 1024, SECONDS)
    except NoHosts as reason:
        pytest.skip(str(reason))
    print(console)
    assert status == 0
