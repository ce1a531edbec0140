"""Clients of all kinds can do exactly what their users have permission for, also after a change of permissions."""

import json
import threading
import urllib.error
import urllib.request
from contextlib import ExitStack, contextmanager

import grpc
import pytest
from bcrypt import gensalt, hashpw

from raftkv import Client, NotApplied
from raftkv.common.protocol.operations import Code, Operation, encode_operations
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import lock_pb2 as locks
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.modules.server.api.auth.members import (
    change_users,
    grant,
    members_with_users,
    outcome_of,
    revoke,
    set_password,
    token_of,
)
from tests.support.etcd_calls import Calls, Watching
from tests.support.places import find_place
from tests.support.processes import free_addresses, wait_until

PUT = 0


@pytest.fixture(scope="module")
def members():
    with members_with_users(size=3) as members:
        yield members


@pytest.fixture
def calls(members):
    """Calls of etcd's API by a user at the leader, or at a follower."""
    with ExitStack() as opened:

        def calls(user, at_follower=False):
            node = members.followers()[0] if at_follower else members.leader()
            wait_until(lambda: node.state.auth == members.leader().state.auth, "the node knows the latest passwords")
            address = members.addresses[node.host.membership.me]
            return opened.enter_context(Calls(address, ("token", token_of(members, user))))

        yield calls


def client(members, user="alice", **options):
    return Client(list(members.addresses.values()), user=user, password=user, **options)


@contextmanager
def refused(details="permission denied"):
    with pytest.raises(grpc.RpcError) as error:
        yield
    assert details in error.value.details()


@contextmanager
def denied():
    with pytest.raises(NotApplied, match="permission denied") as error:
        yield
    assert error.value.code == "PERMISSION_DENIED"
    assert "gave up after" not in str(error.value), "the call was repeated until its timeout"


def test_library_does_what_its_user_may(members):
    with client(members) as alice:
        alice.set("a/1", "v")
        assert alice.get("a/1") == b"v"
        assert alice.compare_and_set("a/1", "v", "w")
        assert alice.keys("a/") == [b"a/1"]
        assert alice.delete("a/1")


def test_library_reports_at_once_what_its_user_may_not(members):
    with client(members, timeout=60.0) as alice:
        for attempt in (
            lambda: alice.set("b", "v"),
            lambda: alice.get("b"),
            lambda: alice.delete("b"),
            lambda: alice.keys(),
            lambda: alice.keys("b"),
            lambda: alice.set_if_absent("b", "v"),
        ):
            with denied():
                attempt()


def test_library_watches_and_locks_what_its_user_may(members):
    with client(members) as alice, alice.watch("a/w") as changes:
        alice.set("a/w", "v")
        assert next(changes).value == b"v"
        with alice.lock("a/lock"):
            pass
        for attempt in (lambda: next(alice.watch("b")), lambda: alice.lock("b").acquire()):
            with denied():
                attempt()


def test_refused_write_does_not_fail_the_others_of_its_batch(members):
    with client(members) as alice:
        keys = [f"{'a/' if number % 3 else 'b/'}{number}" for number in range(30)]
        writes = [alice.set_async(key, "v") for key in keys]
        assert [write.exception() is None for write in writes] == [key[0] == "a" for key in keys]
        reads = [alice.get_async(key) for key in keys]
        for key, write, read in zip(keys, writes, reads, strict=True):
            if key[0] == "a":
                assert read.result() == b"v"
            else:
                for future in (write, read):
                    with denied():
                        future.result()


def test_revoked_right_ends_at_once_for_open_streams(members, calls):
    with client(members) as alice, Watching(calls("alice", at_follower=True)) as watching:
        change_users(members.leader(), grant("a", b"c"))
        revision = members.leader().state.auth.revision
        wait_until(lambda: all(n.state.auth.revision == revision for n in members.nodes.values()), "all know the right")
        alice.set("c", "1")
        watching.create(key=b"a/w")
        watched = watching.create(key=b"c", start_revision=1)
        assert [value for _, _, value, _ in watching.events(1)] == [b"1"]
        change_users(members.leader(), revoke("a", b"c"))
        with denied():
            alice.set("c", "2")
        with denied():
            alice.get("c")
        calls("root").KV.Put(key=b"c", value=b"secret")
        end = next(watching.responses)
        assert (end.canceled, end.watch_id, list(end.events)) == (True, watched.watch_id, [])
        assert "PermissionDenied" in end.cancel_reason
        alice.set("a/w", "still allowed")
        assert [value for _, _, value, _ in watching.events(1)] == [b"still allowed"]


def test_new_password_counts_at_once_for_open_streams(members):
    with client(members) as alice:
        alice.set("a/1", "v")
        change_users(members.leader(), set_password("alice", hashpw(b"new", gensalt(4))))
        with pytest.raises(NotApplied, match="wrong name or password"):
            alice.set("a/1", "w")
        change_users(members.leader(), set_password("alice", hashpw(b"alice", gensalt(4))))
        alice.set("a/1", "w")


def test_watch_needs_the_right_to_read(calls):
    with Watching(calls("bob")) as watching:
        response = watching.create(key=b"a/1")
        assert (response.created, response.canceled, response.watch_id) == (True, True, -1)
        assert response.cancel_reason == "rpc error: code = PermissionDenied desc = etcdserver: permission denied"


def test_follower_forwards_what_its_clients_may(calls):
    alice = calls("alice", at_follower=True)
    alice.KV.Put(key=b"a/forwarded", value=b"v")
    assert alice.KV.Range(key=b"a/forwarded").kvs[0].value == b"v"
    lease = alice.Lease.LeaseGrant(TTL=60).ID
    assert alice.Lease.LeaseTimeToLive(ID=lease).TTL > 0
    with refused():
        alice.KV.Put(key=b"b", value=b"v")


def test_client_cannot_pass_for_a_member(members):
    channel = members.channel_to(members.leader())
    for request in (
        wire.ClientRequest(id=1, read_index=True),
        wire.ClientRequest(id=1, keep_alive=7),
        wire.ClientRequest(id=1, time_to_live=7),
        wire.ClientRequest(id=1, batch=b"x", statuses_only=True),
    ):
        data = outcome_of(
            channel, "/RaftNode/ServeClientStream", request.SerializeToString(), token_of(members, "alice")
        )[2]
        assert wire.ClientReply.FromString(data).code == grpc.StatusCode.PERMISSION_DENIED.value[0]
    forged = channel.unary_unary("/RaftNode/ServeClient")
    with refused("user name is empty"):
        forged(wire.ServeClientRequest(get=b"a").SerializeToString(), metadata=[("raftkv-member", "0" * 64)])


def test_size_of_a_batch_is_checked_before_the_rights_to_its_keys(members):
    """Checking hundreds of thousands of keys would block all clients for seconds."""
    request = wire.ServeClientRequest(batch=encode_operations([Operation(Code.SET, b"b")] * 10_001, 0, 0))
    channel, token = members.channel_to(members.leader()), token_of(members, "alice")
    refusal = outcome_of(channel, "/RaftNode/ServeClient", request.SerializeToString(), token)
    assert refusal == ("INVALID_ARGUMENT", "the batch has 10001 operations; at most 10000 are allowed", b"")


def test_transaction_needs_the_rights_of_all_its_parts(calls):
    own, other = rpc.PutRequest(key=b"a/t"), rpc.PutRequest(key=b"b")
    hidden = rpc.TxnRequest(failure=[rpc.RequestOp(request_put=other)])
    alice = calls("alice")
    assert alice.KV.Txn(success=[rpc.RequestOp(request_put=own)]).succeeded
    for parts in (
        {"compare": [rpc.Compare(key=b"b")]},
        {"failure": [rpc.RequestOp(request_range=rpc.RangeRequest(key=b"b"))]},
        {"success": [rpc.RequestOp(request_txn=hidden)]},
    ):
        with refused():
            alice.KV.Txn(**parts)


def test_lease_belongs_to_those_who_may_write_its_keys(calls):
    root, alice = calls("root"), calls("alice")
    lease = root.Lease.LeaseGrant(TTL=60).ID
    root.KV.Put(key=b"b/leased", value=b"v", lease=lease)
    for attempt in (
        lambda: alice.Lease.LeaseRevoke(ID=lease),
        lambda: alice.KV.Put(key=b"a/leased", lease=lease),
        lambda: alice.Lease.LeaseTimeToLive(ID=lease, keys=True),
        lambda: next(alice.Lease.LeaseKeepAlive(iter([rpc.LeaseKeepAliveRequest(ID=lease)]))),
    ):
        with refused():
            attempt()
    assert alice.Lease.LeaseTimeToLive(ID=lease).TTL > 0
    root.Lease.LeaseRevoke(ID=lease)


def test_waiting_for_a_lock_ends_with_the_right_to_it(members, calls):
    change_users(members.leader(), grant("a", b"lock/", b"lock0"))
    root, alice = calls("root"), calls("alice")
    root.Lock.Lock(name=b"lock")
    channel = alice.channel
    waiting = channel.unary_unary("/v3lockpb.Lock/Lock").future(
        locks.LockRequest(name=b"lock").SerializeToString(), metadata=alice.metadata, timeout=20
    )
    wait_until(lambda: root.KV.Range(key=b"lock/", range_end=b"lock0").count == 2, "alice waits in the line")
    change_users(members.leader(), revoke("a", b"lock/", b"lock0"))
    assert "permission denied" in waiting.exception().details()
    wait_until(lambda: root.KV.Range(key=b"lock/", range_end=b"lock0").count == 1, "her key is gone")


@pytest.mark.parametrize("prefix", ["", "Bearer "])
def test_json_client_sends_its_token_as_authorization(members, prefix):
    def post(path, body, headers):
        url = f"http://{members.addresses[members.leader().host.membership.me]}/v3/{path}"
        request = urllib.request.Request(url, json.dumps(body).encode(), headers)
        with urllib.request.urlopen(request, timeout=10) as response:
            return json.load(response)

    headers = {"Authorization": prefix + token_of(members, "alice")}
    assert "header" in post("kv/put", {"key": "YS9q", "value": "dg=="}, headers)  # a/j
    for body, sent, status in (({"key": "YS9q"}, {}, 400), ({"key": "Yg=="}, headers, 403)):
        with pytest.raises(urllib.error.HTTPError) as error:
            post("kv/range", body, sent)
        with error.value:
            assert error.value.code == status


def test_writes_succeed_once_while_rights_change(members, calls):
    """A role loses a right meanwhile, and another member becomes the leader. A write that was checked before is checked
    again."""
    puts = calls("alice", at_follower=True)
    with client(members) as alice, client(members, "root") as root:
        for number in range(15):
            if number % 5 == 4:
                root.transfer_leadership()
            leader = members.leader()
            writes = [alice.set_async(f"a/once/{number}", str(place)) for place in range(20)]
            changing = threading.Thread(target=change_users, args=(leader, grant("a", b"z"), revoke("a", b"z")))
            changing.start()
            puts.KV.Put(key=b"a/put/%d" % number)
            for write in writes:
                write.result()
            changing.join()
    found = puts.KV.Range(key=b"a/once/", range_end=b"a/once0").kvs
    assert [(kv.version, kv.value) for kv in found] == [(20, b"19")] * 15
    assert {kv.version for kv in puts.KV.Range(key=b"a/put/", range_end=b"a/put0").kvs} == {1}


def test_node_can_join_without_a_user(members):
    with client(members, "root") as root:
        root.add_member(9, free_addresses(1)[0])
        place = find_place(9, None, members.addresses.values())
        assert place.cluster_id == members.leader().host.membership.cluster_id
        root.remove_member(9)
