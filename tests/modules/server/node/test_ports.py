"""Members, clients and monitoring at ports of their own."""

import http.client
import json
import math
import socket
import ssl
from contextlib import ExitStack, closing, suppress

import grpc
import pytest

from raftkv import Client, RaftNode
from raftkv.common.rpc.sockets.ports import Audience, Port
from raftkv.server.config import ConfigError, NodeConfig
from raftkv.server.node.ports import own_profile, plan_ports
from raftkv.server.node.tls import missing_tls, server_tls
from raftkv.server.peers.membership import CLUSTER_HEADER, JOINING, MEMBER_HEADER
from raftkv.tools.daemon.health import check_health
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.certificates import Authority
from tests.support.long_tests import long_test
from tests.support.nodes import are_settled
from tests.support.ports import socket_directory
from tests.support.processes import free_addresses, wait_until
from tests.support.settings import STEADY

AS_MEMBER = ((CLUSTER_HEADER, ""),)
PROBES = ("/metrics", "/health", "/livez", "/readyz", "/readyz/non_learner")
OF_MEMBERS = "AppendEntries AppendEntriesStream RequestVote TimeoutNow InstallSnapshot CompareState Identify Introduce"
OF_MEMBERS += " ControlStream ConfirmStream Relay"


def call(address, path, request=b"", metadata=(), credentials=None, pick=next):
    """The response that `pick` takes from the stream, or the error."""
    data = request if isinstance(request, bytes) else request.SerializeToString()
    options = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]
    channel = (
        grpc.secure_channel(address, credentials, options) if credentials else grpc.insecure_channel(address, options)
    )
    with channel:
        try:
            return pick(channel.unary_stream(path)(data, timeout=30, metadata=metadata))
        except grpc.RpcError as error:
            return f"{error.code().name}: {error.details()}"


def get(address, path, context=None, method="GET"):
    opened = (
        http.client.HTTPSConnection(address, timeout=30, context=context)
        if context
        else http.client.HTTPConnection(address, timeout=30)
    )
    with closing(opened):
        opened.request(method, path, b"{}" if method == "POST" else None)
        response = opened.getresponse()
        return response.status, response.read().decode()


def member_list(address):
    response = rpc.MemberListResponse.FromString(call(address, "/etcdserverpb.Cluster/MemberList"))
    return [(member.name, *member.peerURLs, *member.clientURLs) for member in response.members]


class Alone:
    """The only member of its cluster."""

    def __init__(self, directory, sockets):
        self.members, self.clients, self.second, self.monitoring = free_addresses(4)
        self.socket = sockets / "socket"
        self.settings = {
            "name": "alpha",
            "client_listen": f"{self.clients}, http://{self.second} unix://{self.socket}",
            "monitoring_listen": self.monitoring,
        }
        self.node = RaftNode(1, [self.members], directory / "data", self.settings)


@pytest.fixture(scope="module")
def sockets():
    with socket_directory() as directory:
        yield directory


@pytest.fixture(scope="module")
def alone(tmp_path_factory, sockets):
    started = Alone(tmp_path_factory.mktemp("ports"), sockets)
    with started.node:
        started.node.client().set("key", "value")
        yield started


def test_clients_are_served_at_each_of_their_addresses(alone):
    for address in (alone.clients, alone.second, f"unix:{alone.socket}"):
        response = call(address, "/RaftNode/ServeClient", wire.ServeClientRequest(request="GET key"))
        reply = wire.ServeClientReply.FromString(response)
        assert (reply.data, reply.leader_address) == ("value", alone.clients)
    assert member_list(alone.second) == [
        ("alpha", *(f"http://{address}" for address in (alone.members, alone.clients, alone.second)))
    ]


@pytest.mark.parametrize("method", OF_MEMBERS.split())
def test_clients_port_refuses_the_methods_of_members(alone, method):
    assert call(alone.clients, f"/RaftNode/{method}").startswith("PERMISSION_DENIED: this port is only for clients")


@pytest.mark.parametrize("metadata", [AS_MEMBER, ((MEMBER_HEADER, JOINING),)])
def test_only_the_members_port_tells_a_member_the_members_addresses(alone, metadata):
    assert "only for clients" in call(alone.clients, "/RaftNode/Status", metadata=metadata)
    status = wire.StatusReply.FromString(call(alone.members, "/RaftNode/Status", metadata=metadata))
    assert [member.address for member in status.members] == [alone.members]


@pytest.mark.parametrize(
    "fields", [{"read_index": True}, {"keep_alive": 1}, {"time_to_live": 1}, {"batch": b"x", "statuses_only": True}]
)
def test_clients_port_refuses_what_a_follower_asks_its_leader(alone, fields):
    def own_reply(responses):  # the node may first announce its client address, in a reply without an id
        return next(reply for reply in map(wire.ClientReply.FromString, responses) if reply.id == 1)

    def code_at(address, metadata=()):
        request = wire.ClientRequest(id=1, **fields)
        return call(address, "/RaftNode/ServeClientStream", request, metadata, pick=own_reply).code

    denied = grpc.StatusCode.PERMISSION_DENIED.value[0]
    assert code_at(alone.clients) == denied
    assert code_at(alone.members, AS_MEMBER) != denied


def test_members_port_refuses_every_call_of_a_client(alone):
    paths = [f"/RaftNode/{method.name}" for method in wire.DESCRIPTOR.services_by_name["RaftNode"].methods]
    paths = [path for path in paths if path.rpartition("/")[2] not in OF_MEMBERS.split()]
    for path in (*paths, "/etcdserverpb.KV/Put", "/grpc.health.v1.Health/Check"):
        assert call(alone.members, path).startswith("PERMISSION_DENIED: this port is only for members"), path
    for path in ("/RaftNode/Backup", "/etcdserverpb.KV/Put"):
        assert "only for members" in call(alone.members, path, metadata=AS_MEMBER)
    assert get(alone.members, "/v3/kv/range", method="POST")[0] == get(alone.members, "/metrics")[0] == 421


def test_members_port_does_not_tell_a_member_of_etcd_that_it_was_removed(alone):
    """etcd takes the statuses 403 and 410 for that, and then advises to delete its data."""
    assert get(alone.members, "/raft", method="POST")[0] == get(alone.members, "/raft/stream/message/1")[0] == 421


def test_library_says_that_it_was_given_the_members_port(alone):
    with Client([alone.members]) as client, pytest.raises(Exception, match=r"only for members.*CLIENT_LISTEN") as error:
        client.get("key")
    assert f"such as {alone.clients}" in str(error.value)


def test_monitoring_port_has_only_metrics_and_probes(alone):
    assert [get(alone.monitoring, path)[0] for path in PROBES] == [200] * len(PROBES)
    assert {get(alone.monitoring, path)[0] for path in ("/", "/raft.json", "/doctor.json", "/version")} == {404}
    assert get(alone.monitoring, "/v3/kv/range", method="POST")[0] == 404
    for path in ("/etcdserverpb.KV/Range", "/RaftNode/Status", "/RaftNode/RequestVote"):
        assert call(alone.monitoring, path, metadata=AS_MEMBER).startswith("PERMISSION_DENIED")


def test_health_check_finds_a_port_that_responds_to_it(alone):
    for settings in (alone.settings, {"client_listen": alone.clients}, {"client_listen": f"unix://{alone.socket}"}):
        assert check_health(alone.members, NodeConfig(**settings)) == ""


@pytest.mark.parametrize(("transport", "setting"), [("builtin", "MONITORING_LISTEN"), ("grpcio", "HTTP_LISTEN")])
@pytest.mark.parametrize("taken", [0, 1])
def test_address_in_use_leaves_the_directory_and_the_other_address_alone(tmp_path, transport, setting, taken):
    addresses = free_addresses(2)
    arguments = 1, addresses[0], tmp_path / "data", {"TRANSPORT": transport, setting: addresses[1]}
    host, _, port = addresses[taken].rpartition(":")
    with socket.create_server((host, int(port))), pytest.raises(OSError, match="another process uses it"):
        RaftNode(*arguments)
    assert not (tmp_path / "data").exists()
    RaftNode(*arguments).close()


def test_unix_socket_replaces_only_an_abandoned_one(tmp_path, sockets, alone):
    def start(path):
        return RaftNode(1, [address], tmp_path / "data", {"CLIENT_LISTEN": f"unix://{path}"})

    [address] = free_addresses(1)
    (sockets / "file").write_text("kept")
    for taken in (alone.socket, sockets / "file"):
        with pytest.raises(OSError, match="another process uses it, or it is not a socket"):
            start(taken)
        assert taken.exists()
    with socket.socket(socket.AF_UNIX) as crashed:
        crashed.bind(str(sockets / "abandoned"))
    with start(sockets / "abandoned"):
        assert isinstance(call(f"unix:{sockets}/abandoned", "/RaftNode/Status"), bytes)
    assert not (sockets / "abandoned").exists()


# ---- TLS -------------------------------------------------------------------------------------------------------------


def test_each_port_has_its_own_tls(tmp_path):
    of_clients, of_members = Authority(tmp_path, "clients"), Authority(tmp_path, "members")
    server, user, peer = of_clients.issue("server"), of_clients.issue("user"), of_members.issue("peer")
    members, clients, plain, monitoring, secure_monitoring = free_addresses(5)
    settings = {
        **{"TLS_CERT": server.cert, "TLS_KEY": server.key, "TLS_CA": of_clients.ca, "CLIENT_CERTS": "required"},
        **{"PEER_TLS_CERT": peer.cert, "PEER_TLS_KEY": peer.key, "PEER_TLS_CA": of_members.ca},
        "CLIENT_LISTEN": f"{clients} http://{plain}",
        "MONITORING_LISTEN": f"{monitoring} https://{secure_monitoring}",
    }

    def showing(files, authority):
        return grpc.ssl_channel_credentials(*(path.read_bytes() for path in (authority.ca, files.key, files.cert)))

    with RaftNode(1, [members], tmp_path / "data", settings):
        assert isinstance(call(members, "/RaftNode/Identify", credentials=showing(peer, of_members)), bytes)
        assert call(members, "/RaftNode/Identify", credentials=showing(user, of_members)).startswith("UNAVAILABLE")
        assert "needs TLS" in call(members, "/RaftNode/Identify")
        assert isinstance(call(clients, "/RaftNode/Status", credentials=showing(user, of_clients)), bytes)
        assert call(clients, "/RaftNode/Status", credentials=showing(peer, of_clients)).startswith("UNAVAILABLE")
        assert "needs TLS" in call(clients, "/RaftNode/Status")
        assert isinstance(call(plain, "/RaftNode/Status"), bytes)
        assert get(monitoring, "/livez") == (200, "ok")
        assert get(secure_monitoring, "/livez", ssl.create_default_context(cafile=of_clients.ca)) == (200, "ok")
        assert get(secure_monitoring, "/livez")[0] == 400


@pytest.mark.parametrize(
    ("settings", "accepted"),
    [
        ({}, ["AES128-GCM-SHA256", "AES256-GCM-SHA384", "CHACHA20-POLY1305"]),
        ({"tls_min_version": "1.3"}, []),
        ({"tls_ciphers": "TLS_RSA_WITH_RC4_128_SHA,TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"}, ["AES256-GCM-SHA384"]),
        ({"tls_ciphers": "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256"}, ["CHACHA20-POLY1305"]),
    ],
)
def test_versions_and_suites_are_limited_at_each_port(tmp_path, settings, accepted):
    authority, [members, clients, monitoring] = Authority(tmp_path), free_addresses(3)
    cert, key = authority.issue("node")
    files = {"tls_cert": cert, "tls_key": key, "tls_ca": authority.ca}
    ports = {"client_listen": clients, "monitoring_listen": f"https://{monitoring}"}

    def accepts(address, suite=""):
        context = ssl.create_default_context(cafile=authority.ca)
        context.load_cert_chain(cert, key)
        if suite:
            context.maximum_version = ssl.TLSVersion.TLSv1_2
            context.set_ciphers(f"ECDHE-ECDSA-{suite}")
        with suppress(ssl.SSLError):
            return bool(get(address, "/livez", context))

    with RaftNode(1, [members], tmp_path / "data", files | ports | settings):
        for address in (members, clients, monitoring):
            suites = ("AES128-GCM-SHA256", "AES256-GCM-SHA384", "CHACHA20-POLY1305")
            assert [suite for suite in suites if accepts(address, suite)] == accepted
            assert accepts(address)
    with pytest.raises(ConfigError, match="TLS_CIPHERS has no suite that a node offers"):
        server_tls(NodeConfig(tls_ciphers="TLS_RSA_WITH_RC4_128_SHA", **files))


def test_member_with_its_own_port_begins_with_the_handshake_and_a_shared_port_recognizes_it(tmp_path):
    authority = Authority(tmp_path)
    cert, key = authority.issue("node")
    files = {"tls_cert": cert, "tls_key": key, "tls_ca": authority.ca}
    caller, shared = server_tls(NodeConfig(client_listen=":1", **files)), server_tls(NodeConfig(**files))
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.setblocking(False)
        with pytest.raises(BlockingIOError):
            caller.members.secure(ours, "localhost").shake_hands(math.inf)
        hello = theirs.recv(1 << 16)
        assert hello.startswith(b"\x16\x03")
        port = Port(Audience.ALL)
        assert all(shared.needs_more(theirs, hello[:size], port) for size in range(1, len(hello)))
        assert not shared.needs_more(theirs, hello, port)
        assert shared.accept(theirs, hello, port).is_member
        assert not shared.accept(theirs, hello, Port(Audience.CLIENTS)).is_member


def test_warning_names_only_what_other_machines_reach_without_tls(tmp_path):
    cert, key = Authority(tmp_path).issue("node")
    tls = server_tls(NodeConfig(tls_cert=cert, tls_key=key))
    assert missing_tls(tls, [Port(Audience.CLIENTS)]) == missing_tls(None, []) == ""
    assert missing_tls(tls, [Port(Audience.CLIENTS, has_tls=False)]).endswith(": clients (CLIENT_LISTEN)")
    assert missing_tls(None, [Port(Audience.MEMBERS)]).endswith(": members (PEER_TLS_CERT)")


# ---- settings --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"client_listen": "2379"}, "CLIENT_LISTEN: '2379' is not of the form"),
        ({"client_listen": "tcp://h:2"}, "must begin with http://"),
        ({"client_listen": "unix://"}, "a Unix socket is given as in"),
        ({"client_listen": ","}, "CLIENT_LISTEN has no address"),
        ({"client_listen": "https://h:2"}, "https://h:2 needs TLS_CERT"),
        ({"monitoring_listen": "https://h:2"}, "https://h:2 needs TLS_CERT"),
        ({"client_listen": ":1"}, r"h:1 \(for members\) and :1 \(for clients\) are the same port"),
        ({"monitoring_listen": "h:1"}, "are the same port"),
        ({"listen": ":0"}, "needs CLIENT_LISTEN"),
        ({"peer_tls": False}, "set CLIENT_LISTEN"),
        ({"peer_tls": False, "client_listen": "h:1"}, "remove h:1 from CLIENT_LISTEN"),
        ({"peer_tls": False, "client_listen": "h:2", "peer_tls_name": "n"}, "contradicts"),
        ({"name": "a\udcff"}, "NAME must be printable"),
        ({"transport": "grpcio", "tls_min_version": "1.3"}, "TLS_MIN_VERSION and TLS_CIPHERS can't be set"),
        ({"transport": "grpcio", "client_listen": "h:2"}, "use the transport builtin"),
        ({"transport": "grpcio", "monitoring_listen": "h:2"}, "use the transport builtin"),
    ],
)
def test_wrong_settings_are_refused(settings, text):
    with pytest.raises(ConfigError, match=text):
        plan_ports(NodeConfig(**settings), "h:1")


@pytest.mark.parametrize(
    ("settings", "urls"),
    [
        ({}, ()),
        ({"client_listen": "0.0.0.0:2379 [::]:2379"}, ("http://:2379",)),
        ({"client_listen": "localhost:2379,unix:///s,http://h:2379/"}, ("http://h:2379",)),
        ({"client_listen": "unix://localhost:1"}, ("unix://localhost:1",)),
        ({"client_listen": ":2379", "client_advertise": "https://nat:1 nat:2"}, ("https://nat:1", "http://nat:2")),
    ],
)
def test_urls_for_clients_follow_from_the_settings(settings, urls):
    assert own_profile(NodeConfig(**settings)).client_urls == urls


# ---- several members -------------------------------------------------------------------------------------------------


@long_test
def test_clients_are_told_only_client_addresses_also_of_a_member_that_is_down(tmp_path):
    members, clients = free_addresses(3), free_addresses(3)

    def start(id, name=""):
        port = clients[id - 1].rpartition(":")[2]
        settings = {"NAME": name or f"m{id}", "CLIENT_LISTEN": clients[id - 1], "CLIENT_ADVERTISE": f":{port}"}
        return running.enter_context(RaftNode(id, members, tmp_path / str(id), STEADY | settings))

    def has_all(node):
        return len(node._node.state.profiles) == 3

    expected = [(f"m{id}", f"http://{members[id - 1]}", f"http://{clients[id - 1]}") for id in (1, 2, 3)]
    with ExitStack() as running, Client(clients[:1], timeout=30) as client:
        nodes = [start(id) for id in (1, 2, 3)]
        wait_until(lambda: all(map(has_all, nodes)), "the log has all profiles")
        wait_until(lambda: are_settled([node._node for node in nodes]), "all have their votes")
        assert [row.address for row in client.status()] == [row.address for row in client.members()] == clients
        for address in clients:
            put = rpc.PutRequest(key=b"k", value=address.encode())
            assert isinstance(call(address, "/etcdserverpb.KV/Put", put), bytes)
            assert client.get("k") == address.encode()
            response = call(address, "/RaftNode/ServeClient", wire.ServeClientRequest(request="GET k"))
            assert wire.ServeClientReply.FromString(response).leader_address in clients
        assert [each["address"] for each in json.loads(get(clients[0], "/raft.json")[1])["members"]] == clients

        nodes[2].close()
        nodes[0].close()
        start(1)
        assert member_list(clients[0]) == expected
        findings = get(clients[0], "/doctor.json")[1]
        assert clients[2] in findings
        assert not any(address in findings for address in members)
        start(3, "renamed")
        wait_until(lambda: member_list(clients[0])[2][0] == "renamed", "the new name is known")
