"""Clusters with TLS: for clients, and between members, who prove to each other who they are."""

import json
import shutil
import socket
import ssl
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.message import Message

from raftkv.client.access.access import Access
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.tls.client import ClientTls, Connector
from raftkv.common.rpc.tls.files import Pair, PemFile
from raftkv.common.rpc.tls.members import MemberTls
from raftkv.tools.local.calls import NoResponse, call
from raftkv.wire import raft_pb2 as wire
from tests.support.certificates import LOCAL, Authority, Files
from tests.support.long_tests import slow_test
from tests.support.processes import Cluster, Finished, Node, run, wait_until
from tests.support.rolling import Writers, restart_each
from tests.support.settings import SECURED_GRPCIO, STEADY

pytestmark = [pytest.mark.builtin_transport, slow_test]  # each test needs a cluster, which has its own transport

NAME = "member.raftkv"


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("certificates"), "members")


@pytest.fixture(scope="module")
def member(authority: Authority) -> Files:
    return authority.issue("member", names=(*LOCAL, NAME))


@pytest.fixture(scope="module")
def cluster_on_grpcio(tmp_path_factory, authority, member):
    settings = {"TLS_CERT": member.cert, "TLS_KEY": member.key, "TLS_CA": authority.ca, **SECURED_GRPCIO}
    with Cluster(tmp_path_factory.mktemp("cluster"), settings=STEADY | settings, is_forked=True) as cluster:
        cluster.ca = authority.ca
        cluster.identity = authority.issue("root", ())._asdict()
        cluster.start()
        yield cluster


@pytest.fixture(params=["cluster", "cluster_on_grpcio"])
def either_cluster(request):
    return request.getfixturevalue(request.param)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, authority: Authority, member: Files) -> Iterator[Cluster]:
    """It has begun without TLS, and clients have written while it changed to TLS."""
    settings = {"TLS_CERT": member.cert, "TLS_KEY": member.key, "TLS_CA": authority.ca, "PEER_TLS_NAME": NAME}
    with Cluster(tmp_path_factory.mktemp("cluster"), settings=STEADY, is_forked=True) as cluster:
        cluster.start()
        with Writers(cluster.addresses) as noticed:
            cluster.configure(STEADY | settings | {"PLAIN": "on"})
            restart_each(cluster)
        assert noticed.failed == []
        cluster.ca = authority.ca
        with Writers(cluster.addresses, ca=authority.ca) as noticed:
            cluster.configure(STEADY | settings)
            restart_each(cluster)
        assert noticed.failed == []
        yield cluster


def test_cluster_that_has_changed_to_tls_works(cluster: Cluster) -> None:
    assert cluster.wait_caught_up()
    with cluster.client() as client:
        client.set("k", "v")
        assert client.get("k") == b"v"


def test_certificates_are_replaced_while_clients_write_and_connect(
    either_cluster: Cluster, authority: Authority, member: Files
) -> None:
    cluster = either_cluster
    new = authority.issue("new", names=(*LOCAL, NAME))
    is_replaced = threading.Event()
    failures: list[Exception] = []

    def connect() -> None:
        while not is_replaced.is_set():
            try:
                with cluster.client() as client:
                    client.get("k")
            except Exception as error:
                failures.append(error)

    def presents_new(node: Node) -> bool:
        host, _, port = node.address.rpartition(":")
        context = ssl.create_default_context(cafile=authority.ca)
        context.load_cert_chain(*new)
        context.set_alpn_protocols(["h2"])
        with (
            socket.create_connection((host, int(port))) as plain,
            context.wrap_socket(plain, server_hostname=host) as to,
        ):
            return to.getpeercert(True) == ssl.PEM_cert_to_DER_cert(new.cert.read_text())

    visitor = threading.Thread(target=connect)
    with Writers(cluster.addresses, ca=cluster.ca, **cluster.identity) as noticed:
        visitor.start()
        for source, target in zip(new, member, strict=True):
            shutil.copy(source, target)
        wait_until(lambda: all(map(presents_new, cluster.nodes)), "all nodes use the new certificate", 20.0)
        is_replaced.set()
        visitor.join()
    assert noticed.failed == []
    assert failures == []
    assert cluster.wait_caught_up()


def test_new_member_joins_with_tls(either_cluster: Cluster) -> None:
    cluster = either_cluster
    with cluster.client() as client:
        node = cluster.join(client)
        client.remove_member(node.id)
    node.stop()
    cluster.nodes.remove(node)


MEMBER_METHODS = {
    "AppendEntries": (wire.AppendEntriesRequest(term=1, leader_id=2), wire.AppendEntriesReply),
    "AppendEntriesStream": (wire.AppendEntriesRequest(term=1, leader_id=2), wire.AppendEntriesReply),
    "RequestVote": (wire.RequestVoteRequest(term=1, candidate_id=2, last_log_index=1), wire.RequestVoteReply),
    "TimeoutNow": (wire.TimeoutNowRequest(term=1, leader_id=2), wire.TimeoutNowReply),
    "ConfirmStream": (wire.ConfirmRequest(leader_id=2), wire.ConfirmReply),
    "CompareState": (wire.CompareStateRequest(index=1), wire.CompareStateReply),
    "InstallSnapshot": (wire.InstallSnapshotRequest(term=1, leader_id=2), wire.InstallSnapshotReply),
    "Relay": (wire.RelayRequest(), wire.RelayReply),
}


def failure(node: Node, method: str, request: Message, reply: type[Message], tls: Connector | None) -> str:
    """How the call fails; empty if it gets a response."""
    try:
        call(node.address, f"/RaftNode/{method}", request, reply, 10.0, Access(tls))
    except NoResponse as error:
        return str(error)
    return ""


def connector(authority: Authority, certificate: Files, name: str) -> MemberTls:
    pair = Pair(PemFile("cert", certificate.cert), PemFile("key", certificate.key))
    return MemberTls(pair, PemFile("ca", authority.ca), name, False, lambda level, line: None)


def test_only_members_make_the_calls_of_members(cluster: Cluster, authority: Authority, member: Files) -> None:
    """Neither a client nor one that claims to be a member, with a client's certificate, can vote or append."""
    node, alice = cluster[1], authority.issue("alice")
    client = ClientTls(authority.ca, *alice)
    right, wrong = connector(authority, member, NAME), connector(authority, alice, "")
    for method, messages in MEMBER_METHODS.items():
        assert failure(node, method, *messages, None) == "PERMISSION_DENIED: this port needs TLS"
        assert "PERMISSION_DENIED: only members may ask for this" in failure(node, method, *messages, client), method
        refusal = f"PERMISSION_DENIED: a member's certificate must have the name {NAME}"
        assert failure(node, method, *messages, wrong) == refusal, method
        assert "PERMISSION_DENIED" not in failure(node, method, *messages, right), method


@pytest.mark.parametrize("question", [{"read_index": True}, {"keep_alive": 5}, {"time_to_live": 5}])
def test_only_members_ask_on_behalf_of_their_clients(
    either_cluster: Cluster, authority: Authority, member: Files, question: dict[str, Any]
) -> None:
    cluster = either_cluster
    transport = "grpcio" if cluster.identity else "builtin"
    node = cluster.leader()
    denied = StatusCode.PERMISSION_DENIED.value[0]
    request = wire.ClientRequest(id=1, **question)
    client = ClientTls(authority.ca, **cluster.identity)
    for tls, is_allowed in ((client, False), (connector(authority, member, NAME), True)):
        access = Access(tls, transport=transport)
        response = call(node.address, "/RaftNode/ServeClientStream", request, wire.ClientReply, 10.0, access)
        while not response.id:  # the members' addresses come first
            response = call(node.address, "/RaftNode/ServeClientStream", request, wire.ClientReply, 10.0, access)
        assert (response.code != denied) == is_allowed


class Ctl:
    """Runs etcdctl at a follower, which forwards writes to the leader."""

    def __init__(self, cluster: Cluster, authority: Authority, directory: Path) -> None:
        if not shutil.which("etcdctl"):
            pytest.skip("etcdctl is not installed (scripts/install_clients.sh)")
        endpoint = f"--endpoints=https://{cluster.followers()[0].address}"
        self._command = ["etcdctl", endpoint, f"--cacert={authority.ca}"]
        self._directory = directory
        self._default_files = Files(**cluster.identity) if cluster.identity else None

    def __call__(self, *words: str, files: Files | None = None) -> Finished:
        files = files or self._default_files
        certificate = [f"--cert={files.cert}", f"--key={files.key}"] if files else []
        return run([*self._command, *certificate, *words], self._directory, 30)


@pytest.fixture
def ctl(cluster: Cluster, authority: Authority, tmp_path: Path) -> Ctl:
    return Ctl(cluster, authority, tmp_path)


def test_etcdctl_works_with_certificates(either_cluster: Cluster, authority: Authority, tmp_path: Path) -> None:
    cluster = either_cluster
    ctl = Ctl(cluster, authority, tmp_path)
    alice = authority.issue("alice")
    assert ctl("put", "greeting", "hello", files=alice).stdout == "OK\n"
    assert ctl("get", "greeting").stdout == "greeting\nhello\n"
    statuses = json.loads(ctl("endpoint", "status", "--cluster", "-w", "json").stdout)
    assert [status["Endpoint"] for status in statuses] == [f"https://{address}" for address in cluster.addresses]


def test_common_name_of_a_certificate_is_the_user(cluster: Cluster, authority: Authority, ctl: Ctl) -> None:
    for command in (
        "user add root:secret",
        "user grant-role root root",
        "user add alice --no-password",
        "role add reader",
        "role grant-permission reader read greeting",
        "user grant-role alice reader",
        "auth enable",
    ):
        assert ctl(*command.split()).status == 0, command
    try:
        alice, bob = authority.issue("alice"), authority.issue("bob")
        assert ctl("get", "greeting", files=alice).status == 0
        assert "permission denied" in ctl("put", "greeting", "hi", files=alice).stderr
        assert "permission denied" in ctl("get", "greeting", files=bob).stderr
        assert "user name is empty" in ctl("get", "greeting").stderr
        curl = ["curl", "-sSi", "--http2", "--cacert", str(authority.ca), "-d", '{"key": "Z3JlZXRpbmc="}']
        for files, status in ((alice, 200), (bob, 403)):
            as_user = ["--cert", str(files.cert), "--key", str(files.key), f"https://{cluster[1].address}/v3/kv/range"]
            assert run([*curl, *as_user], cluster.directory, 30).stdout.startswith(f"HTTP/2 {status}")
    finally:
        assert ctl("--user=root:secret", "auth", "disable").status == 0


@pytest.mark.parametrize("version", ["1.1", "2"])
def test_curl_reads_the_health_over_tls(cluster: Cluster, authority: Authority, tmp_path: Path, version: str) -> None:
    if not shutil.which("curl"):
        pytest.skip("curl is not installed")
    curl = ["curl", "-sSi", f"--http{version}", "--cacert", str(authority.ca)]
    finished = run([*curl, f"https://{cluster[1].address}/health"], tmp_path, 30)
    assert finished.stdout.startswith(f"HTTP/{version} 200"), finished.stderr
    assert '"health":"true"' in finished.stdout, finished.stderr
