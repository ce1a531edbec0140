"""Reads that a quorum confirms, while members are paused, cut off, or wait for their disks."""

import pytest

from raftkv import Client, Error
from raftkv.testing import RaftCluster
from tests.support.certificates import Authority
from tests.support.hung_disks import hung_disk, node_with_hanging_disk
from tests.support.long_tests import slow_test
from tests.support.processes import unexpected_in, wait_until
from tests.support.reads import confirm_streams, read_until_connected
from tests.support.settings import STEADY

pytestmark = [slow_test, pytest.mark.builtin_transport]

OFF = {"LEASES": "off"}


@pytest.mark.parametrize("has_tls", [False, True], ids=["plain", "TLS"])
def test_followers_confirm_while_their_disks_hang(make_cluster, tmp_path, has_tls):
    authority = Authority(tmp_path)
    files = authority.issue("member")
    tls = {"TLS_CERT": files.cert, "TLS_KEY": files.key, "TLS_CA": authority.ca} if has_tls else {}
    # The leader steps down one election timeout after the disks have stopped, and the reads must fit into that time.
    cluster = make_cluster(is_forked=False, settings={"ELECTION_TIMEOUT": 30, "PEER_TIMEOUT": 60} | OFF | tls)
    cluster.ca = authority.ca if has_tls else None
    cluster.program = node_with_hanging_disk()
    cluster.start()
    writer, client = cluster.client(60), cluster.client(60)
    writer.set("k", "old")
    first, second = cluster.followers()
    read_until_connected(client, [first, second], cluster.ca)
    with hung_disk(first), hung_disk(second):
        write = writer.set_async("k", "new")
        wait_until(lambda: (status := cluster.leader().status()).last_log_index > status.commit_index, "an entry waits")
        assert {client.get("k") for _ in range(500)} == {b"old"}
        assert not write.done()
    write.result()
    assert client.get("k") == b"new"


def test_confirmations_do_not_keep_a_leader_whose_disk_hangs(make_cluster):
    cluster = make_cluster(is_forked=False, settings=OFF)
    cluster.program = node_with_hanging_disk(sync_s=0.01)
    cluster.start()
    writer, reader = cluster.client(60), cluster.client(60)
    for _ in range(30):  # the leader measures its disk, and then serves reads during a sync
        writer.set("k", "old")
    leader, *followers = cluster.leader_first()
    read_until_connected(reader, followers)
    with hung_disk(leader):
        write = writer.set_async("other", "v")
        wait_until(lambda: reader.get("k") and any(node.status().role == "leader" for node in followers), "a failover")
        with Client([node.address for node in followers], 60) as client:
            client.set("k", "new")
        assert reader.get("k") == b"new"
        write.result()


@pytest.mark.parametrize("size", [3, 5])
def test_reads_go_on_while_a_minority_is_paused(make_cluster, size):
    cluster = make_cluster(size=size, settings=STEADY | OFF)
    cluster.start()
    client = cluster.client(60)
    followers = cluster.followers()
    read_until_connected(client, followers)
    for paused in followers[: size // 2], followers[size // 2 :]:
        for node in paused:
            node.pause()
        for number in range(50):
            client.set("k", str(number))
            assert client.get("k") == b"%d" % number
        for node in paused:
            node.resume()
    assert [confirm_streams(node) for node in followers] == [1] * (size - 1)
    assert not any(unexpected_in(node.whole_log) for node in cluster.nodes)


def test_new_voter_confirms(make_cluster):
    cluster = make_cluster(size=1, settings=STEADY | OFF)
    cluster.start()
    client = cluster.client(60)
    client.set("k", "v")
    assert client.get("k") == b"v"
    node = cluster.join(client)
    read_until_connected(client, [node])
    node.pause()
    with Client(cluster[1].address, 0.5) as impatient, pytest.raises(Error):
        impatient.get("k")
    node.resume()
    assert client.get("k") == b"v"


def test_leader_that_is_cut_off_serves_no_read():
    with RaftCluster(settings=STEADY | OFF) as cluster:
        client = cluster.client(60)
        client.set("k", "old")
        leader = cluster.leader()
        read_until_connected(client, cluster.followers())
        cluster.cut_off(leader)
        with Client(leader.address, 0.5) as impatient, pytest.raises(Error):
            impatient.get("k")
        client.set("k", "new")
        assert client.get("k") == b"new"


def test_nodes_on_grpcio_read_by_rounds(make_cluster):
    cluster = make_cluster(settings=STEADY | OFF | {"TRANSPORT": "grpcio"})
    cluster.start()
    client = cluster.client(60)
    client.set("k", "v")
    assert {client.get("k") for _ in range(50)} == {b"v"}
