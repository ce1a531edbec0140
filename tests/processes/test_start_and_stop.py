"""How a node starts and stops, and what it prints."""

import signal
import stat
import sys
from pathlib import Path

import grpc
import pytest

from tests.processes.conftest import MakeCluster
from tests.support.long_tests import LONG, slow_test, slow_variants
from tests.support.processes import ROOT, Cluster, free_addresses, run, unexpected_in, wait_until
from tests.support.settings import STEADY

pytestmark = pytest.mark.both_transports


@slow_variants
@pytest.mark.parametrize("size", [1, 2, 3, 5, 7] if LONG else [1, 2, 3])
def test_a_cluster_of_any_size_serves_and_has_equal_members(make_cluster: MakeCluster, size: int) -> None:
    cluster: Cluster = make_cluster(size=size, is_forked=size != 3)
    cluster.start()
    with cluster.client() as client:
        client.set("a", "1")
        client.set("a", "2")
        assert client.get("a") == b"2"
        assert client.keys() == [b"a"]
    cluster.wait_caught_up()
    assert {(node.status(60) or pytest.fail(f"{node} is silent")).revision for node in cluster.nodes} == {2}
    assert {finished.status for finished in cluster.stop()} == {0}


def test_stdout_is_the_ready_line_and_nothing_else(make_cluster: MakeCluster) -> None:
    cluster: Cluster = make_cluster(size=1)
    cluster.start()
    cluster.leader()
    finished = cluster[1].stop()
    assert finished.stdout == f"node 1 ready on {cluster[1].address}\n"
    assert finished.stderr, "the log goes to stderr"


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=lambda n: n.name)
def test_a_signal_stops_a_node_with_status_0(make_cluster: MakeCluster, number: signal.Signals) -> None:
    cluster: Cluster = make_cluster(size=1)
    cluster.start()
    with cluster.client() as client:
        client.set("k", "kept")
    cluster[1].terminate(number)
    finished = cluster[1].wait()
    assert finished.status == 0
    assert not unexpected_in(finished.stderr)
    cluster.start()
    with cluster.client() as client:
        assert client.get("k") == b"kept"


@slow_test
def test_a_stopped_leader_responds_to_its_waiting_calls(make_cluster: MakeCluster) -> None:
    """No follower can acknowledge the write, so its outcome is unknown, which UNAVAILABLE says."""
    cluster: Cluster = make_cluster(size=3, settings={**STEADY, "ELECTION_TIMEOUT": 3, "CALL_TIMEOUT": 60})
    cluster.start()
    leader = cluster.leader()
    wait_until(lambda: (s := leader.status()) and s.serves_requests, "the leader has written its settings")
    for follower in cluster.followers():
        follower.pause()
    keys = [f"waiting-{i}" for i in range(8)]
    calls = [cluster.caller(leader.address).begin(f"SET {key} v", timeout=60) for key in keys]

    def are_in_log():
        """Counting entries won't do: the leader may also record the cluster's version now."""
        log = b"".join(path.read_bytes() for path in leader.data_dir.glob("log-*[0-9]"))
        return all(key.encode() in log for key in keys)

    wait_until(are_in_log, "they are proposed")
    leader.terminate()
    for call in calls:
        error = call.exception(timeout=60)
        assert isinstance(error, grpc.RpcError)
        assert error.code() is grpc.StatusCode.UNAVAILABLE
        assert "Socket closed" not in str(error), "the node hung up instead of responding"
    assert leader.wait(60).status == 0


def test_the_default_data_directory_is_private(
    make_cluster: MakeCluster,
) -> None:
    cluster: Cluster = make_cluster(size=1)
    cluster[1].data_dir = Path("data") / "node-1"
    cluster.start()
    assert (cluster.directory / "data" / "node-1").is_dir()
    # The same without that option.
    assert cluster[1].stop().status == 0
    words = cluster[1].command()
    at = words.index("--data-dir")
    without = [*words[:at], *words[at + 2 :]]
    cluster[1].command = lambda *_: without  # type: ignore[method-assign]
    cluster.start()
    mode = stat.S_IMODE((cluster.directory / "data" / "node-1").stat().st_mode)
    assert mode == 0o700


def test_members_with_explicit_ids_may_be_in_any_order(make_cluster: MakeCluster) -> None:
    addresses = free_addresses(3)
    cluster: Cluster = make_cluster(addresses=addresses)
    named = [f"{node_id}={address}" for node_id, address in reversed(list(enumerate(addresses, start=1)))]
    for node in cluster.nodes:
        words = [sys.executable, str(ROOT / "raft_node.py"), str(node.id), *named, "--data-dir", str(node.data_dir)]
        node.command = lambda *_, words=words: words  # type: ignore[method-assign]
    cluster.start()
    with cluster.client() as client:
        client.set("k", "v")
        assert client.get("k") == b"v"


@pytest.mark.parametrize("program", ["raft_node.py", "client.py", "storage.py"])
def test_each_program_has_a_help_text(tmp_path: Path, program: str) -> None:
    finished = run([sys.executable, str(ROOT / program), "--help"], tmp_path)
    assert finished.status == 0
    assert "usage" in finished.stdout.lower()
    assert not finished.stderr


@slow_test
def test_a_new_cluster_elects_a_leader_without_waiting_for_one(tmp_path):
    with Cluster(tmp_path, settings={"ELECTION_TIMEOUT": 100}, is_forked=True) as cluster:
        cluster[1].start()
        cluster[2].start()
        assert cluster.leader() in (cluster[1], cluster[2])
