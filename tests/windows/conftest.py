"""These tests are collected only on Windows."""

import pytest

from tests.support.platforms import IS_WINDOWS
from tests.support.processes import unexpected_in
from tests.windows.console import ConsoleProgram

collect_ignore_glob = [] if IS_WINDOWS else ["test_*.py"]


@pytest.fixture
def directory(tmp_path):
    """A working directory with spaces and non-ASCII letters in its path, as many home directories have."""
    (path := tmp_path / "Zoë Łukasz").mkdir()
    return path


@pytest.fixture
def start(directory):
    """Starts programs in `directory`, and kills them after the test. None of them may print a traceback."""
    programs = []

    def start(*command, **options):
        programs.append(ConsoleProgram(command, directory, directory / f"program-{len(programs)}", **options))
        return programs[-1]

    yield start
    for program in programs:
        program.kill()
        print(program)  # pytest shows this if the test has failed
    assert [program for program in programs if unexpected_in(program.log)] == []
