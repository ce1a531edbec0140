"""A caller without a login is served only from a trusted network, or with a certificate.

The node's address is 127.0.0.2, and it does not trust loopback. Connections come from 127.0.0.1, so the test is a
stranger. tests/harness/network/strangers.py has several members, on public addresses.
"""

import http.client
import json
import ssl
import sys
from contextlib import closing, contextmanager
from queue import SimpleQueue

import grpc
import pytest
from bcrypt import gensalt, hashpw
from cryptography.x509.oid import ExtendedKeyUsageOID

from raftkv import Client, NotApplied, RaftNode
from raftkv.common.protocol.requests import RequestKind
from raftkv.server.api.http.gateway import PATHS
from raftkv.server.api.ports import OF_MEMBERS
from raftkv.server.api.state_gate import KINDS
from raftkv.server.config import NodeConfig
from raftkv.server.peers.membership import JOINING, MEMBER_HEADER
from raftkv.server.services.auth.callers import proof_of_membership
from raftkv.tools.shell.main import main
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.modules.server.api.auth.members import DISABLE, ENABLE, change_users, outcome_of, token_of
from tests.modules.server.api.auth.test_every_call import NEEDS
from tests.support.certificates import Authority
from tests.support.long_tests import slow_test
from tests.support.nodes import Members
from tests.support.processes import free_addresses, free_port, wait_until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs a second loopback address")

LOGIN = "/etcdserverpb.Auth/Authenticate"
PROBES = ("/health", "/livez", "/readyz", "/version")
PAGES = [path for path in KINDS if path not in NEEDS and not path.startswith(PROBES)]
UNTRUSTED = "127.0.0.1 is not in a trusted network: add it to TRUSTED_NETWORKS"
NO_CERTIFICATE = "a client needs a certificate while authentication is off.* or set CLIENT_CERTS = optional"


@contextmanager
def closed_node(directory, transport="builtin"):
    http = {"http_listen": f"127.0.0.2:{free_port()}"} if transport == "grpcio" else {}
    config = NodeConfig(trusted_networks="private", transport=transport, bcrypt_cost=4, **http)
    with closing(Members(directory, 1, config)) as members:
        members.addresses[1] = f"127.0.0.2:{free_port()}"
        members.start()
        members.wait_until_settled()
        yield members


@pytest.fixture(scope="module", params=["builtin", "grpcio"])
def closed(request, tmp_path_factory):
    with closed_node(tmp_path_factory.mktemp("closed"), request.param) as members:
        yield members


@pytest.fixture
def with_users(tmp_path):
    with closed_node(tmp_path) as members:
        user = RequestKind.USER_ADD, rpc.AuthUserAddRequest(name="root"), hashpw(b"root", gensalt(4))
        role = RequestKind.USER_GRANT_ROLE, rpc.AuthUserGrantRoleRequest(user="root", role="root"), b""
        change_users(members.leader(), user, role, ENABLE)
        yield members


def details_of(members, path, token=""):
    return outcome_of(members.channel_to(members.leader()), path, b"", token)[1]


def fetch(members, path, method="GET", source="127.0.0.1", body="{}", **headers):
    address = members.config.http_listen or members.addresses[1]
    with closing(http.client.HTTPConnection(address, timeout=30, source_address=(source, 0))) as connection:
        connection.request(method, path, body if method == "POST" else None, headers)
        response = connection.getresponse()
        return response.status, response.read().decode()


def test_stranger_is_refused_by_every_method_but_the_login_and_the_health_checks(closed):
    served = {path for path in NEEDS if "TRUSTED_NETWORKS" not in details_of(closed, path)}
    assert served == {LOGIN, "/grpc.health.v1.Health/Check", "/grpc.health.v1.Health/Watch"}


def test_stranger_is_refused_by_every_route_but_the_login_and_the_health_checks(closed):
    claims = {"X-Forwarded-For": "10.0.0.1", "Forwarded": "for=10.0.0.1"}
    assert [path for path in PAGES if UNTRUSTED not in fetch(closed, path, **claims)[1]] == []
    assert [path for path in PATHS if UNTRUSTED not in fetch(closed, f"/v3/{path}", "POST", **claims)[1]] == [
        "auth/authenticate"
    ]
    assert [fetch(closed, path)[0] for path in PROBES] == [200] * len(PROBES)


def test_doctor_of_a_stranger_reports_the_refusal_and_no_outage(closed, capsys):
    assert main([closed.addresses[1], "DOCTOR"]) == 1
    report = capsys.readouterr().out
    assert f"do not accept each other: {closed.addresses[1]} ({UNTRUSTED}" in report
    assert "firewall" not in report


def test_members_address_is_trusted_whatever_the_setting_says(closed):
    assert fetch(closed, "/metrics", source="127.0.0.2")[0] == 200
    assert fetch(closed, "/v3/cluster/member/list", "POST", "127.0.0.2")[0] == 200


def test_header_of_a_joining_node_lends_no_trust(closed):
    status = closed.channel_to(closed.leader()).unary_unary("/RaftNode/Status")
    with pytest.raises(grpc.RpcError, match="neither a member's address nor in a trusted network"):
        status(b"", 30, [(MEMBER_HEADER, JOINING)])


def test_address_of_a_former_member_may_only_ask_who_the_members_are(tmp_path):
    """Its provider may have given the address to a stranger."""

    def change(action, **request):
        status, text = fetch(members, f"/v3/cluster/member/{action}", "POST", "127.0.0.2", json.dumps(request))
        assert status == 200, text
        return json.loads(text)

    def details_for_joining(path):
        call = members.channel_to(members.leader()).stream_stream(path)
        try:
            next(call(iter([b""]), 30, [(MEMBER_HEADER, JOINING)]))
        except grpc.RpcError as error:
            return error.details()
        return ""

    with closed_node(tmp_path) as members:
        added = change("add", peerURLs=[f"http://127.0.0.1:{free_port()}"], isLearner=True)["member"]
        wait_until(lambda: "127.0.0.1" in members.leader()._member_hosts._former, "the node has noted the address")
        change("remove", ID=added["ID"])
        wait_until(lambda: fetch(members, "/metrics")[0] == 403, "the address is no longer trusted")
        assert details_for_joining("/RaftNode/Status") == ""
        assert [path for path in sorted(OF_MEMBERS) if "TRUSTED_NETWORKS" not in details_for_joining(path)] == []


def test_library_names_the_setting_and_the_log_has_few_lines(tmp_path, caplog):
    with closed_node(tmp_path) as members, Client(members.addresses[1], 30) as client:
        for _ in range(3):
            with pytest.raises(NotApplied, match=UNTRUSTED):
                client.set("k", "v")
        assert caplog.text.count(UNTRUSTED) == 1
        for number in range(3, 40):
            assert fetch(members, "/metrics", source=f"127.0.0.{number}")[0] == 403
        assert caplog.text.count("TRUSTED_NETWORKS") == 5


def test_user_is_served_from_anywhere_and_others_are_asked_to_log_in(with_users):
    token = token_of(with_users, "root")
    for path in "/etcdserverpb.Cluster/MemberList", "/RaftNode/Status":
        assert "user name is empty" in details_of(with_users, path)
        assert details_of(with_users, path, token) == ""
    assert [fetch(with_users, "/metrics", Authorization=each)[0] for each in ("", "guess", token)] == [403, 403, 200]
    assert "TRUSTED_NETWORKS" in details_of(with_users, "/RaftNode/RequestVote", token)
    with Client(with_users.addresses[1], 30, user="root", password="root") as root:
        root.set("k", "v")


def test_proof_that_a_backup_reveals_is_not_enough_outside_the_trusted_networks(with_users):
    serve = with_users.channel_to(with_users.leader()).unary_unary("/RaftNode/ServeClient")
    with pytest.raises(grpc.RpcError, match="TRUSTED_NETWORKS"):
        serve(
            wire.ServeClientRequest(get=b"k").SerializeToString(),
            30,
            proof_of_membership(with_users.leader().state.auth),
        )


def test_auth_off_does_not_lock_its_caller_out_unless_it_insists(with_users, capsys, monkeypatch):
    address = with_users.addresses[1]
    monkeypatch.setenv("RAFTKV_PASSWORD", "root")
    with Client(address, 30, user="root", password="root") as root:
        root.set("k", "v")
        with pytest.raises(NotApplied, match=f"would be locked out .{UNTRUSTED}.*AUTH OFF --force"):
            root.users.disable()
        assert root.users.is_enabled()
        assert main([address, "--user", "root", "-c", "AUTH OFF --force"]) == 0, capsys.readouterr()
        with pytest.raises(NotApplied, match=UNTRUSTED):  # on the stream that was open already
            root.get("k")


@pytest.mark.parametrize("logs_in", [False, True])
def test_open_stream_of_watches_shows_nothing_after_auth_off(with_users, logs_in):
    requests = SimpleQueue()
    create = rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"k"))
    watch = with_users.channel_to(with_users.leader()).stream_stream(
        "/etcdserverpb.Watch/Watch", rpc.WatchRequest.SerializeToString, rpc.WatchResponse.FromString
    )
    responses = watch(iter(requests.get, None), 30, [("token", token_of(with_users, "root"))] * logs_in)
    requests.put(create)
    assert next(responses).canceled != logs_in
    change_users(with_users.leader(), DISABLE)
    if logs_in:
        assert UNTRUSTED in next(responses).cancel_reason
    requests.put(create)
    assert UNTRUSTED in next(responses).cancel_reason
    requests.put(None)
    responses.cancel()


# ---- CLIENT_CERTS = auto ---------------------------------------------------------------------------------------------


class Secured:
    def __init__(self, directory):
        self.directory = directory
        authority = Authority(directory)
        node, root = authority.issue("node"), authority.issue("root", names=())
        self.settings = {"TLS_CERT": node.cert, "TLS_KEY": node.key, "TLS_CA": authority.ca, "BCRYPT_COST": 4}
        self.ca = authority.ca
        self.certificate = {"cert": root.cert, "key": root.key}
        alice = authority.issue("alice", names=())
        self.no_user = {"cert": alice.cert, "key": alice.key}
        [self.address] = free_addresses(1)

    def node(self, *others, **settings):
        return RaftNode(1, [self.address, *others], self.directory / "data", self.settings | settings)

    def client(self, timeout=30, **login):
        return Client(self.address, timeout, ca=self.ca, **login)

    def fetch(self, path, method="GET", has_certificate=False):
        context = ssl.create_default_context(cafile=self.ca)
        if has_certificate:
            context.load_cert_chain(*self.certificate.values())
        with closing(http.client.HTTPSConnection(self.address, timeout=30, context=context)) as connection:
            connection.request(method, path, '{"key": "aw=="}' if method == "POST" else None)
            response = connection.getresponse()
            return response.status, response.read().decode()


@pytest.fixture
def secured(tmp_path):
    return Secured(tmp_path)


@pytest.mark.builtin_transport
def test_certificate_is_needed_for_as_long_as_authentication_is_off(secured):
    with secured.node(), secured.client(**secured.certificate) as root, secured.client() as stranger:
        root.set("k", "v")
        with pytest.raises(NotApplied, match=NO_CERTIFICATE):
            stranger.get("k")
        root.users.add("root", "secret")
        root.users.enable()
        with secured.client(user="root", password="secret") as by_password:
            assert by_password.get("k") == b"v"
            with pytest.raises(NotApplied, match=f"would be locked out .{NO_CERTIFICATE}"):
                by_password.users.disable()
            root.users.disable()
            with pytest.raises(NotApplied, match=NO_CERTIFICATE):
                by_password.get("k")
        assert root.get("k") == b"v"


@slow_test
@pytest.mark.builtin_transport
def test_running_client_whose_certificate_names_no_user_is_told_so_after_auth_on(secured):
    with secured.node(), secured.client(**secured.certificate) as root, secured.client(2, **secured.no_user) as alice:
        alice.set("k", "v")
        root.users.add("root", "secret")
        root.users.enable()
        with pytest.raises(NotApplied, match="who is no user") as refused:
            alice.get("k")
        assert "no member responds" not in str(refused.value)


@pytest.mark.builtin_transport
def test_probes_and_metrics_need_no_certificate_but_names_and_keys_do(secured):
    with secured.node(), secured.client(**secured.certificate) as root:
        root.set_quota("payroll/", 1 << 20)
        assert [secured.fetch(path)[0] for path in ("/readyz", "/metrics", "/")] == [200, 200, 403]
        assert "payroll" not in secured.fetch("/metrics")[1]
        assert "payroll" in secured.fetch("/metrics", has_certificate=True)[1]
        assert "CLIENT_CERTS" in secured.fetch("/usage.json")[1]
        assert [secured.fetch("/v3/kv/range", "POST", has)[0] for has in (False, True)] == [403, 200]


@pytest.mark.builtin_transport
@pytest.mark.parametrize("may_read", [False, True])
def test_with_users_the_certificate_decides_which_quotas_the_metrics_show(secured, may_read):
    with secured.node(), secured.client(**secured.certificate) as root:
        root.set_quota("payroll/", 1 << 20)
        root.users.add("root", "secret")
        root.users.enable()
        if not may_read:
            secured.certificate = secured.no_user
        status, page = secured.fetch("/metrics", has_certificate=True)
        assert status == 200
        assert ("raftkv_quota_keys{" in page) is may_read
        assert "raftkv_quota_keys{" not in secured.fetch("/metrics")[1]


@pytest.mark.builtin_transport
def test_certificate_is_a_proof_outside_the_trusted_networks(secured):
    secured.address = f"127.0.0.1:{free_port()}"
    own = f"127.0.0.2:{free_port()}"
    settings = secured.settings | {"CLIENT_LISTEN": secured.address, "TRUSTED_NETWORKS": "private"}
    with RaftNode(1, own, secured.directory / "data", settings | {"CLIENT_CERTS": "optional"}):
        with secured.client(**secured.certificate) as root:
            root.set("k", "v")
        with secured.client() as stranger, pytest.raises(NotApplied, match=UNTRUSTED):
            stranger.get("k")


@pytest.mark.builtin_transport
@pytest.mark.parametrize(
    ("settings", "has_tls"),
    [({"CLIENT_CERTS": "optional"}, True), ({"CLIENT_CERTS": "off"}, True), ({"PLAIN": "on"}, False)],
)
def test_operator_can_admit_clients_without_certificates(secured, settings, has_tls):
    with secured.node(**settings), secured.client() if has_tls else Client(secured.address, 30) as client:
        client.set("k", "v")


@pytest.mark.builtin_transport
def test_client_without_a_certificate_cannot_act_as_a_member_of_a_node_whose_files_are_only_for_clients(secured):
    authority = Authority(secured.directory, "other")
    cert, key = authority.issue_aged("node", 1, 5, ("127.0.0.1",), [ExtendedKeyUsageOID.SERVER_AUTH])
    with secured.node(TLS_CERT=cert, TLS_KEY=key, TLS_CA=authority.ca):
        credentials = grpc.ssl_channel_credentials(authority.ca.read_bytes())
        with grpc.secure_channel(secured.address, credentials) as channel:
            for name in "Relay", "RequestVote":
                assert "CLIENT_CERTS" in outcome_of(channel, f"/RaftNode/{name}", b"", "")[1]


@pytest.mark.builtin_transport
@slow_test
def test_member_that_has_not_caught_up_is_unavailable_and_demands_no_certificate(secured):
    with secured.node(*free_addresses(2)), secured.client(2) as client:
        assert client.status()[0].role != "unreachable"
        credentials = grpc.ssl_channel_credentials(secured.ca.read_bytes())
        with grpc.secure_channel(secured.address, credentials) as channel:
            code, details, _ = outcome_of(channel, "/RaftNode/ServeClientStream", b"", "")
    assert code == "UNAVAILABLE"
    assert "has not caught up" in details


@slow_test
def test_grpcio_demands_a_certificate(secured):
    with secured.node(TRANSPORT="grpcio"):
        with secured.client(**secured.certificate) as root:
            root.set("k", "v")
        with secured.client(2) as stranger, pytest.raises(NotApplied):
            stranger.get("k")


def refusal_of_page(members):
    address = members.config.http_listen or members.addresses[1]
    with closing(http.client.HTTPConnection(address, timeout=30, source_address=("127.0.0.1", 0))) as connection:
        connection.request("GET", "/raft.json")
        response = connection.getresponse()
        return response.status, response.getheader("Raftkv-Authentication")


def test_refused_page_is_told_whether_a_login_would_help(closed, with_users):
    assert refusal_of_page(closed) == (401, "off")
    assert refusal_of_page(with_users) == (401, "on")
