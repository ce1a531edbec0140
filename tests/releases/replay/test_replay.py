"""A contribution that changes a released effect fails its own test, unless a new version guards the change."""

import os
import sys

import pytest

from raftkv.common.protocol.operations import Code, Operation, encode_operations
from raftkv.common.protocol.versions import QUEUES_VERSION, STATE_VERSION
from raftkv.core.raft.types import Entry, EntryKind
from tests.harness.replay.comparison import in_mixed_cluster
from tests.support.copies import ROOT, copy_project
from tests.support.long_tests import slow_test
from tests.support.processes import run
from tests.support.releases import LAST_RELEASE, has_commit
from tests.support.workers import operation

STATE_TEST = """
import pytest
from raftkv.common.protocol.versions import STATE_VERSION
from tests.support.workers import Workplace

def test_paused_queue_hands_out_no_job():
    machine = Workplace(STATE_VERSION)
    machine.put_jobs(b"1")
    machine.write(b"q/.paused")
    assert machine.restored().take(lease=1) is None

def test_version_that_is_set_without_an_entry():
    machine = Workplace(0)
    machine.cluster_version = STATE_VERSION
    machine.put_jobs(b"1")
    machine.write(b"q/.paused")
    assert machine.take(lease=1) is None

@pytest.fixture(scope="module")
def shared():
    return Workplace(STATE_VERSION)

def test_machine_that_a_later_test_uses(shared):
    shared.put_jobs(b"1")

def test_machine_of_an_earlier_test(shared):
    shared.write(b"q/.paused")
    assert shared.take(lease=1) is None
"""
CLIENT_TEST = """
def test_paused_queue_hands_out_no_job(client):
    client.queue("q").put("job")
    client.set("q/.paused", "")
    assert client.queue("q").take(timeout=0) is None
"""
NUMBER_TEST = """
def test_number_may_end_with_a_newline(client):
    client.set("n", "1\\n")
    assert client.incr("n") == 2
"""


def edit(path, old, new):
    text = path.read_text()
    assert text.count(old) == 1, f"{path.name} has changed: adapt this test"
    path.write_text(text.replace(old, new))


@pytest.fixture
def project(tmp_path):
    """A copy of the project, with its history."""
    if not has_commit(LAST_RELEASE):
        pytest.skip("this checkout lacks the last release, so no test's entries are replayed")
    project = copy_project(tmp_path / "project", compiled=True)
    (project / ".git").symlink_to(ROOT / ".git")
    return project


def run_tests(project, tests):
    for name, source in tests.items():
        (project / name).parent.mkdir(exist_ok=True)
        (project / name).write_text(source)
    environment = {**os.environ, "PYTHONPATH": str(project)}
    return run([sys.executable, "-m", "pytest", "-q", "-rN", *tests], project, 240, env=environment)


def contribute_pauses(project, version):
    """Let a key pause a queue from this version of the state machine on, and run the tests of that."""
    edit(
        project / "raftkv/common/protocol/versions.py",
        "STATE_VERSION: Final = max(",
        f"STATE_VERSION = max({version}, *",
    )
    choose = "def _choose(store: Store, names: list[bytes], turn: int) -> _Next | None:\n"
    pause = f"    names = [n for n in names if store.cluster_version < {version} or not store.find(n + b'/.paused')]\n"
    edit(project / "raftkv/core/state/coordination/queues.py", choose, choose + pause)
    tests = {"tests/new/test_pause.py": STATE_TEST, "tests/modules/client/keys/test_pause.py": CLIENT_TEST}
    return run_tests(project, tests)


def test_changed_effect_is_reported_with_its_test_and_its_entry(project):
    done = contribute_pauses(project, QUEUES_VERSION)
    assert "5 passed, 4 errors" in done.stdout, done.stdout
    assert "would diverge in tests/new/test_pause.py::test_paused_queue_hands_out_no_job" in done.stdout
    assert "would diverge in the cluster that ended with tests/modules/client/keys/test_pause.py" in done.stdout
    assert done.stdout.count(": TAKE") == 4


@slow_test
def test_effect_may_change_behind_a_new_version(project):
    done = contribute_pauses(project, STATE_VERSION + 1)
    assert done.status == 0, done.stdout


@slow_test
def test_more_tolerant_parsing_of_a_stored_value_is_reported(project):
    edit(project / "raftkv/core/state/effects.py", '"0|-?[1-9][0-9]{0,18}"', r'"(?:0|-?[1-9][0-9]{0,18})\n?"')
    done = run_tests(project, {"tests/modules/client/keys/test_number.py": NUMBER_TEST})
    assert "1 passed, 1 error" in done.stdout, done.stdout
    assert "would diverge in the cluster that ended with tests/modules/client/keys/test_number.py" in done.stdout


def test_only_operations_of_a_later_version_are_left_out():
    def entry_of(operation):
        return Entry(1, 1, EntryKind.BATCH, encode_operations([operation], 0, 0))

    old = entry_of(Operation(Code.SET, b"key", b"value"))
    new = entry_of(operation(Code.TAKE_JOB))
    assert in_mixed_cluster(old, QUEUES_VERSION - 1) == old
    assert in_mixed_cluster(new, QUEUES_VERSION - 1).payload == b""
    assert in_mixed_cluster(new, QUEUES_VERSION) == new
