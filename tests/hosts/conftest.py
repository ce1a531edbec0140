"""These tests run only if the command line names this folder or a part of it, since they need all cores."""

from pathlib import Path

import pytest

from tests.harness.hosts.cache import NoHosts
from tests.harness.hosts.cluster import FORMS, Cluster
from tests.harness.hosts.hosts import Network
from tests.support.tiers import is_named


def pytest_ignore_collect(config):
    return None if is_named(Path(__file__).parent, config) else True


def pytest_itemcollected(item):
    item.add_marker(pytest.mark.timeout(1800))  # the first one may have to fill the cache


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup():
    try:
        return (yield)
    except NoHosts as reason:
        pytest.skip(str(reason))


pytest_runtest_call = pytest_runtest_setup


@pytest.fixture
def network():
    with Network() as network:
        yield network


@pytest.fixture(params=FORMS)
def form(request):
    return request.param


@pytest.fixture
def cluster(network, form):
    with Cluster(network, form) as cluster:
        yield cluster
