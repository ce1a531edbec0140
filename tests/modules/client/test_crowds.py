"""Many clients that connect with TLS at once must not keep the members busy with handshakes."""

import socket
import ssl
import threading
import time
from contextlib import suppress
from types import SimpleNamespace

import pytest

from raftkv import Client, NotApplied
from raftkv.client.discovery.routes import cut_off_from_leader
from raftkv.client.discovery.search import Search
from raftkv.client.pipeline.calls import GET, PendingCall
from raftkv.client.pipeline.session import ClientSession
from raftkv.client.pipeline.supervisor import Supervisor
from raftkv.common.protocol.member_call import CONNECT_S
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.tls.secure_socket import SecureSocket
from raftkv.wire.raft_pb2 import Member, StatusReply
from tests.modules.client.discovery.test_search import OneThread
from tests.modules.client.timeouts import timeout_of
from tests.support.certificates import Authority
from tests.support.fake_cluster import FakeCluster

LEADER, FOLLOWER = "kv:1", "kv:2"


class Members:
    """They respond when the test says so, by its clock."""

    login, renewal, has_tls, now = None, None, True, 100.0

    def __init__(self):
        self.search = Search(OneThread(), [LEADER, FOLLOWER], self)
        self.calls = {}

    def call(self, address, method, request, ended, **timeouts):
        self.calls[address] = SimpleNamespace(ended=ended, is_proxied=False, cancel=lambda: None, **timeouts)
        return self.calls[address]

    def search_for(self, seconds):
        for _ in range(round(seconds * 100)):
            self.search.poll()
            self.now += 0.01

    def respond(self, address, leader_id=1):
        id, members = int(address[-1]), [Member(id=1, address=LEADER), Member(id=2, address=FOLLOWER)]
        role = "leader" if id == leader_id else "follower"
        reply = StatusReply(id=id, role=role, term=1, leader_id=leader_id, cluster_id=b"id", members=members)
        self.calls.pop(address).ended(reply.SerializeToString(), RpcError(StatusCode.OK, ""))

    def refuse(self, address):
        self.calls.pop(address).ended(b"", RpcError(StatusCode.UNAVAILABLE, "connection refused"))


@pytest.fixture
def members(monkeypatch):
    members = Members()
    for module in ("discovery.search", "discovery.routes"):
        monkeypatch.setattr(f"raftkv.client.{module}.monotonic", lambda: members.now)
    return members


def test_member_that_was_down_gets_time_for_its_handshakes_until_it_is_fast_again(members):
    members.search_for(0.01)
    first = members.calls[FOLLOWER]
    members.refuse(FOLLOWER)
    members.search_for(0.2)
    assert members.calls[FOLLOWER].silence_s > CONNECT_S > first.silence_s
    assert members.calls[FOLLOWER].connect_s == first.connect_s, "its name may have a new address"
    members.respond(FOLLOWER)
    members.search_for(1)
    assert members.calls[FOLLOWER].silence_s <= first.silence_s


def test_failure_behind_a_proxy_gives_the_next_call_no_time_for_handshakes(members):
    members.search_for(0.01)
    members.calls[FOLLOWER].is_proxied = True
    members.refuse(FOLLOWER)
    members.search_for(0.2)
    assert members.calls[FOLLOWER].silence_s < CONNECT_S


def test_overloaded_follower_is_left_alone_for_a_while_if_its_leader_may_still_respond(members):
    members.search_for(2)
    members.respond(FOLLOWER)
    members.search_for(3)
    assert FOLLOWER not in members.calls
    members.search_for(3)
    assert FOLLOWER in members.calls


@pytest.mark.parametrize("reason", ["it is only distant", "it knows no leader", "its leader is down"])
def test_slow_follower_is_asked_in_the_next_round(members, reason):
    members.search_for(0.9 if reason == "it is only distant" else 2)
    members.respond(FOLLOWER, leader_id=0 if reason == "it knows no leader" else 1)
    if reason == "its leader is down":
        members.refuse(LEADER)
    members.search_for(1.5)
    assert FOLLOWER in members.calls


def test_late_response_of_an_overloaded_leader_begins_no_search_at_once(members):
    members.search_for(2)
    members.respond(LEADER)
    session = ClientSession(10.0, time.time)
    supervisor = Supervisor(session, members.search, 10.0)
    session.submit(PendingCall(GET, b"key", b"", b"", members.now + 10.0))
    supervisor.poll(members.now)
    assert session.next_requests(members.now)
    supervisor.poll(members.now + 3)
    assert not supervisor.needs_search
    supervisor.poll(members.now + 5)
    assert supervisor.needs_search


@pytest.mark.parametrize(("named_leader", "is_alternative"), [(1, False), (0, True), (3, True)])
def test_follower_of_a_stalled_leader_is_no_reason_to_reconnect(members, named_leader, is_alternative):
    members.search_for(0.5)
    members.respond(FOLLOWER, leader_id=named_leader)
    [balancer] = (member for member in members.search.members if member.address == FOLLOWER)
    assert bool(balancer.relay_to(1).last_alternative_at) == is_alternative


@pytest.mark.parametrize("has_given_up", [False, True])
def test_server_begins_no_handshake_for_a_client_that_has_given_up(tmp_path, has_given_up):
    files, context = Authority(tmp_path).issue("node", ("kv",)), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.cert, files.key)
    hello = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), hello, server_hostname="kv").do_handshake()
    client, server = socket.socketpair()
    with client:
        if has_given_up:
            client.shutdown(socket.SHUT_WR)
        with server, suppress(BlockingIOError):
            server.setblocking(False)
            SecureSocket(server, context, is_server=True, early=hello.read()).recv(1)
        assert bool(client.recv(1)) != has_given_up


def test_calls_that_time_out_one_after_the_other_do_not_search_faster(members):
    rounds = 0
    for _ in range(20):
        members.search.reset()
        for _ in range(100):
            members.search_for(0.01)
            rounds += LEADER in members.calls
            for address in [*members.calls]:
                members.refuse(address)
    assert 2 * 20 <= rounds <= 5 * 20


def test_restarted_leader_gets_time_to_respond_before_a_relay_is_tried(members):
    for end in members.respond, members.refuse:
        members.search_for(0.01)
        end(FOLLOWER), end(LEADER)
        members.now += 1
    members.search_for(0.01)
    members.respond(FOLLOWER)
    assert not cut_off_from_leader(members.search.members)
    members.now += 5
    assert cut_off_from_leader(members.search.members)


def test_client_whose_own_thread_is_late_opens_no_fallback_connection():
    with FakeCluster() as cluster, Client(cluster.addresses, 30) as client:
        client.set("key", "value")
        driver, is_late, go_on = client._driver, threading.Event(), threading.Event()
        driver.worker.post(lambda: driver.run_step(lambda: is_late.set() or go_on.wait(30), seconds=-1))
        assert is_late.wait(30)
        with timeout_of(client, 0.01), pytest.raises(NotApplied, match="overload"):
            client.get("key")
        needs_fallback = driver.io.is_blocked_by_caller(driver.worker.threads)
        go_on.set()
        assert not needs_fallback
