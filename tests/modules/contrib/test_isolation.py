"""With `raftkv_isolated = true`, a run of pytest and its children use only test clusters, from start to exit."""

import pytest

from tests.modules.contrib.projects import real, run_tests, url  # noqa: F401
from tests.support.certificates import Authority
from tests.support.long_tests import long_test, slow_test
from tests.support.processes import wait_until

# ruff: noqa: F811


@pytest.fixture(autouse=True)
def option(tmp_path):
    (tmp_path / "pytest.ini").write_text("[pytest]\nraftkv_isolated = true\n")


@pytest.fixture
def temporary(tmp_path):
    (directory := tmp_path / "tmp").mkdir()
    return directory


def test_collection_threads_children_and_exit_never_reach_the_real_cluster(run_tests, url, temporary):
    output, keys = run_tests(
        """
        import atexit, os, subprocess, sys, pytest
        from concurrent.futures import ThreadPoolExecutor
        from raftkv import Client, NotApplied
        from raftkv.contrib.django import Cache
        from raftkv.contrib.limits import Storage

        REAL = os.environ["REAL"]
        CHILD = f"from raftkv.contrib.django import Cache; Cache({REAL!r}, {{}}).set('child', 1)"

        def run_child():
            subprocess.run([sys.executable, "-c", CHILD], check=True)

        run_child()  # the first use
        cache, imported, pool = Cache(REAL, {}), Client(), ThreadPoolExecutor(1)
        assert cache.get("child") == 1
        pool.submit(Storage("raftkv://?profile=missing").incr, "hits", 60).result()

        @pytest.mark.raft_cluster(tls=True, users={})
        def test_with_fixture(raft_cluster):
            assert cache.get("child") is None
            run_child()
            pool.submit(cache.set, "thread", 1).result()
            with Client(ca="missing.pem", user="ann", password="real") as client:
                assert len(client.keys("django/")) == 2
                assert client.keys() == raft_cluster.client().keys()
            assert imported.keys() == raft_cluster.client().keys()

        def test_without(monkeypatch):
            monkeypatch.setenv("RAFTKV_ADDRESSES", REAL)
            monkeypatch.setenv("RAFTKV_PROFILE", "missing")
            assert pool.submit(cache.get_many, ["child", "thread"]).result() == {"child": 1}
            for location in None, os.environ["RAFTKV_URL"] + "&timeout=20":
                with Client(location) as client:
                    assert client.keys("limits/") == imported.keys("limits/") != []
            with Client(REAL, profile=False) as client:
                client.set("meant", "")

        @atexit.register
        def at_exit():
            with pytest.raises(RuntimeError, match="session has ended"):
                cache.set("exit", 1)
            for call in Client, imported.keys:
                with pytest.raises(NotApplied, match="session has ended"):
                    call()
            imported.close()
            child = subprocess.run([sys.executable, "-c", CHILD], capture_output=True, text=True)
            print("child at exit:", child.stderr.splitlines()[-1])
        """,
        *("-W", "error"),
        REAL=url,
        TMPDIR=str(temporary),
    )
    assert "2 passed in" in output
    assert "child at exit: RuntimeError: the pytest session has ended" in output
    assert keys == [b"meant"]
    assert [*temporary.glob("raftkv-*")] == []


VIEWS = """
import os
from raftkv import AsyncClient, Client
URL = os.environ["RAFTKV_URL"]
client, async_client = Client(URL), AsyncClient()
jobs, lock, mirror = client.queue("jobs"), client.lock("lock"), client.mirror("test/")
"""


@slow_test
@pytest.mark.parametrize("fixtures", ["- shared shared - secured - own", "secured shared - secured own -"])
def test_clients_of_a_module_use_the_cluster_of_the_adapters(run_tests, tmp_path, fixtures):
    (tmp_path / "views.py").write_text(VIEWS)
    output, keys = run_tests(
        """
        import asyncio, os, pickle, pytest
        from raftkv import Client
        from raftkv.contrib.django import Cache
        from raftkv.testing import RaftCluster

        @pytest.fixture
        def own(monkeypatch):
            with RaftCluster(1) as cluster:
                monkeypatch.setenv("RAFTKV_ADDRESSES", cluster.addresses[0])
                yield

        FIXTURES = {"shared": "shared_raft_cluster", "secured": "raft_cluster", "own": "own", "-": "tmp_path"}
        MARKS = {"secured": pytest.mark.raft_cluster(size=1, tls=True, users={})}
        NAMES = os.environ["FIXTURES"].split()
        CASES = [pytest.param(n, name, marks=MARKS.get(name, ())) for n, name in enumerate(NAMES)]

        @pytest.fixture(scope="session")
        def raft_cluster_options():
            return {"size": 1}

        @pytest.mark.parametrize(("number", "name"), CASES)
        def test_it(request, number, name):
            request.getfixturevalue(FIXTURES[name])
            Cache("", {}).set(f"adapter{number}", 1)
            key = f"test/{number}".encode()
            with Client() as own:
                own.set(key, "1")
                import views
                assert all(each in own.keys("test/") for each in views.mirror) or name == "shared"
                views.mirror.refresh()
                assert sorted(views.mirror) == own.keys("test/")
                assert views.client.keys("django/")[-1].endswith(b"adapter%d" % number)
                for other in Client(views.URL), pickle.loads(pickle.dumps(views.client)):
                    with other:
                        assert other.get(key) == b"1"
                if name != "-":  # between other tests, it stays with its first event loop
                    assert asyncio.run(views.async_client.get(key)) == b"1"
                views.jobs.put(number)
                with own.queue("jobs").take() as job:
                    assert job.value == number
                assert views.lock.acquire(timeout=5)  # never released
                assert not own.lock("lock").acquire(blocking=False)
        """,
        "-x",
        FIXTURES=fixtures,
    )
    assert f"{len(fixtures.split())} passed" in output
    assert keys == []


@slow_test
def test_client_of_a_module_follows_the_tests_in_threads_callbacks_and_forks(run_tests):
    output, keys = run_tests(
        """
        import multiprocessing, os, queue, pytest
        from concurrent.futures import ThreadPoolExecutor
        from raftkv import Client

        client, seen = Client(os.environ["RAFTKV_URL"]), queue.SimpleQueue()
        mirror = client.mirror("news/", on_change=lambda *_: seen.put(client.get("news/last")))
        lock = client.lock("lock")

        def write(key):
            with client.lock(f"lock-{key}"):
                client.set(key, "1")

        @pytest.fixture(scope="module")
        def pool():
            with multiprocessing.get_context("fork").Pool(1) as pool:
                yield pool

        NAMES = ["tmp_path", "shared_raft_cluster", "raft_cluster", "shared_raft_cluster", "tmp_path"]

        @pytest.mark.parametrize(("number", "name"), [*enumerate(NAMES)])
        def test_it(request, pool, number, name):
            request.getfixturevalue(name)
            keys = [f"test{number}/{each}" for each in range(10)]
            pool.apply(write, [keys[0]])
            with multiprocessing.get_context("fork").Pool(1) as fresh:  # inherits the former test's connections
                fresh.apply(write, [keys[1]])
            with ThreadPoolExecutor(8) as threads:
                [*threads.map(write, keys[2:])]
            assert lock.acquire(timeout=5)  # never released
            with Client() as own:
                assert own.keys(f"test{number}/") == [key.encode() for key in keys]
                own.set("news/last", str(number))
                while seen.get(timeout=20) != b"%d" % number:
                    pass
        """,
        "-x",
    )
    assert "5 passed" in output
    assert keys == []


@slow_test
def test_client_works_while_a_test_fakes_the_file_system(run_tests):
    output, _ = run_tests(
        """
        import pathlib
        from raftkv import Client

        def missing(*_, **__):
            raise FileNotFoundError

        def test_it(monkeypatch):
            client = Client()
            with monkeypatch.context() as patch:
                for name in "os.stat", "os.open", "io.open", "builtins.open", "pathlib.Path.stat", "pathlib.Path.open":
                    patch.setattr(name, missing)
                client.set("k", "v")
            assert client.get("k") == b"v"
        """
    )
    assert "1 passed" in output


@pytest.mark.parametrize(("section", "is_isolated"), [("tool.pytest.ini_options", True), ("pytest", False)])
def test_header_says_whether_the_option_is_in_effect(start, tmp_path, section, is_isolated):
    (tmp_path / "pytest.ini").unlink()
    (tmp_path / "pyproject.toml").write_text(f"[{section}]\nraftkv_isolated = true\n")
    (tmp_path / "test_it.py").write_text("def test_it(): pass")
    tests = start("-m", "pytest", "-p", "raftkv.testing.plugin", "test_it.py", PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    assert tests.process.wait(60) == 0, tests.output()
    assert ("\nraftkv: isolated" in tests.output()) == is_isolated


@slow_test
def test_run_that_makes_no_call_starts_no_node_and_no_thread(run_tests, temporary):
    output, _ = run_tests(
        """
        import os, pathlib, sys
        from raftkv import Client
        from raftkv.contrib.limits import Storage
        import shop

        unused = Client(), Storage(os.environ["RAFTKV_URL"])

        def test_it():
            [session] = pathlib.Path(os.environ["TMPDIR"]).glob("raftkv-*")
            assert os.listdir(session) == ["urls"]
            assert len(sys._current_frames()) == 1
        """,
        TMPDIR=str(temporary),
        RAFTKV_URL=None,
    )
    assert "1 passed in" in output


@slow_test
def test_own_cluster_of_a_test_is_left_alone_and_forks_follow_the_fixtures(run_tests):
    output, keys = run_tests(
        """
        import asyncio, multiprocessing, os, subprocess, sys, pytest
        from raftkv import AsyncClient
        from raftkv.contrib.django import Cache
        from raftkv.testing import RaftCluster

        def write(key):
            Cache("", {}).set(key, 1)

        def test_first_use_does_not_count_against_the_timeout():
            async def main():
                async with AsyncClient(timeout=1) as client:
                    assert await client.get("key") is None
            asyncio.run(main())

        @pytest.fixture(scope="module", params=["fork", "spawn"])
        def pool(request):
            with multiprocessing.get_context(request.param).Pool(1) as pool:
                yield pool

        @pytest.mark.parametrize("number", [1, 2])
        def test_pool(pool, shared_raft_cluster, number):
            pool.apply(write, [number])
            assert shared_raft_cluster.client().keys() == [b"django/cache//:1:%d" % number]

        def test_own(monkeypatch):
            with RaftCluster(1) as own:
                Cache(own.addresses, {}).set("given", 1)
                monkeypatch.setenv("RAFTKV_ADDRESSES", own.addresses[0])
                Cache("", {}).set("default", 1)
                subprocess.run([sys.executable, "-m", "raftkv", "SET", "child", "1"], check=True)
                assert len(own.client().keys()) == 3
        """
    )
    assert "6 passed" in output
    assert keys == []


SITE = """
import os
SECRET_KEY = "k"
INSTALLED_APPS = ["menu.Config"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3"}}
CACHES = {"default": {"BACKEND": "raftkv.contrib.django.Cache", "LOCATION": os.environ["REAL"]}}
"""
APP = """
from django.apps import AppConfig
from django.core.cache import cache
from django.db.models.signals import post_migrate

def note_migration(**_):
    cache.set("migrated", 1)

class Config(AppConfig):
    name = "django.contrib.contenttypes"

    def ready(self):
        cache.set("ready", 1)
        post_migrate.connect(note_migration)
"""


@pytest.mark.parametrize("xdist", [(), pytest.param(("-p", "xdist.plugin", "-n2"), marks=long_test)], ids=bool)
@slow_test
def test_setup_of_pytest_django_uses_the_cluster_of_the_session(run_tests, url, tmp_path, xdist):
    (tmp_path / "site_settings.py").write_text(SITE)
    (tmp_path / "menu.py").write_text(APP)
    output, keys = run_tests(
        """
        import os, pytest
        from django.core.cache import cache
        from django.test import TestCase

        class TestSession(TestCase):
            @classmethod
            def setUpTestData(cls):
                cache.set("menu", "old")

            def test_it(self):
                assert cache.get_many(["ready", "migrated", "menu"]) == {"ready": 1, "migrated": 1, "menu": "old"}

        @pytest.mark.usefixtures("shared_raft_cluster")
        @pytest.mark.raft_cluster(size=1)
        class TestFixture(TestSession):
            def test_it(self):
                assert cache.get("menu") is None

        @pytest.mark.parametrize("number", range(4))
        def test_no_other_process_of_xdist_shares_the_cluster(number):
            assert cache.get_or_set("process", os.getpid()) == os.getpid()
        """,
        *("-p", "pytest_django.plugin", *xdist),
        conftest="import os; from django.core.cache import cache; assert cache.add('conftest', 1)",
        DJANGO_SETTINGS_MODULE="site_settings",
        REAL=url,
    )
    assert "6 passed" in output
    assert keys == []


@slow_test
@pytest.mark.parametrize("where", ["thread", "process"])
def test_worker_of_the_session_runs_the_tasks_of_each_test(run_tests, tmp_path, where):
    (tmp_path / "routed.py").write_text(
        "from kombu import Exchange, Queue\nfrom shop import add, app\n"
        "app.conf.task_queues = [Queue('celery'), Queue('sums', Exchange('events'), 'sum')]"
    )
    output, keys = run_tests(
        """
        import os, subprocess, sys, pytest
        from celery.contrib.testing.worker import start_worker
        from routed import add, app

        @pytest.fixture(scope="session", autouse=True)
        def worker():
            if os.environ["WHERE"] == "thread":
                with start_worker(app, perform_ping_check=False):
                    yield
            else:
                with subprocess.Popen([sys.executable, "-m", "celery", "-A", "routed", "worker", "-c1"]) as process:
                    yield
                    process.terminate()

        @pytest.mark.parametrize("fixture", ["", *["shared_raft_cluster"] * 3, *["raft_cluster"] * 2, ""])
        def test_it(request, fixture):
            if fixture:
                request.getfixturevalue(fixture)
            if os.environ["WHERE"] == "thread":  # only the worker declares this binding
                assert add.apply_async((1, 1), exchange="events", routing_key="sum").get(timeout=30) == 2
            assert add.delay(1, 2).get(timeout=30) == 3
            add.delay(2, 3)  # the test ends while the task runs
        """,
        "-x",
        WHERE=where,
    )
    assert "7 passed" in output
    assert keys == []


@slow_test
def test_django_worker_of_the_session_runs_the_tasks_of_each_test(run_tests):
    output, keys = run_tests(
        """
        import atexit, subprocess, sys, pytest
        from mails import greet
        from tests.support.processes import wait_until

        worker = subprocess.Popen([sys.executable, "-m", "django", "raftkv_worker"], stderr=subprocess.PIPE, text=True)
        atexit.register(lambda: print("last line:", worker.communicate(timeout=30)[1].splitlines()[-1]))

        @pytest.mark.parametrize("fixture", ["", *["shared_raft_cluster"] * 3, *["raft_cluster"] * 2, ""])
        def test_it(request, fixture):
            if fixture:
                request.getfixturevalue(fixture)
            id = greet.enqueue("ann").id
            wait_until(lambda: greet.get_result(id).status == "SUCCESSFUL", "the task has run", 30)
            greet.enqueue("bob")  # the test ends while the task runs
        """,
        "-x",
    )
    assert "7 passed" in output
    assert "last line: CommandError: the pytest session has ended" in output
    assert keys == []


@slow_test
def test_profiles_without_addresses_and_in_the_environment_name_no_cluster(run_tests, real, tmp_path):
    authority = Authority(tmp_path)
    secret = authority.write_secret(tmp_path / "secret", authority.issue("shop", ()))
    admin = authority.write_secret(tmp_path / "admin", authority.issue("root", ()))
    (admin / "addresses").write_text(real.addresses[0])
    output, keys = run_tests(
        """
        import os, subprocess, sys, pytest
        from raftkv import Client
        from raftkv.contrib.django import Cache

        @pytest.mark.parametrize("fixture", ["", "shared_raft_cluster"])
        def test_secret(request, monkeypatch, fixture):
            if fixture:
                request.getfixturevalue(fixture)
            monkeypatch.setenv("RAFTKV_ADDRESSES", os.environ["REAL"])  # as load_dotenv(override=True) does
            Cache("raftkv://", {}).set("key", 1)
            for arguments in {}, {"profile": "secret"}, {"addresses": "raftkv://?profile=secret"}:
                with Client(**arguments) as client:
                    assert client.keys() == [b"django/cache//:1:key"]

        def test_profile_with_addresses_is_left_alone():
            assert os.environ["REAL"] in repr(Client(profile="admin"))

        def test_command_of_the_administrator(monkeypatch):
            monkeypatch.setenv("RAFTKV_PROFILE", "admin")
            done = subprocess.run([sys.executable, "-m", "raftkv", "app", "add", "a"], capture_output=True, text=True)
            assert done.returncode == 2
            assert "raftkv_isolated" in done.stderr
        """,
        RAFTKV_PROFILE=str(secret),
        RAFTKV_ADDRESSES=real.addresses[0],
        REAL=real.addresses[0],
    )
    assert "4 passed" in output
    assert keys == []


@slow_test
def test_examples_of_the_manual_pass(run_tests):
    output, keys = run_tests("", "test_site.py", "test_shop.py")
    assert "3 passed" in output
    assert keys == []


@slow_test
def test_cluster_that_cannot_start_is_reported(run_tests):
    output, keys = run_tests(
        """
        import pytest
        from django.core.cache import cache
        from raftkv import NotApplied

        def test_it():
            with pytest.raises(NotApplied, match="(?s)has not started.*RAFTKV_MISSPELT"):
                cache.clear()
        """,
        RAFTKV_MISSPELT="1",
    )
    assert "1 passed" in output
    assert keys == []


@slow_test
def test_cluster_of_the_session_ends_when_pytest_is_killed(start, tmp_path, temporary):
    (tmp_path / "test_it.py").write_text(
        "import os, time\nfrom raftkv import Client\nClient().keys()\nif os.fork(): print('runs')\ntime.sleep(600)"
    )
    variables = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "TMPDIR": str(temporary)}
    tests = start("-m", "pytest", "-p", "raftkv.testing.plugin", "-s", **variables)
    wait_until(lambda: "runs" in tests.output(), "the cluster runs", 100)
    assert len([*temporary.glob("raftkv-*")]) == 2
    tests.process.kill()
    wait_until(lambda: not [*temporary.glob("raftkv-*")], "the node has ended, and its files are deleted")
