"""A cluster of three nodes for all tests of a module that do not harm it, and its clients."""

import pytest

from raftkv import Client
from tests.support.processes import Cluster


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster"), 3, is_forked=True) as nodes:
        nodes.start()
        nodes.leader()
        yield nodes


@pytest.fixture
def addresses(nodes):
    return nodes.addresses


@pytest.fixture
def client(addresses):
    with Client(addresses) as client:
        yield client
