"""Members with empty directories beside one with data, and members that were removed while they were down.
tests/simulation/test_founding.py has the rules; these tests show that a node follows them."""

import shutil

import pytest

from raftkv import Client, RaftNode
from raftkv.core.storage.data_directory import read_identity
from raftkv.tools.doctor.diagnosis import diagnose
from tests.support.etcd_calls import Calls
from tests.support.long_tests import slow_test
from tests.support.processes import Cluster, wait_until
from tests.support.settings import STEADY

SETTINGS = {"ELECTION_TIMEOUT": 0.5, "PEER_BACKOFF": 0.1}
REMOVED = "is no member of the cluster any more"


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, 3, SETTINGS, is_forked=True) as cluster:
        cluster.start()
        with cluster.client(60) as client:
            client.set("k", "old")
        cluster.wait_caught_up(60)
        yield cluster


def wipe(*nodes):
    for node in nodes:
        node.kill()
        shutil.rmtree(node.data_dir)


def start_alone(node):
    node.start()
    node.kill()


@slow_test
def test_empty_member_stores_the_cluster_of_the_first_peer_that_appears(cluster):
    cluster.kill()
    wipe(cluster[2])
    cluster[2].start()
    assert not read_identity(cluster[2].data_dir).cluster_id
    cluster[1].start()
    known = read_identity(cluster[1].data_dir).cluster_id
    wait_until(lambda: read_identity(cluster[2].data_dir).cluster_id == known, "node 2 has stored the cluster's id")


@slow_test
def test_members_that_are_wiped_one_after_the_other_form_a_cluster(cluster):
    cluster.kill([cluster[2], cluster[3]])
    for node in reversed(cluster.nodes):
        wipe(node)
        node.start()
    with cluster.client(60) as client:
        assert client.get("k") is None
        client.set("k", "new")
    cluster.wait_caught_up(60)


@slow_test
def test_two_clusters_keep_their_data_and_logs_and_doctor_name_the_older_one(cluster):
    older = f"{read_identity(cluster[1].data_dir).cluster_id.hex()[:8]} is the older one"
    cluster.kill()
    wipe(cluster[2], cluster[3])
    cluster.start([cluster[2], cluster[3]])
    with Client(cluster.addresses[1:], timeout=60) as client:
        client.set("k", "new")
        client.set("other", "new")
    cluster[1].start()

    for node in cluster.nodes:
        lines = wait_until(lambda node=node: [each for each in node.log.splitlines() if older in each], f"{node} logs")
        assert "ERROR" in lines[0].upper()
        with Client([node.address], timeout=60) as client:
            first = diagnose(client).findings[0]
        assert (first.level, first.name) == ("critical", "two_clusters")
        assert older in first.problem
        assert "save a backup of each" in first.mend
    assert [node.status(60).keys for node in cluster.nodes] == [1, 2, 2]


@slow_test
@pytest.mark.parametrize("transport", ["builtin", "grpcio"])
def test_cluster_that_has_grown_reports_the_one_that_its_only_founder_begins_after_a_wipe(tmp_path, transport):
    with Cluster(tmp_path, 1, {**SETTINGS, "TRANSPORT": transport}, is_forked=True) as cluster:
        cluster.start()
        with cluster.client(60) as client:
            later = [cluster.join(client), cluster.join(client)]
        older = f"{read_identity(cluster[1].data_dir).cluster_id.hex()[:8]} is the older one"
        cluster.wait_caught_up(60)
        wipe(cluster[1])
        cluster[1].start()
        wait_until(lambda: any(node.status(60).serving for node in later), "the older cluster has a leader")
        wait_until(lambda: 'see "Two clusters"' in cluster[1].log, "node 1 logs it")
        with Client([node.address for node in later], timeout=60) as client:
            wait_until(lambda: any(older in each.problem for each in diagnose(client).findings), "DOCTOR reports it")
        cluster.kill(later)
        cluster.start(later)
        wait_until(lambda: any(node.status(60).serving for node in later), "the older cluster has a leader again")
        assert "this node's directory belongs to another cluster, in which the node stays" in later[0].log


@slow_test
def test_empty_founders_listen_for_the_members_that_were_added_later(cluster):
    with cluster.client(60) as client:
        later = [cluster.join(client), cluster.join(client)]
    cluster.wait_caught_up(60)
    known = read_identity(cluster[1].data_dir).cluster_id
    cluster[1].kill()
    wipe(cluster[2], cluster[3])
    cluster.start([cluster[2], cluster[3]])
    wait_until(lambda: all(cluster[id].status(60).cluster_id for id in (2, 3)), "both know a cluster")
    assert {node.status(60).cluster_id for node in (cluster[2], cluster[3], *later)} == {known}


@slow_test
def test_empty_founder_that_is_added_to_another_cluster_starts_itself_again(tmp_path):
    cluster = Cluster(tmp_path, 3, SETTINGS, is_forked=True)
    with cluster, RaftNode(1, cluster[1].address, tmp_path / "alone") as alone:
        (client := alone.client(60)).set("k", "v")
        cluster[2].start()
        wait_until(lambda: "does not start a new cluster" in cluster[2].log, "node 2 says why it waits")
        client.add_member(2, cluster[2].address)
        wait_until(lambda: not any(member.is_learner for member in client.members()), "node 2 has a vote")
        assert "it starts again" in cluster[2].log


@slow_test
def test_node_with_join_does_not_stand_in_the_unused_directory_of_a_founding_member(cluster):
    cluster.kill()
    wipe(cluster[2], cluster[3])
    start_alone(cluster[2])
    cluster[2].joins = True
    cluster[2].start()
    cluster[3].start()
    wait_until(lambda: "no vote until a leader" in cluster[2].log, "node 2 says what it waits for")
    wait_until(lambda: "asks for pre-votes" in cluster[3].log, "node 3 has asked")
    assert [(status := node.status(60)).term + status.last_log_index for node in cluster.nodes[1:]] == [0, 0]


@slow_test
def test_member_that_was_removed_while_it_was_down_learns_of_it_from_a_follower_with_users_on(make_cluster):
    cluster = make_cluster(settings=SETTINGS | STEADY)
    cluster.start()
    leader, other, removed = cluster.leader_first()
    with Calls(leader.address) as calls:
        calls.Auth.UserAdd(name="root", password="secret")
        calls.Auth.RoleAdd(name="root")
        calls.Auth.UserGrantRole(user="root", role="root")
        removed.kill()
        calls.Cluster.MemberRemove(ID=removed.id)
        calls.Auth.AuthEnable()
    leader.kill()
    cluster.configure(SETTINGS)
    removed.start()
    wait_until(lambda: f"{REMOVED}: node {other.id} has committed" in removed.log, "it has learned of its removal")
    assert read_identity(removed.data_dir).removed_by


@slow_test
def test_two_of_three_founders_have_all_features_and_the_third_comes_later(make_cluster):
    cluster = make_cluster()
    cluster.start(cluster.nodes[:2])
    with cluster.client(60) as client:
        queue = client.queue("mails")
        queue.put("login code", priority=5)
        queue.put("alarm", priority=10)
        with queue.take() as job:
            assert job.value == "alarm"
        client.set_quota("cache/", "1 MiB")
    cluster[3].start()
    cluster.wait_caught_up(60)
