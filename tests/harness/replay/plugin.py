"""A plugin of pytest that replays the entries of each test, and reports a difference as its error."""

from contextlib import closing

import pytest

from tests.harness.replay.comparison import Comparison
from tests.harness.replay.recording import Recorder
from tests.support.releases import LAST_RELEASE, has_commit, program_of


def pytest_addoption(parser):
    parser.addoption("--no-replay", action="store_true", help="do not replay the tests' entries on the last release")


def fail_for(difference):
    if difference:
        advice = 'A released effect must not change: see "Changing an effect" in docs/maintaining/extending.md.'
        pytest.fail(f"A member of the last release would diverge {difference}\n{advice}", pytrace=False)


@pytest.fixture(scope="session", autouse=True)
def replay_logs(request, tmp_path_factory):
    """A function that replays the logs with new entries, or with `origin` those of them that this test has begun.

    In a checkout without history it does nothing, which test_replay.py reports by a skip, and .ci/run as a failure.
    """
    if request.config.getoption("no_replay") or not has_commit(LAST_RELEASE):
        yield lambda origin=None: None
        return

    def unpack_release():
        return program_of(LAST_RELEASE, tmp_path_factory.mktemp("release")).parent

    def replay(origin=None):
        fail_for(comparison.first_difference(recorder.take_logs(origin)))

    with closing(Comparison(unpack_release)) as comparison:
        with closing(Recorder()) as recorder:
            yield replay
        replay()


@pytest.fixture(scope="module", autouse=True)
def replay_logs_of_file(replay_logs):
    """After a file's last test, replay the logs of the clusters and machines that its tests share."""
    yield
    replay_logs()


@pytest.fixture(autouse=True)
def replay_logs_of_test(request, replay_logs):
    yield
    replay_logs(request.node.nodeid)
