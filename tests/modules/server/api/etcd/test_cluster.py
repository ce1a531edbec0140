"""A follower changes members only after it has learned of all earlier changes."""

from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.core.raft.configuration import Add, Change, Configuration, Remove
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.profiles import Profile
from raftkv.server.api.etcd.cluster import ClusterService
from raftkv.server.services import failures
from raftkv.server.services.membership.profiles import MemberProfiles
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.fake_host import LIMITS, UNCHECKED
from tests.support.long_tests import quick_test

pytestmark = quick_test


class Follower:
    """Has got no entries for a while, in which member 2 has moved, member 3 was removed and member 4 was added."""

    def __init__(self) -> None:
        addresses = {1: "one:1", 2: "two:2", 3: "three:3"}
        self.membership = SimpleNamespace(me=1, addresses=addresses, new_addresses={})
        self.state = StateMachine()
        self.configuration = Configuration(frozenset({1, 2, 3}))
        self.changes: list[Change] = []
        self.replies: list[Any] = []
        self.membership.tls = None
        parts: Any = SimpleNamespace(host=self, proposer=self, member_changes=self, limits=LIMITS)
        parts.profiles, parts.run_in_background = MemberProfiles(parts.host, Profile()), lambda work: work()
        self.cluster = ClusterService(parts, has_tls=False)

    def status(self) -> Any:
        return SimpleNamespace(configuration=self.configuration)

    def header(self, revision: int = 1) -> rpc.ResponseHeader:
        return rpc.ResponseHeader(revision=revision)

    def read(self, read: Any, caller: Any, done: Any) -> None:
        """As `Proposer.read` does, get all entries that the leader has applied."""
        self.configuration = Configuration(frozenset({1, 2, 4}), addresses={1: "one:1", 2: "moved:2", 4: "four:4"})
        done(None)

    def refusal_of(self, change: Change) -> None:
        return None

    def carry_out(self, change: Change, is_update: bool = False) -> object:
        self.changes.append(change)
        return failures.TIMED_OUT


@pytest.fixture
def follower() -> Follower:
    return Follower()


def test_update_does_not_add_a_removed_member_again(follower: Follower) -> None:
    follower.cluster.member_update(
        rpc.MemberUpdateRequest(ID=3, peerURLs=["http://new:3"]), UNCHECKED, follower.replies.append
    )
    assert (follower.changes, [reply.kind for reply in follower.replies]) == ([], [failures.MEMBER_NOT_FOUND])


def test_member_that_was_just_added_can_be_changed(follower: Follower) -> None:
    follower.cluster.member_update(
        rpc.MemberUpdateRequest(ID=4, peerURLs=["http://new:4"]), UNCHECKED, follower.replies.append
    )
    follower.cluster.member_remove(rpc.MemberRemoveRequest(ID=4), UNCHECKED, follower.replies.append)
    assert follower.changes == [Add(4, "new:4"), Remove(4)]


def test_linearizable_list_has_the_members_of_the_latest_change(follower: Follower) -> None:
    """The membership follows the configuration only after the read has got a response."""
    follower.cluster.member_list(rpc.MemberListRequest(linearizable=True), UNCHECKED, follower.replies.append)
    [reply] = follower.replies
    assert isinstance(reply, rpc.MemberListResponse)
    urls = {member.ID: list(member.peerURLs) for member in reply.members}
    assert urls == {1: ["http://one:1"], 2: ["http://moved:2"], 4: ["http://four:4"]}


def test_list_has_the_new_addresses_that_the_log_lacks(follower: Follower) -> None:
    """The whole cluster was started at new addresses."""
    follower.membership.new_addresses = {1: "new:1"}
    follower.cluster.member_list(rpc.MemberListRequest(linearizable=True), UNCHECKED, follower.replies.append)
    [reply] = follower.replies
    assert isinstance(reply, rpc.MemberListResponse)
    assert [*reply.members[0].peerURLs] == ["http://new:1"]
