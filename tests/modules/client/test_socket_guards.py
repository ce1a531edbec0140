"""Guards such as pytest-socket patch `socket` in these ways, to keep a program's tests off the network."""

import socket

import pytest

from raftkv import Client, NotApplied
from raftkv.common.rpc.transports import TRANSPORTS


def refuse(*_, **__):
    raise RuntimeError("a test tried to use the network")


class DisabledSocket(socket.socket):
    __new__ = refuse


GUARDS = {
    "allow_hosts": {"socket.socket.connect": refuse},
    "disable_socket": {"socket.socket": DisabledSocket},
    "also_the_resolver": {"socket.socket": DisabledSocket, "socket.getaddrinfo": refuse},
}


@pytest.mark.parametrize("transport", TRANSPORTS)
@pytest.mark.parametrize("guard", GUARDS)
def test_guard_stops_the_client_until_it_is_removed(cluster, monkeypatch, guard, transport):
    with Client(cluster.addresses, 60, transport=transport) as client:
        with monkeypatch.context() as patch:
            for name, replacement in GUARDS[guard].items():
                patch.setattr(name, replacement)
            for call in lambda: client.set("key", "value"), client.lock("lock").acquire:
                with pytest.raises(NotApplied, match=r"this process blocks .*RuntimeError: a test tried") as raised:
                    call()
                assert raised.value.code == "PERMISSION_DENIED"
        assert client.get("key") is None


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_client_reaches_a_host_that_the_guard_allows(cluster, monkeypatch, transport):
    def connect(self, address):
        checked.add("{}:{}".format(*address))
        return unguarded(self, address)

    checked, unguarded = set(), socket.socket.connect
    monkeypatch.setattr(socket.socket, "connect", connect)
    with Client(cluster.addresses, 60, transport=transport) as client:
        assert client.get("key") is None
    assert cluster.leader.address in checked
