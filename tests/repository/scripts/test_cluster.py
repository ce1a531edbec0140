"""start_cluster.sh, stop_cluster.sh and node.sh."""

import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from raftkv import Client
from raftkv.core.raft.types import Entry, EntryKind, HardState
from raftkv.core.storage import Storage
from raftkv.core.storage.data_directory import read_identity
from tests.repository.scripts.conftest import Clone, assert_one_line, is_alive, process_state
from tests.support.long_tests import long_test, slow_test
from tests.support.processes import Finished, wait_until

# ---- start_cluster.sh and stop_cluster.sh ----------------------------------------------------------------------------


@slow_test
def test_start_prints_a_table_of_a_cluster_that_serves_and_goes_on_with_its_data(stopped: Clone) -> None:
    done = stopped.script("start_cluster.sh", "3")
    assert done.status == 0, done.stderr
    assert all(f"127.0.0.1:{stopped.base_port + i}" in done.stdout for i in range(3))
    assert "leader" in done.stdout
    with stopped.client() as client:
        client.set("kept", "through a stop")
    pids = stopped.pids()
    assert_one_line(stopped.script("stop_cluster.sh"), 0, "stopped nodes 1, 2 and 3")
    assert not any(map(is_alive, pids))
    assert_one_line(stopped.script("stop_cluster.sh"), 0, "no node is running")

    again = stopped.script("start_cluster.sh", "3", RAFTKV_BASE_PORT=None)  # the port is that of the last time
    assert again.status == 0, again.stderr
    assert "new, empty" not in again.stderr
    with stopped.client() as client:
        assert client.get("kept") == b"through a stop"


@long_test
def test_starting_again_starts_only_the_missing_nodes(cluster: Clone) -> None:
    before = cluster.pids()
    cluster.script("node.sh", "kill", "2")
    done = cluster.script("start_cluster.sh", "3")
    assert done.status == 0
    assert "starting node 2\n" in done.stderr
    after = cluster.pids()
    assert (after[0], after[2]) == (before[0], before[2])
    assert after[1] != before[1]
    assert is_alive(after[1])


@long_test
@pytest.mark.parametrize("start", [("start_cluster.sh", "3"), ("node.sh", "start", "1")], ids=["all", "alone"])
def test_a_removed_node_is_not_started_and_joins_once_it_is_added_again(cluster: Clone, start: tuple[str, ...]) -> None:
    """It joins with an empty directory, as after the loss of its disk."""
    address = f"127.0.0.1:{cluster.base_port}"
    with cluster.client() as client:
        client.remove_member(1)
        running = cluster.script("start_cluster.sh", "3")
        assert "node 1 is no member of the cluster any more: scripts/node.sh kill 1 stops it" in running.stderr
        assert is_alive(cluster.pid(1)), "nodes that run are left alone"
        cluster.script("node.sh", "kill", "1")
        not_started = cluster.script("start_cluster.sh", "3")
        assert not_started.status == 0, not_started.stderr
        assert (
            f"node 1 is no member of the cluster any more: it does not run, its data stay (MEMBER ADD 1={address} takes"
            in not_started.stderr
        )
        assert not cluster.node_directory(1).with_suffix(".pid").exists()

        shutil.rmtree(cluster.node_directory(1))
        client.add_member(1, address)
        started = cluster.script(*start)
        assert started.status == 0, started.stderr
        assert read_identity(cluster.node_directory(1)).joined
        assert "any more" not in started.stderr
        wait_until(lambda: not any(member.is_learner for member in client.members()), "it has its vote")
    cluster.script("node.sh", "kill", "1")
    again = cluster.script("start_cluster.sh", "3")
    assert again.status == 0, again.stderr
    assert "again" not in again.stderr
    wait_until(lambda: sorted(cluster.roles()) == ["follower", "follower", "leader"], "one leader")


@long_test
def test_two_starts_at_once_make_one_cluster(stopped: Clone) -> None:
    results: list[Finished] = []
    threads = [
        threading.Thread(target=lambda: results.append(stopped.script("start_cluster.sh", "3"))) for _ in range(2)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert [done.status for done in results] == [0, 0]
    assert sorted("starting nodes" in done.stderr for done in results) == [False, True]


@slow_test
def test_another_size_is_refused_while_a_cluster_runs(cluster: Clone) -> None:
    before = cluster.pids()
    done = cluster.script("start_cluster.sh", "5")
    assert_one_line(done, 1, "is running (nodes 1, 2 and 3): stop it first with scripts/stop_cluster.sh")
    assert cluster.pids() == before


@long_test
def test_refusal_of_another_size_names_the_command_that_starts_dead_nodes(cluster: Clone) -> None:
    cluster.script("node.sh", "kill", "3")
    done = cluster.script("start_cluster.sh")
    assert_one_line(done, 1, "scripts/stop_cluster.sh; scripts/start_cluster.sh 3 starts its other nodes")
    assert cluster.script("start_cluster.sh", "3").status == 0
    assert is_alive(cluster.pid(3))


@slow_test
def test_a_node_that_does_not_exist_is_refused(cluster: Clone) -> None:
    assert_one_line(cluster.script("node.sh", "start", "4"), 1, "there is no node 4: the cluster has nodes 1, 2 and 3")


@long_test
def test_start_says_when_it_begins_or_goes_on_with_another_cluster(stopped: Clone) -> None:
    port = stopped.base_port
    try:
        first, again = (stopped.script("start_cluster.sh", "1") for _ in range(2))
    finally:
        stopped.script("stop_cluster.sh")
        back = stopped.script("start_cluster.sh", "3")
    line = f"starting a new, empty cluster in data/cluster-1-{port} (the last one was data/cluster-3-{port})\n"
    assert line in first.stderr
    assert "the last one was" not in again.stderr
    line = f"going on with the cluster in data/cluster-3-{port} (the last one was data/cluster-1-{port})\n"
    assert line in back.stderr


@pytest.fixture
def pid_file(cluster: Clone) -> Path:
    """That of a node that has been stopped."""
    assert cluster.script("stop_cluster.sh").status == 0
    return cluster.node_directory(1).with_suffix(".pid")


@long_test
def test_stop_leaves_a_process_alone_that_has_got_the_pid_of_a_node(clone: Clone, pid_file: Path) -> None:
    """Even if that process is a node of another directory."""
    program = "import time\nwhile True: time.sleep(60)"
    words = [sys.executable, "-c", program, "raft_node.py", "1", "--data-dir", "elsewhere"]
    with subprocess.Popen(words) as unrelated:
        try:
            pid_file.write_text(f"{unrelated.pid}\n")
            assert_one_line(clone.script("stop_cluster.sh"), 0, "no node is running")
            assert_one_line(clone.script("node.sh", "kill", "1"), 0, "node 1 was dead already")
            assert_one_line(clone.script("node.sh", "pause", "1"), 1, "node 1 is not running")
            assert unrelated.poll() is None
            assert process_state(unrelated.pid) != "T"
        finally:
            unrelated.kill()


@slow_test
def test_a_malformed_pid_file_means_that_the_node_does_not_run(clone: Clone, pid_file: Path) -> None:
    for content in ("", "x", "-1", "99999999"):
        pid_file.write_text(content)
        assert_one_line(clone.script("stop_cluster.sh"), 0, "no node is running")
    pid_file.unlink()


@slow_test
def test_a_node_that_cannot_start_is_named_with_its_last_line(stopped: Clone) -> None:
    port = stopped.base_port + 1
    with socket.socket() as occupant:
        occupant.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        occupant.bind(("127.0.0.1", port))
        occupant.listen()
        done = stopped.script("start_cluster.sh", "3")
    assert done.status == 1
    (line,) = [line for line in done.stderr.splitlines() if line.startswith("node 2 has stopped: ")]
    assert f"127.0.0.1:{port}" in line
    last = done.stderr.splitlines()[-1]
    assert "node 2 did not start" in last
    assert "RAFTKV_BASE_PORT" in last
    assert "Traceback" not in done.stderr


@slow_test
def test_start_repairs_a_node_that_has_lost_its_data(cluster: Clone) -> None:
    cluster.script("node.sh", "kill", "1")
    shutil.rmtree(cluster.node_directory(1))
    done = cluster.script("start_cluster.sh", "3")
    assert done.status == 0, done.stderr
    with cluster.client() as client:
        assert not any(member.is_wiped for member in client.members())


@long_test
def test_start_fails_if_a_node_has_data_of_another_cluster(cluster: Clone) -> None:
    cluster.script("node.sh", "kill", "1")
    data = cluster.node_directory(1)
    shutil.rmtree(data)
    members = {i + 1: f"127.0.0.1:{cluster.base_port + i}" for i in range(3)}
    storage = Storage(data, member_id=1, members=members)
    storage.change_identity(replace(storage.identity, cluster_id=b"c" * 16))
    storage.persist(HardState(term=1), [Entry(1, 1, EntryKind.NO_OP)], 0)  # an empty member would give the id up
    storage.close()
    try:
        done = cluster.script("start_cluster.sh", "3")
        assert done.status == 1
        assert "leader" in done.stdout, "the table is printed all the same"
        assert "node 1 cannot take part in the cluster" in done.stderr.splitlines()[-1]
    finally:
        cluster.script("stop_cluster.sh")
        shutil.rmtree(data.parent.resolve())


@long_test
def test_after_ctrl_c_every_node_that_was_started_can_be_stopped(stopped: Clone) -> None:
    """Above all the one that was being started at that moment."""
    program = [
        str(stopped.directory / ".venv/bin/python"),
        str(stopped.directory / "scripts/internal/cluster.py"),
        "up",
        "3",
    ]
    env = {**os.environ, "RAFTKV_BASE_PORT": str(stopped.base_port)}

    def running() -> int:
        processes = subprocess.run(["ps", "-ww", "-A", "-o", "command="], capture_output=True, text=True, check=True)
        return processes.stdout.count(f"--data-dir {stopped.directory}/data/")

    def has_started(count: int) -> bool:
        return running() >= count

    for started in (0, 1, 2, 3, 1, 2, 1, 2):
        with subprocess.Popen(program, env=env, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as start:
            assert start.stderr is not None
            assert start.stderr.readline() == "starting nodes 1, 2 and 3\n"
            wait_until(partial(has_started, started), f"{started} nodes have been started")
            start.send_signal(signal.SIGINT)
            said = start.stderr.read()
        assert start.returncode == (130 if "interrupted" in said else 0), "it may have been quicker than the signal"
        assert stopped.script("stop_cluster.sh").status == 0
        assert running() == 0


@long_test
def test_a_node_that_is_slow_to_start_is_not_reported_as_failed(stopped: Clone) -> None:
    done = stopped.script("start_cluster.sh", "3", RAFTKV_START_SECONDS="0.001")
    assert done.status == 1
    assert "nodes 1, 2 and 3 are not ready yet, and go on; see RAFTKV_START_SECONDS" in done.stderr
    assert all(map(is_alive, stopped.pids()))


@long_test
def test_with_authentication_on_any_user_can_wait_for_the_leader(stopped: Clone) -> None:
    assert stopped.script("start_cluster.sh", "1").status == 0
    with Client([f"127.0.0.1:{stopped.base_port}"]) as client:
        client.users.add("root", "secret")
        client.users.add("ann", "her password")
        client.users.enable()
    done = stopped.script("start_cluster.sh", "1", RAFTKV_USER="ann", RAFTKV_PASSWORD="her password")
    with Client([f"127.0.0.1:{stopped.base_port}"], user="root", password="secret") as client:
        client.users.disable()
    assert stopped.script("stop_cluster.sh").status == 0
    assert done.status == 0, done.stderr
    assert "leader" in done.stdout


@long_test
def test_without_a_leader_the_start_fails_and_names_the_paused_nodes(cluster: Clone) -> None:
    cluster.script("node.sh", "pause", "1")
    cluster.script("node.sh", "pause", "2")
    wait_until(lambda: "leader" not in cluster.roles(), "the third steps down")
    done = cluster.script("start_cluster.sh", "3", RAFTKV_START_SECONDS="2")
    assert done.status == 1
    assert "no leader serves after 2 s" in done.stderr
    assert "nodes 1 and 2 paused" in done.stderr
    cluster.script("node.sh", "resume", "1")
    cluster.script("node.sh", "resume", "2")


# ---- node.sh ---------------------------------------------------------------------------------------------------------


@slow_test
def test_a_killed_node_is_dead_until_it_is_started_again(cluster: Clone) -> None:
    pid = cluster.pid(1)
    assert_one_line(cluster.script("node.sh", "kill", "1"), 0, "node 1 is dead")
    assert not is_alive(pid)
    assert_one_line(cluster.script("node.sh", "kill", "1"), 0, "node 1 was dead already")
    for command in ("pause", "resume"):
        assert_one_line(cluster.script("node.sh", command, "1"), 1, "scripts/node.sh start 1 starts it")
    with cluster.client() as client:
        client.set("written", "by the other two")
    done = cluster.script("node.sh", "start", "1")
    assert done.status == 0
    assert is_alive(cluster.pid(1))
    again = cluster.script("node.sh", "start", "1")
    assert_one_line(again, 0, f"node 1 is running on 127.0.0.1:{cluster.base_port}")


@long_test
def test_a_leader_that_is_stopped_hands_over(cluster: Clone) -> None:
    leader = wait_until(lambda: "leader" in (roles := cluster.roles()) and roles.index("leader") + 1, "a leader")
    pid = cluster.pid(leader)
    assert_one_line(cluster.script("node.sh", "stop", str(leader)), 0, f"stopped node {leader}")
    assert not is_alive(pid)
    log = cluster.node_directory(leader).with_suffix(".log").read_text()
    assert "has handed over to node" in log
    assert_one_line(cluster.script("node.sh", "stop", str(leader)), 0, f"node {leader} was not running")
    assert cluster.script("node.sh", "start", str(leader)).status == 0


@slow_test
def test_a_paused_node_stands_still_until_it_is_resumed_and_can_be_stopped(cluster: Clone) -> None:
    for _ in range(2):
        assert_one_line(cluster.script("node.sh", "pause", "2"), 0, "node 2 is paused")
        assert process_state(cluster.pid(2)) == "T"
    for _ in range(2):
        assert_one_line(cluster.script("node.sh", "resume", "2"), 0, "node 2 goes on")
        assert process_state(cluster.pid(2)) != "T"
    cluster.script("node.sh", "pause", "2")
    assert_one_line(cluster.script("stop_cluster.sh"), 0, "stopped nodes 1, 2 and 3")


@long_test
def test_cluster_with_tls_serves_clients_that_trust_its_certificate(stopped: Clone) -> None:
    done = stopped.script("start_cluster.sh", "--tls", "2")
    assert done.status == 0, done.stderr
    assert "--cacert data/current/tls.crt" in done.stderr
    assert stopped.script("node.sh", "kill", "1").status == 0
    assert stopped.script("node.sh", "start", "1").status == 0
    with Client([f"127.0.0.1:{stopped.base_port}"], ca=stopped.directory / "data/current/tls.crt") as client:
        client.set("key", "value")
    assert stopped.script("stop_cluster.sh").status == 0


@pytest.mark.parametrize("port", ["65534", "x"])
def test_an_impossible_base_port_is_refused(stopped: Clone, port: str) -> None:
    done = stopped.script("start_cluster.sh", "3", RAFTKV_BASE_PORT=port)
    assert_one_line(done, 1, "RAFTKV_BASE_PORT must be a port with 2 more after it")


@pytest.mark.parametrize("seconds", ["0", "nan", ""])
def test_an_impossible_time_to_wait_is_refused(stopped: Clone, seconds: str) -> None:
    done = stopped.script("start_cluster.sh", "3", RAFTKV_START_SECONDS=seconds)
    assert_one_line(done, 1, "RAFTKV_START_SECONDS must be a number of seconds")
