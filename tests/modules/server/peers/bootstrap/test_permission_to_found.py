"""When an empty member with FOUNDING = init may help to found a cluster."""

from raftkv.core.storage.interface import Identity
from raftkv.server.peers.bootstrap.empty_member import PERMISSION_S, EmptyMember
from raftkv.server.peers.bootstrap.types import Action, FoundingRule, State
from raftkv.server.peers.membership import Membership
from raftkv.wire import raft_pb2 as wire

FOUNDERS = {1: "a:1", 2: "b:1", 3: "c:1"}
STORED = Identity(1, FOUNDERS, b"i" * 16)


def hear(member, peer, **status):
    member.take_status(STORED, Membership(1, FOUNDERS), peer, wire.StatusReply(id=peer, **status), 0.0)


def member_that_hears(*peers, state=State.NEW):
    member = EmptyMember(STORED, state, 1.0, FoundingRule.INIT)
    for peer in peers:
        hear(member, peer)
    return member


def test_empty_member_founds_a_cluster_only_while_the_permission_lasts():
    member = member_that_hears(2, 3)
    assert member.action(STORED, 1000.0) is Action.WAIT
    member.permit(1000.0)
    assert member.action(STORED, 1001.0) is Action.FOUND
    assert member.action(STORED, 1000.0 + PERMISSION_S) is Action.WAIT


def test_permitted_majority_waits_for_a_silent_founder():
    member = member_that_hears(2)
    member.permit(1000.0)
    assert member.action(STORED, 1001.0) is Action.WAIT
    assert "member 3 at c:1" in member.obstacle(STORED, 1001.0)


def test_permission_does_not_outlast_the_data_that_a_peer_has_had():
    member = member_that_hears(2, 3)
    member.permit(0.0)
    hear(member, 2, last_log_index=5, cluster_id=b"c" * 16)
    assert member.action(STORED, 1.0) is Action.WAIT
    hear(member, 2)
    assert member.action(STORED, 2.0) is Action.WAIT


def test_member_that_only_joins_ignores_the_permission():
    member = member_that_hears(2, 3, state=State.JOIN)
    member.permit(0.0)
    assert member.action(STORED, 1.0) is Action.WAIT
