"""The pytest plugin, in runs of pytest that are processes of their own."""

import inspect
import os
import re
import signal
import subprocess
import sys
import textwrap

import pytest

from raftkv.testing import plugin
from raftkv.testing.cluster import SETTINGS
from tests.support.long_tests import LONG, long_test, slow_test
from tests.support.processes import ROOT, wait_until

SECONDS = 250.0
"""The limit for a run of pytest."""

pytestmark = pytest.mark.timeout(SECONDS + 20)


@pytest.fixture
def project(tmp_path):
    """A user's project."""
    project = Project(tmp_path)
    yield project
    for process in project.processes:
        process.kill()
        process.wait()


class Project:
    def __init__(self, directory):
        self.directory = directory
        self.temporary = directory / "tmp"
        self.temporary.mkdir()
        self.processes = []

    def start(self, source, *options, plugins=()):
        """Start pytest on a file with these tests."""
        (self.directory / "test_it.py").write_text(textwrap.dedent(source))
        named = [word for plugin in ("raftkv.testing.plugin", *plugins) for word in ("-p", plugin)]
        path = os.pathsep.join(filter(None, [str(ROOT), os.environ.get("PYTHONPATH")]))
        environment = {**os.environ, "PYTHONPATH": path, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        environment |= {"TMPDIR": str(self.temporary)}
        with (self.directory / "out").open("w") as out:
            process = subprocess.Popen(
                [sys.executable, "-m", "pytest", *named, "test_it.py", *options],
                cwd=self.directory,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=out,
            )
        self.processes.append(process)
        return process

    def run(self, source, *options, plugins=()):
        """Returns what pytest prints, after checking that it leaves nothing behind."""
        self.start(source, *options, plugins=plugins).wait(SECONDS)
        assert self.leftovers() == []
        return self.output

    @property
    def output(self):
        return (self.directory / "out").read_text()

    def leftovers(self):
        """The temporary files of clusters, and the processes that work there."""
        found = [str(path) for path in self.temporary.glob("raftkv-*")]
        shown = subprocess.run(["ps", "-A", "-ww", "-o", "pid=,command="], capture_output=True, text=True, check=True)
        return found + [line for line in shown.stdout.splitlines() if str(self.temporary) in line]


@slow_test
def test_fixtures_provide_clusters(project):
    out = project.run(
        """
        import pytest

        def test_own(raft_cluster):
            with raft_cluster.client() as client:
                client.set("k", "v")
                assert client.get("k") == b"v"

        @pytest.fixture(scope="session")
        def raft_cluster_options():
            return {"settings": {"MAX_KEY_BYTES": 3}}

        @pytest.mark.raft_cluster(1, settings={"MAX_VALUE_BYTES": 3})
        def test_own_with_settings(raft_cluster):
            assert len(raft_cluster.nodes) == 1
            client = raft_cluster.client()
            for key, value in ("long", "v"), ("k", "long"):
                with pytest.raises(ValueError, match="at most 3"):
                    client.set(key, value)

        @pytest.mark.parametrize("n", range(3))
        def test_shared(shared_raft_cluster, n):
            client = shared_raft_cluster.client()
            assert client.keys() == []
            client.set(f"k{n}", "v")
            shared_raft_cluster.nodes[n].kill()
        """,
        "--strict-markers",
        "-W",
        "error",
    )
    assert "5 passed" in out, out


FILES = {
    "test_options.py": """\
import pytest

@pytest.mark.raft_cluster(size="3")
def test_text(raft_cluster):
    pass

@pytest.mark.raft_cluster(nodes=3)
def test_unknown(shared_raft_cluster):
    pass

@pytest.mark.raft_cluster(settings="3")
def test_settings(raft_cluster):
    pass

@pytest.mark.raft_cluster(3, None, False, None, 5)
def test_too_many(raft_cluster):
    pass
""",
    "test_damage.py": """\
import shutil

def test_damage(shared_raft_cluster):
    node = shared_raft_cluster.nodes[0]
    node.kill()
    shutil.rmtree(node.data_dir)
    node.data_dir.write_text("no directory")

def test_after_damage(shared_raft_cluster):
    shared_raft_cluster.client().set("k", "v")
""",
    "test_reports.py": """\
import pytest

def test_shared_fails(shared_raft_cluster):
    raise ValueError

@pytest.mark.raft_cluster(size=1)  # so that the first election succeeds
def test_own_fails(raft_cluster):
    raise ValueError

def test_without():
    raise ValueError
""",
    "test_unittest.py": """\
import asyncio, unittest
from raftkv.testing import RaftCluster

class Test(unittest.IsolatedAsyncioTestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = RaftCluster()
        cls.cluster.start()
        cls.addClassCleanup(cls.cluster.close)

    async def test_it(self):
        async with self.cluster.async_client() as client:
            await client.set("k", "v")
            self.assertEqual(await client.get("k"), b"v")

    def test_failure(self):
        self.fail()
""",
}
"""Tests of a user, which run together: to start pytest and a cluster takes most of the time."""


@pytest.fixture(scope="module")
def output(tmp_path_factory):
    """What pytest prints about these files."""
    project = Project(tmp_path_factory.mktemp("project"))
    for name, source in FILES.items():
        (project.directory / name).write_text(source)
    return project.run("", ".", "-v", "--strict-markers", "-W", "error")


def outcomes(output, file):
    """Of the tests in this file."""
    return re.findall(rf"^{file}::\S+ (\w+)", output, re.MULTILINE)


def report_of(output, test):
    """The part about a test that has failed."""
    return re.split(r"\n_{3,}|\n={3,}", re.split(rf"\n_+ (?:ERROR at setup of )?{test} _+\n", output)[1])[0]


@slow_test
def test_wrong_options_of_the_marker_give_an_error_of_one_line(output):
    assert outcomes(output, "test_options.py") == ["ERROR"] * 4, output
    assert "\nraft_cluster: size must be a number of nodes, not '3'\n" in output
    assert "\nraft_cluster has the options size, settings, tls and users, not nodes\n" in output
    assert "\nraft_cluster: settings must be a dict with keys of config.ini, not '3'\n" in output
    assert "\nraft_cluster has 4 options, not 5\n" in output
    assert "Traceback" not in output


@slow_test
def test_shared_cluster_that_cannot_be_restored_is_replaced(output):
    assert outcomes(output, "test_damage.py") == ["PASSED"] * 2, output


@slow_test
def test_report_of_a_failed_test_has_the_logs_of_its_cluster_only(output):
    assert outcomes(output, "test_reports.py") == ["FAILED"] * 3, output
    shared, own, without = (report_of(output, f"test_{name}") for name in ("shared_fails", "own_fails", "without"))
    assert [part.count("- logs of the raftkv cluster -") for part in (shared, own, without)] == [1, 1, 0]
    assert "leads term" in shared
    assert "leads term 1" in own


@slow_test
def test_clusters_can_be_used_with_unittest_and_asyncio(output):
    assert outcomes(output, "test_unittest.py") == ["FAILED", "PASSED"], output
    assert "logs of the raftkv cluster" in report_of(output, "Test.test_failure")


@slow_test
def test_examples_of_the_manual_pass(project):
    page = (ROOT / "docs/programming/testing-your-program.md").read_text(encoding="utf-8")
    assert [
        key for key, value in SETTINGS.items() if not re.search(f"`{key}` of {value} s", " ".join(page.split()))
    ] == []
    examples = re.findall(
        r"^```python\n(?!# )(.*?)^```$", page, re.MULTILINE | re.DOTALL
    )  # tests/modules/contrib has the rest
    for number, example in enumerate(examples):
        (project.directory / f"test_example_{number}.py").write_text(example)
    out = project.run("", ".")
    assert f" {len(examples)} passed" in out, out


@long_test
def test_each_worker_of_xdist_has_clusters_of_its_own(project):
    out = project.run(
        """
        import pytest

        @pytest.mark.parametrize("n", range(4))
        def test_shared(shared_raft_cluster, n):
            client = shared_raft_cluster.client()
            assert client.set_if_absent("k", "v")
            assert client.keys() == [b"k"]

        def test_own(raft_cluster):
            raft_cluster.client().set("k", "v")
            raise ValueError
        """,
        "-n2",
        plugins=["xdist.plugin"],
    )
    assert "1 failed, 4 passed" in out, out
    assert "logs of the raftkv cluster" in out


WAITING = """
    import time

    def test_it(raft_cluster):
        raft_cluster.nodes[0].pause()
        open("pids", "w").write(" ".join(str(node.pid) for node in raft_cluster.nodes) + "\\n")
        time.sleep(1000)
    """


@slow_test
@pytest.mark.parametrize(
    "number", [signal.SIGINT, *([signal.SIGTERM, signal.SIGKILL] if LONG else [])], ids=lambda number: number.name
)
def test_nodes_end_with_pytest_however_it_ends(project, number):
    process = project.start(WAITING)
    pids = project.directory / "pids"
    wait_until(lambda: pids.exists() and pids.read_text().endswith("\n"), "the cluster runs", SECONDS)
    process.send_signal(number)
    process.wait(SECONDS)
    if number == signal.SIGINT:
        assert "KeyboardInterrupt" in project.output
        assert project.leftovers() == []
    wait_until(lambda: not project.leftovers(), "all has gone")
    assert [pid for pid in pids.read_text().split() if is_alive(int(pid))] == []


@long_test
def test_nodes_end_with_pytest_though_a_fork_of_it_goes_on(project):
    process = project.start("""
        import os, time

        def test_it(raft_cluster):
            if not (fork := os.fork()):
                time.sleep(1000)
            open("fork", "w").write(f"{fork}\\n")
            time.sleep(1000)
        """)
    told = project.directory / "fork"
    wait_until(lambda: told.exists() and told.read_text().endswith("\n"), "there is a fork", SECONDS)
    process.kill()
    process.wait()
    fork = int(told.read_text())
    try:
        wait_until(lambda: not project.leftovers(), "all has gone")
        assert is_alive(fork)
    finally:
        os.kill(fork, signal.SIGKILL)


def is_alive(pid):
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


@long_test
def test_many_clusters_leave_nothing_behind(project):
    count = 20
    out = project.run(
        """
        import os, subprocess
        import pytest

        seen = []
        files = os.environ["TMPDIR"]

        @pytest.mark.parametrize("n", range(COUNT))
        def test_it(raft_cluster, n):
            client = raft_cluster.client()
            client.set("k", "v")
            if n % 4 == 0:
                raft_cluster.leader().kill()
                client.set("k", "w")

        @pytest.fixture(autouse=True)
        def count():
            yield
            descriptors = len(os.listdir("/dev/fd"))
            shown = subprocess.run(["ps", "-A", "-ww", "-o", "command="], capture_output=True, text=True).stdout
            [launcher] = os.listdir(files)
            assert (shown.count(files), os.listdir(files + "/" + launcher)) == (1, [])
            seen.append(descriptors)
            assert max(seen) <= max(seen[:2])
        """.replace("COUNT", str(count))
    )
    assert f"{count} passed" in out, out


@slow_test
def test_client_without_addresses_reaches_only_the_cluster_of_the_test(project):
    out = project.run(
        """
        import os, pytest
        from raftkv import Client, NotApplied
        from raftkv.testing import RaftCluster

        @pytest.fixture(scope="module")
        def imported():
            with RaftCluster(1) as configured:
                os.environ["RAFTKV_ADDRESSES"] = configured.addresses[0]
                with Client() as client:
                    yield client, client.lock("lock")

        @pytest.mark.raft_cluster(size=1)
        def test_with_fixture(imported, raft_cluster):
            client, lock = imported
            for call in (lambda: client.set("k", "v"), lambda: client.set_async("k", "v").result(), lock.acquire):
                with pytest.raises(NotApplied, match="not at import"):
                    call()
            with Client() as new:
                new.set("k", "v")
            assert raft_cluster.client().get("k") == b"v"

        def test_without(imported):
            with Client() as new:
                assert imported[0].keys() == new.keys() == []
                new.set("k", "w")
                assert imported[0].get("k") == b"w"
        """
    )
    assert " 2 passed" in out, out


def test_annotations_of_the_fixtures_can_be_read_as_pytest_8_3_does():
    assert "RaftCluster" in str(inspect.signature(plugin.raft_cluster.__wrapped__).return_annotation)
