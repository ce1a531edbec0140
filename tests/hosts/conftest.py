"""These tests run only if the command line names this folder or a part of it, since they need all cores."""

import pytest

from tests.hosts.cache import HERE, NoHosts
from tests.hosts.cluster import FORMS, Cluster
from tests.hosts.hosts import Network


def pytest_ignore_collect(config):
    named = [(config.invocation_params.dir / each.partition("::")[0]).resolve() for each in config.args]
    return None if any(path.is_relative_to(HERE.resolve()) for path in named) else True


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
