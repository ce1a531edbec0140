"""The transport grpcio beside the built-in one, and what is special about it. With RAFTKV_TRANSPORT=grpcio, the other
tests of this folder run on it too."""

import shutil
import socket
import sys
import urllib.request
from http.client import HTTPException
from queue import SimpleQueue

import pytest

from raftkv import Client, Error, NotApplied, RaftNode, WrongValue
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.transports import TRANSPORTS, stream_type
from raftkv.testing import RaftCluster
from raftkv.tools.local.calls import call
from raftkv.wire.etcd import rpc_pb2 as etcd
from tests.support.certificates import Authority
from tests.support.long_tests import slow_test, slow_variants
from tests.support.processes import ROOT, free_addresses, run, unexpected_in, wait_until
from tests.support.rolling import takes_over

pytestmark = pytest.mark.builtin_transport  # these tests choose for themselves
GRPCIO = {"TRANSPORT": "grpcio"}


@slow_test
@pytest.mark.parametrize("transports", [("grpcio", "grpcio", "builtin"), ("builtin", "builtin", "grpcio")])
def test_late_member_of_the_other_transport_gets_a_snapshot_serves_and_leads(make_cluster, transports):
    cluster = make_cluster(settings={"SEGMENT_BYTES": 4096, "SNAPSHOT_LOG_BYTES": 4096, "KEPT_LOG_BYTES": 1})
    cluster.launcher = lambda node: ["env", f"RAFTKV_TRANSPORT={transports[node.id - 1]}"]
    cluster.start()
    late, large = cluster[3], b"x" * (1 << 20)
    with Client(cluster.addresses, 30, transport=transports[2]) as client:
        late.stop()
        for number in range(5):
            client.set(f"large/{number}", large)
        wait_until(lambda: all(any(node.data_dir.glob("snapshot-*")) for node in cluster.nodes[:2]), "snapshots", 30)
        late.start()
        cluster.wait_caught_up(60)
        assert "snapshot" in late.log
        with client.watch("k") as watch, client.lock("lock"):
            call(late.address, "/etcdserverpb.KV/Put", etcd.PutRequest(key=b"k", value=b"v"), etcd.PutResponse, 30)
            assert next(watch).value == b"v"
        wait_until(lambda: takes_over(late, client), "the late member leads")
        assert client.get("large/4") == large
    assert [(done.status, unexpected_in(done.stderr)) for done in cluster.stop()] == [(0, "")] * 3


@slow_test
def test_user_logs_in_and_a_leader_that_is_cut_off_is_replaced():
    with RaftCluster(settings=GRPCIO, users={"ann": "secret"}) as cluster:
        leader = cluster.leader()
        cluster.cut_off(leader)
        assert cluster.leader() is not leader
        with Client(cluster.addresses, 30, user="ann", password="secret", transport="grpcio") as client:
            client.set("k", "v")
        with Client(cluster.addresses, 30, transport="grpcio") as client, pytest.raises(NotApplied, match="user name"):
            client.get("k")


@pytest.mark.parametrize("transport", TRANSPORTS)
@slow_test
def test_tls_and_users(tmp_path, transport):
    authority, foreign = Authority(tmp_path), Authority(tmp_path, "foreign")
    own, ann, root = (authority.issue(name) for name in ("node", "ann", "root"))
    files = {"TLS_CERT": own.cert, "TLS_KEY": own.key, "TLS_CA": authority.ca, "CLIENT_CERTS": "required"}
    with RaftNode(1, free_addresses(1), tmp_path / "data", {**GRPCIO, **files, "BCRYPT_COST": 4}) as node:

        def client(files, ca=authority.ca, timeout=30, **login):
            return node.client(timeout, ca=ca, transport=transport, **(files._asdict() if files else {}), **login)

        users = client(ann).users
        users.add("root", "secret")
        users.grant("root", "root")
        users.enable()
        client(root).set("k", "v")
        with pytest.raises(NotApplied, match="permission denied"):
            client(ann).get("k")
        with pytest.raises(NotApplied, match="the server's certificate is not accepted"):
            client(root, foreign.ca).get("k")
        for refused in (None, foreign.issue("root")):
            with pytest.raises(NotApplied):
                client(refused, timeout=0.5).get("k")
        for new, old in zip(foreign.issue("node"), own, strict=True):
            shutil.copy(new, old)

        def has_new_certificate():
            try:
                return client(root, foreign.ca).get("k")
            except Error:
                return None

        wait_until(has_new_certificate, "the new certificate is used", 30)


def test_http_needs_a_port_of_its_own(make_cluster):
    cluster = make_cluster(size=1, settings=GRPCIO)
    node, [other] = cluster[1], free_addresses(1)
    cluster.start()
    assert "need a port of their own: they are off until HTTP_LISTEN is set" in node.log
    with pytest.raises((HTTPException, OSError)):
        urllib.request.urlopen(f"http://{node.address}/metrics", timeout=10)
    assert "needs HTTP_LISTEN" in run(node.command("--health"), cluster.directory).stdout
    node.stop()
    cluster.configure({**GRPCIO, "HTTP_LISTEN": other})
    node.start()
    cluster.leader()
    assert "HTTP_LISTEN" not in node.log
    with urllib.request.urlopen(f"http://{other}/metrics", timeout=10) as metrics:
        assert b"etcd_server_has_leader 1" in metrics.read()
    assert run(node.command("--health"), cluster.directory).stdout == "node 1 serves\n"


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ("TRANSPORT = grpcio\nPEER_TLS_NAME = member", "PEER_TLS_* can't be set"),
        ("TRANSPORT = grpcio\nTLS_CERT = config.ini\nTLS_CA = config.ini\nTLS_CRL = config.ini", "TLS_CRL"),
        ("TRANSPORT = grpcio\nTLS_CERT = config.ini\nPLAIN = on", "a port either has TLS or not"),
        (
            "TRANSPORT = grpcio\nTLS_CERT = config.ini\nTLS_CA = config.ini\nCLIENT_CERTS = optional",
            "CLIENT_CERTS can't be optional",
        ),
        ("TRANSPORT = grpcio\nFOUNDING = init", "need TRANSPORT = builtin"),
        ("TRANSPORT = grpcio\nPEER_TLS = off", "need TRANSPORT = builtin"),
        ("HTTP_LISTEN = {address}", "HTTP_LISTEN is for TRANSPORT = grpcio"),
    ],
)
def test_what_the_transport_cannot_do_is_refused_at_the_start(tmp_path, settings, message):
    own, other = free_addresses(2)
    (tmp_path / "config.ini").write_text(settings.format(address=other))
    done = run([sys.executable, str(ROOT / "raft_node.py"), "1", own], tmp_path)
    assert (done.status, done.stderr.count("\n")) == (2, 1)
    assert message in done.stderr


def test_node_that_cannot_start_releases_its_port(tmp_path):
    first, second = free_addresses(2)
    with RaftNode(1, first, tmp_path / "a", GRPCIO):
        with pytest.raises(OSError, match="another process uses it"):
            RaftNode(1, first, tmp_path / "b", GRPCIO)
        with pytest.raises(OSError, match="in use"):
            RaftNode(1, second, tmp_path / "a", GRPCIO)
        with RaftNode(1, second, tmp_path / "b", GRPCIO) as node:
            assert node.client(30).get("k") is None


def test_unknown_transport_of_a_client_is_refused():
    with pytest.raises(WrongValue, match="transport must be builtin or grpcio, not 'quic'"):
        Client(free_addresses(1), transport="quic")


@pytest.mark.parametrize("transport", TRANSPORTS)
@slow_variants
def test_streams_of_both_transports_end_alike(tmp_path, transport):
    def outcome(address, method="/RaftNode/Status", cancels=False, **options):
        ends = SimpleQueue()
        stream = stream_type(transport)(
            address, method, lambda _: None, lambda end: ends.put((end.code, end.details)), **options
        )
        stream.send(b"")
        if cancels:
            stream.cancel()
        return ends.get(timeout=15)

    address, nobody = free_addresses(2)
    assert outcome(nobody) == (StatusCode.UNAVAILABLE, "Connection refused")
    with RaftNode(1, address, tmp_path, GRPCIO) as node:
        node.client(30).set("k", "v")
        assert outcome(address) == (StatusCode.OK, "")
        assert outcome(address, "/a/b") == (StatusCode.UNIMPLEMENTED, "there is no method /a/b")
        assert outcome(address, max_message_bytes=1)[0] is StatusCode.RESOURCE_EXHAUSTED
        pending = outcome(address, "/etcdserverpb.Watch/Watch", silence_s=0.5, connect_s=10)
        assert pending == (StatusCode.UNAVAILABLE, "the connection carries nothing any more")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        assert outcome(address, cancels=True) == (StatusCode.CANCELLED, "cancelled")
        assert outcome(address, silence_s=0.1, connect_s=0.1)[0] is StatusCode.UNAVAILABLE
