"""`raftkv.RaftNode`: a node inside another program."""

import errno
import os
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack

import pytest

import raft_node
from raftkv import Error, RaftNode
from raftkv.server.node.node import NodeRuntime
from raftkv.server.peers.transport.probe import seems_stopped
from tests.support.compiled import plain_only
from tests.support.long_tests import merge_test, slow_test
from tests.support.nodes import are_settled
from tests.support.processes import free_addresses, wait_until
from tests.support.settings import STEADY


def test_node_keeps_its_data_and_leaves_no_thread_behind(tmp_path):
    before, [address] = set(threading.enumerate()), free_addresses(1)
    with RaftNode(1, address, tmp_path / "data") as node:
        node.client().set("k", "v")
    with raft_node.RaftNode(1, [address], str(tmp_path / "data")) as node:
        assert (node.id, node.address, node.client().get("k")) == (1, address, b"v")
    wait_until(lambda: set(threading.enumerate()) <= before, "the node's threads end", 30)


@slow_test
def test_three_nodes_in_one_process_survive_the_end_of_their_leader(tmp_path):
    addresses = free_addresses(3)
    with ExitStack() as stack:
        nodes = [stack.enter_context(RaftNode(id, addresses, tmp_path / str(id))) for id in (1, 2, 3)]
        wait_until(lambda: are_settled([node._node for node in nodes]), "all have their votes")
        client = nodes[0].client(30)
        client.set("k", "v")
        leader = wait_until(lambda: max(row.leader_id for row in client.status()), "a leader", 30)
        nodes.pop(leader - 1).close()
        assert nodes[0].client(30).compare_and_set("k", "v", "w")


def test_settings_are_those_of_the_file(tmp_path):
    with RaftNode(1, free_addresses(1), tmp_path, {"max_value_bytes": "1 KiB", "LEASES": False}) as node:
        node.client().set("k", b"x" * 1024)
        with pytest.raises(Error, match="1024"):
            node.client().set("k", b"x" * 1025)


@pytest.mark.parametrize(
    ("id", "settings", "message"),
    [(2, {}, "node 2 is not one of the members"), (1, {"LEASE": 1}, "unknown key LEASE: do you mean LEASES")],
)
def test_wrong_argument_is_a_value_error_and_creates_nothing(tmp_path, id, settings, message):
    with pytest.raises(ValueError, match=message):
        RaftNode(id, free_addresses(1), tmp_path / "data", settings)
    assert not (tmp_path / "data").exists()


def test_start_that_fails_releases_address_and_directory(tmp_path):
    first, second = free_addresses(2)
    with socket.create_server(("127.0.0.1", int(first.rpartition(":")[2]))), pytest.raises(OSError, match="listen on"):
        RaftNode(1, first, tmp_path / "a")
    with RaftNode(1, first, tmp_path / "a"), pytest.raises(OSError, match="in use"):
        RaftNode(1, second, tmp_path / "a")
    with pytest.raises(OSError, match="other addresses"):
        RaftNode(1, second, tmp_path / "a")
    with RaftNode(1, second, tmp_path / "b") as node:
        assert node.client().get("k") is None


def test_failing_disk_stops_the_node_but_not_the_program(tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    def stops_at_a_write():
        with pytest.raises(Error):
            client.set("k", "w")
        return seems_stopped(node.address)

    node = RaftNode(1, free_addresses(1), tmp_path)
    node.client().set("k", "v")
    client = node.client(1)
    with monkeypatch.context() as patch:
        patch.setattr(os, "pwrite", fail)
        wait_until(stops_at_a_write, "the node stops", 30)
    with pytest.raises(OSError, match=r"node 1 has stopped by itself: .*Input/output error"):
        node.close()
    with RaftNode(1, node.address, tmp_path) as again:
        assert again.client().get("k") in (b"v", b"w")


@plain_only
def test_ctrl_c_during_the_election_of_the_only_voter_reaches_the_program(tmp_path, monkeypatch):
    """The thread that starts the node runs this election, and a failed round only stops the node."""

    def interrupt(*_):
        raise KeyboardInterrupt

    def start_and_interrupt(node):
        with monkeypatch.context() as patch:
            patch.setattr(os, "pwrite", interrupt)
            start(node)

    [address], start = free_addresses(1), NodeRuntime.start
    with monkeypatch.context() as patch:
        patch.setattr(NodeRuntime, "start", start_and_interrupt)
        with pytest.raises(KeyboardInterrupt):
            RaftNode(1, address, tmp_path)
    with RaftNode(1, address, tmp_path) as again:
        assert again.client(60).get("k") is None


@slow_test
def test_forked_child_does_not_keep_the_address(tmp_path):
    program = """
import os, sys
from raftkv import RaftNode

directory, address = sys.argv[1:]
(has_forked, forked), (has_ended, running) = os.pipe(), os.pipe()
with RaftNode(1, address, f"{directory}/first"):
    if not os.fork():
        os.close(running)
        os.write(forked, b".")
        os.read(has_ended, 1)
        os._exit(0)
    os.read(has_forked, 1)
RaftNode(1, address, f"{directory}/second").close()
"""
    subprocess.run([sys.executable, "-c", program, tmp_path, *free_addresses(1)], check=True, timeout=120)


def test_forked_child_keeps_no_lock_and_leaves_the_node_of_its_parent_alone(tmp_path):
    program = """
import os, sys
from raftkv import RaftNode

directory, address, test_runs = sys.argv[1:]
has_closed, closed = os.pipe()
node = RaftNode(1, address, directory)
node.client().set("k", "v")
if not os.fork():
    node.close()
    os.write(closed, b"L" if node.is_leader else b".")
    os.read(int(test_runs), 1)
    os._exit(0)
assert os.read(has_closed, 1) == b"."
node.client().set("k", "w")
os._exit(0)
"""
    [address] = free_addresses(1)
    keep, release = os.pipe()  # the child waits until this test closes `release`
    command = [sys.executable, "-c", program, tmp_path, address, str(keep)]
    try:
        subprocess.run(command, check=True, timeout=120, pass_fds=[keep])
        with RaftNode(1, address, tmp_path) as again:
            assert again.client(30).get("k") == b"w"
    finally:
        os.close(keep)
        os.close(release)


def test_node_joins_leads_restarts_and_leaves(tmp_path):
    (first, second), changes = free_addresses(2), []
    with RaftNode(1, first, tmp_path / "1", STEADY) as founder:
        client = founder.client(30)
        client.set("k", "v")
        with RaftNode(2, second, tmp_path / "2", STEADY, join=first, on_leadership=changes.append) as node:
            wait_until(lambda: not any(member.is_learner for member in client.members()), "it has a vote", 30)
            assert (founder.is_leader, node.is_leader, changes) == (True, False, [])
            client.transfer_leadership(2)
            wait_until(lambda: changes == [True], "the callback", 30)
            assert (founder.is_leader, repr(node)) == (False, f"<RaftNode 2 at {second}, leader>")
        assert (node.is_leader, changes) == (False, [True, False])
        node = RaftNode(2, second, tmp_path / "2", STEADY, join=client)
        assert node.client(30).get("k") == b"v"
        node.leave(timeout=30)
        assert [member.id for member in client.members()] == [1]
        with pytest.raises(OSError, match="not one of its members"):
            RaftNode(2, second, tmp_path / "2", join=first)
        with pytest.raises(Error):
            founder.leave()
        assert client.compare_and_set("k", "v", "w")


def test_process_that_joins_with_a_taken_id_neither_moves_nor_removes_the_winner(tmp_path, monkeypatch):
    first, second, third = free_addresses(3)
    with RaftNode(1, first, tmp_path / "1") as founder, RaftNode(2, second, tmp_path / "2", join=first):
        loser = founder.client()
        earlier = [member for member in loser.members() if member.id == 1]
        monkeypatch.setattr(type(loser), "members", lambda self: earlier)  # it has looked before the winner was added
        for address, says in (second, "listen"), (third, f"node 2 is at {second} already"):
            with pytest.raises(OSError, match=says):
                RaftNode(2, address, tmp_path / "loser", join=loser)
        monkeypatch.undo()
        assert [(member.id, member.address) for member in loser.members()] == [(1, first), (2, second)]


def test_join_that_fails_in_its_directory_removes_the_member_that_it_has_added(tmp_path):
    first, second = free_addresses(2)
    (tmp_path / "2").mkdir()
    (tmp_path / "2" / "notes").touch()
    with RaftNode(1, first, tmp_path / "1") as founder:
        with pytest.raises(OSError, match="notes"):
            RaftNode(2, second, tmp_path / "2", join=first)
        assert [member.id for member in founder.client().members()] == [1]


@slow_test
def test_empty_founder_waits_beside_a_cluster_that_lacks_it_and_joins_once_it_is_added(tmp_path):
    addresses = free_addresses(3)
    with RaftNode(1, addresses[0], tmp_path / "1") as alone:
        (client := alone.client(60)).set("k", "v")
        with RaftNode(2, addresses, tmp_path / "2") as empty:
            client.add_member(2, addresses[1])
            wait_until(lambda: not any(member.is_learner for member in client.members()), "node 2 has a vote")
            assert empty.client(60).get("k") == b"v"
            client.remove_member(2)


@slow_test
def test_empty_founder_stops_and_names_the_id_that_the_cluster_has_for_its_address(tmp_path):
    addresses = free_addresses(2)
    with RaftNode(1, addresses[0], tmp_path / "1") as alone:
        (client := alone.client(60)).set("k", "v")
        empty = RaftNode(2, addresses, tmp_path / "2")
        client.add_member(4, addresses[1])
        wait_until(lambda: empty.error, "node 2 stops")
        with pytest.raises(OSError, match="start this node as node 4"):
            empty.close()
        with RaftNode(4, addresses[1], tmp_path / "2", join=client) as joined:
            assert joined.client(60).get("k") == b"v"
            client.remove_member(4)


def test_join_that_fails_leaves_the_members_as_they_were(tmp_path):
    first, second = free_addresses(2)
    with RaftNode(1, first, tmp_path / "1") as founder:
        with pytest.raises(OSError, match=f"its node 1 is at {first}"):
            RaftNode(1, second, tmp_path / "2", join=first)
        with (
            socket.create_server(("127.0.0.1", int(second.rpartition(":")[2]))),
            pytest.raises(OSError, match="listen"),
        ):
            RaftNode(2, second, tmp_path / "2", join=first)
        assert [(member.id, member.address) for member in founder.client().members()] == [(1, first)]


@merge_test
def test_status_is_what_a_client_sees(tmp_path):
    with RaftNode(1, free_addresses(1), tmp_path) as node:
        (client := node.client()).set("k", "v")
        status = node.status()
        assert (status.role, status.term, status.leader_id, status.keys) == ("leader", 1, 1, 1)
        wait_until(lambda: client.status() == [node.status()], "both statuses are equal")
        client.set("k", "w")
        assert node.status().commit_index > status.commit_index
    assert node.status().role == "unreachable"


@merge_test
def test_status_needs_no_majority(tmp_path):
    with RaftNode(2, free_addresses(3), tmp_path) as node:
        status = node.status()
    assert status.role in ("follower", "pre-candidate")
    assert (status.id, status.term, status.leader_id, status.commit_index) == (2, 0, 0, 0)
