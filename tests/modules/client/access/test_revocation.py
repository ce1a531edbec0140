"""A client refuses a server whose certificate is on the revocation list in its profile."""

import pickle
import shutil
import subprocess
import sys
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from raftkv import Client, NotApplied, RaftNode
from raftkv.client.errors import WrongValue
from raftkv.client.internal import reopened
from tests.support.certificates import Authority
from tests.support.long_tests import slow_test
from tests.support.processes import ROOT, free_addresses, wait_until

pytestmark = [slow_test, pytest.mark.builtin_transport]
REFUSAL = "the server's certificate is not accepted: the certificate is revoked"


class Site:
    """A node, and a profile without a list. The lists of `Authority` have expired."""

    def __init__(self, folder, stack):
        self.stack, self.authority = stack, Authority(folder)
        self.profile, [self.address] = folder / "profile", free_addresses(1)
        self.crl = self.profile / "crl.pem"
        self.profile.mkdir()
        for file, name in zip(self.authority.issue("shop"), ("client.pem", "client.key"), strict=True):
            file.replace(self.profile / name)
        shutil.copy(self.authority.ca, self.profile / "ca.pem")
        (self.profile / "addresses").write_text(self.address)
        self.cert, key = self.authority.issue("node")
        settings = {"TLS_CERT": self.cert, "TLS_KEY": key, "TLS_CA": self.authority.ca}
        stack.enter_context(RaftNode(1, self.address, folder / "data", settings))

    def revoke(self, cert):
        self.crl.write_bytes(self.authority.revocation_list(cert))

    def client(self, timeout=30, **options):
        return self.stack.enter_context(Client(timeout=timeout, profile=self.profile, **options))


@pytest.fixture
def site(tmp_path, monkeypatch):
    for name in "_FILES_S", "_FILES_IN_OUTAGE_S":
        monkeypatch.setattr(f"raftkv.client.discovery.search.{name}", 0.05)
    with ExitStack() as stack:
        yield Site(tmp_path, stack)


def failure(client):
    try:
        client.get("key")
    except NotApplied as error:
        return str(error)
    return ""


def await_refusal(client):
    wait_until(lambda: REFUSAL in failure(client), "the client refuses the node")


WAYS = {
    "profile": lambda site: Client(timeout=0.3, profile=site.profile),
    "URL": lambda site: Client(f"raftkv://?profile={site.profile}", 0.3),
    "the profile's CA file": lambda site: Client(site.address, 0.3, ca=site.profile / "ca.pem"),
    "another CA file": lambda site: Client(timeout=0.3, profile=site.profile, ca=site.authority.ca),
    "pickled": lambda site: pickle.loads(pickle.dumps(site.client(0.3))),
    "forked": lambda site: reopened(site.client(0.3)),
}


@pytest.mark.parametrize("way", WAYS)
def test_revoked_server_is_refused(site, way):
    site.revoke(site.cert)
    with WAYS[way](site) as client:
        await_refusal(client)


def test_folder_with_the_names_of_a_secret_may_have_a_list(site, tmp_path):
    secret = site.authority.write_secret(tmp_path / "secret", site.authority.issue("shop"))
    (secret / "crl.pem").write_bytes(site.authority.revocation_list(site.cert))
    with Client(site.address, 0.3, profile=secret) as client:
        await_refusal(client)


def test_list_beside_a_file_that_is_in_no_profile_is_ignored(site, tmp_path):
    (tmp_path / "crl.pem").write_text("another program's file")
    cert, key = site.authority.issue("shop")
    with Client(site.address, 30, ca=shutil.copy(site.authority.ca, tmp_path / "ca.pem"), cert=cert, key=key) as client:
        assert client.get("key") is None


def test_expired_list_of_other_certificates_refuses_nothing_and_needs_no_cryptography(site):
    site.revoke(site.authority.issue("removed").cert)
    program = "import sys, raftkv; raftkv.Client(profile=sys.argv[1]).get('key'); print('cryptography' in sys.modules)"
    output = subprocess.check_output([sys.executable, "-c", program, site.profile], cwd=ROOT, text=True, timeout=60)
    assert output == "False\n"


def test_first_list_ends_the_connection_of_a_running_client(site):
    client = site.client(0.5)
    wait_until(lambda: not failure(client), "the client is connected")
    site.revoke(site.cert)
    await_refusal(client)


def test_client_and_its_forks_keep_a_list_that_is_damaged_or_deleted(site, caplog):
    site.revoke(site.cert)
    client = site.client(0.3)
    site.crl.write_bytes(site.crl.read_bytes()[:100])
    wait_until(lambda: failure(client) and "keeps its old TLS files" in caplog.text, "the client warns")
    for change in lambda: None, site.crl.unlink:
        change()
        with reopened(client) as fork:
            await_refusal(fork)
        await_refusal(client)


@pytest.mark.parametrize("size", [0, 100])
def test_new_client_waits_for_the_rest_of_a_list(site, monkeypatch, size):
    site.crl.write_bytes(site.authority.revocation_list(site.cert)[:size])
    clock = SimpleNamespace(time=lambda: site.crl.stat().st_ctime, sleep=lambda _: site.revoke(site.cert))
    monkeypatch.setattr("raftkv.client.access.access.time", clock)
    await_refusal(site.client(0.3))


def test_damaged_list_is_reported_unless_the_transport_ignores_it(site, monkeypatch):
    site.crl.write_text("damaged")
    monkeypatch.setattr("raftkv.client.access.access._COPY_S", 0)
    with pytest.raises(WrongValue, match=r"crl\.pem: has no complete revocation list .*; copy it again"):
        site.client()
    assert site.client(transport="grpcio").get("key") is None
