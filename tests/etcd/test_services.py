"""The services of etcd's API at the members of a running cluster."""

import time
import urllib.request
from contextlib import ExitStack

import grpc
import pytest

from raftkv.wire.etcd import election_pb2 as elections
from raftkv.wire.etcd import lock_pb2 as locks
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.etcd_calls import Calls, Watching
from tests.support.http_errors import raises_status
from tests.support.long_tests import quick_test, slow_test
from tests.support.platforms import needs_linux
from tests.support.processes import Cluster, cpu_seconds, free_port, wait_until

pytestmark = quick_test

PUT, DELETE = 0, 1


def test_clients_of_both_kinds_see_the_same_keys(cluster, follower):
    with cluster.client() as client:
        client.set("both/1", "from the library")
        assert [kv.value for kv in follower.KV.Range(key=b"both/1").kvs] == [b"from the library"]
        follower.KV.Put(key=b"both/2", value=b"from etcd's client")
        assert client.get("both/2") == b"from etcd's client"


def test_library_reads_and_deletes_keys_that_it_may_not_write(cluster, leader):
    with cluster.client() as client:
        for long in (b"k" * 5000, b"k" * 1_400_000):
            leader.KV.Put(key=long, value=b"v" * 100_000)
            assert client.get(long) == b"v" * 100_000
            with pytest.raises(ValueError, match="at most 1024 are allowed"):
                client.set(long, "v")
            assert client.delete(long)
            assert client.get(long) is None
        leader.KV.Put(key=b"large", value=b"v" * 1_500_000)
        assert len(client.get("large")) == 1_500_000


def test_follower_responds_with_its_own_id_and_the_state_that_it_has(leader, follower):
    written = follower.KV.Put(key=b"id", value=b"1").header
    read = follower.KV.Range(key=b"id", serializable=True)
    assert read.kvs[0].mod_revision == written.revision <= read.header.revision
    assert written.member_id == read.header.member_id != leader.KV.Range(key=b"id").header.member_id


def test_watch_returns_writes_of_both_kinds_of_clients_at_any_member(cluster, leader, follower):
    with Watching(follower) as watching, cluster.client() as client:
        created = watching.create(key=b"watched/", range_end=b"watched0")
        assert (created.created, created.watch_id) == (True, 0)
        first = leader.KV.Put(key=b"watched/a", value=b"1").header.revision
        client.set("watched/b", "2")
        client.delete("watched/a")
        events = [(PUT, b"watched/a", b"1"), (PUT, b"watched/b", b"2"), (DELETE, b"watched/a", b"")]
        assert watching.events(3) == [(*event, first + n) for n, event in enumerate(events)]


def test_watch_begins_in_the_past_and_ends_at_a_compaction(leader, follower):
    revisions = [leader.KV.Put(key=b"past", value=b"%d" % n).header.revision for n in range(4)]
    with Watching(follower) as watching:
        watching.create(key=b"past", start_revision=revisions[1])
        assert watching.events(3) == [(PUT, b"past", b"%d" % n, revisions[n]) for n in (1, 2, 3)]
        leader.KV.Compact(revision=revisions[2])
        wait_until(lambda: _is_compacted(follower, revisions[1]), "the follower has compacted, too")
        too_late = watching.create(key=b"past", start_revision=revisions[1])
        assert (too_late.created, too_late.compact_revision) == (True, 0)
        ended = next(watching.responses)
        assert (ended.canceled, ended.compact_revision, ended.watch_id) == (True, revisions[2], too_late.watch_id)


def _is_compacted(calls, revision):
    try:
        calls.KV.Range(key=b"past", revision=revision, serializable=True)
    except grpc.RpcError as error:
        return error.details() == "etcdserver: mvcc: required revision has been compacted"
    return False


@needs_linux
def test_idle_watch_uses_little_processor_time(cluster, follower):
    """The added 0.1 s keep the first readings, which are too coarse, from passing."""
    pid = cluster.followers()[0].pid
    with Watching(follower) as watching:
        watching.create(key=b"idle")
        before, began = cpu_seconds(pid), time.monotonic()
        wait_until(lambda: cpu_seconds(pid) - before + 0.1 < (time.monotonic() - began) / 10, "it uses under 10%", 20)


@slow_test
def test_lease_that_is_not_kept_alive_ends_and_takes_its_keys(follower):
    lease = follower.Lease.LeaseGrant(TTL=1)
    follower.KV.Put(key=b"leased", value=b"x", lease=lease.ID)
    with Watching(follower) as watching:
        watching.create(key=b"leased")
        alive = follower.Lease.LeaseKeepAlive(iter([rpc.LeaseKeepAliveRequest(ID=lease.ID)]))
        assert [response.TTL for response in alive] == [lease.TTL]
        [(kind, key, _, _)] = watching.events(1)
        assert (kind, key) == (DELETE, b"leased")
    gone = follower.Lease.LeaseKeepAlive(iter([rpc.LeaseKeepAliveRequest(ID=lease.ID)]))
    assert [response.TTL for response in gone] == [0]
    assert follower.Lease.LeaseTimeToLive(ID=lease.ID).TTL == -1


def test_lock_is_passed_on_in_order(leader, follower):
    first = leader.Lock.Lock(name=b"lock")
    waiting = begin_lock(follower, b"lock")
    wait_until(lambda: leader.KV.Range(key=b"lock/", range_end=b"lock0").count == 2, "the second one waits")
    assert not waiting.done()
    leader.Lock.Unlock(key=first.key)
    assert waiting.result()


@pytest.mark.parametrize("has_one_connection", [False, True])
def test_unlock_does_not_wait_for_those_who_wait_for_the_lock(tmp_path, has_one_connection):
    """The node works on no more than two calls at a time, and a connection has capacity for as many."""
    with (
        Cluster(tmp_path, 1, {"MAX_WAITING_CALLS": 2, "MAX_SHARE_PER_ADDRESS": 1}, is_forked=True) as cluster,
        ExitStack() as opened,
    ):
        cluster.start()
        address = cluster.leader().address
        first, *others = (opened.enter_context(Calls(address)) for _ in range(3))
        held = first.Lock.Lock(name=b"lock")
        waiting = [begin_lock(first if has_one_connection else calls, b"lock") for calls in others]
        wait_until(lambda: len(line(others[0], b"lock")) == 3, "they wait")
        first.Lock.Unlock(key=held.key)
        wait_until(lambda: any(call.done() for call in waiting), "the next one has the lock")


def test_election_has_one_leader_until_it_resigns(leader, follower):
    elected = leader.Election.Campaign(name=b"election", value=b"first").leader
    assert follower.Election.Leader(name=b"election").kv.value == b"first"
    leader.Election.Proclaim(leader=elected, value=b"still first")
    assert follower.Election.Leader(name=b"election").kv.value == b"still first"
    leader.Election.Resign(leader=elected)
    with pytest.raises(grpc.RpcError, match="election: no leader"):
        follower.Election.Leader(name=b"election")


def line(calls, name):
    """The keys of those that hold a lock or wait for it."""
    return calls.KV.Range(key=name + b"/", range_end=name + b"0", keys_only=True).kvs


def begin_lock(calls, name):
    request = locks.LockRequest(name=name).SerializeToString
    return calls.channel.unary_unary("/v3lockpb.Lock/Lock", lambda _: request(), bytes).future(None, timeout=20)


@pytest.mark.parametrize("member", ["leader", "follower"])
def test_every_member_takes_requests_up_to_the_same_size(request, member):
    calls = request.getfixturevalue(member)
    calls.KV.Put(key=b"k" * 5000, value=b"v" * (1_500_000))
    assert calls.KV.Txn(
        success=[rpc.RequestOp(request_put=rpc.PutRequest(key=b"large", value=b"v" * 1_500_000))]
    ).succeeded
    for size, error in [
        (3 << 19, "etcdserver: request is too large"),
        (3 << 20, "grpc: received message larger than max"),
    ]:
        with pytest.raises(grpc.RpcError, match=error):
            calls.KV.Put(key=b"too large", value=bytes(size))


def test_follower_takes_many_large_requests_at_once(follower):
    put = follower.channel.unary_unary("/etcdserverpb.KV/Put", rpc.PutRequest.SerializeToString)
    under_way = [put.future(rpc.PutRequest(key=b"large", value=bytes(1_400_000)), timeout=20) for _ in range(8)]
    assert all(call.result() for call in under_way)


def test_transaction_that_is_nested_too_deep_has_too_many_operations(leader):
    data = b""
    for _ in range(200):
        for tag in (b"\x22", b"\x12"):  # a nested transaction, and the operation that holds it
            size = len(data)
            data = tag + (bytes([size]) if size < 128 else bytes([size & 127 | 128, size >> 7])) + data
    with pytest.raises(grpc.RpcError, match="etcdserver: too many operations in txn request"):
        leader.channel.unary_unary("/etcdserverpb.KV/Txn")(data, timeout=20)


def test_client_that_disconnects_no_longer_waits_for_the_lock(leader, follower):
    first = leader.Lock.Lock(name=b"left")
    waiting = begin_lock(follower, b"left")
    wait_until(lambda: len(line(leader, b"left")) == 2, "the second one waits")
    waiting.cancel()
    wait_until(lambda: [kv.key for kv in line(leader, b"left")] == [first.key], "its key is gone")


def test_holder_of_a_lock_keeps_it_when_it_disconnects(cluster, leader):
    with Calls(cluster.addresses[0]) as calls:
        held = calls.Lock.Lock(name=b"kept")
    waiting = begin_lock(leader, b"kept")
    wait_until(lambda: len(line(leader, b"kept")) == 2, "the second one waits")
    assert held.key in [kv.key for kv in line(leader, b"kept")]
    assert not waiting.done()
    waiting.cancel()


def test_observer_gets_each_leader_and_its_latest_proclamation(leader, follower):
    observed = (response.kv.value for response in follower.Election.Observe(name=b"observed"))
    first = leader.Election.Campaign(name=b"observed", value=b"first").leader
    assert next(observed) == b"first"
    leader.Election.Proclaim(leader=first, value=b"still first")
    assert next(observed) == b"still first"
    leader.Election.Resign(leader=first)
    leader.Election.Campaign(name=b"observed", value=b"second")
    assert next(observed) == b"second"


def test_members_have_urls_that_clients_can_use(cluster, leader):
    members = leader.Cluster.MemberList(linearizable=True).members
    assert [member.clientURLs[0] for member in members] == [f"http://{address}" for address in cluster.addresses]


def test_follower_hears_of_a_compaction_before_it_hashes(leader, follower):
    for _ in range(20):
        revision = leader.KV.Put(key=b"hashed", value=b"0").header.revision
        leader.KV.Compact(revision=revision)
        found = [calls.Maintenance.HashKV() for calls in (follower, leader)]
        assert {(each.hash, each.compact_revision) for each in found} == {(found[1].hash, revision)}


def test_all_members_have_the_same_hash(leader, follower):
    revision = leader.KV.Put(key=b"hashed", value=b"1").header.revision
    follower.KV.Range(key=b"hashed")
    hashes = {calls.Maintenance.HashKV(revision=revision).hash for calls in (leader, follower)}
    assert len(hashes) == 1


@pytest.mark.parametrize("path", ["etcdserverpb.Watch/Watch", "v3electionpb.Election/Observe"])
def test_malformed_request_ends_its_call_and_no_other(leader, path):
    with Watching(leader) as watching:
        watching.create(key=b"other call")
        with pytest.raises(grpc.RpcError, match="cannot be decoded"):
            next(leader.channel.stream_stream(f"/{path}")(iter([b"\xff\xff"]), timeout=20))
        leader.KV.Put(key=b"other call", value=b"1")
        assert watching.events(1)[0][:3] == (PUT, b"other call", b"1")


def test_alarms_are_shown_wherever_operators_look(cluster, leader, follower):
    kinds = [rpc.NOSPACE, 9]  # etcd takes a kind without a name, too
    for kind in kinds:
        leader.Maintenance.Alarm(action=rpc.AlarmRequest.ACTIVATE, memberID=2, alarm=kind)
    try:
        assert [alarm.alarm for alarm in follower.Maintenance.Alarm().alarms] == kinds
        assert follower.Maintenance.Status().errors == ["memberID:2 alarm:NOSPACE ", "memberID:2 alarm:9 "]
        with raises_status(503):
            urllib.request.urlopen(f"http://{cluster.addresses[0]}/health", timeout=20)
    finally:
        for kind in kinds:
            leader.Maintenance.Alarm(action=rpc.AlarmRequest.DEACTIVATE, memberID=2, alarm=kind)


def test_leader_can_be_moved_to_itself(cluster, leader):
    own = cluster.leader().id
    assert leader.Maintenance.MoveLeader(targetID=own).header.member_id == own == cluster.leader().id


def test_time_to_live_is_rounded_down(leader):
    lease = leader.Lease.LeaseGrant(TTL=900)
    assert 0 < leader.Lease.LeaseTimeToLive(ID=lease.ID).TTL < 900


def test_any_member_changes_the_membership(cluster, follower):
    for _ in range(5):  # each member gets a random id
        url = f"http://127.0.0.1:{free_port()}"
        response = follower.Cluster.MemberAdd(peerURLs=[url])
        added = response.member
        assert (added.peerURLs, added.isLearner, added.name, added.clientURLs) == ([url], True, "", [])
        assert added in response.members
        with pytest.raises(grpc.RpcError, match="Peer URLs already exists"):
            follower.Cluster.MemberAdd(peerURLs=[url])
        assert len(follower.Cluster.MemberRemove(ID=added.ID).members) == len(cluster.addresses)
    assert len(follower.Cluster.MemberList(linearizable=True).members) == len(cluster.addresses)


def test_address_of_a_member_is_refused_in_any_spelling(cluster, leader, follower):
    port = cluster.addresses[0].rpartition(":")[2]
    for calls in (leader, follower):
        for url, error in (
            (f"http://localhost:{port}", "Peer URLs already exists"),
            ("http://0.0.0.0:1", "given member URLs are invalid"),
        ):
            with pytest.raises(grpc.RpcError, match=error):
                calls.Cluster.MemberAdd(peerURLs=[url])


@pytest.mark.parametrize(
    ("method", "fields", "error"),
    [
        ("MemberAdd", {"peerURLs": ["127.0.0.1:1"]}, "etcdserver: given member URLs are invalid"),
        ("MemberAdd", {"peerURLs": ["http://kv-{0..2}.kv:1"]}, "etcdserver: given member URLs are invalid"),
        ("MemberRemove", {"ID": 4}, "etcdserver: member not found"),
        ("MemberUpdate", {"ID": 4, "peerURLs": ["http://127.0.0.1:1"]}, "etcdserver: member not found"),
        ("MemberPromote", {"ID": 4}, "etcdserver: member not found"),
    ],
)
def test_impossible_change_of_the_membership_fails_as_in_etcd(follower, method, fields, error):
    with pytest.raises(grpc.RpcError) as raised:
        getattr(follower.Cluster, method)(**fields)
    assert raised.value.details() == error


def test_errors_within_locks_and_elections_have_no_code_of_their_own(leader):
    for call in (
        lambda: leader.Lock.Unlock(),
        lambda: leader.Lock.Lock(name=b"lease", lease=12345),
        lambda: leader.Election.Resign(leader=elections.LeaderKey()),
    ):
        with pytest.raises(grpc.RpcError) as raised:
            call()
        assert raised.value.code() is grpc.StatusCode.UNKNOWN


def test_authentication_is_off(leader):
    assert not leader.Auth.AuthStatus().enabled
    with pytest.raises(grpc.RpcError, match="etcdserver: authentication is not enabled"):
        leader.Auth.Authenticate(name="root", password="x")  # clients go on without a token only after this very text
