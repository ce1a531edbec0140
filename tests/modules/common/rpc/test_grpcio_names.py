"""How a stream on grpcio finds the addresses of a host name."""

import socket
from queue import SimpleQueue

import pytest

from raftkv.common.rpc.grpcio.stream import GrpcioStream
from raftkv.common.rpc.sockets import connecting
from raftkv.common.rpc.tls.client import ClientTls
from tests.support.bare_rpc import serving
from tests.support.certificates import Authority, server_tls


def call(address, tls=None):
    """Return the response, or the text of the error."""
    heard = SimpleQueue()
    stream = GrpcioStream(address, "/Test/Echo", heard.put, lambda end: heard.put(end.details), connect_s=10, tls=tls)
    stream.send(b"hello", is_last=True)
    return heard.get(timeout=30)


@pytest.mark.parametrize("hosts", [["127.0.0.1"], ["::1", "127.0.0.1"]])
def test_known_addresses_are_used_while_the_name_server_is_down(monkeypatch, hosts):
    look_up = connecting._look_up
    errors = []

    def resolve(host, port, flags=0):
        if flags or errors:
            raise socket.gaierror(socket.EAI_NONAME if flags else errors[-1], "no address")
        return [place for each in hosts for place in look_up(each, port)]

    monkeypatch.setattr(connecting, "_look_up", resolve)
    monkeypatch.setattr(connecting, "_names", connecting._Names())
    with serving() as server:
        address = server.address.replace("127.0.0.1", "localhost")
        assert call(address) == b"hello"
        errors.append(socket.EAI_AGAIN)
        assert call(address) == b"hello"
        errors.append(socket.EAI_NONAME)
        assert call(address) == "cannot resolve the host"


@pytest.mark.parametrize(
    ("name", "outcome"), [("localhost", b"hello"), ("127.0.0.1", "the server's certificate is not accepted")]
)
def test_certificate_is_checked_against_the_name_and_not_its_address(tmp_path, name, outcome):
    authority = Authority(tmp_path)
    with serving(tls=server_tls(authority.issue("server", (name,)))) as server:
        assert call(server.address.replace("127.0.0.1", "localhost"), ClientTls(authority.ca)) == outcome
