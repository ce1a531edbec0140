"""TLS between members on grpcio, which does the handshakes itself."""

import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from queue import SimpleQueue
from types import SimpleNamespace

import grpc
import pytest

from raftkv.common.rpc.call import DISCARD
from raftkv.common.rpc.connection import RpcMethod
from raftkv.common.rpc.grpcio.server import GrpcioServer, GrpcioSockets
from raftkv.common.rpc.grpcio.stream import GrpcioStream
from raftkv.common.rpc.tls.client import ClientTls
from raftkv.common.rpc.tls.files import Pair, PemFile
from raftkv.common.rpc.tls.members import MemberTls
from raftkv.common.rpc.tls.server import ClientAccess, ServerTls
from tests.support.certificates import Authority

STATUS = b"s" * 5000
"""As a trailer, it is longer than grpcio accepts by default."""


class Site:
    def __init__(self, folder, stack):
        self.authority = Authority(folder)
        self.heard = SimpleQueue()
        """For each call, whether the server takes it for a member's, and then the status with which it has ended."""
        self._stack = stack

    def member(self, files):
        pair = Pair(PemFile("cert", files.cert), PemFile("key", files.key))
        return MemberTls(pair, PemFile("ca", self.authority.ca), "", False, print, checks_hosts=True)

    def serve(self, files, addresses=("127.0.0.1:1", "kv2.example:1")):
        members = self.member(files)
        known = SimpleNamespace(addresses=lambda: addresses, refresh=lambda: None, describe=lambda: STATUS)
        clients = ClientAccess(members.pair, members.trust.ca_certs, True, print)
        self.tls = ServerTls(clients, members, False).with_members(known)
        method = RpcMethod(lambda call: self.heard.put(call.is_member) or DISCARD)
        sockets = GrpcioSockets(1 << 20, self.tls.clients)
        self.address = f"127.0.0.1:{sockets.listen('127.0.0.1:0')}"
        server = GrpcioServer(sockets, lambda _: method, print, 1 << 20, 10, 10, self.tls)
        server.start()
        self._stack.callback(server.close)

    def call(self, tls):
        stream = GrpcioStream(self.address, "/Test/Who", print, self.heard.put, connect_s=30, tls=tls)
        self._stack.callback(stream.cancel)
        return self.heard.get(timeout=60)


@pytest.fixture
def site(tmp_path):
    with ExitStack() as stack:
        yield Site(tmp_path, stack)


def test_member_needs_the_claim_and_a_certificate_for_a_known_host(site):
    own = site.authority.issue("node")
    site.serve(own)
    assert site.call(site.member(own)) is True
    assert site.call(site.member(site.authority.issue("node", ("*.other.example", "KV2.example")))) is True
    assert site.call(ClientTls(site.authority.ca, *own)) is False
    refusal = site.call(site.member(site.authority.issue("kv2.example", ("kv3.example",))))
    assert "not for the host of any member" in refusal.details
    assert refusal.attachment == STATUS


def test_member_checks_the_name_of_the_server(site):
    site.serve(site.authority.issue("node", ("kv2.example",)))
    assert site.call(site.member(site.authority.issue("node"))).details == "the server's certificate is not accepted"


def test_member_checks_the_name_and_not_the_address_that_it_stands_for(site):
    own = site.authority.issue("node", ("127.0.0.1",))
    site.serve(own)
    site.address = site.address.replace("127.0.0.1", "localhost")
    assert site.call(site.member(own)).details == "the server's certificate is not accepted"


def test_member_does_not_take_a_user_for_a_server(site):
    """grpcio would accept the common name of a certificate without other names."""
    user = site.authority.issue("localhost", ())
    credentials = grpc.ssl_server_credentials([(user.key.read_bytes(), user.cert.read_bytes())])
    with ThreadPoolExecutor(1) as pool:
        server = grpc.server(pool)
        site.address = f"localhost:{server.add_secure_port('localhost:0', credentials)}"
        server.start()
        refusal = site.call(site.member(site.authority.issue("node")))
        server.stop(0).wait()
    assert refusal.details == "the server's certificate is not accepted"


def test_both_sides_keep_the_old_files_while_members_would_refuse_the_new_ones(site):
    own = site.authority.issue("node")
    site.serve(own)
    site.tls.members.require_fit("127.0.0.1:1")
    for source, target in zip(site.authority.issue("node", ("elsewhere.example",)), own, strict=True):
        shutil.copy(source, target)
        site.tls.refresh()
        assert site.call(site.tls.members) is True


def test_member_ends_its_calls_when_it_drops_a_ca(site, tmp_path):
    site.serve(site.authority.issue("node"))
    new = Authority(tmp_path, "new")
    site.authority.ca.write_bytes(site.authority.ca.read_bytes() + new.ca.read_bytes())
    site.tls.refresh()
    member = site.member(new.issue("renewed"))
    member_ca = tmp_path / "own-ca.pem"
    shutil.copy(site.authority.ca, member_ca)
    member = MemberTls(member.pair, PemFile("ca", member_ca), "", False, print, checks_hosts=True)
    assert site.call(member) is True
    shutil.copy(new.ca, member_ca)
    member.trust.refresh()
    assert site.heard.get(timeout=60).details == "a CA is no longer trusted"
    assert site.call(member).details == "the server's certificate is not accepted"


def test_member_is_reached_by_its_host_name(tmp_path):
    with ExitStack() as stack:
        setting = Site(tmp_path, stack)
        files = setting.authority.issue("member", ("localhost",))
        setting.serve(files, addresses=("localhost:1",))
        setting.address = setting.address.replace("127.0.0.1", "localhost")
        assert setting.call(setting.member(files)) is True
