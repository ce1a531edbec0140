"""What the client's tests share."""

import asyncio
import inspect
from collections.abc import Iterator

import pytest

from raftkv.client.client import Client
from tests.support.fake_cluster import FakeCluster


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    """Run a test that is a coroutine function in an event loop of its own."""
    test, values = pyfuncitem.obj, pyfuncitem.funcargs
    if not inspect.iscoroutinefunction(test):
        return None
    values["run_in_loop"](test(**{name: values[name] for name in inspect.signature(test).parameters}))
    return True


@pytest.fixture(autouse=True)
def run_in_loop():
    return asyncio.run


@pytest.fixture
def cluster() -> Iterator[FakeCluster]:
    with FakeCluster() as cluster:
        yield cluster


@pytest.fixture
def way() -> type[Client]:
    """How the test's client is used (tests/support/ways.py). Tests for which that matters name the ways themselves."""
    return Client


@pytest.fixture
def client(cluster: FakeCluster, way: type[Client]) -> Iterator[Client]:
    with way(cluster.addresses) as client:
        yield client
