"""Runs pytest in a user's project, whose settings name a "real" cluster that the fixture `real` has started."""

import textwrap

import pytest

from raftkv.testing import RaftCluster
from raftkv.testing.cluster import url_of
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

    def run_tests(source="", *arguments, conftest=CONFTEST, **variables):
        for page in "django", "celery", "testing-your-program":
            write_programs(ROOT / f"docs/programming/{page}.md", tmp_path)
        (tmp_path / "conftest.py").write_text(textwrap.dedent(conftest))
        (tmp_path / "test_it.py").write_text(textwrap.dedent(source))
        real.clear()
        variables = {"DJANGO_SETTINGS_MODULE": "settings", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", **variables}
        tests = start("-m", "pytest", "-p", "raftkv.testing.plugin", "test_it.py", *arguments, **variables)
        assert tests.process.wait(200) == 0, tests.output()
        return tests.output(), real.client().keys()

    return run_tests
