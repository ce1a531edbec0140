"""Real nodes, one of which has the whole log and still applies it."""

import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import grpc
import pytest

from raftkv import Client
from raftkv.common.protocol.relay import HEADER
from raftkv.core.replica.inputs import TransferRequest
from raftkv.tools.doctor.diagnosis import diagnose
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.raft_pb2_grpc import RaftNodeStub
from tests.support.compiled import plain_only
from tests.support.etcd_calls import Calls
from tests.support.long_tests import slow_test
from tests.support.nodes import STEADY, metrics_of
from tests.support.processes import wait_until

pytestmark = [slow_test, plain_only]


class Behind:
    """Member 1 leads. Member 3 applies five entries a second, until `may_hurry` is set."""

    def __init__(self, members, client):
        self.members, self.client, self.may_hurry = members, client, threading.Event()
        self.leader, self.slow = members.nodes[1], members.nodes[3]

    def fall_behind(self):
        raft, storage = self.slow._replica.raft, self.slow._storage
        mark_committed = storage.mark_committed

        def mark_slowly(index):
            self.may_hurry.wait(0.2)
            mark_committed(index)

        raft.config, storage.mark_committed = replace(raft.config, max_apply_bytes=1), mark_slowly
        progress = self.leader._replica.raft.role.progress[3]

        def is_far_behind():
            for _ in range(50):
                self.client.set("k", bytes(1000))
            return progress.backlog > 100 and raft.committed_index - raft.applying_index > 500

        wait_until(is_far_behind, "the leader knows of the backlog", 120)


@pytest.fixture
def behind(new_members):
    members = new_members(3, replace(STEADY, call_timeout=60.0))
    members.start()
    members.elect(1)
    with Client(list(members.addresses.values()), timeout=60) as client:
        cluster = Behind(members, client)
        try:
            cluster.fall_behind()
            yield cluster
        finally:
            cluster.may_hurry.set()


def transfer(behind):
    behind.client.transfer_leadership(3)


def move_leader(behind):
    with Calls(behind.members.addresses[1]) as calls:
        calls.Maintenance.MoveLeader(targetID=3)


def relayed_without_timeout(behind):
    """A program with its own stubs may send no `timeout_ms`."""
    follower = RaftNodeStub(behind.members.channel_to(behind.members.nodes[2]))
    assert follower.TransferLeadership(wire.TransferLeadershipRequest(target=3), 60, [(HEADER, "1")]).success


@pytest.mark.parametrize("ask", [transfer, move_leader, relayed_without_timeout])
def test_named_transfer_waits_for_the_backlog_and_blocks_no_write(behind, ask, monkeypatch):
    attempts = []

    def request(*arguments, **options):
        attempts.append(TransferRequest(*arguments, **options))
        return attempts[-1]

    monkeypatch.setattr("raftkv.server.services.membership.transfers.TransferRequest", request)
    with ThreadPoolExecutor() as pool:
        asking = pool.submit(ask, behind)
        wait_until(lambda: len(attempts) > 2, "the transfer waits")
        assert behind.members.ask(behind.leader, "SET k v").success
        assert not asking.done()
        behind.may_hurry.set()
        asking.result()
    assert behind.members.leader() is behind.slow
    wait_until(lambda: not metrics_of(behind.slow)["raftkv_apply_backlog_seconds"], "the backlog has ended")


def test_operator_learns_of_the_backlog_and_a_stopping_leader_avoids_it(behind):
    (finding,) = [each for each in diagnose(behind.client).findings if each.name == "behind"]
    assert ([*finding.members], "to apply" in finding.problem) == ([3], True)
    request = wire.TransferLeadershipRequest(target=3, timeout_ms=3000)
    with pytest.raises(
        grpc.RpcError, match=r"node 3 needs about [\d.]+ s more to apply its log; nothing has been done"
    ):
        RaftNodeStub(behind.members.channel_to(behind.leader)).TransferLeadership(request, 60)
    assert behind.leader.hand_over()
    assert behind.members.leader() is behind.members.nodes[2]
