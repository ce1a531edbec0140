"""The calls of kernel32 and Winsock. The behaviour that Wine lacks is tested with tests/support/mock_windows.py."""

import shutil
import socket
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest

from raftkv.common.rpc.sockets.listening import CannotListen, bind
from raftkv.common.system import sockets as system
from raftkv.common.system.portable import PolledSocket, wait_for
from raftkv.common.system.sockets import shut_down
from raftkv.core.raft.types import HardState
from raftkv.core.storage import Storage
from raftkv.core.storage.disk import OS_DISK, locked_directory
from raftkv.server.peers.transport.probe import seems_stopped
from tests.support.platforms import IS_WINDOWS
from tests.support.storages import MEMBERS, append, entries

pytestmark = pytest.mark.skipif(not IS_WINDOWS, reason="needs Windows")


def test_vote_waits_until_another_program_has_closed_the_metadata(tmp_path, monkeypatch):
    with Storage(tmp_path, member_id=1, members=MEMBERS) as storage, open(tmp_path / "metadata", "rb") as scanner:
        monkeypatch.setattr("raftkv.core.storage.windows.time", SimpleNamespace(sleep=lambda _: scanner.close()))
        storage.persist(HardState(7, 1), [], 0)
        assert scanner.closed
    with Storage(tmp_path, member_id=1, members=MEMBERS) as storage:
        assert storage.hard_state == HardState(7, 1)


def test_locked_directory_with_any_name_can_be_copied(tmp_path):
    with Storage(tmp_path / "données 日本", member_id=1, members=MEMBERS) as storage:
        append(storage, entries(1, 3))
        shutil.copytree(tmp_path / "données 日本", tmp_path / "copy", copy_function=shutil.copyfile)
    with Storage(tmp_path / "copy", member_id=1, members=MEMBERS) as storage:
        assert storage.last_index() == 3


def test_large_write_is_complete_and_offsets_have_64_bits(tmp_path):
    data = bytes(range(251)) * 80_000
    with closing(OS_DISK.create(str(tmp_path / "file"))) as file:
        file.write(3, data)
        assert file.read(0, 1 << 33) == bytes(3) + data
        assert file.read(1 << 32, 10) == b""


def test_second_lock_of_a_directory_waits_for_the_first(tmp_path):
    events = []
    with ExitStack() as first:
        first.enter_context(locked_directory(tmp_path))
        first.callback(events.append, "released")
        with locked_directory(tmp_path, first.close):
            assert events == ["released"]


def test_poll_takes_more_sockets_than_pythons_select():
    poll = system.new_poll()
    with ExitStack() as opened:
        pairs = [[opened.enter_context(end) for end in socket.socketpair()] for _ in range(300)]
        for pair in pairs:
            for end in pair:
                poll.register(end, system.READABLE)
        assert poll.poll(0) == []
        near, far = pairs[-1]
        far.send(b"x")
        assert poll.poll(30_000) == [(near.fileno(), system.READABLE)]
        poll.unregister(near)
        poll.modify(far, system.READABLE | system.WRITABLE)
        assert poll.poll(30_000) == [(far.fileno(), system.WRITABLE)]


def test_shutdown_ends_a_wait_while_the_peer_does_nothing():
    near, far = socket.socketpair()
    with near, far:
        system.shut_down(near)
        assert wait_for([near.fileno()], 30) == [near.fileno()]
        with pytest.raises(OSError, match="10058"):
            near.recv(1)


def test_port_has_one_listener_and_refuses_connections_after_it():
    with bind("127.0.0.1:0")[0] as listening:
        address = f"127.0.0.1:{listening.getsockname()[1]}"
        with pytest.raises(CannotListen, match=r"another process uses it.*netstat"):
            bind(address)
    assert seems_stopped(address)


@pytest.mark.parametrize("is_polled", [False, True])
def test_socket_that_is_closed_during_its_shutdown_stays_open_until_that_returns(is_polled):
    class ClosedByItsReader(socket.socket):
        def shutdown(self, how):
            self.close()
            descriptors.append(self.fileno())

    descriptors, closed = [], ClosedByItsReader()
    descriptor = closed.fileno()
    shut_down(PolledSocket(closed, 1) if is_polled else closed)
    assert descriptors == [descriptor]
    assert closed.fileno() == -1
