"""Authentication is switched on and off while clients are connected."""

from contextlib import nullcontext
from queue import SimpleQueue
from threading import Thread
from types import SimpleNamespace

import grpc
import pytest

from raftkv import Client, Error
from raftkv.client.pipeline.calls import CALL
from raftkv.common.protocol.errors import OLD_AUTH_REVISION
from raftkv.common.protocol.requests import RequestKind
from raftkv.common.rpc.errors import RpcError
from raftkv.core.replica.inputs import Applied
from raftkv.server.services.kv.service import KV
from raftkv.server.services.requests import proposer
from raftkv.server.services.users.service import UserService
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.modules.core.state.etcd.test_auth_changes import Machine
from tests.modules.server.api.auth.members import DISABLE, ENABLE, change_users, members_with_users, token_of
from tests.modules.server.api.auth.test_authenticator import Call
from tests.support.etcd_calls import Calls, Watching
from tests.support.fake_host import UNCHECKED
from tests.support.long_tests import slow_test
from tests.support.nodes import stalled
from tests.support.processes import free_port, wait_until


def test_open_streams_end_when_authentication_is_enabled(caplog):
    with members_with_users() as members:
        leader, addresses = members.leader(), [*members.addresses.values()]
        change_users(leader, DISABLE)
        with Client(addresses) as unknown, Client(addresses, user="alice", password="alice") as alice:
            with Calls(addresses[0]) as calls, Watching(calls) as watching:
                unknown.set("a/1", "before")
                alice.set("b", "before")
                assert watching.create(key=b"a/1").created
                lock = calls.channel.unary_unary("/v3lockpb.Lock/Lock")
                name = b"\x0a\x01l"
                lock(name)
                waiting = lock.future(name)
                wait_until(lambda: calls.KV.Range(key=b"l/", range_end=b"l0").count == 2, "it waits in the line")
                change_users(leader, ENABLE)
                with pytest.raises(grpc.RpcError, match="authentication has been enabled"):
                    next(watching.responses)
                assert "authentication has been enabled" in waiting.exception().details()
                with pytest.raises(grpc.RpcError, match="user name is empty"):
                    calls.KV.Range(key=b"a/1")
            with pytest.raises(Error):
                unknown.set("a/1", "after")
            assert alice.get("a/1") == b"before"
            wait_until(lambda: "anyone who reaches this port can act as a member" in caplog.text, "the warning")
            old = token_of(members, "alice")
            change_users(leader, DISABLE)
            unknown.set("a/1", "again")
            change_users(leader, (*ENABLE[:2], b"another key"))
            with Calls(addresses[0], ("token", old)) as calls, pytest.raises(grpc.RpcError, match="invalid auth token"):
                calls.KV.Range(key=b"a/1")


def test_request_that_arrives_after_authentication_was_enabled_is_checked():
    """The call's headers have arrived before."""
    requests = {
        "/etcdserverpb.KV/Range": rpc.RangeRequest(key=b"a/1"),
        "/RaftNode/ChangeMembership": wire.ChangeMembershipRequest(remove=1),
        "/RaftNode/Backup": wire.BackupRequest(),
    }
    with members_with_users() as members, Calls(next(iter(members.addresses.values()))) as calls:
        leader, begun = members.leader(), []
        change_users(leader, DISABLE)
        for path, request in requests.items():
            waiting = SimpleQueue()
            begun.append((waiting, request, calls.channel.stream_stream(path)(iter(waiting.get, None), timeout=20)))
        tallies = members.listeners[1].methods.tallies
        wait_until(lambda: all(tallies[path].started for path in requests), "the headers have arrived")
        change_users(leader, ENABLE)
        for waiting, request, responses in begun:
            waiting.put(request.SerializeToString())
            with pytest.raises(grpc.RpcError, match=r"user name is empty|authentication has been enabled"):
                next(responses)
            waiting.put(None)


@pytest.mark.parametrize("user", ["root", None])
@pytest.mark.parametrize(
    ("method", "message"),
    [(b"Range", rpc.RangeRequest(key=b"a/", range_end=b"a0")), (b"LeaseKeepAlive", rpc.LeaseKeepAliveRequest(ID=7))],
)
def test_read_is_repeated_if_authentication_is_enabled_again_before_its_response(monkeypatch, user, method, message):
    """The stream of a logged-in client outlives both changes. A client without a user is refused when it repeats the
    read. A Range of a single key needs no lock, and is tested in test_authenticator.py."""
    enabling = []

    def respond_once_enabled(reader, outcome):
        def enable_and_respond():
            change_users(leader, ENABLE)
            respond(reader, outcome)

        monkeypatch.setattr(proposer._AnyMemberWaiter, "respond", respond)
        enabling.append(Thread(target=enable_and_respond))
        enabling[0].start()  # this thread holds the replica's lock

    with members_with_users() as members:
        leader, addresses = members.leader(), [*members.addresses.values()]
        if user is None:
            change_users(leader, DISABLE)
        with Client(addresses, user=user, password=user) as client:
            client.set("a/1", "v")
            if user:
                change_users(leader, DISABLE)
            respond = proposer._AnyMemberWaiter.respond
            monkeypatch.setattr(proposer._AnyMemberWaiter, "respond", respond_once_enabled)
            with nullcontext() if user else pytest.raises(Error, match="user name is empty"):
                client._call(CALL, method, message.SerializeToString())
            enabling[0].join()


@pytest.mark.parametrize("is_enabled", [False, True])
def test_change_of_users_by_a_lagging_member_fails_once_authentication_is_on(is_enabled):
    """The member does not check its clients, because it has not applied yet that authentication is on."""
    machine, replies = Machine(), []
    machine.add_user("root", "root")
    if is_enabled:
        assert machine.ask(RequestKind.AUTH_ENABLE, secret=b"key") is None
    host = SimpleNamespace(
        **{"cluster_id": 1, "member_id": 1, "term": 1, "revision": 1},
        **{"is_leader": True, "etcd_api_enabled": True},
        enqueue=lambda write: write.caller.respond(Applied(machine.enter(write.proposal.kind, write.proposal.payload))),
        is_batching=lambda: False,
    )
    kv_proposer = proposer.Proposer(host, SimpleNamespace(flush=lambda: None), timeout=10.0)
    kv = KV(kv_proposer, sorter=None, run_in_background=None, max_operations=128)
    users = UserService(host, kv, kv_proposer, tokens=None, passwords=None, run_in_background=None)
    users.change(rpc.AuthUserAddRequest(name="eve", options={"no_password": True}), UNCHECKED, replies.append)
    assert ("eve" in machine.auth.users) == (not is_enabled)
    assert ([reply.kind for reply in replies if isinstance(reply, RpcError)] == [OLD_AUTH_REVISION]) == is_enabled


@slow_test
@pytest.mark.parametrize("user", ["", "alice"])
def test_lagging_follower_changes_no_members_for_a_caller_who_may_not_any_more(user):
    """Authentication has been enabled, or alice has lost the role root, while the follower's disk was slow."""
    as_root = {"name": "alice", "role": "root"}
    granted = RequestKind.USER_GRANT_ROLE, rpc.AuthUserGrantRoleRequest(user="alice", role="root"), b""
    revoked = RequestKind.USER_REVOKE_ROLE, rpc.AuthUserRevokeRoleRequest(**as_root), b""
    requests = {
        "MemberAdd": rpc.MemberAddRequest(peerURLs=[f"http://127.0.0.1:{free_port()}"]),
        "MemberUpdate": rpc.MemberUpdateRequest(ID=3, peerURLs=[f"http://127.0.0.1:{free_port()}"]),
        "MemberRemove": rpc.MemberRemoveRequest(ID=3),
    }
    with members_with_users(3) as members:
        leader, follower = members.nodes[1], members.nodes[2]
        change_users(leader, granted if user else DISABLE)
        wait_until(lambda: follower.state.auth == leader.state.auth, "the follower knows")
        before, token = leader.status().configuration, token_of(members, user) if user else ""
        calls = {name: Call(token=token) for name in requests}
        with stalled(follower):
            change_users(leader, revoked if user else ENABLE)
            for name, request in requests.items():
                method = members.listeners[2].methods.find(f"/etcdserverpb.Cluster/{name}")
                method.begin(calls[name]).received(request.SerializeToString())
        wait_until(lambda: all(call.outcome for call in calls.values()), "the calls end", seconds=30)
        expected = "etcdserver: permission denied" if user else "etcdserver: authentication has been enabled"
        assert [call.outcome[1] for call in calls.values()] == [expected] * 3
        assert leader.status().configuration.addresses == before.addresses


@pytest.mark.parametrize("has_watch", [False, True])
def test_stream_gets_watches_while_authentication_is_disabled_and_keeps_those_that_its_user_may_have(has_watch):
    with members_with_users() as members:
        leader, address = members.leader(), next(iter(members.addresses.values()))
        with Calls(address, ("token", token_of(members, "alice"))) as calls, Watching(calls) as watching:
            tally = members.listeners[1].methods.tallies["/etcdserverpb.Watch/Watch"]
            wait_until(lambda: tally.started, "the stream has begun")
            if has_watch:
                assert not watching.create(key=b"a/0").canceled
            change_users(leader, DISABLE)
            allowed, forbidden = watching.create(key=b"a/1"), watching.create(key=b"b")
            assert not allowed.canceled
            assert not forbidden.canceled
            change_users(leader, ENABLE)
            end = next(watching.responses)
            assert (end.canceled, end.watch_id) == (True, forbidden.watch_id)
            assert "permission denied" in end.cancel_reason
            calls.KV.Put(key=b"a/1", value=b"v")
            assert [value for _, _, value, _ in watching.events(1)] == [b"v"]
