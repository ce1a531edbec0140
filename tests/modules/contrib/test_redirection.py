"""While a test has a fixture of pytest, the adapters use its cluster and leave the developer's real one alone."""

from raftkv.tools.deploy.rendering.app_settings import settings_for
from tests.modules.contrib.projects import real, run_tests, url  # noqa: F401
from tests.support.long_tests import slow_test

# ruff: noqa: F811


def test_adapters_follow_each_fixture_and_return_to_the_real_cluster(run_tests):
    output, keys = run_tests(
        """
        import os, pytest
        from django.core.cache import caches
        from raftkv import Client
        from raftkv.contrib.django import Cache
        from raftkv.contrib.limits import Storage

        limits, later = Storage(os.environ["RAFTKV_URL"]), []
        patient = Cache(os.environ["RAFTKV_URL"] + "&timeout=30&tls=true", {})
        empty = Cache("", {"OPTIONS": {"user": "ann", "password_file": "missing", "ca": "missing.pem"}})

        def test_before():
            caches["sessions"].set("before", 1)

        @pytest.mark.raft_cluster(tls=True, users={})
        def test_secured(raft_cluster):
            test_plain(raft_cluster)

        def test_plain(shared_raft_cluster):
            later.append(Cache(os.environ["RAFTKV_URL"], {}))  # as settings that this test imports
            caches["sessions"].clear()
            for number, cache in enumerate([caches["sessions"], empty, later[0], patient]):
                cache.set(str(number), 1)
            limits.incr("hits", 60)
            with Client(os.environ["RAFTKV_URL"]) as client:
                assert client.keys() == shared_raft_cluster.client().keys()
                assert len(client.keys("django/")) == 4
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
                with pytest.raises(RuntimeError, match="not active yet, or no longer.*raftkv_isolated"):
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
def test_other_location_is_refused_unless_it_is_a_test_clusters(run_tests):
    output, keys = run_tests(
        """
        import os, pytest
        from raftkv.contrib.django import Cache
        from raftkv.testing import RaftCluster

        other = os.environ["RAFTKV_URL"].replace("root:", "%72oot:")
        bare = other.partition("@")[2].partition("?")[0]

        def test_other(shared_raft_cluster):
            for location in other, other, bare:
                with pytest.raises(RuntimeError, match="not the raftkv cluster of the test.*raftkv_isolated") as caught:
                    Cache(location, {}).set("refused", 1)
                assert "real" not in str(caught.value)  # the password

        def test_second_cluster(shared_raft_cluster):
            with RaftCluster(1) as second:
                Cache(second.addresses, {}).set("key", 1)
                assert second.client().keys() != shared_raft_cluster.client().keys() == []
        """
    )
    assert "2 passed in" in output
    assert keys == []


@slow_test
def test_work_that_a_test_leaves_behind_does_not_reach_the_real_cluster(run_tests):
    output, keys = run_tests(
        """
        import os, threading, pytest
        from concurrent.futures import ThreadPoolExecutor
        from unittest import mock
        from raftkv import NotApplied
        from raftkv.contrib.django import Cache
        from raftkv.testing import RaftCluster
        from mails import greet
        from shop import add

        is_over, left, pool = threading.Event(), [], ThreadPoolExecutor(1)

        def test_first(shared_raft_cluster):
            left.append(pool.submit(lambda: is_over.wait() and add.delay(1, 2)))
            database = mock.Mock(on_commit=left.append)
            with mock.patch("raftkv.contrib.django.task_backend.connections", {"default": database}):
                with mock.patch.object(greet.get_backend(), "_awaited_database", "default"):
                    greet.enqueue("ann")

        def test_second():
            is_over.set()
            sending, commit = left
            assert "outlived its test" in str(sending.exception(60))
            assert "raftkv_isolated" in str(sending.exception())
            with pytest.raises(NotApplied, match="closed"):
                commit()

        def test_own_cluster_stays_usable(monkeypatch):
            with RaftCluster(1) as own:
                monkeypatch.setenv("RAFTKV_URL", f"raftkv://{own.addresses[0]}")
                pool.submit(Cache(os.environ["RAFTKV_URL"], {}).set, "key", 1).result()
                assert own.client().keys()
        """
    )
    assert "3 passed in" in output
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


@slow_test
def test_pooled_connection_declares_its_bindings_again_in_each_test(run_tests):
    output, keys = run_tests(
        """
        import pytest
        from kombu import Exchange, Queue
        from shop import app

        app.conf.task_queues = [Queue("mails", Exchange("events", type="topic"), routing_key="mail.#")]

        @pytest.mark.parametrize("fixture", ["shared_raft_cluster", "shared_raft_cluster", "raft_cluster"])
        def test_routed_task_arrives(request, fixture):
            client = request.getfixturevalue(fixture).client()
            app.send_task("unknown", queue="mails", routing_key="mail.sent")
            assert client.queue("celery/queues/mails").count() == 1
        """
    )
    assert "3 passed" in output
    assert keys == []


@slow_test
def test_fixtures_redirect_the_settings_that_app_add_prints(run_tests, tmp_path):
    printed = settings_for("shop", tmp_path / "missing profile", 64 << 20, 64 << 20)
    (tmp_path / "printed.py").write_text(printed.partition("# ---- Celery ----")[2])
    output, _ = run_tests(
        """
        from django.core.cache import cache
        from printed import app

        def test_it(shared_raft_cluster):
            cache.set("page", 1)
            app.send_task("shop.charge_card", ignore_result=True)
            client = shared_raft_cluster.client()
            assert client.keys("shop.cache/")
            assert client.queue("shop/celery/queues/celery").count() == 1
        """,
        DJANGO_SETTINGS_MODULE="printed",
        RAFTKV_URL=None,
    )
    assert "1 passed in" in output
