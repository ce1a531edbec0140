"""Sockets on a mock of Windows, and on systems that refuse options or translate errors."""

import errno
import queue
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.client.failures import CONNECTION_REFUSED, member_failure
from raftkv.common.rpc import stream
from raftkv.common.rpc.frames import PREFACE
from raftkv.common.rpc.sockets import connecting, listening
from tests.support.mock_windows import MockSockets


@pytest.fixture
def windows():
    return MockSockets()


@pytest.fixture
def server():
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(30)
        yield server


def test_connection_to_loopback_turns_off_the_retries_of_a_refusal(windows, server, monkeypatch):
    monkeypatch.setattr(connecting, "prepare_to_connect", windows.module.prepare_to_connect)
    connecting.connect(server.getsockname(), 30).close()
    assert windows.controls == [(0x98000011, b"\xff\xff\xfe\0")]


@pytest.mark.parametrize(("build", "address"), [(22631, "192.0.2.1"), (14393, "127.0.0.1")])
def test_other_machines_and_old_versions_keep_their_retries(build, address):
    windows = MockSockets(build)
    with socket.socket() as unconnected:
        windows.module.prepare_to_connect(unconnected, address)
    assert windows.controls == []


@pytest.mark.parametrize("in_loop", [False, True])
def test_shutdown_ends_a_wait_although_windows_does_not_report_it(windows, monkeypatch, in_loop):
    monkeypatch.setattr(socket.socket, "shutdown", lambda *_: None)
    system, (near, far) = windows.module, socket.socketpair()
    poll = system.new_poll()
    poll.register(near, system.READABLE)
    descriptor = near.fileno()

    def wait(seconds):
        return [*dict(poll.poll(1000 * seconds))] if in_loop else system.select_ready([descriptor], seconds, False)

    with ThreadPoolExecutor() as pool, near, far:
        waiting = pool.submit(wait, 60)
        assert wait(0.01) == []
        system.shut_down(near)
        assert waiting.result(30) == [descriptor]
        with socket.socket(fileno=near.detach()):
            assert wait(0) == [], "another socket has the descriptor now"


def test_reserved_port_is_explained(windows, monkeypatch):
    def refuse(*_):
        raise OSError(10013, "Der Zugriff auf einen Socket war unzulässig")

    monkeypatch.setattr(socket.socket, "bind", refuse)
    monkeypatch.setattr(listening, "FORBIDDEN_PORT", windows.module.FORBIDDEN_PORT)
    with pytest.raises(listening.CannotListen, match=r"50051: Windows has reserved .* choose another port"):
        listening.bind("127.0.0.1:50051")


def test_port_is_not_shared_on_windows(windows):
    with socket.socket() as opened:
        windows.module.allow_rebinding(opened)
        assert not opened.getsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR)


def test_refusal_is_recognized_in_any_language(server, monkeypatch):
    def refuse(*_):
        raise OSError(errno.ECONNREFUSED, "Verbindungsaufbau abgelehnt")

    monkeypatch.setattr(connecting, "_begin", refuse)
    address, ends = f"127.0.0.1:{server.getsockname()[1]}", queue.SimpleQueue()
    stream.Stream(address, "/a/b", print, ends.put)
    status = ends.get(timeout=30)
    assert member_failure(address, status.code, status.details) == CONNECTION_REFUSED


def test_stream_works_if_all_optional_options_are_refused(server, monkeypatch):
    def refuse(self, level, option, value):
        if (level, option) != (socket.SOL_SOCKET, socket.SO_RCVTIMEO):
            raise OSError(errno.ENOPROTOOPT, "refused")

    monkeypatch.setattr(socket.socket, "setsockopt", refuse)
    ends = queue.SimpleQueue()
    stream.Stream(f"127.0.0.1:{server.getsockname()[1]}", "/a/b", print, ends.put)
    with server.accept()[0] as accepted:
        assert accepted.recv(len(PREFACE)) == PREFACE
    ends.get(timeout=30)
