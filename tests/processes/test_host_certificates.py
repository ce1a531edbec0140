"""Clusters with one CA for clients and members, and a certificate for each host."""

import re

import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID
from google.protobuf.empty_pb2 import Empty

from raftkv.client.access.access import Access
from raftkv.common.protocol import relay
from raftkv.common.rpc.tls.client import ClientTls
from raftkv.common.rpc.tls.files import Pair, PemFile
from raftkv.common.rpc.tls.members import CLAIM_HEADER, SAME_TRANSPORT, MemberTls
from raftkv.common.rpc.transports import TRANSPORTS
from raftkv.server.api.ports import OF_MEMBERS
from raftkv.server.peers.membership import NOT_A_MEMBER
from raftkv.testing.cluster import is_settled
from raftkv.tools.local.calls import NoResponse, call
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as etcd
from tests.support.certificates import Authority
from tests.support.long_tests import slow_test
from tests.support.platforms import needs_loopback_addresses
from tests.support.processes import Node, free_port, unexpected_in, wait_until
from tests.support.rolling import Writers, has_caught_up, takes_over
from tests.support.settings import SECURED_GRPCIO, STEADY

pytestmark = pytest.mark.builtin_transport  # these tests choose for themselves


def address_of(member):
    return f"127.0.0.{10 + member}:{free_port()}"


@pytest.fixture
def cluster(make_cluster):
    return make_cluster(addresses=[address_of(member) for member in (1, 2, 3)])


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path)


@pytest.fixture(params=TRANSPORTS)
def transport(request):
    return request.param


@pytest.fixture
def start(cluster, authority, transport):
    cluster.identity = authority.issue("root", ())._asdict() if transport == "grpcio" else {}

    def start(node, host="", wait=True, **more):
        more = (SECURED_GRPCIO if transport == "grpcio" else {}) | more
        files = authority.issue("node", (host or node.address.partition(":")[0],))
        cluster.configure({"TLS_CERT": files.cert, "TLS_KEY": files.key, "TLS_CA": authority.ca, **more})
        cluster.ca = authority.ca
        node.start(wait=wait)

    return start


def as_pair(files):
    return Pair(PemFile("cert", files.cert), PemFile("key", files.key))


def found(cluster, start, **more):
    """The first two may elect a leader without the third. Until that has its vote, they can't lose a member."""
    for node in cluster.nodes:
        start(node, **STEADY, **more)
    wait_until(lambda: all(is_settled(node.status(60)) for node in cluster.nodes), "all founders have their votes")


@needs_loopback_addresses
def test_node_does_not_start_with_the_certificate_of_another_host(cluster, start):
    start(cluster[1], "127.0.0.12", wait=False)
    finished = cluster[1].wait(60)
    [line] = finished.stderr.splitlines()
    assert finished.status == 2
    assert "TLS_CERT" in line
    assert "not for this member's host 127.0.0.11" in line
    assert not cluster[1].data_dir.exists()


@slow_test
@needs_loopback_addresses
def test_member_that_was_down_follows_a_leader_that_was_added_meanwhile(cluster, start):
    found(cluster, start)
    absent = cluster.followers()[0]
    absent.stop()
    new = Node(cluster, 4, address_of(4))
    new.joins = True
    start(new, wait=False)
    assert "a new member needs MEMBER ADD" in new.wait(60).stderr
    cluster.nodes.append(new)
    with cluster.client(30) as client:
        client.add_member(new.id, new.address)
        start(new, **STEADY)
        cluster.wait_voter(client, new)
        wait_until(lambda: takes_over(new, client), "the new member leads")
        client.set("k", "v")
        start(absent)
        wait_until(lambda: (status := absent.status()) and status.keys, "it has caught up", 60)


@slow_test
@needs_loopback_addresses
def test_member_that_was_removed_while_it_was_down_learns_of_it_though_its_certificate_is_refused(cluster, start):
    found(cluster, start)
    leader, _, removed = cluster.leader_first()
    cluster.wait_caught_up()
    removed.stop()
    with cluster.client(30) as client:
        client.remove_member(removed.id)
        client.set("k", "v")
    leader.kill()
    start(removed)
    wait_until(lambda: "has committed its removal" in removed.log, "it has learned of its removal")


@slow_test
@needs_loopback_addresses
def test_only_a_claim_with_the_certificate_of_a_current_host_makes_a_member(cluster, start, authority, transport):
    def denials(tls, metadata=()):
        """How the leader refuses each method for members. An empty text stands for those that it admits."""
        reasons = set()
        for method in OF_MEMBERS:
            try:
                call(leader.address, method, Empty(), Empty, 30, Access(tls, metadata=metadata, transport=transport))
                reasons.add("")
            except NoResponse as error:
                code, _, details = str(error).partition(": ")
                reasons.add(re.split(r"; | \(", details)[0] if code == "PERMISSION_DENIED" else "")
        return reasons

    def claiming(files):
        return MemberTls(as_pair(member), PemFile("ca", authority.ca), "", False, print, client_pair=as_pair(files))

    found(cluster, start)
    leader, _, removed = cluster.leader_first()
    host, removed_host = (node.address.partition(":")[0] for node in (leader, removed))
    member, former = authority.issue("node", (host,)), authority.issue("node", (removed_host,))
    unknown_host = "the certificate is not for the host of any member"
    user = authority.issue(host, ())  # the common name does not count
    assert denials(claiming(former)) == {""}
    assert denials(ClientTls(authority.ca, *user)) == {NOT_A_MEMBER}
    assert denials(ClientTls(authority.ca, *member)) == {NOT_A_MEMBER}
    assert denials(claiming(user)) == {unknown_host}
    assert denials(ClientTls(authority.ca, *user), [(CLAIM_HEADER, "1")]) <= {NOT_A_MEMBER, unknown_host}
    only_for_clients = authority.issue_aged("ann", 1, 1, (host,), [ExtendedKeyUsageOID.CLIENT_AUTH])
    refused = "a member's certificate must also be valid for servers" if transport == "grpcio" else ""
    assert denials(claiming(only_for_clients)) == {refused}
    assert denials(claiming(authority.issue_aged("node", 1, 1, (host,), usages=[]))) == {""}
    with cluster.client(30) as client:
        client.remove_member(removed.id)
    wait_until(lambda: denials(claiming(former)) == {unknown_host}, "the removed member is refused")
    assert denials(claiming(authority.issue("node", (removed_host, host)))) == {""}


@slow_test
@needs_loopback_addresses
def test_member_gets_a_snapshot_and_passes_on_calls_with_the_rights_of_their_users(cluster, start, authority):
    small_log = {"SEGMENT_BYTES": 4096, "SNAPSHOT_LOG_BYTES": 4096, "KEPT_LOG_BYTES": 1, "BCRYPT_COST": 4}
    found(cluster, start, **small_log)
    leader, _, late = cluster.leader_first()
    late.stop()
    root, ann = authority.issue("root", ()), authority.issue("ann", ())
    cluster.identity = root._asdict()
    with cluster.client(30) as client:
        for name in "root", "ann":
            client.users.add(name, "secret")
        client.users.grant("root", "root")
        client.users.enable()
        for number in range(5):
            client.set(f"large/{number}", b"x" * (1 << 20))
    wait_until(lambda: any(leader.data_dir.glob("snapshot-*")), "the leader has a snapshot")
    start(late, **STEADY, **small_log)
    wait_until(lambda: "snapshot" in late.log and (status := late.status()) and status.keys == 5, "it has caught up")

    def at_follower(user, method, request, reply):
        access = Access(ClientTls(authority.ca, *user), metadata=[(relay.HEADER, "1")])
        return call(late.address, method, request, reply, 30, access)

    relayed = "/RaftNode/ServeClient", wire.ServeClientRequest(request="SET k v"), wire.ServeClientReply
    forwarded = "/etcdserverpb.KV/Put", etcd.PutRequest(key=b"k", value=b"w", prev_kv=True), etcd.PutResponse
    assert at_follower(root, *relayed).success
    assert at_follower(root, *forwarded).prev_kv.value == b"v"
    for each in relayed, forwarded:
        with pytest.raises(NoResponse, match="permission denied"):
            at_follower(ann, *each)
    assert [unexpected_in(node.log) for node in cluster.nodes] == [""] * 3


@slow_test
@needs_loopback_addresses
def test_members_with_tls_say_that_they_need_the_same_transport(cluster, start, transport):
    found(cluster, start)
    leader, _, switched = cluster.leader_first()
    switched.stop()
    start(switched, TRANSPORT="builtin" if transport == "grpcio" else "grpcio", CLIENT_CERTS="required")
    for node in leader, switched:
        wait_until(lambda node=node: SAME_TRANSPORT in node.log, f"{node} says why")
    with cluster.client(30) as client:
        client.set("k", "v")


@slow_test
@needs_loopback_addresses
def test_cluster_changes_its_transport_in_a_full_stop(cluster, start, authority, transport):
    cluster.identity = authority.issue("root", ())._asdict()
    found(cluster, start)
    with cluster.client(30) as client:
        client.set("k", "v")
    cluster.stop()
    for node in cluster.nodes:
        start(node, TRANSPORT="builtin" if transport == "grpcio" else "grpcio", CLIENT_CERTS="required")
    with cluster.client(30) as client:
        assert client.get("k") == b"v"


@slow_test
@needs_loopback_addresses
@pytest.mark.parametrize("transport", ["builtin"])  # grpcio has no PLAIN
def test_running_cluster_changes_to_tls_without_a_failed_call(cluster, start):
    cluster.start()
    for plain in ("on", "off"):
        with Writers(cluster.addresses, ca=cluster.ca) as noticed:
            for node in cluster.nodes:
                ca = cluster.ca
                node.stop()
                start(node, PLAIN=plain)
                trusted, cluster.ca = cluster.ca, ca
                wait_until(lambda node=node: has_caught_up(cluster, node), f"{node} has caught up", 60)
        cluster.ca = trusted
        assert noticed.failed == []
