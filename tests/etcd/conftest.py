"""A cluster of three nodes for all tests of a module that do not harm it."""

import pytest

from tests.support.etcd_calls import Calls
from tests.support.processes import Cluster
from tests.support.settings import STEADY


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster"), 3, STEADY, is_forked=True) as cluster:
        cluster.start()
        cluster.leader()
        yield cluster


@pytest.fixture
def leader(cluster):
    with Calls(cluster.leader().address) as calls:
        yield calls


@pytest.fixture
def follower(cluster):
    with Calls(cluster.followers()[0].address) as calls:
        yield calls
