"""A member's address for clients is not taken for its own, nor a removed member for a lost majority."""

import sys

import pytest

from raftkv import Client, NotApplied
from raftkv.server.config import NodeConfig
from raftkv.server.node.ports import correct_port
from raftkv.testing import RaftCluster
from raftkv.tools.doctor.diagnosis import diagnose
from tests.processes.test_ports import launch
from tests.processes.test_shared_limits import post
from tests.support.long_tests import merge_test, slow_test
from tests.support.processes import ROOT, Cluster, free_addresses, run, wait_until

pytestmark = pytest.mark.builtin_transport


@merge_test
def test_address_for_clients_is_listed_apart_and_refused_by_every_api(tmp_path):
    listed = free_addresses(2)
    with Cluster(tmp_path, 2, is_forked=True) as cluster, Client(listed, 60) as client:
        for node, address in zip(cluster.nodes, listed, strict=True):
            launch(node, CLIENT_LISTEN=address)
        expected = [*zip(listed, cluster.founders, strict=True)]
        wait_until(lambda: [(m.address, m.member_address) for m in client.members()] == expected, "both are known")
        for id in 2, 3:
            with pytest.raises(NotApplied, match=f"member 2's address for clients.*{cluster.founders[1]}"):
                client.add_member(id, listed[1])
        for member in client.members():
            for path, body in ("update", {"ID": 2}), ("add", {}):
                response = post(member, f"cluster/member/{path}", {**body, "peerURLs": [f"http://{listed[1]}"]})
                assert "address for clients" in response["message"]
        client.add_member(2, cluster.founders[1])
        table = run([sys.executable, "-m", "raftkv", listed[0], "MEMBER", "LIST"], ROOT, 60).stdout
        assert [
            (words[1], words[3]) for words in map(str.split, table.splitlines()) if ":" in "".join(words)
        ] == expected


@merge_test
def test_member_may_move_to_an_advertised_address_that_serves_members_too(tmp_path):
    [other] = free_addresses(1)
    with Cluster(tmp_path, 1, is_forked=True) as cluster, Client([other], 60) as client:
        launch(cluster[1], LISTEN=f"{cluster[1].address}, {other}", CLIENT_ADVERTISE=other)
        client.add_member(1, other)
        wait_until(lambda: client.members()[0].member_address == other, "it has moved")


@slow_test
def test_doctor_names_a_member_at_its_port_for_clients_until_it_is_moved_back(tmp_path):
    def fixes():
        return [finding.mend for finding in diagnose(client).findings if finding.name == "wrong_address"]

    listed, unknown_to_leader = free_addresses(2)
    with Cluster(tmp_path, 1, is_forked=True) as cluster, Client([listed], 60) as client:
        launch(cluster[1], CLIENT_LISTEN=f"{listed}, {unknown_to_leader}", CLIENT_ADVERTISE=listed)
        client.add_member(1, unknown_to_leader)
        assert fixes() == [f"Run `MEMBER MOVE 1={cluster[1].address}` before you restart any node."]
        client.add_member(1, cluster[1].address)
        assert fixes() == []


@pytest.mark.parametrize(
    ("settings", "started_at", "address", "port"),
    [
        ({"client_listen": ":2379"}, "a:2380", "a:2379", 2380),
        ({"client_listen": ":2379", "listen": ":2380"}, "a:2379", "a:2379", 2380),
        ({"monitoring_listen": ":2381"}, "a:2380", "a:2381", 2380),
        ({"client_listen": ":2379"}, "a:2380", "b:2390", 0),
        ({"client_listen": "a:2379, a:50051"}, "a:50051", "a:50051", 0),
        ({"client_listen": "b:2379"}, "a:2379", "a:2379", 0),
    ],
)
def test_member_knows_if_its_address_has_the_wrong_port(settings, started_at, address, port):
    assert correct_port(NodeConfig(**settings), started_at, address) == port


@slow_test
def test_client_that_reaches_only_a_removed_member_is_told_so():
    with RaftCluster() as cluster:
        removed = cluster.followers()[0]
        cluster.client(60).remove_member(removed.id)
        wait_until(lambda: (status := removed.status()) and status.is_removed, "it knows of its removal")
        for node in {*cluster.nodes} - {removed}:
            node.kill()
        with Client([removed.address], 3) as client:
            with pytest.raises(NotApplied, match="was removed from its cluster") as failed:
                client.get("k")
            report = diagnose(client)
        assert [finding.name for finding in report.findings] == ["removed"]
        assert "majority" not in str(failed.value) + report.text()
