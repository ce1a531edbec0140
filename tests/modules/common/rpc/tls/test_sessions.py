"""A server remembers few sessions of TLS 1.2, and checks clients in the same way after it has replaced their cache."""

import ssl
from contextlib import suppress

import pytest

from raftkv.common.rpc.tls.contexts import Policy
from raftkv.common.rpc.tls.files import Pair, PemFile
from raftkv.common.rpc.tls.server import ClientAccess
from tests.support.certificates import Authority

TLS12, TLS13 = ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3
SUITE = "ECDHE-ECDSA-AES128-GCM-SHA256"


@pytest.fixture
def ca(tmp_path):
    return Authority(tmp_path)


def server_of(ca, newest=TLS13):
    own = ca.issue("node")
    pair = Pair(PemFile("CERT", own.cert), PemFile("KEY", own.key))
    policy = Policy(suites=(SUITE,), newest=newest)
    return ClientAccess(pair, PemFile("CA", ca.ca), True, print, policy).reloading.current


def client_of(ca, files, version=TLS12):
    context = ssl.create_default_context(cafile=ca.ca)
    context.maximum_version = version
    context.set_alpn_protocols(["h2"])
    if files:
        context.load_cert_chain(*files)
    return context


def connect(server, client, session=None):
    """Returns the client's and the server's end, after each has read the other's first byte."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = (
        client.wrap_bio(to_client, to_server, False, "localhost", session),
        server.wrap_bio(to_server, to_client, True),
    )
    for end in ends * 3:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    for end in ends:
        end.write(b"!")
    assert [end.read() for end in ends] == [b"!", b"!"]
    return ends


def aged(server, ca):
    """Returns the ends of 50 connections. They stay open, since some Pythons forget the session of a dropped one."""
    client = client_of(ca, ca.issue("old"))
    return client, [connect(server, client) for _ in range(50)]


def test_only_the_latest_sessions_are_kept(ca):
    server = server_of(ca)
    client, connections = aged(server, ca)
    resumed = [connect(server, client, end.session)[1].session_reused for end, _ in reversed(connections)]
    assert resumed[0]
    assert not any(resumed[10:])
    assert server.session_stats()["number"] < 10


@pytest.mark.parametrize("version", [TLS12, TLS13])
def test_old_server_checks_certificates(ca, tmp_path, version):
    server = server_of(ca)
    _, connections = aged(server, ca)
    stranger = Authority(tmp_path, "another CA").issue("stranger")
    for files, reason in (None, "did not return a cert"), (stranger, "issuer"), (ca.issue("late", (), -1), "expired"):
        with pytest.raises(ssl.SSLError, match=reason):
            connect(server, client_of(ca, files, version))
    _, accepted = connect(server, client_of(ca, ca.issue("shop"), version))
    assert (("commonName", "shop"),) in accepted.getpeercert()["subject"]
    assert connections[0][1].write(b"still open") == 10


@pytest.mark.parametrize("newest", [TLS12, TLS13])
def test_old_server_negotiates_as_a_new_one(ca, newest):
    def negotiated():
        end, _ = connect(server, client_of(ca, ca.issue("shop"), TLS13))
        return end.cipher(), end.selected_alpn_protocol(), end.session.has_ticket

    server = server_of(ca, newest)
    at_first = negotiated()
    _connections = aged(server, ca)
    assert negotiated() == at_first
    assert at_first[1:] == ("h2", False)
    assert (at_first[0][0] == SUITE) == (newest == TLS12)
