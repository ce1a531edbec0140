"""`raftkv recover` on a machine whose certificates have expired."""

from raftkv.tools.certificates import new_certificate
from raftkv.tools.deploy.folder import CLIENT_CA, PEER_CA, read_ca
from tests.support.long_tests import slow_test
from tests.support.secured_cluster import SecuredCluster
from tests.support.settings import FAIRLY_STEADY


def expire(cluster, node, setting, ca):
    pair, file = new_certificate("old", [node.machine.host], -1, read_ca(cluster.admin, ca)), node.root / setting
    file.write_bytes(pair.certificate_pem() + pair.key_pem())
    node.settings |= {f"{setting}_CERT": file, f"{setting}_KEY": file}


@slow_test
def test_recovery_needs_no_valid_certificate_and_still_notices_a_running_member(tmp_path):
    with SecuredCluster(tmp_path, 1, FAIRLY_STEADY) as cluster:
        [node], elsewhere = cluster.nodes, ("--backup=backup", "--data-dir=other")
        cluster.start()
        cluster.init()
        with cluster.client() as client:
            client.set("order", "1")
            client.backup(tmp_path / "backup")
        expire(cluster, node, "TLS", CLIENT_CA)
        assert "is running at" in node.recover(*elsewhere, check=False).stderr
        expire(cluster, node, "PEER_TLS", PEER_CA)
        assert "may still serve" in node.recover(*elsewhere).stdout
        node.kill()
        report = node.recover().stdout
        assert "may still serve" not in report
        assert "expired" in node.recover("--confirm", report.split()[-1]).stdout
        node.settings = {}
        node.start()
        assert cluster.client().get("order") == b"1"
