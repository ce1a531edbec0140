"""A client with TLS, and what it says if that fails."""

import socketserver
import threading
from contextlib import contextmanager

import grpc
import pytest

from raftkv import Client, NotApplied
from raftkv.client.inheritance import _copy
from raftkv.common.rpc.tls.files import Pair, PemFile
from raftkv.common.rpc.tls.server import ClientAccess, ServerTls
from tests.support.bare_rpc import serving
from tests.support.certificates import Authority
from tests.support.fake_cluster import FakeCluster
from tests.support.processes import wait_until


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("certificates"))


def credentials(files):
    return grpc.ssl_server_credentials([(files.key.read_bytes(), files.cert.read_bytes())])


@pytest.fixture(scope="module")
def cluster(authority):
    with FakeCluster(credentials=credentials(authority.issue("server"))) as cluster:
        yield cluster


def failure(addresses, **options):
    with Client(addresses, timeout=30, **options) as client, pytest.raises(NotApplied) as caught:
        client.get("key")
    return str(caught.value)


def test_client_finds_the_members_with_tls(cluster, authority):
    with Client(cluster.addresses[2:], ca=authority.ca) as client:
        client.set("key", "value")
        assert client.get("key") == b"value"
        assert len(client.members()) == 3


def test_call_waits_while_certificates_are_replaced(authority, tmp_path):
    """For a moment, the client knows only the new CA, and the member has the old certificate."""
    ca = tmp_path / "ca.pem"
    ca.write_bytes(authority.ca.read_bytes())
    with (
        FakeCluster(size=1, credentials=credentials(authority.issue("server"))) as cluster,
        Client(cluster.addresses, timeout=30, ca=ca) as client,
    ):
        client.set("key", "1")
        ca.write_bytes(Authority(tmp_path, "new").ca.read_bytes())
        cluster.leader.kill()
        cluster.leader.start()
        waiting = client.set_async("key", "2")
        wait_until(lambda: "certificate" in client.status()[0].error, "the client refuses the certificate")
        ca.write_bytes(authority.ca.read_bytes())
        waiting.result()


def test_https_address_trusts_the_systems_cas(cluster, authority, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(authority.ca))
    for arguments in (
        {"addresses": [f"https://{cluster.addresses[0]}"]},
        {"addresses": cluster.addresses, "tls": True},
    ):
        with Client(**arguments) as client:
            client.set("key", "value")
    with pytest.raises(ValueError, match="before all, or none"):
        Client([f"https://{cluster.addresses[0]}", cluster.addresses[1]])


@contextmanager
def server(files, ca=None):
    """The address of a server that asks for a client's certificate of the CA `ca`."""
    pair = Pair(PemFile("TLS_CERT", files.cert), PemFile("TLS_KEY", files.key))
    clients = ClientAccess(pair, ca and PemFile("TLS_CA", ca), ca is not None, note=lambda level, line: None)
    with serving(tls=ServerTls(clients, None, accepts_plain=False)) as started:
        yield [started.address]


def test_errors_name_the_cause_and_what_to_do(authority, tmp_path):
    own, alice = authority.issue("server"), authority.issue("alice")
    foreign = Authority(tmp_path, "foreign")
    late, other = authority.issue("late", valid_days=-1), authority.issue("other", names=("other.example",))
    with server(own, authority.ca) as address:
        assert "this port needs TLS; give the CA certificate" in failure(address)
        assert "give the CA certificate that signed the server's" in failure(address, ca=foreign.ca)
        assert "the latest copy of your profile" in failure(address, ca=foreign.ca)
        assert "give a client's certificate and its key" in failure(address, ca=authority.ca)
        certificates = {
            "renew the client's certificate": late,
            "signed by a CA in the server's TLS_CA": foreign.issue("alice"),
            "append its intermediate CAs": Authority(tmp_path, "team", authority).issue("alice"),
        }
        for text, (cert, key) in certificates.items():
            assert text in failure(address, ca=authority.ca, cert=cert, key=key)
        with Client(address, ca=authority.ca, cert=alice.cert, key=alice.key) as client:
            assert client.status()[0].error == "not a raftkv node"  # but it accepts the connection
    with FakeCluster(size=1, credentials=credentials(late)) as cluster:  # a raftkv node does not start with this one
        assert "has expired; renew it, or check this machine's clock" in failure(cluster.addresses, ca=authority.ca)
    with server(other) as address:
        assert "use an address that the certificate names" in failure(address, ca=authority.ca)
    with serving() as plain:
        assert "does not speak TLS at all" in failure([plain.address], ca=authority.ca)


@pytest.mark.parametrize("response", [b"", b"\x16\x03\x03\x00\x04\x02\0\0\0"], ids=["lost node", "damaged record"])
def test_broken_tunnel_is_no_reason_to_drop_tls(authority, response):
    def respond(connection, *_):
        connection.recv(1 << 16)
        connection.sendall(response)

    with socketserver.TCPServer(("127.0.0.1", 0), respond) as tunnel:
        threading.Thread(target=tunnel.serve_forever, daemon=True).start()
        try:
            text = failure([f"127.0.0.1:{tunnel.server_address[1]}"], ca=authority.ca)
        finally:
            tunnel.shutdown()
    assert "any tunnel or proxy there" in text
    assert "leave out" not in text


def test_client_that_release_0_1_0_has_pickled_may_have_its_paths_as_texts(cluster, authority):
    with _copy(Client, cluster.addresses, 30.0, {"ca": str(authority.ca), "cert": None, "tls": True}) as client:
        client.set("pickled", "value")
        assert client.get("pickled") == b"value"
