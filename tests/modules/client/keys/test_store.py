"""The requests that locks, watches and transactions send to the cluster."""

import time
from dataclasses import replace
from functools import partial

import grpc
import pytest

from raftkv import Client, Exists, NotApplied, OutcomeUnknown, Put
from raftkv.common.protocol import errors
from raftkv.common.protocol.errors import ERRORS
from raftkv.testing import RaftCluster
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.modules.client.timeouts import timeout_of, times_out
from tests.support.fake_cluster import FakeCluster, doubtful, lose_reply, lose_request, respond, then
from tests.support.long_tests import slow_test
from tests.support.state_driver import SETTINGS, Driver


def caller(client):
    """Calls a method of a `Store`, and waits for it."""
    portal = client._portal
    return lambda name, *arguments: portal.run(getattr(portal.store, name)(*arguments))


@pytest.fixture
def call(client):
    return caller(client)


def get(key, **fields):
    return rpc.RequestOp(request_range=rpc.RangeRequest(key=key, **fields))


def put(key, value, **fields):
    return rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=value, **fields))


def delete(key, **fields):
    return rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=key, **fields))


def has_value(key, value):
    return rpc.Compare(key=key, target=rpc.Compare.VALUE, value=value)


# ---- a real cluster --------------------------------------------------------------------------------------------------


def test_lease_is_granted_kept_alive_and_revoked(client, call):
    granted = call("grant", 60)
    assert granted.TTL == 60
    assert call("keep_alive", granted.ID) == 60
    client.put("store/leased", "", lease=granted.ID)
    call("revoke", granted.ID)
    assert client.get("store/leased") is None
    assert call("keep_alive", granted.ID) == 0
    call("revoke", granted.ID)


def test_transaction_with_an_unknown_lease_is_refused(client):
    with pytest.raises(NotApplied, match="requested lease not found; nothing was done") as refused:
        client.transaction(then=Put("store/leased", "", lease=1))
    assert refused.value.code == "NOT_FOUND"


def test_error_of_a_newer_cluster_is_reported_as_a_refusal(client, monkeypatch):
    monkeypatch.delitem(ERRORS, errors.LEASE_NOT_FOUND.number)
    with pytest.raises(NotApplied, match="error 12, which this client is too old to know; nothing was done") as refused:
        client.transaction(then=Put("store/leased", "", lease=1))
    assert refused.value.code == "UNKNOWN"


# ---- responses that are lost -----------------------------------------------------------------------------------------


@pytest.fixture
def cluster():
    settings = replace(SETTINGS, max_unanswered=1000, max_history_changes=1000, max_history_bytes=1 << 20)
    with FakeCluster(driver=Driver(settings)) as cluster:
        yield cluster


@pytest.fixture
def lossy(cluster):
    with Client(cluster.addresses) as client:
        client.set("a", "1")
        client.set("b", "1")
        yield caller(client)


@pytest.mark.parametrize("loss", [lose_reply, lose_request, doubtful])
@pytest.mark.parametrize(("expected", "other"), [(b"1", b"2"), (b"2", b"1")])
def test_transaction_sent_again_is_applied_once_and_has_the_same_result(cluster, lossy, loss, expected, other):
    request = rpc.TxnRequest(
        compare=[has_value(b"a", expected)],
        success=[get(b"a"), put(b"a", b"2"), delete(b"b")],
        failure=[get(b"a"), delete(b"c")],
    )
    lossy("range", rpc.RangeRequest(key=b"a"))
    revision = cluster.machine.revision
    cluster.next_calls(loss)
    response = lossy("transact", request)
    assert response.succeeded is (expected == b"1")
    assert response.responses[0].response_range.kvs[0].value == b"1"
    if response.succeeded:
        assert cluster.machine.revision == revision + 1
    else:
        assert cluster.machine.revision == revision
    assert response.header.revision == cluster.machine.revision + 1


def test_deletion_whose_response_is_lost_says_whether_the_key_existed(cluster, lossy):
    for count in (1, 0):
        cluster.next_calls(lose_reply)
        [response] = lossy("transact", rpc.TxnRequest(success=[delete(b"a")])).responses
        assert response.response_delete_range.deleted == count


def test_first_transaction_of_a_new_cluster_may_write_nothing(cluster):
    with Client(cluster.addresses) as client:
        response = caller(client)("transact", rpc.TxnRequest(compare=[has_value(b"a", b"1")], failure=[get(b"a")]))
    assert (response.succeeded, response.header.revision, response.responses[0].response_range.count) == (False, 1, 0)


def test_error_says_that_a_transaction_was_applied_but_its_reads_are_lost(cluster, lossy):
    """It has seen one of its writes and not the other."""
    lossy("range", rpc.RangeRequest(key=b"a"))
    cluster.next_calls(lose_reply)
    with pytest.raises(OutcomeUnknown, match="the transaction was applied, but what it read is lost"):
        lossy("transact", rpc.TxnRequest(success=[put(b"a", b"2"), get(b"b"), put(b"b", b"2")]))
    assert cluster.machine.get(b"b") == b"2"


def test_cluster_that_has_no_history_yet_refuses_transactions():
    with FakeCluster() as cluster, Client(cluster.addresses, timeout=0.5) as client:
        for name, request in (
            ("transact", rpc.TxnRequest(success=[put(b"a", b"1")])),
            ("range", rpc.RangeRequest(key=b"a")),
        ):
            error = times_out(partial(caller(client), name, request), "the cluster does not serve this yet")
            assert error.code == "FAILED_PRECONDITION"
        with timeout_of(client):
            client.set("a", "2")


def test_transaction_with_a_time_to_live_takes_no_longer_than_its_timeout(cluster, monkeypatch):
    """It revokes the lease of a key that it could not write, though not for a second timeout."""

    async def revoke(lease, deadline=None):
        deadlines.append(deadline)

    deadlines, arrivals = [], []
    cluster.next_calls(then(lambda: arrivals.append(time.monotonic()), respond))
    with Client(cluster.addresses, timeout=30) as client:
        monkeypatch.setattr(client._portal.store, "revoke", revoke)
        with pytest.raises(NotApplied, match="lease not found"):
            client.transaction(then=[Put("key", "2", ttl=5), Put("other", "", lease=5)])
    assert max(deadlines) < arrivals[0] + 30


def put_if_exists(client, key, value, ttl):
    return client.transaction(Exists(key), Put(key, value, ttl=ttl)).succeeded


def test_put_if_exists_replaces_the_time_to_live(client):
    client.set("session", "old", ttl=60)
    assert put_if_exists(client, b"session", b"new", 600) is True
    assert client.get("session") == b"new"
    assert 500 < client.ttl("session") <= 600
    assert put_if_exists(client, b"session", b"new", None) is True
    assert client.entry("session").lease == 0


def test_put_if_exists_leaves_no_lease_if_it_writes_nothing(client, call):
    client.set("kept", "old")
    before = {*call("leases")}
    assert put_if_exists(client, b"missing", b"new", 600) is False
    for size in 2 << 20, 20 << 20:
        with pytest.raises(NotApplied):
            put_if_exists(client, b"kept", bytes(size), 600)
    assert client.get_many(["missing", "kept"]) == [None, b"old"]
    assert {*call("leases")} <= before


@slow_test
def test_put_if_exists_in_a_full_store_names_the_fix():
    with RaftCluster(1, {"MAX_STATE_BYTES": 1 << 20}) as nodes, nodes.client() as client:
        client.set("session", "old", ttl=60)
        client.set("filler", "")
        [status] = client.status()
        client.set("filler", bytes((1 << 20) - status.state_bytes))
        with pytest.raises(NotApplied, match=r"database space exceeded.*MAX_STATE_BYTES.*delete some keys"):
            put_if_exists(client, b"session", b"longer", 60)
        assert put_if_exists(client, b"session", b"new", 60), "a value of the same size needs no more space"

        alarm = rpc.AlarmRequest(action=rpc.AlarmRequest.ACTIVATE, memberID=1, alarm=rpc.NOSPACE)
        with grpc.insecure_channel(nodes.addresses[0]) as channel:  # with the alarm, the grant is refused too
            channel.unary_unary("/etcdserverpb.Maintenance/Alarm")(alarm.SerializeToString(), timeout=30)
        with pytest.raises(NotApplied, match="database space exceeded"):
            put_if_exists(client, b"session", b"end", 60)
        assert client.get("session") == b"new"


# ---- calls with less time than others --------------------------------------------------------------------------------


def test_call_with_an_early_deadline_ends_in_time_and_the_others_still_find_a_leader(cluster):
    """Both calls wait in the same queue, the one with less time behind the other."""
    with Client(cluster.addresses, timeout=30.0) as client:
        client.set("a", "1")
        caller(client)("range", rpc.RangeRequest(key=b"a"))
        for member in cluster.members.values():
            member.kill()
        read = client.get_async("a")
        with pytest.raises(NotApplied):
            caller(client)("range", rpc.RangeRequest(key=b"a"), time.monotonic() + 0.5)
        assert not read.done()
        for member in cluster.members.values():
            member.start()
        assert read.result(20.0) == b"1"
