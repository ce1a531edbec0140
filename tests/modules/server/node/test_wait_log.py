"""A member that waits says for what."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.core.raft.types import Configuration
from raftkv.core.replica.replica import ReplicaStatus
from raftkv.server.peers import wait_log
from raftkv.server.peers.wait_log import WaitLog, describe_wait
from raftkv.wire.raft_pb2 import DiskStatus, StatusReply
from tests.support.processes import wait_until

ADDRESSES = {1: "a:1", 2: "b:1", 3: "c:1"}
MEMBERSHIP = SimpleNamespace(
    me=1, addresses=ADDRESSES, address_of=ADDRESSES.get, cluster_id=b"ours", token=b"ours", digest=b"ours"
)
LEADERLESS = ReplicaStatus("follower", 3, 0, 9, 9, 9, False, configuration=Configuration(frozenset(ADDRESSES)))


def test_new_node_names_the_peers_that_it_cannot_reach(three, monkeypatch, caplog):
    monkeypatch.setattr(wait_log, "_QUIET_S", 0.0)
    three.start(1)
    for peer in 2, 3:
        line = f"node {peer} at {three.addresses[peer]} does not respond (connection refused)"
        wait_until(lambda line=line: line in caplog.text, line)
    assert "waits to form a new cluster, which needs 2 of its 3 voters" in caplog.text


@pytest.mark.parametrize(
    ("fields", "options", "words"),
    [
        ({}, {}, "to elect a leader, which needs 2 of its 3 voters"),
        ({"last_log_index": 0}, {"awaits_init": True}, "`raftkv init`"),
        ({"last_log_index": 0}, {"expects_cluster": True}, "for a leader to contact it at a:1"),
        ({"has_vote": False}, {}, "for a leader to contact it at a:1"),
        ({"leader_id": 2, "has_caught_up": False}, {}, "node 2, to bring it up to date"),
        ({"leader_id": 2, "has_vote": False}, {}, "node 2, to give it a vote"),
    ],
)
def test_each_waiting_state_names_its_goal(fields, options, words):
    assert words in describe_wait(replace(LEADERLESS, **fields), MEMBERSHIP, {}, **options)


@pytest.mark.parametrize("fields", [{"leader_id": 1}, {"leader_id": 2}, {"is_removed": True}, {"is_stalled": True}])
def test_member_that_needs_no_peer_is_quiet(fields):
    assert describe_wait(replace(LEADERLESS, **fields), MEMBERSHIP, {}) == ""


@pytest.mark.parametrize(
    ("outcome", "words"),
    [
        (RpcError(StatusCode.UNIMPLEMENTED, ""), "does not respond (not a raftkv node"),
        (StatusReply(id=3), "was started with the id 3"),
        (StatusReply(id=2, cluster_id=b"other"), "belongs to another cluster"),
        (StatusReply(id=2, token=b"other"), "was started with another cluster token"),
        (StatusReply(id=2, members_digest=b"other"), "was started with another list of members"),
        (StatusReply(id=2, disk=DiskStatus(stalled_ms=6000)), "waits for its disk"),
        (StatusReply(id=2, leader_id=2), "leads, but does not reach this node"),
        (StatusReply(id=2), "responds, and has no data"),
    ],
)
def test_line_says_what_is_wrong_with_a_peer(outcome, words):
    assert f"node 2 at b:1 {words}" in describe_wait(LEADERLESS, MEMBERSHIP, {2: outcome})


def test_wait_is_logged_if_it_lasts_when_it_changes_and_once_a_minute(caplog):
    log = WaitLog()
    for second, wait in enumerate(["election"] * 4 + [""] + ["first"] * 70 + ["second"] * 10):
        log.update(wait, second)
    assert caplog.messages == ["first", "first", "second"]
