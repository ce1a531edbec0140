"""What a node reports to systemd. A socket of the test takes the place of systemd."""

import signal
import socket
import subprocess
import sys
from queue import SimpleQueue

import pytest

from raftkv.tools.daemon.service_manager import ServiceManager
from tests.support.long_tests import slow_test
from tests.support.ports import socket_directory
from tests.support.processes import ROOT, free_port


@pytest.fixture
def notified():
    """The socket of a service manager."""
    with socket_directory() as directory, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(directory / "notify"))
        manager.settimeout(30)
        yield manager


@slow_test
def test_node_reports_its_start_its_heartbeat_and_its_stop(notified, tmp_path):
    environment = {"NOTIFY_SOCKET": notified.getsockname(), "WATCHDOG_USEC": "200000"}
    words = [sys.executable, str(ROOT / "raft_node.py"), "1", f"127.0.0.1:{free_port()}", "--data-dir", "node"]
    with subprocess.Popen(words, cwd=tmp_path, env=environment, stderr=subprocess.DEVNULL) as node:
        assert [notified.recv(100) for _ in range(3)] == [b"READY=1", b"WATCHDOG=1", b"WATCHDOG=1"]
        node.send_signal(signal.SIGTERM)
        while (state := notified.recv(100)) == b"WATCHDOG=1":
            pass
        assert state == b"STOPPING=1"
    assert node.returncode == 0


def test_node_that_does_not_respond_sends_no_heartbeat(notified, caplog):
    responses = SimpleQueue()
    for response in (False, True):
        responses.put(response)
    manager = ServiceManager({"NOTIFY_SOCKET": notified.getsockname(), "WATCHDOG_USEC": "3000"})
    manager.watch(lambda seconds: responses.get())
    assert notified.recv(100) == b"WATCHDOG=1"
    assert responses.empty()
    assert "the node did not respond within 0.001 s" in caplog.text


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has abstract addresses")
def test_abstract_socket_is_reached():
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind("")  # Linux chooses an abstract address
        manager.settimeout(30)
        ServiceManager({"NOTIFY_SOCKET": "@" + manager.getsockname()[1:].decode()}).tell("READY=1")
        assert manager.recv(100) == b"READY=1"


def test_lost_service_manager_does_not_stop_the_node(caplog):
    with socket_directory() as directory:
        ServiceManager({"NOTIFY_SOCKET": str(directory / "gone")}).tell("READY=1")
    assert "can't be told READY=1: No such file or directory" in caplog.text


def test_service_manager_that_reads_nothing_blocks_no_thread(notified, caplog, monkeypatch):
    monkeypatch.setattr("raftkv.tools.daemon.service_manager._SEND_S", 0.01)
    manager = ServiceManager({"NOTIFY_SOCKET": notified.getsockname()})
    while not caplog.text:
        manager.tell("WATCHDOG=1")
    assert "the service manager can't be told WATCHDOG=1" in caplog.text
