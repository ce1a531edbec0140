"""Programs that another process starts for a test."""

import os
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftkv.tools.local.forks import can_fork
from tests.support.forks import PROGRAMS, Fork
from tests.support.processes import free_port, wait_until

pytestmark = pytest.mark.skipif(not can_fork(), reason="the launcher forks programs only on Linux")


def test_signal_for_a_program_that_has_just_ended_does_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with open("/dev/null", "r+b") as null:
        streams = dict.fromkeys(["stdin", "stdout", "stderr"], null.fileno())
        program = Fork([sys.executable, PROGRAMS[2], "--help"], cwd=tmp_path, env=None, **streams)
        assert program.wait(30) == 0
    monkeypatch.setattr(program, "poll", lambda: None)  # what the launcher has not told yet
    program.kill()


def test_program_can_be_killed_while_another_thread_waits_for_it(tmp_path: Path) -> None:
    commands, kept_open = os.pipe()
    client = [sys.executable, PROGRAMS[1], f"127.0.0.1:{free_port()}"]
    program = Fork(client, cwd=tmp_path, env=None, stdin=commands, stdout=commands, stderr=commands)
    with ThreadPoolExecutor() as threads:
        status = threads.submit(program.wait, 10)
        wait_until(program._lock.locked, "the thread waits")
        assert program.poll() is None
        program.kill()
        assert status.result() == -signal.SIGKILL
    assert program.poll() == -signal.SIGKILL
    for descriptor in (commands, kept_open):
        os.close(descriptor)
