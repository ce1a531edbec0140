"""While a test has a fixture of pytest, the adapters use its cluster and leave the developer's real one alone."""

import textwrap

import django
import pytest

from raftkv.testing import RaftCluster
from raftkv.testing.cluster import url_of
from tests.support.long_tests import slow_test
from tests.support.pages import write_programs
from tests.support.processes import ROOT

CONFTEST = """
import django, pytest

django.setup()

@pytest.fixture(scope="session")
def raft_cluster_options():
    return {"size": 1}
"""


@pytest.fixture(scope="module")
def real():
    with RaftCluster(1, tls=True, users={"root": "real:p@ss"}) as cluster:
        yield cluster


@pytest.fixture
def url(real):
    return url_of(real)


@pytest.fixture
def run_tests(real, start, tmp_path):
    """Runs pytest in a project with the manual's programs. Returns its output, and the keys of the real cluster."""

    def run_tests(source="", *files):
        for page in "django", "celery", "testing-your-program":
            write_programs(ROOT / f"docs/programming/{page}.md", tmp_path)
        if django.VERSION < (6,):
            mails = tmp_path / "mails.py"
            mails.write_text(mails.read_text().replace("django.tasks", "django_tasks"))
        (tmp_path / "conftest.py").write_text(CONFTEST)
        (tmp_path / "test_it.py").write_text(textwrap.dedent(source))
        real.clear()
        variables = {"DJANGO_SETTINGS_MODULE": "settings", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        tests = start("-m", "pytest", "-p", "raftkv.testing.plugin", "test_it.py", *files, **variables)
        assert tests.process.wait(100) == 0, tests.output()
        return tests.output(), real.client().keys()

    return run_tests


def test_adapters_follow_each_fixture_and_return_to_the_real_cluster(run_tests):
    output, keys = run_tests(
        """
        import os, pytest
        from django.core.cache import caches
        from raftkv import Client
        from raftkv.contrib.django import Cache
        from raftkv.contrib.limits import Storage

        limits, later = Storage(os.environ["RAFTKV_URL"]), []
        empty = Cache("", {"OPTIONS": {"user": "ann", "password_file": "missing", "ca": "missing.pem"}})

        def test_before():
            caches["sessions"].set("before", 1)

        @pytest.mark.raft_cluster(tls=True, users={})
        def test_secured(raft_cluster):
            test_plain(raft_cluster)

        def test_plain(shared_raft_cluster):
            later.append(Cache(os.environ["RAFTKV_URL"], {}))  # as settings that this test imports
            caches["sessions"].clear()
            for number, cache in enumerate([caches["sessions"], empty, later[0]]):
                cache.set(str(number), 1)
            limits.incr("hits", 60)
            with Client(os.environ["RAFTKV_URL"]) as client:
                assert client.keys() == shared_raft_cluster.client().keys()
                assert len(client.keys("django/")) == 3
                assert client.keys("limits/")

        def test_after():
            caches["sessions"].set("after", 1)
        """
    )
    assert "4 passed in" in output
    assert keys == [b"django/cache//:1:after", b"django/cache//:1:before"]


@slow_test
def test_setup_and_teardown_around_the_fixture_do_not_reach_the_real_cluster(run_tests):
    output, keys = run_tests(
        """
        import os, pytest
        from django.core.cache import caches
        from raftkv.contrib.django import Cache
        from raftkv.testing import RaftCluster

        def check_refusal():
            for cache in caches["sessions"], Cache(os.environ["RAFTKV_URL"], {}):
                with pytest.raises(RuntimeError, match="not active yet, or no longer"):
                    cache.set("key", 1)

        class TestProtected:
            @pytest.fixture(autouse=True)
            def cluster(self, shared_raft_cluster): ...

            @pytest.fixture(autouse=True)
            def a_name_that_sorts_first(self):
                check_refusal()
                yield
                check_refusal()

            setup_class = teardown_class = staticmethod(lambda *_: check_refusal())

            def test_it(self):
                caches["sessions"].set("key", 1)

        @pytest.fixture
        def own_cluster(monkeypatch):
            with RaftCluster(1) as own:
                monkeypatch.setenv("RAFTKV_ADDRESSES", own.addresses[0])
                Cache("", {}).set("key", 1)

        def test_with_own_cluster(own_cluster, shared_raft_cluster): ...

        class TestOwnFixture:
            @pytest.fixture
            def raft_cluster(self): ...

            def test_it(self, raft_cluster):
                caches["sessions"].set("meant", 1)
        """
    )
    assert "3 passed in" in output
    assert keys == [b"django/cache//:1:meant"]


@slow_test
def test_other_location_is_respected_with_one_warning_unless_it_is_a_test_clusters(run_tests):
    output, keys = run_tests(
        """
        import os, warnings, pytest
        from raftkv.contrib.django import Cache
        from raftkv.testing import RaftCluster

        other = os.environ["RAFTKV_URL"] + "&timeout=30"
        bare = other.partition("@")[2].partition("?")[0]

        def test_other(shared_raft_cluster):
            for location in other, other, bare:
                with warnings.catch_warnings(), pytest.raises(RuntimeWarning):
                    warnings.filterwarnings("error", "an adapter of raftkv")
                    Cache(location, {}).set("refused", 1)
            with pytest.warns(RuntimeWarning, match="not the cluster of the test") as caught:
                Cache(other, {}).set("key", 1)
                Cache(other, {}).get("key")
            assert len(caught) == 1
            assert "real" not in str(caught[0].message)  # the password

        def test_second_cluster(shared_raft_cluster):
            with RaftCluster(1) as second:
                Cache(second.addresses, {}).set("key", 1)
                assert second.client().keys() != shared_raft_cluster.client().keys() == []
        """
    )
    assert "2 passed in" in output
    assert keys == [b"django/cache//:1:key"]


@slow_test
def test_work_that_a_test_leaves_behind_does_not_reach_the_real_cluster(run_tests):
    output, keys = run_tests(
        """
        import os, threading, pytest
        from concurrent.futures import ThreadPoolExecutor
        from unittest import mock
        from raftkv import NotApplied
        from mails import greet
        from shop import add

        is_over, left = threading.Event(), []

        def test_first(shared_raft_cluster):
            left.append(ThreadPoolExecutor().submit(lambda: is_over.wait() and add.delay(1, 2)))
            database = mock.Mock(on_commit=left.append)
            with mock.patch("raftkv.contrib.django.task_backend.connections", {"default": database}):
                with mock.patch.object(greet.get_backend(), "_awaited_database", "default"):
                    greet.enqueue("ann")

        def test_second():
            is_over.set()
            sending, commit = left
            assert "outlived its test" in str(sending.exception(60))
            with pytest.raises(NotApplied, match="closed"):
                commit()
        """
    )
    assert "2 passed in" in output
    assert keys == []


@slow_test
def test_examples_of_the_manual_pass_and_celerys_pool_follows_the_fixtures(run_tests):
    output, keys = run_tests(
        """
        import pytest
        from shop import app

        @pytest.mark.parametrize("number", [1, 2])
        def test_pooled_connection(raft_cluster, number):
            app.send_task("unknown", [number])
            with app.pool.acquire(block=True) as connection:
                message = connection.default_channel.basic_get("celery", no_ack=True)
            assert message.decode()[0] == [number]
        """,
        *("test_site.py", "test_shop.py"),
    )
    assert "5 passed" in output
    assert keys == []
