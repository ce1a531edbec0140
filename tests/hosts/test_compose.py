"""What concerns only Compose."""

import json
import shutil

import pytest

from tests.harness.hosts.images import IMAGE
from tests.harness.hosts.manual import commands
from tests.support.long_tests import long_test
from tests.support.processes import ROOT

pytestmark = long_test


@pytest.fixture
def form():
    return "compose"


def test_node_stops_and_starts_from_any_directory_and_its_log_is_rotated(cluster):
    cluster.set_up(size=1)
    host = cluster[1]
    # The copied folder has a compose.yaml too, beside keys that only root can read.
    for directory in "/", host.address:
        host.run(f"cd {directory}; raftkv-machine stop")
        assert cluster.processes() == [0]
        assert "ready" in host.run(f"cd {directory}; raftkv-machine logs")
        assert host.run(f"cd {directory}; raftkv-machine start") == f"{host} serves\n"
    logs = host.run("docker inspect --format '{{json .HostConfig.LogConfig.Config}}' $(docker ps --quiet)")
    assert ["max-size" in json.loads(line) for line in logs.splitlines()] == [True, True]


def test_file_in_deploy_runs_a_cluster(cluster):
    shutil.copytree(ROOT / "deploy", cluster.network.share / "deploy")
    start, client = commands("containers.md", "Docker")
    host = cluster.boot(1)
    host.run(f"cd /mnt/share; docker tag {IMAGE} raftkv; {start.replace('--build', '--no-build')}")
    host.run(f"cd /mnt/share; {client} --timeout 60 SET colour blue")
    assert host.run(f"cd /mnt/share; {client} --timeout 60 GET colour") == "blue\n"
