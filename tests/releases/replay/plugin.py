"""A plugin of pytest that replays the entries of each test in FOLDERS, and reports a difference as its error."""

from contextlib import closing

import pytest

from tests.releases.replay.comparison import ReleasedMachine
from tests.releases.replay.recording import recorded_logs
from tests.support.releases import LAST_RELEASE, has_commit, program_of

FOLDERS = ("tests/state/", "tests/client/coordination/")


def pytest_addoption(parser):
    parser.addoption("--no-replay", action="store_true", help="do not replay the tests' entries on the last release")


@pytest.fixture(scope="session")
def released_machine(request, tmp_path_factory):
    """None if nothing is replayed. In a checkout without history, test_replay.py reports that by a skip."""
    if request.config.getoption("no_replay") or not has_commit(LAST_RELEASE):
        yield None
        return
    program = program_of(LAST_RELEASE, tmp_path_factory.mktemp("release"))
    with closing(ReleasedMachine(program.parent)) as machine:
        yield machine


@pytest.fixture(scope="module", autouse=True)
def logs_to_replay(request):
    """Record a file's logs. After its last test, replay those of the clusters and machines that its tests share."""
    released = _machine_for(request)
    if released is None:
        yield []
        return
    with recorded_logs(released.version) as logs:
        yield logs
    _replay(logs, released)


@pytest.fixture(autouse=True)
def replay_logs_of_test(request, logs_to_replay):
    """Replay the logs that a test has begun. This runs after `monkeypatch` has restored the state machine's code."""
    released = _machine_for(request)
    shared = len(logs_to_replay)
    yield
    try:
        _replay(logs_to_replay[shared:], released)
    finally:
        del logs_to_replay[shared:]  # including those that the replay itself has recorded


def _machine_for(request):
    return request.getfixturevalue("released_machine") if request.node.nodeid.startswith(FOLDERS) else None


def _replay(logs, released):
    distinct = {(log.snapshot, repr(log.assigned), *log.entries): log for log in logs if log.entries}
    for log in distinct.values():
        if difference := released.first_difference(log):
            advice = 'A released effect must not change: see "Changing an effect" in CONTRIBUTING.md.'
            pytest.fail(f"A member of the last release would diverge {difference}\n{advice}", pytrace=False)
