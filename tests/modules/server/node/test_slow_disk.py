"""What a leader with a slow disk serves during a sync. The tests hold each sync until the calls have returned."""

import threading
from contextlib import contextmanager
from dataclasses import replace
from types import SimpleNamespace

import pytest

from raftkv import Client
from raftkv.core.replica import gathering
from raftkv.core.replica.inputs import Applied, NotLeader, Query, Write
from raftkv.server.node import node as node_module
from raftkv.server.node.settings import core_config
from raftkv.server.waiting import BlockingCaller
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.compiled import plain_only
from tests.support.nodes import STEADY
from tests.support.processes import wait_until


class HeldDisk:
    """Each write of the node's log waits for `finish`."""

    def __init__(self, persist):
        self._persist = persist
        self._begun, self._allowed = threading.Semaphore(0), threading.Semaphore(0)

    def __call__(self, *arguments):
        self._begun.release()
        self._allowed.acquire()
        self._persist(*arguments)

    def await_sync(self):
        assert self._begun.acquire(timeout=60)

    def finish(self, count=1):
        self._allowed.release(count)


@contextmanager
def held_disk(node):
    node._storage.persist = disk = HeldDisk(node._storage.persist)
    try:
        yield disk
    finally:
        del node._storage.persist
        disk.finish(100)


def await_queued(node, kind):
    wait_until(lambda: any(isinstance(item, kind) for item in node.lock._queue.copy()), f"a {kind} waits")


@pytest.fixture
def members(new_members, monkeypatch):
    monkeypatch.setattr(node_module, "core_config", lambda *given: replace(core_config(*given), slow_sync=0.0))
    members = new_members(1, replace(STEADY, leases="on", lease_duration=9.0))
    members.start()
    members.wait_until_settled()
    return members


@pytest.fixture
def client(members):
    with Client(members.addresses[1], timeout=60) as client:
        for _ in range(8):
            client.set("k", "old")
        yield client


def begin_range(members, **fields):
    call = members.channel_to(members.leader()).unary_unary(
        "/etcdserverpb.KV/Range", rpc.RangeRequest.SerializeToString, rpc.RangeResponse.FromString
    )
    return call.future(rpc.RangeRequest(**fields), timeout=60)


@plain_only
def test_single_keys_are_read_during_a_sync(members, client):
    client.set("session", "alive", ttl=600)
    leader = members.leader()
    with held_disk(leader) as disk:
        write = members.begin(leader, "SET k new")
        disk.await_sync()
        assert (client.get("k"), client.get("session")) == (b"old", b"alive")
        response = begin_range(members, key=b"session").result()
        assert response.kvs[0].mod_revision == response.header.revision
        assert not write.done()
    assert write.result().success


@plain_only
def test_committed_write_its_watch_and_a_range_do_not_wait_for_the_next_sync(members, client):
    leader = members.leader()
    watch = client.watch("k")
    # The member creates the watch in the background, with a read that does wait for the sync in progress.
    client.set("k", "watched")
    assert next(watch).value == b"watched"
    with watch, held_disk(leader) as disk:
        first = members.begin(leader, "SET k first")
        disk.await_sync()
        second = members.begin(leader, "SET k second")
        await_queued(leader, Write)
        read = begin_range(members, key=b"k", range_end=b"l")
        await_queued(leader, Query)
        disk.finish()
        disk.await_sync()
        assert first.result().success
        assert [each.value for each in read.result().kvs] == [b"first"]
        assert next(watch).value == b"first"
        assert client.get("k") == b"first"
        assert not second.done()


@plain_only
def test_read_that_arrives_during_the_apply_does_not_wait_for_the_next_sync(members, client):
    leader, late = members.leader(), BlockingCaller()
    with held_disk(leader) as disk:
        writes = [members.begin(leader, "SET k first")]
        disk.await_sync()
        writes.append(members.begin(leader, "SET k second"))
        await_queued(leader, Write)
        leader.host.delegate(
            Query(lambda _: leader.host.delegate(Query(lambda state: state.get(b"k"), late)), BlockingCaller())
        )
        disk.finish()
        disk.await_sync()
        assert late.wait(0).value == b"first"


@plain_only
def test_hung_disk_fails_the_liveness_check_and_ends_reads_with_the_lease(members, client):
    leader = members.leader()
    with held_disk(leader) as disk:
        write = members.begin(leader, "SET k new")
        disk.await_sync()
        assert not leader.responds(0.2)
        assert leader.host.read_with_revision(b"k") is not None
        assert leader.host.read_with_revision(b"k", clock=lambda: leader.host.now() + 9.0) is None
    assert write.result().success


def test_pipelined_writes_keep_their_order_and_a_read_sees_those_that_have_returned(client):
    for number, write in enumerate([client.incr_async("n") for _ in range(50)], 1):
        assert write.result() == number
        assert int(client.get("n")) >= number


@pytest.fixture
def held_write(members, client, monkeypatch):
    """The future of a write that the leader holds until `client` writes again."""
    leader = members.leader()
    synced = leader._replica.intake.gathering.synced
    monkeypatch.setattr(gathering, "_LONGEST_WAIT_S", 600.0)
    monkeypatch.setattr(
        leader._replica.intake.gathering, "synced", lambda now, _, is_waiting: synced(now, 600.0, is_waiting)
    )
    with Client(members.addresses[1], timeout=60) as other:
        other.get("k")
        client.set("k", "old")
        write = other.set_async("k", "held")
        wait_until(lambda: leader._replica.intake.gathered, "the write is held")
        yield write
        write.cancel()
        monkeypatch.setattr(gathering, "_LONGEST_WAIT_S", 0.0)
        leader._replica.intake.gathering.deadline = 0.0


def test_held_write_delays_no_read_and_precedes_the_awaited_one(client, held_write):
    assert client.get_many(["k"]) == [b"old"]
    assert not held_write.done()
    client.set("k", "awaited")
    assert client.get("k") == b"awaited"


def test_held_write_gets_a_response_when_the_leader_stops(members, held_write):
    leader = members.leader()
    [held] = leader._replica.intake.gathered
    outcomes = []
    leader._replica.intake.gathered[:] = [
        replace(held, caller=SimpleNamespace(is_waiting=lambda: True, respond=outcomes.append))
    ]
    leader.stop()
    assert [type(outcome) for outcome in outcomes] in ([NotLeader], [Applied])
