"""While members apply a long entry or many entries, heartbeats go on, and no reader sees a part of the work."""

import threading
from collections import deque
from dataclasses import replace
from functools import partial

from raftkv import Client, Delete, Put
from raftkv.core.raft.messages import AppendEntries
from raftkv.core.replica.inputs import LocalQuery, TransferRequest
from raftkv.server.waiting import BlockingCaller
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.compiled import plain_only
from tests.support.etcd_calls import Calls
from tests.support.long_tests import slow_test
from tests.support.nodes import STEADY
from tests.support.processes import wait_until


@slow_test
def test_heartbeats_get_a_response_and_reads_wait_while_all_members_delete_a_range(new_members):
    members, may_go_on, busy = new_members(3, STEADY), threading.Event(), set()

    def take_long(node, pause):
        while 0 < len(node.state) < 1500 and not may_go_on.wait(0.005):
            busy.add(node.host.member_id)
            pause()

    def responded():
        return sum(sum(sender.round_trips.counts) for sender in leader._peers.senders.values())

    try:
        members.start()
        leader = members.elect(1)
        with Client(list(members.addresses.values()), timeout=60) as client:
            for first in range(0, 1500, 100):
                client.transaction(then=[Put(f"k{number}", "") for number in range(first, first + 100)])
            members.wait_until_equal()
            for node in members.nodes.values():
                node.state.pause = partial(take_long, node, node.state.pause)
            deleting = threading.Thread(target=partial(client.transaction, then=Delete(prefix="k")))
            deleting.start()
            wait_until(lambda: len(busy) == 3, "all members apply the entry")
            readers = [BlockingCaller() for _ in members.nodes]
            for node, reader in zip(members.nodes.values(), readers, strict=True):
                node.host.submit(LocalQuery(len, reader))
            before = responded()
            wait_until(lambda: responded() >= before + 6, "the followers respond to heartbeats")
            may_go_on.set()
            deleting.join()
        assert [reader.wait(60).value for reader in readers] == [0, 0, 0]
    finally:
        may_go_on.set()


@slow_test
@plain_only
def test_new_leader_counts_a_renewal_that_it_has_not_applied_when_it_begins_to_serve(new_members):
    members, checks = new_members(3, STEADY), []

    def run_round(inputs, now):
        """The successor learns of no commit, and checks the leases as soon as it serves."""
        inputs = [replace(each, leader_commit=0) if isinstance(each, AppendEntries) else each for each in inputs]
        more = run_usual_round(inputs, now)
        if successor.status().serving and not checks:
            check = threading.Thread(target=successor.server.leases.lessor.check)
            check.start()
            checks.append(check)
            queue = successor.lock._queue
            wait_until(lambda: any(isinstance(each, LocalQuery) for each in queue.copy()), "the check waits")
        return more

    members.start()
    leader, successor = members.elect(1), members.nodes[2]
    with Calls(members.addresses[1]) as calls:
        calls.Lease.LeaseGrant(ID=7, TTL=1000)
        wait_until(lambda: successor.state.has_renewals, "the successor knows the time of the lease")
        run_usual_round, successor._rounds.run_round = successor._rounds.run_round, run_round
        for _ in range(20):
            calls.KV.Put(key=b"k", value=bytes(300_000))
        leader._replica.raft.role.log_time_ms += 900_000
        assert next(calls.Lease.LeaseKeepAlive(iter([rpc.LeaseKeepAliveRequest(ID=7)]))).TTL == 1000
        calls.KV.Put(key=b"k", value=b"")
    leader.host.submit(TransferRequest(2, lambda _: None))
    wait_until(lambda: checks, "the check begins")[0].join()
    with Calls(members.addresses[2]) as calls:
        assert calls.Lease.LeaseTimeToLive(ID=7).TTL > 500


@slow_test
def test_call_does_not_time_out_while_its_long_entry_is_applied(new_members, monkeypatch):
    monkeypatch.setattr("raftkv.server.node.rounds._GRACE_PERIOD", 60.0)
    monkeypatch.setattr("raftkv.server.node.rounds._VERY_LONG_ROUND", 0.0)
    monkeypatch.setattr("raftkv.server.node.rounds._LONG_ROUND", 0.0)
    monkeypatch.setattr("raftkv.server.node.ticks.TICK_S", 3600.0)  # the test ticks
    members = new_members(1, STEADY)

    def tick(node):
        for part in node._parts:
            part.tick()

    def take_long():
        pause()
        proposer = leader.server.proposer
        proposer._deadlines = deque((0.0, *rest) for _, *rest in proposer._deadlines.copy())
        leader.server.tick()

    members.start()
    leader = members.leader()
    wait_until(lambda: tick(leader) or leader.host.etcd_api_enabled, "the leader has written its settings")
    with Calls(members.addresses[1]) as calls:
        calls.KV.Put(key=b"k", value=b"v")
        pause, leader.state.pause = leader.state.pause, take_long
        assert calls.KV.DeleteRange(key=b"k").deleted == 1
