"""A plugin of pytest that runs in a copy of the last release, and writes the logs of that release's tests to a file.

The file has one pickled tuple for each log: the origin, the snapshot, the entries and the assigned fields.
"""

import pickle
from contextlib import closing

import pytest

from tests.harness.replay.recording import Recorder


def pytest_addoption(parser):
    parser.addoption("--export-logs", required=True, metavar="FILE")


@pytest.fixture(scope="session")
def export_logs(request):
    def export():
        for log in recorder.take_logs():
            entries = [(each.index, each.term, int(each.kind), each.payload, each.time_ms) for each in log.entries]
            pickle.dump((log.origin, log.snapshot, entries, log.assigned), file)

    with open(request.config.getoption("export_logs"), "wb") as file, closing(Recorder()) as recorder:
        yield export


@pytest.fixture(autouse=True)
def export_logs_of_test(export_logs):
    yield
    export_logs()
