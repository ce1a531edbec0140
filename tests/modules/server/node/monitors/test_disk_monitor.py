"""When a write is a stall, and when the member is hung, in virtual time. tests/processes/test_hung_disk.py has real
nodes."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from raftkv.core.replica.replica import ReplicaStatus
from raftkv.server.node.monitors.disk_monitor import DiskMonitor
from raftkv.server.peers.transport.status_poll import StatusPoll
from raftkv.wire.raft_pb2 import DiskStatus, StatusReply

LEADER = ReplicaStatus("leader", term=3, leader_id=1, commit_index=9, applied_index=9, last_log_index=10, serving=True)
ADVANCED = {"cluster_id": b"ours", "term": 4, "leader_id": 2, "commit_index": 11}


class Member:
    """Member 1, which leads and has begun a write. `peer` has the fields of member 2's status."""

    def __init__(self):
        self.storage = SimpleNamespace(current_write=1, sync_times=SimpleNamespace(latest_s=0.002))
        membership = SimpleNamespace(me=1, addresses={1: "a:1", 2: "b:1"}, cluster_id=b"ours")
        self.status = LEADER
        self.disk = DiskMonitor(
            self.storage, lambda: self.status, lambda: self.status.last_log_index - 1, lambda: membership, 1.0
        )
        self.peer = dict(ADVANCED)
        self.now = 100.0

    def run(self, seconds):
        for _ in range(round(10 * seconds)):
            self.now += 0.1
            self.disk.tick(self.now)


@pytest.fixture
def member(monkeypatch):
    member = Member()
    monkeypatch.setattr(StatusPoll, "ask", lambda poll, *_: poll.outcomes.update({2: StatusReply(**member.peer)}))
    return member


def test_member_is_hung_from_five_seconds_until_the_write_ends(member, caplog):
    member.run(4.9)
    assert member.disk.status() == LEADER
    member.run(0.3)
    status = member.disk.status()
    assert (status.role, status.leader_id, status.serving, status.term) == ("follower", 0, False, 3)
    member.run(55)
    member.storage.current_write = 2
    member.run(0.1)
    assert member.disk.status() == LEADER
    stalled, hung, recovered = caplog.messages
    assert "has waited 5 s for its disk" in stalled
    assert "led by node 2" in hung
    assert "after 60 s" in recovered


def test_leader_reports_that_it_is_deposed_long_before_it_is_hung(member, caplog):
    member.peer["leader_id"] = 1
    member.run(1.5)
    assert not member.disk.describe().is_deposed
    member.peer = ADVANCED
    member.run(1)
    assert member.disk.describe().is_deposed
    assert (member.disk.status(), caplog.messages) == (LEADER, [])
    member.storage.current_write = 2
    member.run(0.1)
    assert not member.disk.describe().is_deposed


def test_deposed_leader_names_its_successor_until_it_is_hung(member):
    assert member.disk.latest_leader_id() == 1
    member.run(2)
    assert member.disk.latest_leader_id() == 2
    member.peer.update(term=5, leader_id=3)
    member.run(2)
    assert member.disk.latest_leader_id() == 3
    member.run(2)
    assert member.disk.latest_leader_id() == 0


@pytest.mark.parametrize(
    "peer", [{"cluster_id": b"other"}, {"leader_id": 0}, {"leader_id": 1}, {"term": 2}, {"commit_index": 9}], ids=str
)
def test_stall_is_no_hang_until_the_cluster_advances(member, peer):
    member.peer.update(peer)
    member.run(60)
    assert member.disk.describe().stalled_ms > 59_000
    assert member.disk.status().serving
    member.peer = ADVANCED
    member.run(1.2)
    assert member.disk.status().is_hung


def test_member_among_slow_peers_is_hung_only_if_it_is_far_slower(member):
    member.peer["disk"] = DiskStatus(sync_ms=6000)
    member.run(59)
    assert not member.disk.status().is_hung
    member.run(2)
    assert member.disk.status().is_hung


def test_follower_is_not_hung_by_a_commit_that_it_has_acknowledged(member):
    member.status = replace(LEADER, role="follower", term=4, leader_id=2, last_log_index=12, serving=False)
    member.run(60)
    assert not member.disk.status().is_hung
    member.peer["commit_index"] = 12
    member.run(1.2)
    assert member.disk.status().is_hung


def test_peer_that_reports_no_sync_time_counts_as_slow_if_this_member_has_been(member):
    member.storage.sync_times.latest_s = 6.0
    member.run(30)
    assert not member.disk.status().is_hung
    member.peer["disk"] = DiskStatus(sync_ms=1)
    member.run(1.2)
    assert member.disk.status().is_hung


def test_time_outside_a_write_such_as_a_long_apply_is_no_stall(member):
    member.storage.current_write = 0
    member.run(60)
    assert member.disk.status() == LEADER


def test_consecutive_writes_do_not_add_up(member, caplog):
    for number in range(1, 10):
        member.storage.current_write = number
        member.run(4)
    assert not caplog.messages


def test_suspension_of_the_process_is_no_stall(member):
    member.run(1)
    member.now += 60
    member.run(1)
    assert member.disk.status() == LEADER
