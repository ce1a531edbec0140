"""Which CAs of a file count for its expiry, and how mistakes in certificates and their files are explained."""

import ssl
import time

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from raftkv.common.rpc.tls.files import Pair, PemFile, TlsError
from raftkv.common.rpc.tls.members import MemberTls
from raftkv.common.rpc.tls.server import ClientAccess, ServerTls
from raftkv.tools.certificates import as_pem, new_ca, new_certificate
from tests.support.certificates import LOCAL, Files, server_tls


@pytest.fixture(scope="module")
def made():
    """The name of a certificate -> the certificate and its key. A CA's name ends with the days that it has left."""
    root, other = new_ca("root", 900), new_ca("other root", 7)
    issuing = new_ca("issuing", 20, root)
    return {
        "node": new_certificate("node", LOCAL, 365, issuing),
        "root900": root,
        "root5": new_ca("root", 5, key=root.key),
        "expired": new_ca("root", -1, key=root.key),
        "cross6": new_ca("root", 6, other, root.key),
        "other7": other,
        "issuing20": issuing,
        "issuing400": new_ca("issuing", 400, root, issuing.key),
        "namesake3": new_ca("issuing", 3, root),
        "namesake800": new_ca("issuing", 800, root),
        "stranger50": new_ca("stranger", 50),
        "rsa9": new_ca("root", 9, key=rsa.generate_private_key(65537, 2048)),
    }


@pytest.fixture
def write(tmp_path, made):
    def write(file, names):
        (tmp_path / file).write_bytes(as_pem(*(made[name].certificate for name in names.split())))
        return tmp_path / file

    return write


@pytest.fixture
def key(tmp_path, made):
    (tmp_path / "key").write_bytes(made["node"].key_pem())
    return tmp_path / "key"


def days_left(tls):
    return round((tls.expiry_times()["TLS_CA"].end - time.time()) / 86400)


@pytest.mark.parametrize(
    ("chain", "cas", "days"),
    [
        ("node", "issuing20 root900", 20),
        ("node", "root900 issuing20 issuing400", 400),
        ("node", "issuing400 root5 stranger50", 5),
        ("node", "issuing400 root5 root900", 400),
        ("node", "issuing400 namesake3 other7 root900", 400),
        ("node", "issuing20 namesake800 root900", 20),
        ("node", "issuing400 cross6 other7 root900", 400),
        ("node issuing20", "root900 other7", 900),
        ("node issuing400", "root5 stranger50", 5),
        ("node issuing400", "namesake3 root900", 900),
        ("node issuing400", "issuing20 root900", 20),
        ("node issuing400", "other7 stranger50", 50),
    ],
)
def test_ca_file_expires_with_the_first_ca_that_the_node_needs(write, key, chain, cas, days):
    assert days_left(server_tls(Files(write("cert", chain), key), write("ca", cas))) == days


def test_ca_file_of_both_sides_counts_the_cas_of_both(tmp_path, made, write, key):
    peer = tmp_path / "peer.crt", tmp_path / "peer.key"
    new_certificate("peer", LOCAL, 365, made["stranger50"]).save(*peer)
    ca = PemFile("TLS_CA", write("ca", "issuing20 root900 stranger50"))
    clients = ClientAccess(Pair(PemFile("TLS_CERT", write("cert", "node")), PemFile("TLS_KEY", key)), ca, False, print)
    members = MemberTls(Pair(*(PemFile("PEER_TLS_CERT", path) for path in peer)), ca, "", False, print)
    assert days_left(ServerTls(clients, members, False)) == 20


@pytest.mark.parametrize(
    ("chain", "cause"),
    [
        ("issuing20 node", "TLS_CERT: .* wrong order"),
        ("root900 issuing20 node", "TLS_CERT: .* wrong order"),
        ("rsa9 issuing20 node", "TLS_CERT: .* wrong order"),
        ("namesake3 root900", "TLS_KEY: .* does not belong"),
        ("rsa9", "TLS_KEY: .* does not belong"),
    ],
)
def test_chain_in_the_wrong_order_is_told_from_a_wrong_key(write, key, chain, cause):
    with pytest.raises(TlsError, match=cause):
        server_tls(Files(write("cert", chain), key))


@pytest.mark.parametrize("joined", ["chain", "cas", "certificate and key", "key and certificate"])
def test_files_joined_without_a_newline_are_named_as_the_cause(write, key, joined):
    cert, ca = write("cert", "node issuing20"), write("ca", "issuing20 root900")
    parts = {
        "chain": (cert, ca),
        "cas": (ca, ca),
        "certificate and key": (cert, key),
        "key and certificate": (key, cert),
    }
    first, second = (path.read_bytes() for path in parts[joined])
    file = ca if joined == "cas" else cert
    file.write_bytes(first.rstrip() + second)
    with pytest.raises(TlsError, match=f"{file.name}: two PEM blocks are joined without a newline"):
        server_tls(Files(cert, cert if "key" in joined else key), ca)


@pytest.mark.parametrize(
    ("cas", "host", "reason"),
    [
        ("stranger50", "127.0.0.1", "it does not trust the node's CA"),
        ("namesake800", "127.0.0.1", "it does not trust the node's CA"),
        ("issuing20 root900", "other.example", "it does not accept the node's certificate"),
        ("issuing20 expired", "127.0.0.1", "the node's certificate or a CA has expired for it"),
    ],
)
def test_node_records_why_a_client_refuses_its_certificate(write, key, cas, host, reason):
    clients = server_tls(Files(write("cert", "node"), key)).clients
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(write("ca", cas))
    client = context.wrap_bio(to_client, to_server, server_hostname=host)
    server = clients.reloading.current.wrap_bio(to_server, to_client, server_side=True)
    for end in client, server, client, server:
        with pytest.raises(ssl.SSLError) as failure:  # the first two only wait for data
            end.do_handshake()
    clients.note_failure("192.0.2.1", failure.value)
    assert [*clients.recent.refusals()] == [("192.0.2.1", reason)]
