"""Fixtures for pytest, and the option `raftkv_isolated`.

pytest loads this module in every environment where raftkv is installed, even if no test uses it. To keep pytest's start
fast, the module imports the rest of the package only for a fixture or for the option.

The option has these rare cases:

* If pytest's automatic loading of plugins is off, it needs `-p raftkv.testing.plugin`. With `pytest_plugins` in
  conftest.py, the isolation begins only after that file has been imported.
* The session's cluster is not emptied between tests, and has the default settings. After the session, as in an `atexit`
  function, an adapter raises RuntimeError, and a client NotApplied.
* The test cluster's TLS settings and login replace those of the program. Timeouts and key prefixes stay. A profile
  without addresses names no cluster, so its client uses the test cluster. An adapter keeps the addresses of a
  `RaftCluster` that a test has started itself.
* A module's client moves to each test's cluster with its queues, locks and mirrors. An `AsyncMirror` has to be awaited
  again, and a schedule may go on in the next test's cluster.
* A worker of Celery or Django in a fixture with `scope="session"` moves to each test's cluster within a moment. Until
  then, a Celery worker may miss a broadcast such as `revoke`. If it runs in another process, it may also miss a task
  that is routed by a binding which only the worker declares.

Without the option, an adapter uses a fixture's cluster only while its test runs, and only if its location is empty or
is the value that RAFTKV_URL had before the test, apart from the URL's options. With any other location than that of a
`RaftCluster`, the adapter raises RuntimeError before it sends anything. It also does so in code that runs before the
cluster's set-up or after its end, as in `setUpClass`.
"""

# pytest 8.4.0 and earlier evaluate the annotations of all fixtures, and would fail wherever raftkv is installed.
from __future__ import annotations

import os
import re
import sys
import threading
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from raftkv.testing.cluster import RaftCluster
    from raftkv.testing.session import Session

_OPTIONS = "size", "settings", "tls", "users"
_shared: dict[str, RaftCluster] = {}
"""Options -> the cluster that all tests with these options share."""
_session: Session | None = None
"""The isolated session that this process runs."""


def pytest_addoption(parser: pytest.Parser) -> None:
    text = "let raftkv's adapters, and its clients without addresses, use only test clusters"
    parser.addini("raftkv_isolated", text, type="bool", default=False)


@pytest.hookimpl(tryfirst=True)  # before pytest-django imports the settings
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    _isolate(early_config)


def _isolate(config: pytest.Config) -> None:
    """If the option is set, isolate this process and its children. That is never undone, since threads and functions
    that run at exit outlive the session."""
    global _session
    try:
        if _session is not None or not config.getini("raftkv_isolated"):
            return
        from raftkv.client.access.fixtures import FIXTURES
        from raftkv.client.access.isolation import VARIABLE, Isolation
        from raftkv.testing.session import Session

        _session = session = Session()
    except (OSError, TypeError, ValueError) as error:
        raise pytest.UsageError(f"raftkv_isolated: {error}") from None
    FIXTURES.isolate(isolation := Isolation(session.variable))
    os.environ[VARIABLE] = session.variable
    os.environ["RAFTKV_ADDRESSES"] = isolation.address
    os.environ["RAFTKV_URL"] = _without_cluster(os.environ.get("RAFTKV_URL", ""))

    def end() -> None:
        global _session
        _session = None
        try:
            for function in FIXTURES.at_end:
                function(isolation.url)
        finally:
            session.close()

    config.add_cleanup(end)


def _without_cluster(url: str) -> str:
    """Return a URL that names no cluster, but keeps the timeouts. It also keeps a `?`, since settings may append
    `&option=value`."""
    _, separator, query = url.rpartition("@")[2].partition("?")
    return f"raftkv://{separator}" + "&".join(re.findall(r"(?:^|&)((?:timeout|fail_fast)=[^&]*)", query))


def pytest_configure(config: pytest.Config) -> None:
    _isolate(config)  # a plugin that a conftest.py names is loaded after `pytest_load_initial_conftests`
    arguments = "size=3, settings=None, tls=False, users=None"
    config.addinivalue_line("markers", f"raft_cluster({arguments}): arguments of RaftCluster for this test")


def pytest_report_header() -> list[str]:
    """Confirm the isolation, since pytest silently ignores an option in a wrong section or file."""
    return [] if _session is None else ["raftkv: isolated, so adapters and Client() use only test clusters"]


@pytest.fixture(scope="session")
def raft_cluster_options() -> dict[str, Any]:
    """The arguments of `RaftCluster` for all clusters; override it in conftest.py."""
    return {}


@pytest.fixture
def raft_cluster(request: pytest.FixtureRequest, raft_cluster_options: dict[str, Any]) -> Iterator[RaftCluster]:
    """A new cluster for this test alone. It has three nodes, unless the options set another size."""
    with _new_cluster(_options(request, raft_cluster_options)) as cluster, _as_default(cluster):
        yield cluster


@pytest.fixture(scope="session")
def _shared_raft_clusters() -> Iterator[dict[str, RaftCluster]]:
    yield _shared
    while _shared:
        _shared.popitem()[1].close()


@pytest.fixture
def shared_raft_cluster(
    request: pytest.FixtureRequest,
    raft_cluster_options: dict[str, Any],
    _shared_raft_clusters: dict[str, RaftCluster],
) -> Iterator[RaftCluster]:
    """A cluster that all tests with the same options share. It has no keys when the test begins. This is faster than
    `raft_cluster`."""
    options = _options(request, raft_cluster_options)
    cluster = _shared.get(repr(options))
    try:
        if cluster is not None:
            cluster.restore()
            cluster.clear()
    except RuntimeError, TimeoutError:  # a test has damaged the cluster's data
        _shared.pop(repr(options)).close()
        cluster = None
    if cluster is None:
        cluster = _new_cluster(options)
        cluster.start()
        _shared[repr(options)] = cluster
    with _as_default(cluster):
        yield cluster
    cluster.close_clients()


@contextmanager
def _as_default(cluster: RaftCluster) -> Iterator[None]:
    """Let the adapters and new clients without addresses use this cluster, also in processes that the test starts.
    Earlier clients without addresses, such as those that modules have created at their import, refuse all calls
    meanwhile: their cluster may be a real one."""
    from raftkv.client.access.fixtures import FIXTURES, TEST_ADDRESSES
    from raftkv.testing.cluster import url_of

    url = url_of(cluster)
    if FIXTURES.isolation is not None:
        # Settings that this test imports may get this cluster's URL, and have to follow the fixtures of later tests.
        FIXTURES.isolation.exempt(cluster.addresses, is_exempt=False)
    with pytest.MonkeyPatch.context() as patch, _redirect_adapters(url):
        patch.setenv("RAFTKV_URL", url)
        patch.setenv("RAFTKV_ADDRESSES", ",".join(cluster.addresses))
        patch.delenv("RAFTKV_PROFILE", raising=False)
        TEST_ADDRESSES.update(cluster.addresses)
        try:
            yield
        finally:
            TEST_ADDRESSES.difference_update(cluster.addresses)


@contextmanager
def _redirect_adapters(url: str) -> Iterator[None]:
    from raftkv.client.access.fixtures import FIXTURES

    earlier_threads = threading.enumerate()
    FIXTURES.former_urls.update([url, os.environ.get("RAFTKV_URL") or url])
    FIXTURES.process = os.getpid()
    FIXTURES.active.append(url)
    try:
        _announce_switch()
        yield
    finally:
        FIXTURES.leftover_threads.update({*threading.enumerate()}.difference(earlier_threads))
        FIXTURES.active.remove(url)
        _announce_switch()
        for function in FIXTURES.at_end:
            function(url)


def _announce_switch() -> None:
    """Tell Celery's connections, and the children of an isolated session, that a fixture has begun or ended."""
    from raftkv.client.access.fixtures import FIXTURES

    FIXTURES.switches += 1
    if _session is not None and FIXTURES.isolation is not None:
        FIXTURES.isolation.switch_to(FIXTURES.active[-1] if FIXTURES.active else FIXTURES.isolation.url)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, Any]:
    """Keep the adapters from using the real cluster throughout a test that has a cluster fixture, including the test's
    setup and teardown."""
    definitions = getattr(getattr(item, "_fixtureinfo", None), "name2fixturedefs", {})
    found = [each[-1] for name in ("raft_cluster", "shared_raft_cluster") if (each := definitions.get(name))]
    # A project may have a fixture of its own with the same name.
    if not any(each.func.__module__ == __name__ for each in found):
        yield
        return
    from raftkv.client.access.fixtures import FIXTURES

    FIXTURES.former_urls.add(os.environ.get("RAFTKV_URL") or "raftkv://")
    FIXTURES.is_requested = True
    try:
        yield
    finally:
        FIXTURES.is_requested = False


def _options(request: pytest.FixtureRequest, common: dict[str, Any]) -> dict[str, Any]:
    """The arguments of `RaftCluster`: those for all clusters, and those of the test's marker."""
    marker = request.node.get_closest_marker("raft_cluster")
    if marker is None:
        return common
    if len(marker.args) > len(_OPTIONS):
        pytest.fail(f"raft_cluster has {len(_OPTIONS)} options, not {len(marker.args)}", pytrace=False)
    own = {**dict(zip(_OPTIONS, marker.args, strict=False)), **marker.kwargs}
    if isinstance(own.get("settings"), dict):
        own["settings"] = {**(common.get("settings") or {}), **own["settings"]}
    return {**common, **own}


def _new_cluster(options: dict[str, Any]) -> RaftCluster:
    from raftkv.tools.local.launcher import node_launcher

    node_launcher()  # call this first: the launcher's process starts up during the next import
    from raftkv.testing.cluster import RaftCluster

    if unknown := options.keys() - {*_OPTIONS}:
        known = " and ".join((", ".join(_OPTIONS[:-1]), _OPTIONS[-1]))
        pytest.fail(f"raft_cluster has the options {known}, not {', '.join(sorted(unknown))}", pytrace=False)
    try:
        return RaftCluster(**options)
    except (TypeError, ValueError) as error:
        pytest.fail(f"raft_cluster: {error}", pytrace=False)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the logs of the running clusters to the report of a failed test, except shared clusters that the test does
    not use."""
    report = yield
    module = sys.modules.get("raftkv.testing.cluster")
    if report.failed and module is not None:
        for cluster in module.running:
            if cluster not in _shared.values() or "shared_raft_cluster" in getattr(item, "fixturenames", ()):
                report.sections.append(("logs of the raftkv cluster", cluster.logs()))
    return report
