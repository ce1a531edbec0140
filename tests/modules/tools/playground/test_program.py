"""The program `raftkv playground`, as a process: it starts, says where the page is, and leaves nothing behind."""

import json
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit
from urllib.request import urlopen

import pytest

from raftkv.tools.playground.main import has_browser, main
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until

CLIENT = Path(__file__).resolve().parents[4] / "client.py"
COMMAND = [sys.executable, str(CLIENT), "playground", "--no-browser", "--nodes", "1"]


def can_connect(address):
    host, port = address.split(":")
    with socket.socket() as connection:
        return connection.connect_ex((host, int(port))) == 0


def member_if_up(url):
    with urlopen(url + "raft.json") as response:
        member = json.load(response)["members"][0]
    return member if member["state"] == "up" else None


@slow_test
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGHUP], ids=["ctrl-c", "closed terminal"])
def test_end_leaves_no_server_and_no_data(tmp_path, number):
    environment = {**os.environ, "TMPDIR": str(tmp_path)}
    with subprocess.Popen(COMMAND, env=environment, stdout=subprocess.PIPE, text=True) as program:
        try:
            program.stdout.readline()
            url = program.stdout.readline().split()[-1]
            wait_until(lambda: member_if_up(url), "the page shows the node")
            assert can_connect(urlsplit(url).netloc)
            wait_until(lambda: "pet=fox" in str(member_if_up(url)), "the log has the examples")
        finally:
            program.send_signal(number)
        assert program.wait(60) == 0
    assert not can_connect(urlsplit(url).netloc)
    assert [*tmp_path.iterdir()] == []


def test_port_in_use_is_named():
    with socket.socket() as other:
        other.bind(("127.0.0.1", 0))
        other.listen()
        port = other.getsockname()[1]
        result = subprocess.run([*COMMAND, "--port", str(port)], capture_output=True, text=True, check=False)
    assert result.returncode == 1
    assert result.stderr == f"client.py playground: port {port} of 127.0.0.1 can't be used: Address already in use\n"


@pytest.mark.parametrize("arguments", [["--nodes", "0"], ["--port", "70000"], ["127.0.0.1:50051"]], ids=" ".join)
def test_wrong_usage_is_explained_in_a_line(arguments, capsys):
    assert main(arguments) == 2
    assert capsys.readouterr().err.count("\n") == 1


@pytest.mark.parametrize(
    ("environment", "expected"), [({}, False), ({"DISPLAY": ":0"}, True), ({"DISPLAY": ""}, False)]
)
def test_browser_is_opened_only_on_a_desktop(environment, expected, monkeypatch):
    monkeypatch.setattr("raftkv.tools.playground.main.HAS_DESKTOP", False)
    assert has_browser(environment) == expected
