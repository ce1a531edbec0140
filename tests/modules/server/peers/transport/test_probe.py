"""Whether a peer's process has ended."""

import socket
import threading
from types import SimpleNamespace

import pytest

from raftkv.server.peers.transport import probe
from tests.support.ports import free_port


def test_port_where_nobody_listens_belongs_to_a_stopped_process() -> None:
    assert probe.seems_stopped(f"127.0.0.1:{free_port()}")


def test_process_that_listens_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(probe, "_TIMEOUT_S", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        for is_former in (False, True):
            assert not probe.seems_stopped(f"127.0.0.1:{listener.getsockname()[1]}", is_former)


def test_port_that_closes_only_after_the_connection_is_tried_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """A process that ends closes its sockets one after the other."""
    monkeypatch.setattr(probe, "_TIMEOUT_S", 60.0)
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def end() -> None:
            connection, _ = listener.accept()
            listener.close()
            connection.close()

        ending = threading.Thread(target=end)
        ending.start()
        assert probe.seems_stopped(f"127.0.0.1:{listener.getsockname()[1]}")
        ending.join()


@pytest.mark.parametrize("error", [TimeoutError(), socket.gaierror()])
def test_host_that_cannot_be_reached_counts_only_at_a_former_address(
    monkeypatch: pytest.MonkeyPatch, error: OSError
) -> None:
    def connect(*_: object) -> None:
        raise error

    monkeypatch.setattr(probe, "stream", SimpleNamespace(connect=connect))
    assert not probe.seems_stopped("host:1")
    assert probe.seems_stopped("host:1", is_former=True)


def test_server_that_always_hangs_up_is_not_tried_for_ever(monkeypatch: pytest.MonkeyPatch) -> None:
    accepted = []
    monkeypatch.setattr(probe, "_TIMEOUT_S", 60.0)
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def hang_up() -> None:
            for _ in range(3):
                connection, _ = listener.accept()
                accepted.append(connection)
                connection.close()

        server = threading.Thread(target=hang_up)
        server.start()
        assert not probe.seems_stopped(f"127.0.0.1:{listener.getsockname()[1]}")
        server.join()
    assert len(accepted) == 3
