"""A member asks the leader to change the members of the cluster."""

import time
from collections.abc import Callable
from queue import Empty
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.core.raft.configuration import Add, ChangeRefused, Configuration, Remove, changed
from raftkv.core.replica.inputs import Applied, NotLeader, Outcome, Refused, Unknown
from raftkv.core.state.auth.auth import Auth
from raftkv.server.peers.membership import Membership
from raftkv.server.services import failures
from raftkv.server.services.admission.member_rules import MemberRules
from raftkv.server.services.membership import changes as member_changes
from raftkv.server.services.membership.changes import MemberChanges
from raftkv.wire import raft_pb2 as wire
from tests.support.fake_cluster import FakeCluster
from tests.support.processes import free_port

HOST: Any = SimpleNamespace(
    membership=SimpleNamespace(headers=(), tls=None, transport="builtin"), state=SimpleNamespace(auth=Auth())
)


def follower(membership: Membership, *members: int) -> Any:
    """The host of a follower. `members`: the voters, as far as it knows."""
    status = SimpleNamespace(leader_id=1, configuration=Configuration(frozenset(members)))
    return SimpleNamespace(membership=membership, state=HOST.state, status=lambda: status)


def leader(outcome_of: Callable[[Any], Outcome], *members: int) -> Any:
    """The host of member 1, which leads. `outcome_of` gives the outcome of each attempt to make a change."""
    host = follower(Membership(1, {1: "one:1", 2: "two:2", 3: "three:3"}), *members)
    host.submit = lambda item: item.caller.respond(outcome_of(item.change))
    return host


def test_member_that_knows_no_leader_has_changed_nothing() -> None:
    """Its reply has only default values, so it is empty."""
    with FakeCluster() as cluster:
        changes = MemberChanges(HOST, HOST, timeout=30)
        assert changes._ask(cluster.addresses[0], Remove(3), 30) == Applied([])
        cluster.leader_id = 0
        assert changes._ask(cluster.addresses[0], Remove(3), 30) == NotLeader(0)


def test_follower_responds_once_it_knows_its_own_new_address(monkeypatch: pytest.MonkeyPatch) -> None:
    """The leader can commit the change before this follower receives it."""
    with FakeCluster() as cluster:
        addresses = {1: cluster.addresses[0], 2: "old:2"}
        host = follower(Membership(2, addresses))
        clock = SimpleNamespace(monotonic=time.monotonic, sleep=lambda _: addresses.update({2: "new:2"}))
        monkeypatch.setattr(member_changes, "time", clock)
        assert MemberChanges(host, host, timeout=30).carry_out(Add(2, "new:2")) is None
        assert addresses[2] == "new:2"


def test_leader_that_moves_is_also_asked_at_its_earlier_address() -> None:
    """It listens there until it is restarted."""
    with FakeCluster() as cluster:
        new = f"127.0.0.1:{free_port()}"
        membership = Membership(2, {1: new, 2: "two:2"}, former_addresses={1: (cluster.addresses[0],)})
        assert MemberChanges(follower(membership), HOST, timeout=10).carry_out(Remove(2)) is None
        assert [change.remove for change in cluster.changes] == [2]


def test_update_is_not_repeated_after_another_client_has_removed_the_member() -> None:
    """It would add the member again, as a learner. This member learns of the removal only when it reads."""
    attempts = list[Any]()
    host = leader(lambda change: attempts.append(change) or Unknown("the leadership is lost"), 1, 2, 3)

    def read(read: Any, caller: Any, done: Any) -> None:
        host.status().configuration = Configuration(frozenset({1, 2}))
        done(read(None))

    host.read, host.run = read, lambda: None
    assert MemberChanges(host, host, timeout=30).carry_out(Add(3, "new:3"), is_update=True) == failures.MEMBER_NOT_FOUND
    assert attempts == [Add(3, "new:3")]


@pytest.mark.parametrize(
    ("voters", "is_repeated", "expected"),
    [({2}, True, None), ({2}, False, failures.MEMBER_NOT_FOUND), ({1}, True, failures.TOO_FEW_STARTED)],
)
def test_refused_removal_has_succeeded_only_if_the_member_is_gone(
    voters: set[int], is_repeated: bool, expected: RpcError | None
) -> None:
    """`is_repeated`: the first attempt had an unknown outcome. This member does not know the latest configuration."""
    with pytest.raises(ChangeRefused) as refused:
        changed(Configuration(frozenset(voters)), Remove(1), 5)
    refusal = Refused(str(refused.value), try_again=False)
    outcomes = iter([Unknown("the leader has stopped"), refusal] if is_repeated else [refusal])
    host = leader(lambda _: next(outcomes))
    assert MemberChanges(host, host, timeout=30).carry_out(Remove(1)) == expected


def test_strict_check_waits_for_distant_members_before_it_refuses(monkeypatch: pytest.MonkeyPatch) -> None:
    """A call with TLS takes three round trips, here of a second each."""

    class DistantResponses(list):
        put = list.append

        def get(self, timeout):
            if timeout < 3.0:
                raise Empty
            return self.pop()

    def call_member(host, address, method, request, done):
        done(wire.StatusReply(id=int(address[-1])).SerializeToString(), RpcError(StatusCode.OK, ""))
        return SimpleNamespace(cancel=lambda: None)

    monkeypatch.setattr(member_changes, "SimpleQueue", DistantResponses)
    monkeypatch.setattr(member_changes, "call_member", call_member)
    monkeypatch.setattr(member_changes, "time", SimpleNamespace(monotonic=lambda: 0.0))
    host = leader(Applied, 1, 2, 3)
    assert MemberChanges(host, host, 6.0, MemberRules(is_strict=True)).refusal_of(Add(4, "four:4")) is None
