"""What clients of etcd's API keep when the leader is killed."""

import shutil
import threading
import time
import urllib.request

import grpc
import pytest

from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.etcd.test_services import PUT, begin_lock, line
from tests.support.etcd_calls import Calls, Watching
from tests.support.http_errors import raises_status
from tests.support.long_tests import slow_test
from tests.support.processes import Cluster, free_port, wait_until


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, 3, {"ELECTION_TIMEOUT": 1.5}, is_forked=True) as cluster:
        cluster.start()
        cluster.leader()
        yield cluster


def put_until_done(calls, key, value):
    """Like a client that repeats what may have failed."""

    def attempt():
        try:
            return calls.KV.Put(key=key, value=value)
        except grpc.RpcError as error:
            if error.code() != grpc.StatusCode.UNAVAILABLE:
                raise
            return None

    return wait_until(attempt, "a put succeeds", 30)


@slow_test
def test_watch_returns_each_event_once_and_in_order_across_a_failover(cluster):
    leader, follower, other = cluster.leader_first()
    with Calls(follower.address) as calls, Calls(other.address) as writer, Watching(calls) as watching:
        watching.create(key=b"n/", range_end=b"n0")
        written = []

        def write():
            for n in range(300):
                put_until_done(writer, b"n/%d" % n, b"%d" % n)
                written.append(n)

        thread = threading.Thread(target=write)
        thread.start()
        wait_until(lambda: len(written) > 50, "some are written")
        leader.kill()
        thread.join()
        last = writer.KV.Put(key=b"n/end", value=b"end").header.revision
        events = []
        while not events or events[-1][3] < last:
            events += watching.events(1)
        found = writer.KV.Range(key=b"n/", range_end=b"n0")
        assert len(found.kvs) == 301
        revisions = [revision for *_, revision in events]
        assert revisions == sorted(set(revisions))
        assert {(kind, key) for kind, key, *_ in events} == {(PUT, kv.key) for kv in found.kvs}
        assert len(events) == sum(kv.version for kv in found.kvs)


def test_election_goes_on_after_the_leader_is_killed(cluster):
    leader, follower, _ = cluster.leader_first()
    with Calls(follower.address) as calls:
        observed = (response.kv.value for response in calls.Election.Observe(name=b"e", timeout=60))
        elected = calls.Election.Campaign(name=b"e", value=b"1").leader
        assert next(observed) == b"1"
        leader.kill()
        cluster.leader()
        calls.Election.Proclaim(leader=elected, value=b"2")
        assert next(observed) == b"2"


@slow_test
def test_waiting_for_a_lock_outlives_the_leader(cluster):
    leader, follower, other = cluster.leader_first()
    with Calls(follower.address) as calls, Calls(other.address) as second:
        held = calls.Lock.Lock(name=b"l")
        waiting = begin_lock(second, b"l")
        wait_until(lambda: len(line(calls, b"l")) == 2, "the second one waits")
        leader.kill()
        cluster.leader()
        assert not waiting.done()
        calls.Lock.Unlock(key=held.key)
        assert waiting.result()
        assert len(line(calls, b"l")) == 1


@slow_test
def test_client_that_requires_a_leader_is_told_that_there_is_none(cluster):
    lonely, *others = cluster.nodes
    with Calls(lonely.address) as calls:
        requires = {"metadata": [("hasleader", "true")], "timeout": 30}
        begin = rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"k")).SerializeToString()
        watch = calls.channel.stream_stream("/etcdserverpb.Watch/Watch")
        open_one, waiting = watch(iter([begin]), **requires), watch(iter([begin]), timeout=30)
        assert next(open_one)
        assert next(waiting)
        for node in others:
            node.kill()
        with pytest.raises(grpc.RpcError, match="etcdserver: no leader"):
            next(open_one)
        for new in (
            watch(iter([begin]), **requires),
            calls.channel.unary_stream("/etcdserverpb.KV/Put")(b"", **requires),
        ):
            with pytest.raises(grpc.RpcError, match="etcdserver: no leader"):
                next(new)
        assert waiting.is_active()
        waiting.cancel()


@slow_test
def test_removed_member_refuses_calls_until_it_is_added_again(cluster):
    removed, other = cluster.followers()
    with Calls(removed.address) as calls, Calls(other.address) as others, Watching(calls) as watching:
        held = others.Lock.Lock(name=b"l")
        waiting = begin_lock(calls, b"l")
        wait_until(lambda: len(line(others, b"l")) == 2, "the second one waits")
        watching.create(key=b"k")
        others.Cluster.MemberRemove(ID=removed.id)
        for open_one in (lambda: next(watching.responses), waiting.result):
            assert_unavailable(open_one, "etcdserver: server stopped")
        for new in (
            lambda: calls.KV.Range(key=b"k", serializable=True),
            lambda: calls.Maintenance.Status(),
            lambda: next(calls.Maintenance.Snapshot()),
            lambda: next(calls.Watch.Watch(iter([rpc.WatchRequest()]), timeout=20)),
        ):
            assert_unavailable(new, "etcdserver: server stopped")
        assert_unavailable(lambda: calls.KV.Put(key=b"k"), "there is no connection available")
        with raises_status(503):
            urllib.request.urlopen(f"http://{removed.address}/health?serializable=true", timeout=20)
        wait_until(lambda: [kv.key for kv in line(others, b"l")] == [held.key], "the waiting one has left")

        removed.stop()
        shutil.rmtree(removed.data_dir)
        removed.joins = True
        with cluster.client() as client:
            client.add_member(removed.id, removed.address)
            removed.start()
            cluster.wait_voter(client, removed)
        put_until_done(calls, b"k", b"v")
        assert others.KV.Range(key=b"k").count == 1


def assert_unavailable(call, text):
    with pytest.raises(grpc.RpcError) as raised:
        call()
    assert (raised.value.code(), raised.value.details()) == (grpc.StatusCode.UNAVAILABLE, text)


@slow_test
def test_members_are_changed_though_the_leader_has_just_been_killed(cluster):
    leader, follower, _ = cluster.leader_first()
    with Calls(follower.address) as calls:
        url = f"http://127.0.0.1:{free_port()}"
        leader.kill()
        added = calls.Cluster.MemberAdd(peerURLs=[url])
        assert added.member in added.members
        assert len(calls.Cluster.MemberRemove(ID=added.member.ID).members) == len(cluster.nodes)


@slow_test
def test_new_leader_goes_on_with_the_time_since_the_last_renewal_of_a_lease(cluster):
    leader, follower, _ = cluster.leader_first()
    with Calls(follower.address) as calls, cluster.client(timeout=30) as client:
        renewed, other = (calls.Lease.LeaseGrant(TTL=600).ID for _ in range(2))
        client.put("renewed", "", lease=renewed)
        client.put("other", "", lease=other)
        wait_until(lambda: client.ttl("other") < 596, "time has passed", 30)
        sent = time.monotonic()
        assert client._portal.run(client._portal.store.keep_alive(renewed)) == 600
        leader.kill()
        assert client.ttl("renewed") >= int(600 - (time.monotonic() - sent))
        assert client.ttl("other") < 598
