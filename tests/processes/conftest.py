"""Clusters for the tests of this directory. The report of a failed test shows the end of each node's log."""

import contextlib
from collections.abc import Callable, Generator, Iterator
from pathlib import Path

import pytest

from tests.support.processes import Cluster

type MakeCluster = Callable[..., Cluster]

_clusters: pytest.StashKey[list[Cluster]] = pytest.StashKey()


@pytest.fixture
def make_cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[MakeCluster]:
    """Makes clusters in directories of their own: `make_cluster(size=3, settings={...})`. Nothing runs yet."""
    made: list[Cluster] = []
    request.node.stash[_clusters] = made
    with contextlib.ExitStack() as stack:

        def make(**options: object) -> Cluster:
            cluster = Cluster(tmp_path / f"cluster-{len(made)}", **{"is_forked": True, **options})  # type: ignore[arg-type]
            made.append(stack.enter_context(cluster))
            return cluster

        yield make


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        for cluster in item.stash.get(_clusters, []):
            report.sections.append((f"Logs of {cluster.directory}", cluster.last_words()))
    return report
