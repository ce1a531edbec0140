"""Clients and nodes of the last release work with those of this version, whichever leads."""

import os
import shutil
import sys
from contextlib import suppress
from pathlib import Path

import grpc
import pytest

from raftkv import Client, Error, NotApplied, NotHeld
from raftkv.client.guards import Guard
from raftkv.common.protocol.versions import GUARDS_VERSION
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.etcd_calls import Calls, Watching
from tests.support.long_tests import slow_test, slow_variants
from tests.support.processes import ROOT, Cluster, run, unexpected_in, wait_until
from tests.support.reads import read_until_connected
from tests.support.releases import LAST_RELEASE, RELEASES, program_of
from tests.support.settings import STEADY

pytestmark = pytest.mark.builtin_transport  # the release has no other

SETTINGS = {**STEADY, "BCRYPT_COST": 4, "SEGMENT_BYTES": 8192, "SNAPSHOT_LOG_BYTES": 20_000, "KEPT_LOG_BYTES": 1}
OLD, NEW = 1, 2
"""The ids of a node of each version. Node 3 is new, too."""
LEADERS = pytest.mark.parametrize(("leader", "follower"), [(OLD, NEW), (NEW, OLD)], ids=["old leads", "new leads"])


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return program_of(LAST_RELEASE, tmp_path_factory.mktemp("released"))


def start_mixed(cluster, release):
    command = cluster[OLD].command()
    cluster[OLD].command = lambda: [command[0], str(release), *command[2:]]
    cluster.start([cluster[OLD], cluster[NEW]])  # two new nodes could found a cluster that the old one can't join
    cluster.leader(60)
    cluster.start()
    with cluster.client(60) as client:
        client.put("k", "")  # waits until the history has begun


@pytest.fixture(scope="module")
def cluster(release, tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster"), 3, SETTINGS, is_forked=True) as cluster:
        start_mixed(cluster, release)
        yield cluster
        assert not any(unexpected_in(node.whole_log) for node in cluster.nodes)


@pytest.fixture
def client(cluster, leader):
    """A client of the cluster, which `leader` leads."""
    with cluster.client(60) as client:
        cluster.wait_caught_up(60)
        assert client.transfer_leadership(leader) == leader
        yield client


def use_library(source, cluster, key, user="", password=""):
    program = [sys.executable, str(Path(__file__).with_name("client_program.py"))]
    environment = {**os.environ, "PYTHONPATH": str(source)}
    finished = run([*program, key, user, password, *cluster.addresses], cluster.directory, 120, env=environment)
    assert (finished.stderr, finished.stdout) == ("", f"{source / 'raftkv/__init__.py'}\n")


@LEADERS
def test_library_works_with_a_leader_of_the_other_version(cluster, client, release, leader, follower):
    use_library(ROOT if leader == OLD else release.parent, cluster, f"library-{leader}")


@slow_variants
@pytest.mark.parametrize("leader", [NEW])
@pytest.mark.parametrize("older", ["1.10.0", "1.2.0"])
def test_library_of_an_older_release_works(cluster, client, leader, older, tmp_path):
    use_library(program_of(RELEASES[older], tmp_path).parent, cluster, f"library-{older}")


@slow_variants
@pytest.mark.parametrize("leader", [NEW])
@pytest.mark.parametrize(("older", "ttl"), [("1.10.0", 10**10), ("1.1.0", 60), ("0.1.0", 60)])
def test_older_library_is_told_to_upgrade_if_it_needs_a_removed_call(cluster, client, leader, older, ttl, tmp_path):
    environment = {**os.environ, "PYTHONPATH": str(program_of(RELEASES[older], tmp_path).parent)}
    program = f"import raftkv\nwith raftkv.Client({cluster.addresses}, 60).lease({ttl}): pass"
    error = run([sys.executable, "-c", program], tmp_path, 120, env=environment).stderr.splitlines()[-1]
    assert "NotApplied" in error
    assert "upgrade the client if it is older" in error


@slow_variants
@pytest.mark.parametrize("leader", [NEW])
def test_backup_with_1_10_0_fails_and_leaves_no_file(cluster, client, leader, tmp_path):
    program = program_of(RELEASES["1.10.0"], tmp_path / "older").with_name("client.py")
    done = run([sys.executable, str(program), *cluster.addresses, "BACKUP", "backup"], tmp_path, 120)
    assert done.status == 1
    assert "written by another version" in done.stdout
    assert [path.name for path in tmp_path.iterdir()] == ["older"]


@slow_test
@LEADERS
def test_member_of_the_other_version_confirms_reads(release, tmp_path, leader, follower):
    with Cluster(tmp_path / "cluster", 3, {**SETTINGS, "LEASES": "off"}, is_forked=True) as cluster:
        start_mixed(cluster, release)
        client = cluster.client(60)
        cluster.wait_caught_up(60)
        assert client.transfer_leadership(leader) == leader
        cluster[3].pause()
        read_until_connected(client, [cluster[follower]])
        assert [client.get("k") for _ in range(50)] == [b""] * 50
        cluster[3].resume()
        assert not any(unexpected_in(node.whole_log) for node in cluster.nodes)


@LEADERS
def test_doctor_of_each_version_finds_no_difference_in_the_settings(cluster, client, release, leader, follower):
    program = (ROOT if leader == OLD else release.parent) / "client.py"
    report = run([sys.executable, str(program), *cluster.addresses, "--json", "DOCTOR"], cluster.directory, 120).stdout
    assert "the versions differ" in report
    assert " differs: " not in report
    assert ("none can go back to 2.0.0" in report) == (leader == OLD)


@pytest.mark.parametrize("leader", [OLD, NEW])
def test_order_and_pause_work_in_a_mixed_cluster(client):
    queue = client.queue("ordered")
    for value in 1, 2:
        queue.put(value, ordering_key="anna")
    queue.pause()
    assert queue.take(0) is None
    queue.resume()
    for value in 1, 2:
        job = queue.take()
        assert job.value == value
        assert queue.take(0) is None
        assert client.transaction(then=job.acking())
    assert not client.keys("ordered/")


@pytest.mark.parametrize("leader", [OLD, NEW])
def test_worker_that_keeps_results_is_refused_before_it_takes_a_job(client):
    queue = client.queue("kept", keep=60)
    id = queue.put(1)
    with pytest.raises(NotApplied, match="upgrade"):
        queue.work(print)
    assert queue.job(id).attempts == 0
    client.queue("kept").take().ack()
    assert queue.wait(id) is None


@LEADERS
def test_follower_forwards_to_a_leader_of_the_other_version(cluster, client, leader, follower):
    key = b"forwarded-%d" % leader
    with Calls(cluster[follower].address) as calls, Watching(calls) as watching:
        watching.create(key=key)
        lease = calls.Lease.LeaseGrant(TTL=600).ID
        calls.KV.Put(key=key, value=b"1", lease=lease)
        assert watching.events(1)[0][1:3] == (key, b"1")
        assert [each.TTL for each in calls.Lease.LeaseKeepAlive(iter([rpc.LeaseKeepAliveRequest(ID=lease)]))] == [600]
        assert calls.Lease.LeaseTimeToLive(ID=lease, keys=True).keys == [key]
        assert client.incr(key) == 2
        assert calls.KV.Range(key=key).kvs[0].value == b"2"
        done = calls.KV.Txn(success=[{"request_put": {"key": key, "value": b"3", "prev_kv": True}}])
        assert done.responses[0].response_put.prev_kv.value == b"2"
        with pytest.raises(grpc.RpcError, match="requested lease not found"):
            calls.KV.Put(key=key, lease=lease + 1)


@LEADERS
def test_follower_gets_a_snapshot_from_a_leader_of_the_other_version(cluster, client, leader, follower):
    last = cluster.wait_caught_up(60)
    cluster[follower].kill()

    def is_compacted():
        client.set("large", os.urandom(10_000))
        return cluster[leader].status(60).first_log_index > last + 1

    wait_until(is_compacted, "the leader has compacted its log", 60)
    cluster[follower].start()
    cluster.wait_caught_up(60)
    wait_until(lambda: "replaces its log" in cluster[follower].log, "the follower has logged the snapshot")
    with Calls(cluster[follower].address) as calls:
        assert calls.KV.Range(key=b"large", serializable=True).kvs[0].value == client.get("large")


@LEADERS
def test_rights_hold_across_versions(cluster, client, release, leader, follower):
    users = client.users
    users.add("root", "secret")
    users.grant("root", "root")
    users.add("ann", "secret")
    users.add_role("writer")
    users.allow("writer", "readwrite", prefix="ann")
    users.grant("ann", "writer")
    users.enable()
    try:
        use_library(ROOT if leader == OLD else release.parent, cluster, f"ann-{leader}", "ann", "secret")
        with Calls(cluster[leader].address) as calls:
            token = calls.Auth.Authenticate(name="ann", password="secret").token
        with Calls(cluster[follower].address, ("token", token)) as calls:
            calls.KV.Put(key=b"ann", value=b"v")
            assert calls.KV.Range(key=b"ann").kvs[0].value == b"v"
            with pytest.raises(grpc.RpcError, match="permission denied"):
                calls.KV.Put(key=b"forbidden")
    finally:
        with Client(cluster.addresses, 60, user="root", password="secret") as root:
            root.users.disable()
        users.remove("root")
        users.remove("ann")
        users.remove_role("writer")


@slow_test
@pytest.mark.parametrize("leader", [OLD, NEW], ids=["old leads", "new leads"])
def test_no_write_is_acknowledged_once_the_new_members_have_lost_their_directories(release, tmp_path, leader):
    with Cluster(tmp_path, 3, STEADY, is_forked=True) as cluster:
        start_mixed(cluster, release)
        with cluster.client(60) as client:
            cluster.wait_caught_up(60)
            assert client.transfer_leadership(leader) == leader
            cluster.wait_caught_up(60)
            for node in cluster[3], cluster[NEW]:
                client.set("k", node.address)
                shutil.rmtree(node.data_dir)
                wait_until(lambda node=node: "no longer durable" in node.log, "the node notices")
        with cluster.client(1) as client, pytest.raises(Error):
            client.set("k", "lost")
        with Calls(cluster[OLD].address) as calls:
            assert calls.KV.Range(key=b"k").kvs[0].value == cluster[NEW].address.encode()
            with pytest.raises(grpc.RpcError):
                calls.KV.Put(key=b"k", value=b"lost", timeout=1)


@pytest.mark.parametrize("leader", [OLD, NEW])
def test_block_of_a_lock_refuses_writes_in_a_mixed_cluster_once_its_loss_is_known(cluster, client):
    with suppress(NotHeld), client.lock("guarding") as lock:
        client.set("guarded", "held")
        cluster.client(60).delete(lock.compare().key)
        assert lock.lost.wait(60)
        client.set("guarded", "lost")
    assert client.get("guarded") == b"held"


@slow_test
def test_block_that_began_before_the_last_upgrade_is_guarded_by_the_cluster_after_it(release, tmp_path, monkeypatch):
    monkeypatch.setattr(Guard, "is_invalid", lambda _: False)
    with Cluster(tmp_path / "cluster", 3, SETTINGS, is_forked=True) as cluster:
        start_mixed(cluster, release)
        client, other = cluster.client(60), cluster.client(60)
        with suppress(NotHeld), client.lock("guarding", 600) as lock:
            client.set("guarded", "held")
            cluster[OLD].stop()
            del cluster[OLD].command
            cluster[OLD].start()
            wait_until(lambda: all(each.state_version >= GUARDS_VERSION for each in other.status()), "version 12")
            other.delete(lock.compare().key)
            client.set("guarded", "lost")
        assert client.get("guarded") == b"held"


@pytest.mark.parametrize("leader", [NEW])
def test_limits_and_groups_by_prefix_are_refused_until_all_members_have_them(client, leader):
    with pytest.raises(Error, match="upgrade it"):
        client.queue("limited").set_limits(running=1)
    group = client.queue_group(prefix="hooks/")
    with pytest.raises(Error, match="upgrade it"):
        group.take(0)
    with pytest.raises(Error, match="upgrade it"):
        group.work(print)
