"""A running client follows its profile: new addresses, a renewed certificate, and a dropped CA."""

import pickle
import shutil
import subprocess
import sys
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from raftkv import Client, NotApplied, RaftNode
from raftkv.client.access.layout import ca_name
from raftkv.client.errors import WrongValue
from raftkv.client.failures import OTHER_CLUSTER
from raftkv.client.internal import reopened
from raftkv.common.rpc.tls.der import parse_pem
from raftkv.tools.doctor.certificates import ask_members, recent_clients
from tests.support.certificates import Authority
from tests.support.long_tests import slow_test
from tests.support.processes import free_addresses, wait_until


class Site:
    def __init__(self, folder, stack):
        self.folder, self.stack, self.authority = folder, stack, Authority(folder)
        self.profile, (self.old, self.new) = folder / "profile", free_addresses(2)
        self.profile.mkdir()
        shutil.copy(self.authority.ca, self.profile / "ca.pem")
        self.renew(5)
        self.point_to(self.old)

    def renew(self, days, age_days=1):
        files = self.authority.issue_aged("shop", age_days, days)
        for file, name in zip(files, ("client.pem", "client.key"), strict=True):
            file.replace(self.profile / name)

    def point_to(self, address):
        (self.profile / "addresses").write_text(address)

    def node(self, address, data="data"):
        """Its address as a member stays the same."""
        cert, key = self.authority.issue("node")
        settings = {"TLS_CERT": cert, "TLS_KEY": key, "TLS_CA": self.authority.ca, "LISTEN": address}
        return RaftNode(1, self.old if data == "data" else address, self.folder / data, settings)

    def client(self, addresses=None, timeout=30):
        return self.stack.enter_context(Client(addresses, timeout, profile=self.profile))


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


def warnings(caplog):
    return [each.getMessage() for each in caplog.records if each.name == "raftkv.client.certificate"]


def test_process_warns_once_about_each_state_of_its_certificate(site, caplog):
    for days in 31, 29, -1:
        site.renew(days, age_days=365)
        site.client()
        site.client()
    soon, past = warnings(caplog)
    assert f"{site.profile / 'client.pem'} expires on " in soon
    assert " expired on " in past


def test_short_lived_certificate_causes_a_warning_only_in_its_last_quarter(site, caplog):
    for hours in 24, 6.1, 5.9:
        site.renew(hours / 24, age_days=1 - hours / 24)
        site.client()
        assert len(warnings(caplog)) == (hours < 6)


def test_setup_is_advised_only_for_its_own_certificates(site, caplog):
    for authority in site.authority, Authority(site.folder, ca_name("ca")):
        site.authority = authority
        site.renew(len(warnings(caplog)) + 1, age_days=365)
        site.client()
    assert ["raftkv setup DIR --renew" in each for each in warnings(caplog)] == [False, True]


def fake_pauses(monkeypatch, key, age_s, sleep):
    clock = SimpleNamespace(time=lambda: key.stat().st_ctime + age_s, sleep=sleep)
    monkeypatch.setattr("raftkv.client.access.access.time", clock)


@pytest.mark.parametrize("size", [0, 100, None], ids=["empty", "half written", "only the key"])
def test_new_client_waits_for_the_rest_of_a_copy(site, monkeypatch, size):
    (key := site.profile / "client.key").write_bytes(site.authority.issue("shop").key.read_bytes()[:size])
    fake_pauses(monkeypatch, key, 0, lambda _: site.renew(9))
    [presented] = site.client()._cluster.access.renewal.tls.chain
    assert (presented,) == parse_pem((site.profile / "client.pem").read_bytes())


@pytest.mark.parametrize(("age_s", "waited_s"), [(0, 3), (60, 0), (-60, 0)])
def test_wrong_key_is_reported_at_once_unless_it_is_new(site, monkeypatch, age_s, waited_s):
    key, pauses = site.authority.issue("shop").key.replace(site.profile / "client.key"), []
    fake_pauses(monkeypatch, key, age_s, pauses.append)
    with pytest.raises(WrongValue, match="the key does not belong"):
        site.client()
    assert sum(pauses) == pytest.approx(waited_s)


FORKS = """
import os, sys, raftkv
profile, cert, key = sys.argv[1:]
client = raftkv.Client(profile=profile, timeout=30)
os.replace(key, profile + "/client.key")
if os.fork():
    sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
client.set("key", "of the child")
tls = client._cluster.access.renewal.tls
old = tls.chain
os.replace(cert, profile + "/client.pem")
tls.refresh()
assert tls.chain != old
"""


@slow_test
@pytest.mark.builtin_transport
def test_process_that_is_forked_during_a_copy_begins_with_the_certificate_of_its_parent(site):
    with site.node(site.old):
        command = [sys.executable, "-c", FORKS, site.profile, *site.authority.issue("shop")]
        subprocess.run(command, check=True, timeout=60)
        assert site.client().get("key") == b"of the child"


@slow_test
def test_client_and_its_copies_find_a_cluster_that_has_moved(site):
    client, fixed = site.client(), site.client(site.old, 0.5)
    copy = site.stack.enter_context(pickle.loads(pickle.dumps(client)))
    with site.node(site.old):
        client.set("key", "value")
    with site.node(site.new):
        site.point_to("half written")
        waiting = client.get_async("key")
        assert "no member responds" in failure(fixed)
        site.point_to(site.new)
        assert waiting.result() == copy.get("key") == b"value"
        with reopened(client) as successor:  # as after a fork
            assert successor.get("key") == b"value"
        assert "no member responds" in failure(fixed), "its addresses are not those of the profile"


@slow_test
def test_client_refuses_another_cluster_at_the_new_addresses(site):
    client = site.client(timeout=1)
    with site.node(site.old):
        wait_until(lambda: not failure(client), "the client knows its cluster")
    with site.node(site.new, "other"):
        site.point_to(site.new)
        site.client().set("key", "of another cluster")
        wait_until(lambda: str(OTHER_CLUSTER) in failure(client), "the client has tried the new address")
        with site.node(site.old):
            wait_until(lambda: not failure(client), "its own cluster is back")


@slow_test
def test_connected_client_shows_its_renewed_certificate(site, caplog):
    with site.node(site.old):
        client, (cert, key) = site.client(), site.authority.issue("root")
        root = site.stack.enter_context(Client(site.old, 30, ca=site.authority.ca, cert=cert, key=key))

        def seen():
            client.get("key")
            return [each.certificate for each in recent_clients(ask_members(root)) if each.name == "shop"]

        [old] = seen()
        (site.profile / "client.key").write_text("damaged")
        wait_until(lambda: not failure(client) and "keeps its old TLS" in str(warnings(caplog)), "the client says so")
        site.renew(9)
        wait_until(lambda: [each != old for each in seen()] == [True], "the node knows only the new certificate")


@slow_test
@pytest.mark.builtin_transport
def test_client_ends_its_connection_to_a_server_of_a_dropped_ca(site):
    with site.node(site.old):
        client = site.client(timeout=1)
        wait_until(lambda: not failure(client), "the client is connected")
        Authority(site.folder, "next").ca.replace(site.profile / "ca.pem")
        wait_until(lambda: "certificate is not accepted" in failure(client), "the client refuses the node")
