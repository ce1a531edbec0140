"""The log of a node as lines of text and as JSON."""

import json
import logging
import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from subprocess import PIPE

import pytest

from raftkv import Client
from raftkv.tools.daemon.node_log import JsonLog, TextLog, print_error
from tests.support.long_tests import slow_test
from tests.support.processes import free_port

ROOT = Path(__file__).resolve().parents[4]


def test_each_line_is_an_object_with_time_level_node_and_message():
    record = logging.LogRecord("raftkv", logging.WARNING, "", 0, "refuses %s", ('"ä"\n{"level": "info"}',), None)
    record.created = 1_700_000_000.25
    line = JsonLog(2).format(record)
    assert "\n" not in line
    assert json.loads(line) == {
        "time": "2023-11-14T22:13:20.250Z",
        "level": "warning",
        "node": 2,
        "message": 'refuses "ä"\n{"level": "info"}',
    }


def test_traceback_of_a_bug_is_within_the_object(capsys):
    try:
        raise RuntimeError("a bug")
    except RuntimeError as error:
        JsonLog(1).fail("stopped: a bug", error)
    written = json.loads(capsys.readouterr().err)
    assert (written["level"], written["message"]) == ("critical", "stopped: a bug")
    assert written["exception"].startswith("Traceback")
    assert written["exception"].endswith("RuntimeError: a bug")


def test_text_names_the_node(capsys):
    TextLog(1).note("replays")
    TextLog(1).refuse("raftkv-node", "the port is taken")
    assert capsys.readouterr().err == "node 1 replays\nraftkv-node: the port is taken\n"


@slow_test
def test_node_writes_only_objects_from_start_to_end(tmp_path):
    """A second node that can't use the directory is refused in the same form."""
    words = [sys.executable, str(ROOT / "raft_node.py"), "1", f"127.0.0.1:{free_port()}", "--data-dir", str(tmp_path)]
    environment = {**os.environ, "RAFTKV_LOG_FORMAT": "json"}
    with subprocess.Popen(words, cwd=tmp_path, env=environment, stdout=PIPE, stderr=PIPE, text=True) as node:
        assert "ready" in node.stdout.readline()
        other = [*words[:3], f"127.0.0.1:{free_port()}", *words[4:]]
        refused = subprocess.run(other, cwd=tmp_path, env=environment, stderr=PIPE, text=True, timeout=30, check=False)
        node.terminate()
        _, log = node.communicate(timeout=30)
    assert [(each["level"], each["node"]) for each in map(json.loads, refused.stderr.splitlines())] == [("error", 1)]
    assert json.loads(log.splitlines()[-1])["message"] == "stopped"
    assert all(json.loads(line)["node"] == 1 for line in log.splitlines())


@slow_test
@pytest.mark.parametrize("log_format", ["text", "json"])
def test_node_starts_serves_and_stops_while_nobody_reads_its_output(tmp_path, log_format):
    address = f"127.0.0.1:{free_port()}"
    words = [sys.executable, str(ROOT / "raft_node.py"), "1", address, "--data-dir", str(tmp_path)]
    environment = {**os.environ, "RAFTKV_LOG_FORMAT": log_format}
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with suppress(BlockingIOError):
        while True:
            os.write(writer, b"\n")
    os.set_blocking(writer, True)
    with subprocess.Popen(words, cwd=tmp_path, env=environment, stdout=writer, stderr=writer) as node:
        try:
            with Client(address, timeout=60) as client:
                client.set("key", "value")
            node.terminate()
            assert node.wait(60) == 0
        finally:
            node.kill()
            os.close(reader)
            os.close(writer)


def test_journal_gets_a_priority_for_each_line_and_no_time(capsys):
    text, objects = TextLog(1), JsonLog(1)
    for each in text, objects:
        each.use_journal()
        each.refuse("raftkv-node", "cannot\nlisten")
        each.fail("stopped", None)
    lines = capsys.readouterr().err.splitlines()
    assert lines[:3] == ["<3>raftkv-node: cannot", "<3>listen", "<2>node 1 stopped"]
    assert [(line[:3], json.loads(line[3:])["level"]) for line in lines[3:]] == [("<3>", "error"), ("<2>", "critical")]
    assert text.format(logging.LogRecord("raftkv", logging.WARNING, "", 0, "slow", (), None)) == "node 1 WARNING slow"


def test_priority_is_written_only_if_standard_error_is_the_journals_stream(tmp_path, monkeypatch):
    with open(path := tmp_path / "errors", "w") as file, monkeypatch.context() as patch:
        patch.setattr(sys, "stderr", file)
        for stream in path.stat(), tmp_path.stat():
            patch.setenv("JOURNAL_STREAM", f"{stream.st_dev}:{stream.st_ino}")
            print_error("wrong")
    assert path.read_text() == "<3>wrong\nwrong\n"
