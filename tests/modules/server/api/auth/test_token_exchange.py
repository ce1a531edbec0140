"""A token that is in use at one member is valid at all, however old it is."""

import time
from unittest.mock import Mock

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.server.config import NodeConfig
from raftkv.server.services.auth import token_exchange
from raftkv.wire import raft_pb2 as wire
from tests.modules.server.api.auth.members import members_with_users, outcome_of, token_of
from tests.support.processes import wait_until

TTL_S = int(NodeConfig().token_ttl)


def old_token_in_use(node, user):
    """A token that was made more than TTL_S seconds ago, and has been used at this node since."""
    tokens, now = node.server.tokens, time.time()
    with_past = type(tokens)(lambda: node.state.auth, TTL_S, lambda: now - TTL_S - 10)
    token = with_past.make(user, node.state.auth)
    tokens._now = lambda: now - 100
    assert tokens.user_of(token) == user
    tokens._now = time.time
    assert tokens.user_of(token) == user
    return token


def test_token_in_use_is_valid_at_other_members_also_after_their_restart(monkeypatch):
    monkeypatch.setattr(token_exchange, "INTERVAL_S", 1.0)
    with members_with_users(3) as members:
        token = old_token_in_use(members.leader(), "alice")
        follower = members.followers()[0].host.membership.me

        def is_accepted():
            channel = members.channel_to(members.nodes[follower])
            return outcome_of(channel, "/etcdserverpb.Maintenance/Status", b"", token)[0] == "OK"

        wait_until(is_accepted, "another member accepts the token")
        members.stop(follower)
        members.start(follower)
        wait_until(lambda: members.nodes[follower].state.auth.enabled, "it knows the users")
        wait_until(is_accepted, "it accepts the token after its restart")


def test_slow_member_is_asked_again_only_when_its_call_has_ended(monkeypatch):
    call_member, host = Mock(), Mock(membership=Mock(me=1, addresses={1: "a:1", 2: "b:2"}))
    monkeypatch.setattr(token_exchange, "call_member", call_member)
    monkeypatch.setattr(token_exchange, "INTERVAL_S", 0.0)
    exchange = token_exchange.TokenExchange(host, Mock(ttl=TTL_S))
    exchange.tick()
    exchange.tick()
    assert (call_member.call_count, call_member.return_value.cancel.call_count) == (1, 0)

    done = call_member.call_args.args[4]
    done(b"", RpcError(StatusCode.UNAVAILABLE, ""))
    exchange.tick()
    assert call_member.call_count == 2


def test_users_are_not_told_which_tokens_are_in_use():
    with members_with_users() as members:
        request = wire.StatusRequest(tokens_used_within_ms=1000 * TTL_S).SerializeToString()
        channel = members.channel_to(members.leader())
        reply = wire.StatusReply.FromString(
            outcome_of(channel, "/RaftNode/Status", request, token_of(members, "bob"))[2]
        )
        assert (reply.id, len(reply.token_uses)) == (1, 0)
