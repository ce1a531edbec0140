"""Kubernetes' own servers run on three nodes, and benchmarks/kubernetes notices what must not happen to them."""

import subprocess
import sys

import pytest

from benchmarks import ROOT, programs
from benchmarks.clusters import Raftkv
from benchmarks.kubernetes import api
from benchmarks.kubernetes.api import Fault, PagedList
from benchmarks.kubernetes.scenario import Scenario
from benchmarks.kubernetes.servers import APISERVER, ControlPlane
from tests.support.long_tests import long_test

PROGRAMS = programs.INSTALLED / "kubernetes/bin"
needs_kubernetes = pytest.mark.skipif(not (PROGRAMS / APISERVER).exists(), reason=programs.INSTALL)


@pytest.mark.alone
@long_test
@needs_kubernetes
def test_kubernetes_runs_without_a_fault(tmp_path):
    command = [sys.executable, "-m", "benchmarks.kubernetes", "--quick", "--data", tmp_path]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert "| objects created a second | " in done.stdout
    assert "| faults | 0 |" in done.stdout
    assert not list(tmp_path.iterdir())


class Restless(Raftkv):
    """Changes its leader twice when a member is to stop."""

    def stop(self, member):
        super().stop(self.leader())
        self.start()
        super().stop(self.leader())


@pytest.mark.alone
@long_test
@needs_kubernetes
def test_a_short_history_and_an_election_are_faults(tmp_path):
    settings = {"MAX_HISTORY_REVISIONS": 10, "ELECTION_TIMEOUT": 2.0}
    with (
        Restless(tmp_path / "members", settings=settings) as cluster,
        ControlPlane(PROGRAMS, tmp_path, cluster.addresses) as servers,
    ):
        scenario = Scenario(cluster, servers, 400)
        scenario.run()
    assert any(fault.startswith("410 Gone") for fault in scenario.faults), scenario.faults
    assert any(fault.startswith("an election that was not asked for") for fault in scenario.faults), scenario.faults


class Pages:
    """An API with a first page that announces two more objects, and with this response for the second."""

    def __init__(self, second):
        first = {"items": [{"metadata": {"name": "a"}}], "metadata": {"continue": "b", "remainingItemCount": 2}}
        self._responses = [first, second]

    def get(self, *_):
        response = self._responses.pop(0)
        if isinstance(response, Fault):
            raise response
        return response


def read_two_pages(second):
    pages = PagedList(Pages(second), "/things", 1)
    pages.read_page()
    assert not pages.is_over
    pages.read_page()
    return pages


def test_a_list_that_loses_an_object_is_a_fault():
    with pytest.raises(Fault, match="3 objects at its first page, and 2 at a later one"):
        read_two_pages({"items": [{"metadata": {"name": "c"}}], "metadata": {}})


def test_an_old_list_may_be_gone_but_not_fail(monkeypatch):
    monkeypatch.setattr(api, "HISTORY_S", 0.0)
    assert read_two_pages(Fault("gone", 410)).is_over
    with pytest.raises(Fault, match="internal"):
        read_two_pages(Fault("internal", 500))
