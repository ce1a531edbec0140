"""The fixtures of the installed pytest plugin, with each of their faults."""

import sys

import pytest

from raftkv import Error
from tests.windows.process_tree import leaving_no_orphans


@pytest.mark.parametrize(("fault", "repair"), [("kill", "start"), ("stop", "start"), ("pause", "resume")])
def test_leader_is_replaced_and_returns(shared_raft_cluster, fault, repair):
    cluster = shared_raft_cluster
    client = cluster.client(timeout=60)
    assert client.incr("count") == 1
    old = cluster.leader()
    getattr(old, fault)()
    assert old.status() is None
    assert (old.exit_status == 0) == (fault == "stop")
    assert client.incr("count") == 2
    new = cluster.leader()
    getattr(old, repair)()
    new.pause()  # the majority now needs the old leader
    assert client.incr("count") == 3


def test_partitioned_leader_cannot_write(shared_raft_cluster):
    cluster = shared_raft_cluster
    old = cluster.leader()
    cluster.cut_off(old)
    new = cluster.leader()
    assert new is not old
    cluster.client(timeout=60).set("k", "v")
    new.pause()
    with pytest.raises(Error):
        cluster.client(timeout=2).set("other", "v")
    cluster.reconnect()
    assert cluster.client(timeout=60).get("k") == b"v"


@pytest.mark.raft_cluster(size=1, tls=True, users={"ann": "secret"})
def test_cluster_with_tls_and_users_serves_and_removes_its_data(raft_cluster):
    raft_cluster.client(timeout=60, user="ann").set("k", "v")
    assert raft_cluster.client(timeout=60).get("k") == b"v"
    [node] = raft_cluster.nodes
    raft_cluster.close()
    assert not node.data_dir.exists()


@pytest.mark.parametrize("ending", ["kill", "press_ctrl_c"])
def test_no_node_outlives_pytest_even_if_it_is_paused(start, directory, ending):
    (directory / "test_endless.py").write_text("""
import time
def test_endless(raft_cluster):
    raft_cluster.nodes[0].pause()
    print("the test runs", flush=True)
    while True:
        time.sleep(1)
""")
    program = start(sys.executable, "-m", "pytest", "-s", "test_endless.py")
    program.wait_for("the test runs")
    with leaving_no_orphans(program.process.pid, at_least=3):
        getattr(program, ending)()
