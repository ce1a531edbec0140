"""Every machine is replaced in turn, with nothing but the commands that `raftkv setup` prints."""

import re

import pytest

from tests.harness.hosts.writer import Writer
from tests.support.long_tests import long_test

pytestmark = [long_test, pytest.mark.parametrize("form", ["systemd"])]


@pytest.mark.parametrize("size", [1, 3])
def test_printed_steps_replace_every_machine(size, cluster):
    def follow(output):
        for command in re.findall("(?m)^  (.*)", output):
            admin.run(command)

    admin = cluster.admin
    cluster.set_up(size)
    with Writer(cluster.network):
        for old in range(1, max(size, 2) + 1):
            new = cluster.boot(old + size)
            addition = admin.run(f"raftkv setup cluster --add {new}")
            cluster.allow_for_a_busy_machine(new)
            follow(addition)
            cluster.wait_for_voters(*range(old, new.number + 1))
            follow(admin.run(f"raftkv setup cluster --remove {cluster[old]}"))
            cluster.wait_for_voters(*range(old + 1, new.number + 1))
            cluster[old].cut_power()
            assert "removal" not in admin.run("raftkv setup cluster")
        assert "nothing to do" in admin.run("raftkv apply cluster --dry-run")
