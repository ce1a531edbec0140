"""A program's exit status does not depend on whether its messages can be written."""

import os
import subprocess
import sys

import pytest

from raftkv import Client
from tests.support.long_tests import slow_test, slow_variants
from tests.support.platforms import needs_linux
from tests.support.ports import free_ports_in_a_row
from tests.support.processes import ROOT

pytestmark = needs_linux


def start_on_full_disk(directory, program, *words):
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONUNBUFFERED"}
    command = [sys.executable, *(["-m", "raftkv"] if program == "raftkv" else [ROOT / program]), *words]
    with open("/dev/full", "w") as full:
        return subprocess.Popen(command, cwd=directory, env=environment, stdout=full, stderr=full)


@slow_variants
@pytest.mark.parametrize(
    "line", ["raft_node.py 1 no-port", "raftkv --unknown", "raftkv restore", "storage.py --unknown"]
)
def test_wrong_usage_has_status_2(tmp_path, line):
    assert start_on_full_disk(tmp_path, *line.split()).wait(60) == 2


@slow_test
@pytest.mark.parametrize(
    "line", ["raft_node.py 1 127.0.0.1:{}", "raftkv serve --port {}", "raftkv serve --nodes 3 --port {}"]
)
def test_node_serves_and_stops_with_status_0(tmp_path, line):
    port = free_ports_in_a_row(3)
    with start_on_full_disk(tmp_path, *line.format(port).split()) as node:
        try:
            with Client(f"127.0.0.1:{port}", timeout=30) as client:
                client.set("key", "value")
        finally:
            node.terminate()
    assert node.returncode == 0


FULL_FOR_TWO_LINES = """
import os
from raftkv.tools.daemon.node_log import TextLog
from raftkv.tools.console.startup import prepare
prepare("raftkv-node")
log, working = TextLog(1), os.dup(2)
for descriptor in [os.open("/dev/full", os.O_WRONLY)] * 2 + [working]:
    os.dup2(descriptor, 2)
    log.note("has a message")
    while not log.flush():
        pass
"""


@slow_test
def test_log_counts_its_lost_lines_when_the_disk_has_space_again():
    done = subprocess.run([sys.executable, "-c", FULL_FOR_TWO_LINES], capture_output=True, text=True, check=True)
    notice, line = done.stderr.splitlines()
    assert "has dropped 2 lines" in notice
    assert line == "node 1 has a message"
