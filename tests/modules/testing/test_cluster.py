"""Clusters for tests of other programs: starting, faults, and that nothing is left afterwards."""

import os
import signal
import socket
import subprocess
import sys
from contextlib import closing
from types import SimpleNamespace

import pytest

from raftkv import Client, Error
from raftkv.common.protocol.versions import STATE_VERSION
from raftkv.testing import RaftCluster
from raftkv.tools.local import forks, launcher, ports
from raftkv.tools.local.calls import call
from raftkv.tools.local.certificates import make_certificate
from raftkv.wire.etcd import rpc_pb2 as etcd
from raftkv.wire.raft_pb2 import StatusReply
from tests.support.long_tests import quick_test, slow_test
from tests.support.processes import wait_until


@pytest.fixture(scope="module")
def session_cluster():
    with RaftCluster() as cluster:
        yield cluster


@pytest.fixture
def cluster(session_cluster):
    session_cluster.restore()
    session_cluster.clear()
    yield session_cluster
    session_cluster.close_clients()


@quick_test
def test_client_reads_what_it_wrote(cluster):
    client = cluster.client()
    client.set("k", "v")
    assert client.get("k") == b"v"


def test_cleared_cluster_has_no_keys(cluster):
    client = cluster.client()
    client.set("k", "v")
    client.set(b"\xff\xff", "v")
    cluster.clear()
    assert client.keys() == []


def test_cleared_cluster_has_no_leases(cluster):
    def ask(method, request, reply):
        return call(cluster.leader().address, f"/etcdserverpb.Lease/{method}", request, reply, 10.0)

    ask("LeaseGrant", etcd.LeaseGrantRequest(TTL=1000), etcd.LeaseGrantResponse)
    cluster.clear()
    assert not ask("LeaseLeases", etcd.LeaseLeasesRequest(), etcd.LeaseLeasesResponse).leases


def test_node_that_ends_while_the_cluster_starts_is_named(cluster, monkeypatch):
    node = cluster.nodes[1]
    node.kill()
    monkeypatch.setattr(node, "wait_ready", node.process.kill)
    monkeypatch.setattr(node, "launch", lambda: None)
    with pytest.raises(RuntimeError, match="node 2 has ended with status -9: "):
        cluster.restore()


@quick_test
def test_killed_leader_is_replaced_and_comes_back_with_its_data(cluster):
    client = cluster.client()
    client.set("k", "v")
    leader = cluster.leader()
    leader.kill()
    assert not leader.is_running
    assert cluster.leader() is not leader
    for node in cluster.followers():
        node.kill()
    cluster.restore()
    assert client.get("k") == b"v"


def test_killed_node_refuses_connections(cluster):
    node = cluster.nodes[0]
    node.kill()
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", node.port))


def test_stopped_node_can_be_started_again(cluster):
    leader = cluster.leader()
    leader.stop()
    assert "stopped" in leader.log
    leader.start()
    assert leader.is_running


def test_paused_leader_is_replaced(cluster):
    leader = cluster.leader()
    leader.pause()
    assert leader.is_running
    assert cluster.leader() is not leader
    leader.resume()
    wait_until(lambda: leader.status(60).role == "follower", "the old leader has stepped down")


def test_node_that_died_while_it_was_paused_is_awake_after_its_next_start(cluster):
    node = cluster.nodes[0]
    node.pause()
    os.kill(node.pid, signal.SIGKILL)
    node.process.wait()
    node.start()
    assert node.is_awake


def test_leader_that_is_cut_off_is_replaced_and_serves_no_reads(cluster):
    leader = cluster.leader()
    cluster.cut_off(leader)
    assert cluster.leader() is not leader
    wait_until(lambda: leader.status(60).role != "leader", "the old leader has stepped down")
    with cluster.client() as client:
        client.set("k", "new")
        cluster.reconnect()
        wait_until(lambda: leader.status(60).leader_id, "the old leader follows the new one")
        assert client.get("k") == b"new"


def test_resumed_node_has_lost_the_connections_that_were_cut_while_it_was_paused(cluster):
    node = cluster.nodes[0]
    node.pause()
    cluster.cut_off(node)
    assert node._unconfirmed
    node.resume()
    assert not node._unconfirmed
    wait_until(lambda: node.status(60).role == "pre-candidate", "it reaches no other node")


def test_cluster_does_not_serve_while_only_a_leader_of_an_earlier_term_is_left():
    cluster = RaftCluster()

    def serves(*terms):
        """The first node leads its term."""
        ready = {"serves_requests": True, "state_version": STATE_VERSION}
        replies = [StatusReply(term=term, serving=not id, **ready) for id, term in enumerate(terms)]
        cluster.nodes = [SimpleNamespace(is_running=True, status=lambda reply=reply: reply) for reply in replies]
        return cluster._serves()

    assert serves(2, 2, 1)
    assert not serves(1, 2, 1)


def test_cluster_without_a_majority_has_no_leader(cluster):
    cluster.cut_off(cluster.nodes[0])
    cluster.cut_off(cluster.nodes[1])
    with pytest.raises(TimeoutError, match="a leader among"):
        cluster.leader(timeout=0.1)
    with closing(cluster.client(timeout=0.1)) as client, pytest.raises(Error):
        client.set("k", "v")


def test_only_nodes_can_be_cut_off(cluster):
    with pytest.raises(TypeError, match=r"cut_off takes nodes, such as .*, not 1"):
        cluster.cut_off(1)


@slow_test
def test_node_that_restarts_stays_cut_off(cluster):
    node = cluster.nodes[0]
    cluster.cut_off(node)
    node.kill()
    node.start()
    wait_until(lambda: node.status(60).role == "pre-candidate", "it misses the leader")


def test_nodes_that_are_cut_off_together_reach_each_other(cluster):
    one, two, three = cluster.nodes
    cluster.cut_off(one, two)
    assert cluster.leader() in (one, two)
    wait_until(lambda: three.status(60).role == "pre-candidate", "the third one misses the leader")


_LINUX_ONLY = pytest.mark.skipif(not ports.can_share(), reason="only Linux lets a node bind a reserved port")


@pytest.mark.parametrize("can_share", [pytest.param(True, marks=_LINUX_ONLY), False])
def test_port_is_kept_while_its_node_does_not_run(monkeypatch, can_share):
    monkeypatch.setattr(ports, "can_share", lambda: can_share)
    port = ports.ReservedPort()
    for _ in range(2):
        with socket.socket() as other, pytest.raises(OSError, match="in use"):
            other.bind((ports.HOST, port.number))
        port.release()
        with socket.socket() as node:
            node.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            node.bind((ports.HOST, port.number))
            node.listen()
        port.hold()
    port.close()


def test_settings_and_size_are_the_callers(tmp_path):
    with RaftCluster(size=1, settings={"MAX_VALUE_BYTES": 10}) as cluster, cluster.client() as client:
        assert len(cluster.nodes) == 1
        with pytest.raises(Error, match="10"):
            client.set("k", b"x" * 11)


def test_cluster_without_users_has_no_client_for_one():
    with pytest.raises(ValueError, match="made without users, so no client can be ann"):
        RaftCluster().client(user="ann")


def test_closed_cluster_can_be_started_anew_and_empty():
    cluster = RaftCluster(size=1)
    for _ in range(2):
        cluster.start()
        assert cluster.client().set_if_absent("k", "v")
        with pytest.raises(RuntimeError, match="started already"):
            cluster.start()
        cluster.close()
        cluster.close()


def test_unknown_setting_is_named_and_no_process_or_file_remains(capfd):
    cluster = RaftCluster(settings={"ELECTION_TIME": 1})
    with pytest.raises(RuntimeError, match=r"node 1 has ended with status 2: .*unknown key ELECTION_TIME"):
        cluster.start()
    assert "unknown key" in capfd.readouterr().err
    assert not any(node.data_dir.parent.exists() or node.is_running for node in cluster.nodes)


@pytest.mark.parametrize("error", [ZeroDivisionError, pytest.fail.Exception])
def test_exception_in_the_with_block_prints_the_logs(capfd, error):
    with pytest.raises(error), RaftCluster(size=1):
        raise error
    assert "leads term 1" in capfd.readouterr().err


@slow_test
def test_systems_without_forks_start_a_new_interpreter(monkeypatch):
    monkeypatch.setattr(launcher, "_launcher", None)
    monkeypatch.setattr(forks, "can_fork", lambda: False)
    monkeypatch.setattr(ports, "can_share", lambda: False)
    with RaftCluster() as cluster, cluster.client() as client:
        client.set("k", "v")
        leader = cluster.leader()
        leader.kill()
        leader.start()
        assert client.get("k") == b"v"
        pids = [node.pid for node in cluster.nodes]
        launcher._launcher.close()
    for pid in pids:
        with pytest.raises(ProcessLookupError):
            os.kill(pid, 0)


@slow_test
def test_fork_of_the_test_leaves_the_cluster_alone():
    program = """
import os, sys
from raftkv.testing import RaftCluster
with RaftCluster(size=1) as cluster:
    if not (pid := os.fork()):
        sys.exit()  # leaves the with block
    assert os.waitpid(pid, 0)[1] == 0
    with cluster.client() as client:
        client.set("k", "v")
"""
    command = [sys.executable, "-W", "always::ResourceWarning", "-c", program]
    done = subprocess.run(command, timeout=60, capture_output=True, text=True, check=False)
    assert (done.returncode, "ResourceWarning" in done.stderr) == (0, False), done.stderr


def test_cluster_uses_the_certificate_of_its_settings(tmp_path):
    own = make_certificate(tmp_path)
    files = {"TLS_CERT": own, "TLS_KEY": own.with_suffix(".key"), "TLS_CA": own}
    with RaftCluster(size=1, tls=True, settings=files) as cluster, Client(cluster.addresses, ca=own) as client:
        client.set("key", "value")
        assert cluster.ca == own
        assert cluster.client().get("key") == b"value"


def test_no_certificate_is_made_if_the_settings_name_the_files(tmp_path):
    own = make_certificate(tmp_path)
    settings = {"TLS_CERT": own, "TLS_KEY": own.with_suffix(".key"), "TLS_CA": own}
    with RaftCluster(1, settings, tls=True) as cluster:
        assert not [*cluster.nodes[0].data_dir.parent.glob("tls.*")]


@pytest.mark.parametrize("key", ["TRANSPORT", "transport"])
def test_one_node_has_tls_on_grpcio(monkeypatch, key):
    monkeypatch.delenv("RAFTKV_TRANSPORT", raising=False)
    with RaftCluster(1, {key: "grpcio"}, tls=True) as cluster:
        cluster.client().set("key", "value")
        assert cluster.client().get("key") == b"value"


def test_several_nodes_with_tls_on_grpcio_are_refused(monkeypatch):
    monkeypatch.setenv("RAFTKV_TRANSPORT", "grpcio")
    with pytest.raises(ValueError, match="need client certificates: use size=1"):
        RaftCluster(tls=True)
