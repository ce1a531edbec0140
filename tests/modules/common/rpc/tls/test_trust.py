"""Which connections a revocation, a dropped CA and an expiry refuse or end, and which clients a server remembers."""

import socket
import ssl
import time
from contextlib import ExitStack
from queue import SimpleQueue
from types import SimpleNamespace

import grpc
import pytest
from grpc.experimental.session_cache import ssl_session_cache_lru

from raftkv.common.rpc import frames
from raftkv.common.rpc.connection import RpcMethod
from raftkv.common.rpc.grpcio.server import GrpcioServer, GrpcioSockets
from raftkv.common.rpc.stream import Stream
from raftkv.common.rpc.tls import recent_clients
from raftkv.common.rpc.tls.client import ClientTls
from raftkv.common.rpc.tls.der import Fields, parse_pem
from raftkv.common.rpc.tls.expiry import REMEMBERED_S
from raftkv.common.rpc.tls.files import Pair, PemFile
from raftkv.common.rpc.tls.members import MemberTls
from raftkv.common.rpc.tls.recent_clients import RecentClients
from raftkv.common.rpc.tls.revocation import REVOKED
from raftkv.common.rpc.tls.server import ClientAccess, ServerTls
from raftkv.common.rpc.tls.trust import DROPPED, EXPIRED, Peer
from raftkv.tools.certificates import new_ca
from tests.support.bare_rpc import Echo, serving
from tests.support.certificates import Authority
from tests.support.processes import wait_until

SERVED = b"served"


def replace(path, content):
    path.with_suffix(".new").write_bytes(content)
    path.with_suffix(".new").replace(path)


def fields(files):
    return parse_pem(files.cert.read_bytes())[0]


def pair(files):
    return Pair(PemFile("CERT", files.cert), PemFile("KEY", files.key))


class Site:
    """The files of a node that trusts two CAs with the same name, and has a certificate of the new one."""

    def __init__(self, folder, stack):
        self.stack, self.notes = stack, []
        for name in "old", "new":
            (folder / name).mkdir()
        self.old, self.new = Authority(folder / "old"), Authority(folder / "new")
        self.own = self.new.issue("node")
        self.ca, self.both, self.crl = folder / "ca.pem", folder / "both.pem", folder / "crl.pem"
        for path in self.ca, self.both:
            path.write_bytes(self.old.ca.read_bytes() + self.new.ca.read_bytes())
        self.revoke()
        ca, crl = PemFile("CA", self.ca), PemFile("CRL", self.crl)
        self.clients = ClientAccess(pair(self.own), ca, False, self.note, crl=crl)
        self.members = MemberTls(pair(self.own), ca, "", False, self.note, crl=crl)
        self.tls = ServerTls(self.clients, self.members, False)

    def note(self, level, line):
        self.notes.append(line)

    def revoke(self, *revoked):
        replace(self.crl, self.old.revocation_list(*(each.cert for each in revoked)))

    def distrust(self, reason, files):
        if reason == REVOKED:
            self.revoke(files)
        else:
            replace(self.ca, self.new.ca.read_bytes())
        self.tls.refresh()

    def client(self, files=()):
        return ClientTls(self.both, *files)

    def member(self, files):
        return MemberTls(pair(files), PemFile("CA", self.both), "", False, self.note)

    def serve(self, tls=None):
        return self.stack.enter_context(serving(tls=tls or self.tls)).address

    def serve_on_grpcio(self):
        sockets = GrpcioSockets(1 << 20, self.tls.clients)
        address = f"127.0.0.1:{sockets.listen('127.0.0.1:0')}"
        server = GrpcioServer(sockets, lambda _: RpcMethod(Echo), print, 1 << 20, 10, 10, self.tls)
        server.start()
        self.stack.callback(server.close)
        return address

    def connect(self, address, tls):
        """Returns a function that sends a message, and returns SERVED or why the stream has ended."""
        heard = SimpleQueue()
        stream = Stream(address, "/Test/Echo", heard.put, lambda end: heard.put(end.details), tls=tls)
        self.stack.callback(stream.cancel)

        def ask():
            stream.send(SERVED)
            return heard.get(timeout=30)

        return ask


@pytest.fixture
def site(tmp_path):
    with ExitStack() as stack:
        yield Site(tmp_path, stack)


@pytest.fixture
def expire(monkeypatch):
    """Lets a week pass for the checks after a handshake. OpenSSL keeps the real time."""
    later = SimpleNamespace(time=lambda: time.time() + 7 * 86400)
    return lambda: monkeypatch.setattr("raftkv.common.rpc.tls.trust.time", later)


@pytest.mark.parametrize("reason", [REVOKED, DROPPED])
@pytest.mark.parametrize("kind", [Site.client, Site.member])
def test_only_the_incoming_connections_concerned_end(site, kind, reason):
    address, leaked = site.serve(), site.old.issue("leaked")
    callers = kind(site, leaked), kind(site, site.new.issue("good")), site.client()
    asks = [site.connect(address, tls) for tls in callers]
    assert [ask() for ask in asks] == [SERVED] * 3
    site.distrust(reason, leaked)
    wait_until(lambda: f"ends its connections with 'leaked': {reason}" in site.notes, "the node says why")
    assert [ask() == SERVED for ask in asks] == [False, True, True]
    assert [site.connect(address, tls)() == SERVED for tls in callers] == [False, True, True]
    assert "leaked" not in [each.peer.name for each in site.clients.recent.sightings()]


@pytest.mark.parametrize("reason", [REVOKED, DROPPED])
@pytest.mark.parametrize("polls", [False, True], ids=["blocking", "as on macOS"])
def test_member_ends_its_own_connections_to_a_member_that_it_no_longer_trusts(site, reason, polls, monkeypatch):
    if polls:
        monkeypatch.setattr("raftkv.common.rpc.stream.needs_polling", lambda connected: True)
    leaked = site.old.issue("leaked")
    addresses = [site.serve(ServerTls(None, site.member(files), False)) for files in (leaked, site.new.issue("good"))]
    asks = [site.connect(address, site.members) for address in addresses]
    assert [ask() for ask in asks] == [SERVED] * 2
    site.distrust(reason, leaked)
    assert [ask() == SERVED for ask in asks] == [False, True]
    assert "not accepted" in site.connect(addresses[0], site.members)()


def test_connection_outlasts_an_expiry_a_renewed_ca_and_damaged_files(site, expire):
    ask = site.connect(site.serve(), site.client(site.old.issue("shop")))
    assert ask() == SERVED
    expire()
    renewed = new_ca("test CA", 20, key=site.old.own.key).certificate_pem() + site.new.ca.read_bytes()
    for path, content in (site.ca, renewed), (site.ca, b""), (site.crl, b"half written"):
        replace(path, content)
        site.tls.refresh()
        assert ask() == SERVED


@pytest.mark.parametrize("presents_it", [True, False])
def test_connection_outlasts_the_change_from_an_intermediate_ca_to_its_root_if_a_new_one_works(site, presents_it):
    middle = Authority(site.ca.parent, "middle", site.new)
    files = middle.issue("shop")
    if presents_it:
        replace(files.cert, files.cert.read_bytes() + middle.ca.read_bytes())
    replace(site.ca, middle.ca.read_bytes() + site.new.ca.read_bytes())
    site.tls.refresh()
    ask = site.connect(address := site.serve(), site.client(files))
    assert ask() == SERVED
    site.distrust(DROPPED, files)
    assert (site.connect(address, site.client(files))() == SERVED) == presents_it
    wait_until(lambda: presents_it or any(DROPPED in line for line in site.notes), "the node says why")
    assert (ask() == SERVED) == presents_it


def test_ca_that_is_commented_out_is_dropped(site):
    comments = b"".join(b"# " + line for line in site.old.ca.read_bytes().splitlines(keepends=True))
    replace(site.ca, comments + site.new.ca.read_bytes())
    site.tls.refresh()
    assert site.clients.trust.cas == parse_pem(site.new.ca.read_bytes())


def handshake(site, address, context, session=None):
    plain = socket.create_connection(("127.0.0.1", int(address.rpartition(":")[2])), 30)
    return site.stack.enter_context(context.wrap_socket(plain, server_hostname="localhost", session=session))


def resumed(site, files, earlier=0):
    """A connection that has resumed a session of TLS 1.2, and has sent nothing yet. Before its session, there were
    `earlier` others."""
    address, context = site.serve(), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.load_verify_locations(site.both)
    context.load_cert_chain(*files)
    for _ in range(earlier):
        handshake(site, address, context)
    second = handshake(site, address, context, handshake(site, address, context).session)
    assert second.session_reused
    return second


@pytest.mark.parametrize("earlier", [0, 9], ids=["first cache", "replaced cache"])
@pytest.mark.parametrize("reason", [REVOKED, DROPPED, EXPIRED])
def test_resumed_session_is_checked(site, expire, reason, earlier):
    connection = resumed(site, files := site.old.issue("shop"), earlier)
    expire() if reason == EXPIRED else site.distrust(reason, files)
    connection.sendall(b"GET / HTTP/1.1\r\n\r\n")
    assert reason.encode() in connection.recv(1000)


def test_resumed_session_is_served_until_its_ca_is_dropped(site):
    connection = resumed(site, files := site.old.issue("shop"))
    connection.sendall(frames.PREFACE + frames.settings())
    wait_until(site.clients.recent.sightings, "the client is accepted")
    site.distrust(DROPPED, files)
    wait_until(lambda: not connection.recv(1000), "the connection ends")


def test_grpcio_ends_the_calls_of_a_dropped_ca(site):
    address = site.serve_on_grpcio()
    asks = [site.connect(address, site.client(ca.issue(name))) for ca, name in ((site.old, "a"), (site.new, "b"))]
    assert [ask() for ask in asks] == [SERVED] * 2
    site.distrust(DROPPED, None)
    wait_until(lambda: any(DROPPED in line for line in site.notes), "the node says why")
    assert [ask() == SERVED for ask in asks] == [False, True]
    assert [each.peer[:2] for each in site.clients.recent.sightings()] == [("b", "127.0.0.1")]


def test_grpcio_refuses_an_expired_certificate_only_on_a_new_connection(site, expire):
    address, (cert, key) = site.serve_on_grpcio(), site.old.issue("shop")
    credentials = grpc.ssl_channel_credentials(*(path.read_bytes() for path in (site.new.ca, key, cert)))
    options = {"ssl_session_cache": ssl_session_cache_lru(1), "use_local_subchannel_pool": 1, "enable_http_proxy": 0}
    options["ssl_target_name_override"] = "localhost"  # sessions are kept by name

    def connect():
        channel = grpc.secure_channel(address, credentials, [(f"grpc.{key}", each) for key, each in options.items()])
        return site.stack.enter_context(channel).unary_unary("/Test/Echo")

    calls = connect(), connect()
    assert [call(SERVED, 30) for call in calls] == [SERVED] * 2
    expire()
    assert [call(SERVED, 30) for call in calls] == [SERVED] * 2
    with pytest.raises(grpc.RpcError, match=EXPIRED):
        connect()(SERVED, 30)


def test_expiry_times_are_those_of_the_files_in_use(site):
    before, renewed = site.tls.expiry_times(), site.new.issue("node", valid_days=9)
    assert before["CERT"].end == fields(site.own).not_after
    replace(site.own.cert, renewed.cert.read_bytes())
    for _ in range(2):
        site.tls.refresh()
    assert site.tls.expiry_times() == before
    assert "the key does not belong" in site.clients.reloading.refusal
    replace(site.own.key, renewed.key.read_bytes())
    site.tls.refresh()
    assert (site.tls.expiry_times()["CERT"].end, site.clients.reloading.refusal) == (fields(renewed).not_after, "")


# ---- recent clients --------------------------------------------------------------------------------------------------


class Connection:
    is_open = True


class Memory(RecentClients):
    def __init__(self, site):
        self.now, self.trust = 0.0, site.clients.trust
        super().__init__(self.trust, lambda: self.now)

    def connect(self, name, issued, host="a"):
        """The connection lasts while the caller keeps the result."""
        peer = Peer(name, host, (Fields(f"{name}{issued}".encode(), 1, issued, issued + 100, b""),), ())
        self.trust.admit(connection := Connection(), peer)
        self.add(peer)
        return connection

    def listed(self):
        return sorted((each.peer.name, each.peer.chain[0].not_before, each.peer.host) for each in self.sightings())


def test_renewal_replaces_a_certificate_unless_another_process_still_presents_it(site):
    memory = Memory(site)
    connections = [memory.connect("shop", 1), memory.connect("shop", 1, "b"), memory.connect("shop", 2)]
    assert memory.listed() == [("shop", 1, "b"), ("shop", 2, "a")]
    connections += [memory.connect("shop", 1), memory.connect("shop", 2)]
    assert ("shop", 1, "a") in memory.listed()
    connections.clear()
    memory.connect("shop", 2)
    assert memory.listed() == [("shop", 1, "b"), ("shop", 2, "a")]


def test_client_is_remembered_while_it_is_connected_or_is_refused_for_its_expiry(site):
    memory = Memory(site)
    connection = memory.connect("worker", 1)
    memory.connect("gone", 1)
    memory.connect("refused", 1, "b")
    memory.now += REMEMBERED_S - 1
    memory.keep_expired("b")
    memory.now += 2
    memory.tick()
    connection.is_open = False
    assert memory.listed() == [("refused", 1, "b"), ("worker", 1, "a")]
    memory.now += REMEMBERED_S
    assert memory.listed() == []


def test_client_may_connect_while_another_is_refused_for_its_expiry(site, monkeypatch):
    memory = Memory(site)
    memory.connect("refused", 1)
    keep = memory.keep
    with monkeypatch.context() as patch:
        patch.setattr(memory, "keep", lambda peers: (memory.connect("other", 1), keep(peers)))
        memory.keep_expired("a")
    assert memory.listed() == [("other", 1, "a"), ("refused", 1, "a")]


def test_memory_is_bounded_and_keeps_the_first_to_expire(site, monkeypatch):
    monkeypatch.setattr(recent_clients, "MAX_CLIENTS", 3)
    memory = Memory(site)
    memory.connect("late", 9)
    for host in "abcdef":
        memory.connect("pods", 5, host)
    assert (memory.listed(), memory.has_more) == ([("late", 9, "a"), ("pods", 5, "e"), ("pods", 5, "f")], False)
    for issued in 7, 1, 8:
        memory.connect(f"app{issued}", issued)
    assert ([name for name, *_ in memory.listed()], memory.has_more) == (["app1", "app7", "pods"], True)
    for host in range(1000):
        memory.add_refusal(str(host), REVOKED)
    assert len(memory.refusals()) == recent_clients.MAX_REFUSALS
    memory.now += REMEMBERED_S
    assert (memory.refusals(), memory.has_more) == ({}, False)
