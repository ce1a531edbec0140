"""MAX_REQUEST_BYTES and MAX_TXN_OPS."""

import asyncio
import base64
import json
from types import SimpleNamespace
from urllib.request import urlopen

import grpc
import pytest

from raftkv import AsyncClient, NotApplied, Put
from raftkv.testing import RaftCluster
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.etcd_calls import Calls, Watching
from tests.support.long_tests import long_test, merge_test
from tests.support.standalone import StandaloneCluster

MIB = 1 << 20


def puts(count):
    return [rpc.RequestOp(request_put=rpc.PutRequest(key=b"%d" % number)) for number in range(count)]


def refusal(call, **fields):
    with pytest.raises(grpc.RpcError) as caught:
        call(**fields)
    return caught.value.details()


@pytest.mark.parametrize("has_users", [False, True])
def test_limits_follow_the_settings(has_users):
    settings, users = {"MAX_REQUEST_BYTES": 5000, "MAX_TXN_OPS": 200}, {} if has_users else None
    with RaftCluster(1, settings, users=users) as cluster, Calls(cluster.addresses[0]) as calls:
        if has_users:
            calls.metadata = (("token", calls.Auth.Authenticate(name="root", password="root").token),)
        assert len(calls.KV.Txn(success=puts(200)).responses) == 200
        assert refusal(calls.KV.Txn, success=puts(201)) == "etcdserver: too many operations in txn request"
        calls.KV.Put(key=b"k", value=bytes(4999))
        assert refusal(calls.KV.Put, key=b"k", value=bytes(5000)) == "etcdserver: request is too large"


@long_test
def test_members_with_lower_limits_apply_what_another_has_accepted(tmp_path):
    with StandaloneCluster(tmp_path, settings={"ELECTION_TIMEOUT": 2}) as cluster:
        cluster.start()
        generous = cluster.followers()[0]
        generous.stop()
        raised = {"MAX_REQUEST_BYTES": "8 MiB", "MAX_BATCH_BYTES": "9 MiB", "MAX_TXN_OPS": 500}
        cluster.configure({"ELECTION_TIMEOUT": 20, **raised})  # so it does not become the leader
        generous.start()
        with Calls(generous.address) as calls:
            calls.KV.Txn(success=puts(500))
            calls.KV.Put(key=b"k", value=bytes(3 * MIB))
            too_large_for_the_leader = refusal(calls.KV.Put, key=b"k", value=bytes(5 * MIB))
            assert too_large_for_the_leader == "etcdserver: request is too large"
            calls.KV.Put(key=b"later")
        for node in cluster.nodes:
            with Calls(node.address) as calls:
                assert calls.KV.Range(key=b"\0", range_end=b"\0", count_only=True).count == 502
                assert len(calls.KV.Range(key=b"k").kvs[0].value) == 3 * MIB


@long_test
def test_large_request_passes_gateway_log_watch_and_restart():
    value = b"v" * (17 * MIB)
    settings = {"MAX_REQUEST_BYTES": "18 MiB", "MAX_BATCH_BYTES": "19 MiB", "ELECTION_TIMEOUT": 2}
    with RaftCluster(3, settings) as cluster:
        follower = cluster.followers()[0]
        with Calls(follower.address) as calls, Watching(calls) as watching:
            watching.create(key=b"k")
            body = json.dumps({"key": "aw==", "value": base64.b64encode(value).decode()}).encode()
            urlopen(f"http://{follower.address}/v3/kv/put", body, timeout=60).close()
            assert [event[2] == value for event in watching.events(1)] == [True]
        for node in cluster.nodes:
            node.kill()
        cluster.restore()
        assert cluster.client(timeout=60).get("k") == value


@pytest.fixture(scope="module")
def cluster():
    with RaftCluster(3) as cluster:
        yield cluster


@pytest.fixture(params=["leader", "follower"])
def calls(request, cluster):
    with Calls((cluster.leader() if request.param == "leader" else cluster.followers()[0]).address) as calls:
        yield calls


@merge_test
def test_repeated_comparisons_of_a_large_range_are_refused(cluster, calls):
    for first in range(0, 1000, 100):
        calls.KV.Txn(success=puts(1000)[first : first + 100])
    every = rpc.Compare(key=b"0", range_end=b":", result=rpc.Compare.GREATER)
    assert calls.KV.Txn(compare=[every] * 2, success=puts(1)).succeeded
    for operations in puts(1), []:
        assert "compare each range at most twice" in refusal(calls.KV.Txn, compare=[every] * 128, success=operations)
    with pytest.raises(NotApplied, match="compare each range at most twice"):
        cluster.client().transaction([SimpleNamespace(compare=lambda: every)] * 128, Put("k", ""))


@merge_test
def test_batch_shares_the_limit_of_comparisons_but_many_tasks_may_clear_a_view(cluster):
    every = rpc.Compare(key=b"view/", range_end=b"view0", result=rpc.Compare.GREATER)

    async def main():
        async with AsyncClient(cluster.addresses) as client:
            await asyncio.gather(*[client.set(f"view/{n}", "1") for n in range(2000)])
            sent = [client.transaction([SimpleNamespace(compare=lambda: every)], Put("k", "")) for _ in range(200)]
            first, *others = await asyncio.gather(*sent, return_exceptions=True)
            assert first.succeeded
            assert any(isinstance(each, NotApplied) and "same keys too often" in str(each) for each in others)
            await asyncio.gather(*[client.view("view/").clear() for _ in range(200)])
            assert await client.keys("view/") == []

    asyncio.run(main())


@merge_test
def test_size_is_checked_before_a_request_is_decoded(calls):
    def refusal_of(method, data):
        return refusal(lambda: calls.channel.unary_unary(f"/etcdserverpb.{method}")(data, timeout=30))

    for method in "KV/Txn", "KV/Range", "Cluster/MemberAdd":
        assert "larger than max (3145728 vs. 2097152)" in refusal_of(method, b"\xff" * (3 * MIB))
    assert "too many operations" in refusal_of("KV/Txn", b"\x0a\x00" * 500_000 + b"\xff")
    assert "more than 131072 fields" in refusal_of("Cluster/MemberAdd", b"\x0a\x00" * 500_000)


@merge_test
def test_each_member_limits_names(calls):
    long = bytes(16385)
    assert "the user's name has 1025 bytes; at most 1024" in refusal(calls.Auth.UserAdd, name="u" * 1025, password="p")
    assert "the role's name has 1026 bytes; at most 1024" in refusal(calls.Auth.RoleAdd, name="é" * 513)
    assert "at most 16384" in refusal(calls.Auth.RoleGrantPermission, name="r", perm={"key": long})
    assert "at most 16384" in refusal(calls.Lock.Lock, name=long)
    assert "at most 16384" in refusal(calls.Election.Campaign, name=long)


@merge_test
def test_library_gets_definite_refusals_and_can_use_long_keys_that_are_stored(cluster):
    client = cluster.client()
    long = "n" * 20_000
    with Calls(cluster.addresses[0]) as calls, client.watch("other") as other:
        for refused in (
            lambda: client.users.add("u", "p" * 73),
            lambda: client.users.add("u", "p" * 3 * MIB),
            lambda: client.users.add(long, "p"),
            lambda: client.users.add("u" * 3 * MIB, "p"),
            lambda: client.users.add_role(long),
            lambda: client.lock(long).acquire(),
            lambda: client.semaphore(long, 2).acquire(),
            lambda: client.watch(long).next(30),
            lambda: client.watch("k" * 3 * MIB).next(30),
            lambda: client.watch("k" * 20 * MIB).next(30),
            lambda: client.watch("a", "k" * 20 * MIB).next(30),
            lambda: client.watch(prefix="k" * 8 * MIB).next(30),
        ):
            with pytest.raises(NotApplied, match=r"bytes|larger than max"):
                refused()
        with pytest.raises(NotApplied, match="watch a shorter prefix"):
            client.watch(prefix=long).next(30)
        calls.KV.Put(key=long.encode())
        with client.watch(long) as watch:
            calls.KV.Put(key=long.encode(), value=b"new")
            assert watch.next(30).value == b"new"
        client.set("other", "v")
        assert other.next(30).value == b"v"
