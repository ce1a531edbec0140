"""A server listens on each address of a name."""

import socket

from raftkv.common.rpc.sockets.listening import bind, show_host
from tests.support.processes import free_port


def test_address_that_the_system_names_twice_is_used_once(monkeypatch) -> None:
    places = socket.getaddrinfo("127.0.0.1", 0, type=socket.SOCK_STREAM)
    port = free_port()
    twice = [(*each[:4], ("127.0.0.1", port)) for each in places * 2]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: twice)
    [listening] = bind(f"localhost:{port}")
    assert listening.getsockname() == ("127.0.0.1", port)
    listening.close()


def test_only_a_mapped_address_is_shown_as_ipv4() -> None:
    assert [show_host((host, 1)) for host in ("::ffff:10.0.0.1", "::ffff:0:a:1")] == ["10.0.0.1", "[::ffff:0:a:1]"]
