"""A restored cluster beside the one whose backup it has. tests/explorer has the rules; these tests show that nodes
follow them, with passwords, and with TLS that checks hosts."""

import pytest

from raftkv import Client
from raftkv.core.storage.data_directory import read_identity
from raftkv.tools.datadir import main as admin
from raftkv.tools.doctor.diagnosis import diagnose
from tests.support.certificates import Authority
from tests.support.long_tests import slow_test
from tests.support.platforms import needs_loopback_addresses
from tests.support.processes import free_port, wait_until

pytestmark = [slow_test, needs_loopback_addresses, pytest.mark.builtin_transport]


class Site:
    """The members `a` and `b`, and `restored`, a cluster of one with yesterday's data at the address of the third."""

    def __init__(self, make_cluster, directory):
        self.authority = Authority(directory)
        old = make_cluster(addresses=[f"127.0.0.{host}:{free_port()}" for host in (11, 12, 13)])
        self.a, self.b, lost = old.nodes
        new = make_cluster(addresses=[lost.address])
        self.restored = new[1]
        self._clusters = {**dict.fromkeys(old.nodes, old), self.restored: new}
        self.start(*old.nodes)
        with self.client(self.a) as client:
            client.set("k", "yesterday")
            client.users.add("root", "secret")
            client.users.grant("root", "root")
            client.users.enable()
        with self.client(self.a) as client:
            client.backup(directory / "backup")
            lost.kill()
            client.set("k", "today")
        assert not admin.main(
            ["restore", str(directory / "backup"), "1", lost.address, "--data-dir", str(new[1].data_dir)]
        )

    def start(self, *nodes, wait=True):
        for node in nodes:
            files = self.authority.issue("node", (node.address.partition(":")[0],))
            self._clusters[node].configure({"TLS_CERT": files.cert, "TLS_KEY": files.key, "TLS_CA": self.authority.ca})
            node.start(wait=wait)

    def client(self, node):
        return Client([node.address], 60, ca=self.authority.ca, user="root", password="secret")

    def value_at(self, node):
        with self.client(node) as client:
            return client.get("k")

    def diagnose(self, node):
        with self.client(node) as client:
            return diagnose(client)

    def assert_gives_way(self, node):
        self.start(node, wait=False)
        assert node.wait(60).status == 1
        assert "gives way to cluster" in node.log


@pytest.fixture
def site(make_cluster, tmp_path):
    return Site(make_cluster, tmp_path)


def test_restored_member_begins_only_when_the_operator_has_stopped_the_majority(site):
    site.assert_gives_way(site.restored)
    assert site.value_at(site.a) == b"today"
    for node in site.a, site.b:
        node.kill()
    site.assert_gives_way(site.restored)
    (site.restored.data_dir / "superseded").unlink()
    site.start(site.restored)
    assert site.value_at(site.restored) == b"yesterday"
    for node in site.a, site.b:
        site.assert_gives_way(node)


def test_clusters_that_meet_while_both_serve_go_on_also_after_a_restart_and_doctor_tells_them_apart(site):
    old = site.a, site.b
    for node in old:
        node.kill()
    site.start(site.restored)
    assert site.value_at(site.restored) == b"yesterday"
    site.restored.kill()
    site.start(*old)
    assert site.value_at(site.a) == b"today"
    site.start(site.restored)
    wait_until(lambda: all(read_identity(node.data_dir).rivals for node in old), "they have met")
    for node in old:
        node.kill()
    site.start(*old)
    assert [site.value_at(node) for node in (site.a, site.restored)] == [b"today", b"yesterday"]

    older = f"{read_identity(site.a.data_dir).cluster_id.hex()[:8]} is the older one"
    wait_until(lambda: older in site.diagnose(site.restored).findings[0].problem, "the restored member reports it")
    report = site.diagnose(site.a)
    assert older in report.findings[0].problem
    assert report.summary.startswith("2 of 3 members respond")
    assert any(
        f"member 3 ({site.restored.address}) belongs to another cluster" in each.problem for each in report.findings
    )


def test_doctor_works_with_a_password_when_there_is_no_majority(site):
    for node in site.a, site.b:
        node.kill()
    site.start(site.a)
    with site.client(site.a) as client:
        report = diagnose(client)
        assert report.summary.startswith("1 of 3 members respond")
        assert report.findings[0].name == "no_majority"
        site.start(site.b)
        assert client.get("k") == b"today"
