"""etcd's flags for TLS, tokens and HTTP have their effect on running members."""

import http.client
import json
import ssl
import time
from datetime import UTC, datetime, timedelta

import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID as Usage

from raftkv.tools.certificates import CertifiedKey
from tests.support.certificates import Authority, Files
from tests.support.etcd_calls import Calls
from tests.support.etcd_program import Machine
from tests.support.long_tests import long_test
from tests.support.processes import free_addresses, wait_until

pytestmark = long_test


@pytest.fixture
def machine(tmp_path):
    with Machine(tmp_path) as machine:
        yield machine


@pytest.fixture
def ca(tmp_path):
    return Authority(tmp_path)


def issue_as_go_does(ca, name, *usages, subject=None):
    """A certificate for 127.0.0.1 without key identifiers."""
    key, now, issuer = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC), ca.own.certificate.subject
    subject = subject or x509.Name.from_rfc4514_string(f"CN={name}")
    times = now - timedelta(days=1), now + timedelta(days=1)
    builder = x509.CertificateBuilder(issuer, subject, key.public_key(), x509.random_serial_number(), *times)
    builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
    hosts = x509.load_pem_x509_certificate(ca.issue("hosts").cert.read_bytes()).extensions
    builder = builder.add_extension(hosts.get_extension_for_class(x509.SubjectAlternativeName).value, critical=False)
    made = CertifiedKey(builder.sign(ca.own.key, hashes.SHA256()), key)
    files = Files(ca.ca.with_name(f"{name}.crt"), ca.ca.with_name(f"{name}.key"))
    files.cert.write_bytes(made.certificate_pem())
    files.key.write_bytes(made.key_pem())
    return files


def revoke(ca, *certificates, encoding=Encoding.DER):
    """The list has expired, which etcd does not mind."""
    then = datetime.now(UTC) - timedelta(days=2)
    serials = [x509.load_pem_x509_certificate(path.read_bytes()).serial_number for path in certificates]
    entries = [x509.RevokedCertificateBuilder(serial, then).build() for serial in serials]
    builder = x509.CertificateRevocationListBuilder(ca.own.certificate.subject, then, then + timedelta(1), [], entries)
    path = ca.ca.with_name("revoked.crl")
    path.write_bytes(builder.sign(ca.own.key, hashes.SHA256()).public_bytes(encoding))
    return path


def flags_for(files, prefix=""):
    return [f"--{prefix}cert-file={files.cert}", f"--{prefix}key-file={files.key}"]


def lone(machine, scheme, *flags):
    [address] = free_addresses(1)
    urls = [f"--listen-client-urls={scheme}://{address}", "--listen-peer-urls=http://127.0.0.1:0"]
    return machine.start("etcd", *urls, *flags).ready(), address


def get(address, ca, files=None, path="/health"):
    """The version of TLS with which the page is served; None if it is refused."""
    context = ssl.create_default_context(cafile=ca)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if files:
        context.load_cert_chain(*files)
    connection = http.client.HTTPSConnection(address, timeout=30, context=context)
    try:
        connection.connect()
        version = connection.sock.version()
        connection.request("GET", path)
        return version if connection.getresponse().status == 200 else None
    except OSError:
        return None
    finally:
        connection.close()


class Cluster:
    """Members with https for each other, and http for clients."""

    def __init__(self, machine, size):
        self._machine = machine
        self.clients, self.peers = free_addresses(size), free_addresses(size)

    def start(self, number, *flags, known=None):
        listed = ",".join(f"m{each}=https://{peer}" for each, peer in enumerate(self.peers[:known]))
        urls = [f"--listen-client-urls=http://{self.clients[number]}", f"--initial-cluster={listed}"]
        urls.append(f"--listen-peer-urls=https://{self.peers[number]}")
        return self._machine.start("etcd", f"--name=m{number}", *urls, *flags)

    def check_replication(self, size=None):
        for count, address in enumerate(self.clients[:size], 1):
            with Calls(address) as calls:
                calls.KV.Put(key=b"key")
                assert calls.KV.Range(key=b"key").kvs[0].version == count


def test_auto_tls_serves_clients_that_trust_its_certificate(machine):
    node, address = lone(machine, "https", "--auto-tls")
    assert get(address, machine.directory / "default.etcd/fixtures/client/cert.pem") == "TLSv1.3"
    assert node.output.count("authenticates nobody") == 1
    node.stop()
    _, address = lone(machine, "https", "--auto-tls", "--tls-max-version=TLS1.2")
    assert get(address, machine.directory / "default.etcd/fixtures/client/cert.pem") == "TLSv1.2"


def test_peer_auto_tls_forms_a_cluster_that_has_users_and_grows(machine):
    cluster = Cluster(machine, 3)
    for node in [cluster.start(number, "--peer-auto-tls", "--bcrypt-cost=4", known=2) for number in range(2)]:
        assert node.ready().output.count("authenticates nobody") == 1
    cluster.check_replication(2)
    with Calls(cluster.clients[0]) as calls:
        calls.Auth.UserAdd(name="root", password="secret")
        calls.Auth.UserGrantRole(user="root", role="root")
        calls.Auth.AuthEnable()
        token = "token", calls.Auth.Authenticate(name="root", password="secret").token
    with Calls(cluster.clients[0], token) as calls:
        added = calls.Cluster.MemberAdd(peerURLs=[f"https://{cluster.peers[2]}"], isLearner=True)
    assert {member.peerURLs[0][:6] for member in added.members} == {"https:"}
    cluster.start(2, "--peer-auto-tls", "--initial-cluster-state=existing").ready()
    for address in cluster.clients[:2]:
        with Calls(address, token) as calls, Calls(address) as anonymous:
            calls.KV.Put(key=b"key")
            with pytest.raises(grpc.RpcError, match="user name is empty"):
                anonymous.KV.Put(key=b"key")


def test_members_without_a_ca_use_tls(machine, ca):
    cluster = Cluster(machine, 2)
    for node in [cluster.start(number, *flags_for(ca.issue("member"), "peer-")) for number in range(2)]:
        assert "authenticates nobody" in node.ready().output
    cluster.check_replication()
    with Calls(cluster.peers[0]) as plain, pytest.raises(grpc.RpcError, match="this port needs TLS"):
        plain.Maintenance.Status()


def test_members_have_a_certificate_for_each_direction(machine, ca):
    server, client = (
        issue_as_go_does(ca, "server", Usage.SERVER_AUTH),
        issue_as_go_does(ca, "client", Usage.CLIENT_AUTH),
    )
    flags = [*flags_for(server, "peer-"), f"--peer-trusted-ca-file={ca.ca}", "--peer-client-cert-auth"]
    cluster = Cluster(machine, 2)
    assert cluster.start(0, *flags).process.wait(60) == 2
    for node in [cluster.start(number, *flags, *flags_for(client, "peer-client-")) for number in range(2)]:
        node.ready()
    cluster.check_replication()


def test_check_of_the_members_hosts_can_be_skipped(machine, ca):
    """Hosts are checked only if clients have certificates of the members' CA."""
    cluster, elsewhere = Cluster(machine, 2), ca.issue("member", ("elsewhere.example",))
    flags = [*flags_for(elsewhere, "peer-"), f"--peer-trusted-ca-file={ca.ca}", f"--trusted-ca-file={ca.ca}"]
    flags += [*flags_for(elsewhere), "--listen-client-http-urls=https://127.0.0.1:0"]
    refused = cluster.start(0, *flags)
    assert (refused.process.wait(60), "is not for this member's host" in refused.output) == (2, True)
    for node in [cluster.start(number, *flags, "--peer-skip-client-san-verification") for number in range(2)]:
        node.ready()
    cluster.check_replication()


def test_member_with_a_revoked_certificate_gets_no_data(machine, ca):
    good, revoked = ca.issue("member"), ca.issue("member")
    cluster, trust = Cluster(machine, 3), f"--peer-trusted-ca-file={ca.ca}"
    outsider = cluster.start(2, trust, *flags_for(revoked, "peer-"))
    crl = f"--peer-crl-file={revoke(ca, revoked.cert)}"
    nodes = [cluster.start(number, trust, crl, *flags_for(good, "peer-")) for number in range(2)]
    wait_until(lambda: all("established TCP" in node.output for node in nodes), "the others have a leader")
    for side in [outsider], nodes:
        wait_until(lambda side=side: any("certificate is revoked" in each.output for each in side), "it is refused")
    assert "established TCP" not in outsider.output
    revoke(ca)
    outsider.ready()
    cluster.check_replication()


def test_clients_need_an_allowed_certificate_that_is_not_revoked(machine, ca):
    good, revoked, other = (ca.issue("client", (host,)) for host in ("app.example", "app.example", "other.example"))
    [metrics] = free_addresses(1)
    flags = [*flags_for(ca.issue("server")), f"--trusted-ca-file={ca.ca}", f"--listen-metrics-urls=https://{metrics}"]
    flags += [f"--client-crl-file={revoke(ca, revoked.cert)}", "--client-cert-allowed-hostname=db.example,app.example"]
    node, address = lone(machine, "https", *flags)
    for port in address, metrics:
        assert [get(port, ca.ca, each) for each in (good, revoked, other, None)] == ["TLSv1.3", None, None, None]
    revoke(ca, good.cert, encoding=Encoding.PEM)
    wait_until(lambda: not get(address, ca.ca, good), "the new list counts")
    ca.ca.with_name("revoked.crl").write_text("half written")
    wait_until(lambda: "keeps the old TLS files" in node.output, "it has seen the file")
    assert [get(address, ca.ca, each) for each in (good, revoked)] == [None, "TLSv1.3"]


def test_certificate_with_the_subject_of_its_ca_is_named_as_the_cause(machine, ca):
    same = issue_as_go_does(ca, "same", Usage.SERVER_AUTH, Usage.CLIENT_AUTH, subject=ca.own.certificate.subject)
    member = Cluster(machine, 2).start(0, *flags_for(same, "peer-"), f"--peer-trusted-ca-file={ca.ca}")
    assert (member.process.wait(60), "the same subject as its CA" in member.output) == (2, True)
    node, address = lone(machine, "https", *flags_for(ca.issue("server")), f"--trusted-ca-file={ca.ca}")
    assert [get(address, ca.ca, same) for _ in range(3)] == [None] * 3
    wait_until(lambda: "the same subject as its CA" in node.output, "it is logged")
    assert node.output.count("the same subject as its CA") == 1


def test_token_has_the_time_to_live_of_the_flag(machine):
    _, address = lone(machine, "http", "--auth-token=jwt,sign-method=RS256,ttl=1s", "--bcrypt-cost=4")
    with Calls(address) as calls:
        calls.Auth.UserAdd(name="root", password="secret")
        calls.Auth.UserGrantRole(user="root", role="root")
        calls.Auth.AuthEnable()
        token, made_at = calls.Auth.Authenticate(name="root", password="secret").token, time.time()
    wait_until(lambda: time.time() > made_at + 1.1, "its time is over")
    with Calls(address, ("token", token)) as calls, pytest.raises(grpc.RpcError, match="invalid auth token"):
        calls.KV.Range(key=b"key")


def test_gateway_and_host_names_can_be_restricted(machine):
    def status(path, host, method="GET"):
        connection = http.client.HTTPConnection(address, timeout=30)
        connection.request(method, path, json.dumps({"key": "aw=="}) if method == "POST" else None, {"Host": host})
        with connection.getresponse() as response:
            connection.close()
            return response.status

    _, address = lone(machine, "http", "--enable-grpc-gateway=false", "--host-whitelist=kv.example")
    assert [status("/health", host) for host in ("KV.example:2379", "other.example")] == [200, 421]
    assert status("/v3/kv/range", "kv.example", "POST") == 404
