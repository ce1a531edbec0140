"""What DOCTOR says about the certificates of a real node, its clients, and the administrator's folder."""

import json
import re
import shutil
from contextlib import ExitStack

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256

from raftkv import Client, NotApplied, RaftNode
from raftkv.common.rpc.tls.der import parse_pem
from raftkv.tools.certificates import as_pem, new_certificate
from raftkv.tools.doctor.certificate_checks import check_certificates, check_lockouts
from raftkv.tools.doctor.certificates import (
    MemberCertificates,
    SeenClient,
    ask_members,
    is_issued_by,
    recent_clients,
)
from raftkv.tools.doctor.diagnosis import diagnose, production_report_on
from raftkv.tools.doctor.view import examine_cluster
from tests.support.certificates import LOCAL, Authority
from tests.support.long_tests import slow_test
from tests.support.processes import free_addresses, wait_until

pytestmark = [slow_test, pytest.mark.builtin_transport]


class Site:
    def __init__(self, folder, stack):
        self.folder, self.stack, [self.address] = folder, stack, free_addresses(1)
        self.authority, self.crl = Authority(folder, days=100), folder / "installed.crl"
        self.admin, self.own = self.profile("admin", "root"), self.authority.issue("node", valid_days=50)
        (self.admin / "cluster.json").write_text(json.dumps({"members": [{"name": "kv1"}]}))
        self.crl.write_bytes(self.authority.revocation_list())
        files = {"TLS_CERT": self.own.cert, "TLS_KEY": self.own.key, "TLS_CA": self.authority.ca, "TLS_CRL": self.crl}
        stack.enter_context(RaftNode(1, self.address, folder / "data", files))
        self.root = self.client(self.admin)
        self.root.get("key")

    def profile(self, place, user, days=50, issuer=None, age_days=365):
        (folder := self.folder / place).mkdir(parents=True, exist_ok=True)
        cert, key = (issuer or self.authority).issue_aged(user, age_days, days)
        for name, file in {"client.pem": cert, "client.key": key, "ca.pem": self.authority.ca}.items():
            shutil.copy(file, folder / name)
        (folder / "addresses").write_text(self.address)
        return folder

    def client(self, profile):
        return self.stack.enter_context(Client(profile=profile, timeout=30))

    def findings(self, client=None, check=check_certificates):
        return [f"{each.level} {each.name}: {each.problem}" for each in check(examine_cluster(client or self.root))]


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setattr("raftkv.tools.doctor.view.PAUSE_S", 0.01)
    monkeypatch.setattr("raftkv.common.rpc.tls.server._CHECK_INTERVAL_S", 0.05)
    with ExitStack() as stack:
        yield Site(tmp_path, stack)


def test_only_the_administrator_learns_whose_certificate_expires(site):
    for user in "root", "shop", "blog":
        site.root.users.add(user, "secret")
    site.root.users.grant("root", "root")
    site.root.users.enable()
    blog = site.client(site.profile("apps/blog", "blog", 31))
    assert site.findings(blog) == site.findings() == []
    site.client(site.profile("copy", "shop", 29)).status()
    start = "warning client_certificate:"
    assert site.findings() == [f"{start} clients' certificates: 'shop' (at 127.0.0.1) expires in 29 days"]
    assert site.findings(blog) == [f"{start} a client's certificate expires in 29 days"]
    assert b"shop" not in examine_cluster(blog).newest.reply.SerializeToString()
    assert "only to an administrator" in ask_members(blog)[0].error
    site.client(site.profile("copy", "shop")).status()
    assert site.findings() == []


@pytest.mark.parametrize(("hours", "level"), [(24, ""), (6.1, ""), (5, "warning"), (0.1, "critical")])
def test_certificates_of_one_day_are_reported_in_their_last_quarter(site, hours, level):
    age_days, days = 1 - hours / 24, hours / 24
    for file, own in zip(site.authority.issue_aged("node", age_days, days, LOCAL), site.own, strict=True):
        file.replace(own)
    site.client(site.profile("copy", "shop", days, age_days=age_days)).status()
    end = parse_pem(site.own.cert.read_bytes())[0].not_after
    name = "raftkv_certificate_expiry_timestamp_seconds"
    wait_until(
        lambda: examine_cluster(site.root).newest.metric(name, certificate="TLS_CERT") == end, "the node has reloaded"
    )
    found = [*check_certificates(examine_cluster(site.root))]
    expected = [(level, "certificate"), (level, "client_certificate")] if level else []
    assert [(each.level, each.name) for each in found] == expected
    assert all(re.search("expires in (5 hours|6 minutes)", each.problem) for each in found)
    assert not any("raftkv setup" in each.mend or "renew that CA" in each.mend for each in found)


def test_intermediate_ca_that_expires_before_the_certificate_is_named_as_the_cause(site):
    team = Authority(site.folder, "team", site.authority, days=0.001)
    cert, key = team.issue_aged("node", 1, 50, LOCAL)
    site.own.cert.write_bytes(cert.read_bytes() + team.ca.read_bytes())
    key.replace(site.own.key)
    wait_until(lambda: "TLS_CERT expires in" in str(site.findings()), "the node has reloaded")
    [finding] = (each for each in check_certificates(examine_cluster(site.root)) if each.name == "certificate")
    assert "renew that CA first" in finding.mend


def test_expired_profile_that_no_member_has_seen_is_named(site):
    files = [site.profile(place, "shop", -1) / "client.pem" for place in ("apps/shop", "kv1/backup")]
    for place in "apps/shop.old", "removed/backup":
        site.profile(place, "shop", -1)
    found = {each.name: each.problem for each in diagnose(site.root).findings}
    assert found["client_certificate"].endswith(f"about to expire: {files[0]}, {files[1]}")


def test_refused_file_is_named_and_the_certificate_in_use_is_reported(site):
    [before], good = ask_members(site.root), site.own.cert.read_bytes()
    assert is_issued_by(before.for_clients.certificate, *before.for_clients.cas)
    site.authority.issue("node", valid_days=1).cert.replace(site.own.cert)
    [finding] = wait_until(site.findings, "the node has refused the file")
    assert ("refused_files" in finding, "the key does not belong" in finding) == (True, True)
    assert ask_members(site.root)[0].for_clients.certificate == before.for_clients.certificate
    site.own.cert.write_bytes(good)
    wait_until(lambda: not site.findings(), "the file is right again")


def test_member_that_lacks_a_list_of_the_folder_is_named(site):
    (site.admin / "crl.pem").write_bytes(site.authority.revocation_list(site.authority.issue("leaked").cert))
    [finding] = site.findings()
    assert finding.startswith(f"warning revocation_list: member 1 ({site.address}) accepts 1 of the certificates")
    shutil.copy(site.admin / "crl.pem", site.crl)
    wait_until(lambda: not site.findings(), "the node has read the list")
    (site.admin / "peer-crl.pem").write_bytes(site.authority.revocation_list())
    [finding] = site.findings()
    assert finding.startswith(f"notice revocation_list: member 1 ({site.address}) was started without PEER_TLS_CRL")


def test_production_names_the_profiles_that_are_locked_out(site):
    other = Authority(site.folder, "other CA", days=100)
    site.profile("apps/good", "good")
    assert site.findings(check=check_lockouts) == []
    shop, backup = site.profile("apps/shop", "shop", issuer=other), site.profile("kv1/backup", "raftkv.backup")
    shutil.copy(other.ca, backup / "ca.pem")
    assert site.findings(check=check_lockouts) == [
        f"warning locked_out: {shop} can't connect to member 1: the node does not trust the CA of client.pem",
        f"warning locked_out: {backup} can't connect to member 1: ca.pem lacks the CA of the node's certificate",
    ]
    for profile in backup, site.profile("copy", "late", -1):
        with pytest.raises(NotApplied):
            site.client(profile).get("key")
    found = {each.name: each.problem for each in diagnose(site.root, production=True).findings}
    assert "127.0.0.1 (it does not trust the node's CA" in found["refused_clients"]
    assert "127.0.0.1 (certificate has expired" in found["refused_clients"]


def test_renewal_that_only_one_member_has_seen_counts():
    old, new = (new_certificate("shop", (), days, None).certificate for days in (-1, 5))

    def merged(*clients):
        members = [MemberCertificates(1, "", clients=[SeenClient("shop", *each)]) for each in clients]
        return [each.certificate for each in recent_clients(members)]

    assert merged(("a", old, False, 9, 9), ("a", new, False, 1, 1), ("a", new, True, 0, 20)) == [new]
    assert merged(("a", old, False, 1, 1), ("a", new, True, 0, 9)) == [new, old]
    assert merged(("a", new, True, 0, 1), ("a", old, True, 0, 9)) == [new, old]
    assert merged(("a", new, False, 1, 1), ("b", old, False, 9, 9)) == [new, old]


def test_recent_refusal_is_a_notice_without_production_too(site):
    (site.folder / "other").mkdir()
    shutil.copy(Authority(site.folder / "other").ca, (shop := site.profile("copy", "shop")) / "ca.pem")
    with pytest.raises(NotApplied):
        site.client(shop).get("key")
    [finding] = wait_until(site.findings, "the node has got the alert")
    assert finding.startswith("notice refused_clients: because of a certificate, clients could not connect from 127.")
    view = examine_cluster(site.root)
    assert [each.name for each in production_report_on(view).findings].count("refused_clients") == 1
    for refusal in view.newest.reply.certificates.refusals:
        refusal.age_s = 1800
    assert [*check_certificates(view)] == []
    assert "refused_clients" in [each.name for each in production_report_on(view).findings]


def test_certificate_without_a_common_name_is_named_as_the_cause(site):
    site.root.users.add("root", "secret")
    site.root.users.grant("root", "root")
    site.root.users.enable()
    profile = site.profile("copy", "shop")
    old = x509.load_pem_x509_certificate((profile / "client.pem").read_bytes())
    times = old.not_valid_before_utc, old.not_valid_after_utc
    subject = x509.Name.from_rfc4514_string("O=shop")
    builder = x509.CertificateBuilder(old.issuer, subject, old.public_key(), 1, *times, [*old.extensions])
    (profile / "client.pem").write_bytes(as_pem(builder.sign(site.authority.own.key, SHA256())))
    client = site.client(profile)
    for call in lambda: client.get("key"), lambda: client.set("key", "value"), client.users.all:
        with pytest.raises(NotApplied, match="certificate has no common name; issue one") as refusal:
            call()
        assert "password" not in str(refusal.value)
    with Client(profile=profile, user="root", password="secret") as with_password:
        assert with_password.get("key") is None
