"""Calls about the cluster: its status, its members, and which of them leads."""

import asyncio
import inspect
import threading
from annotationlib import Format
from collections.abc import Iterable
from typing import Any, NoReturn

import grpc
import pytest

from raftkv.client.async_client import AsyncClient
from raftkv.client.client import Client, ClusterMember, NotApplied, OutcomeUnknown
from raftkv.client.users import AsyncUsers, Users
from raftkv.wire.raft_pb2 import ClientReply
from tests.modules.client.timeouts import timeout_of, times_out
from tests.support.fake_cluster import Context, FakeCluster, FakeMember
from tests.support.long_tests import slow_test, slow_variants
from tests.support.processes import free_addresses
from tests.support.ways import UNLIKE

# ---- status ----------------------------------------------------------------------------------------------------------


def test_status_has_a_row_for_every_member_in_order(cluster: FakeCluster, way: type[Client]) -> None:
    cluster.elect(2)
    with way(cluster.addresses[2:]) as client:
        client.set("key", "value")
        rows = client.status()
    assert [(row.id, row.address, row.role) for row in rows] == [
        (1, cluster.addresses[0], "follower"),
        (2, cluster.addresses[1], "leader"),
        (3, cluster.addresses[2], "follower"),
    ]
    assert rows[1].leader_id == 2
    assert rows[1].serving
    assert rows[1].keys == 1
    assert rows[1].commit_index == rows[1].applied_index == rows[1].last_log_index > 0


@pytest.mark.parametrize("way", UNLIKE)
@slow_variants
def test_status_shows_a_member_that_is_down_or_hangs_as_unreachable(cluster: FakeCluster, client: Client) -> None:
    cluster.members[2].kill()
    cluster.members[3].pause()
    rows = client.status()
    assert [row.role for row in rows] == ["leader", "unreachable", "unreachable"]
    assert [row.error for row in rows] == ["", "connection refused", "DEADLINE_EXCEEDED"]


def test_hanging_address_does_not_keep_status_from_asking_members_that_were_not_named(
    cluster: FakeCluster,
) -> None:
    cluster.members[2].pause()
    with Client(cluster.addresses[1:]) as client:
        rows = client.status()
    assert [row.role for row in rows] == ["leader", "unreachable", "follower"]


def test_status_asks_a_member_that_has_moved_at_its_new_address(cluster: FakeCluster) -> None:
    with Client(cluster.addresses[:1]) as client:
        client.status()
        cluster.members[2].kill()
        assert [row.role for row in client.status()] == ["leader", "unreachable", "follower"]
        cluster.members[2].move()
        assert [row.role for row in client.status()] == ["leader", "follower", "follower"]
        for member in cluster.members.values():
            member.kill()
        assert {row.address for row in client.status()} == {*cluster.addresses}, "the old address is forgotten"


def test_status_of_a_cluster_that_is_down_lists_the_addresses_given(cluster: FakeCluster, way: type[Client]) -> None:
    for member in cluster.members.values():
        member.kill()
    with way(cluster.addresses) as client:
        rows = client.status()
    assert [(row.id, row.address, row.role) for row in rows] == [(0, a, "unreachable") for a in cluster.addresses]


BUSY = (grpc.StatusCode.RESOURCE_EXHAUSTED, "another change is not committed yet")


def test_members_are_those_of_the_leaders_configuration(cluster: FakeCluster, client: Client) -> None:
    cluster.learners.add(3)
    addresses = cluster.addresses
    assert client.members() == [
        ClusterMember(1, addresses[0], is_learner=False, is_leader=True),
        ClusterMember(2, addresses[1], is_learner=False, is_leader=False),
        ClusterMember(3, addresses[2], is_learner=True, is_leader=False),
    ]


def test_change_of_members_is_sent_to_the_leader(cluster: FakeCluster, client: Client) -> None:
    client.add_member(4, "10.0.0.4:50051")
    client.remove_member(2)

    added, removed = cluster.changes
    assert (added.add.id, added.add.address) == (4, "10.0.0.4:50051")
    assert removed.remove == 2


def test_change_of_members_follows_a_new_leader(cluster: FakeCluster, client: Client) -> None:
    cluster.before_change = lambda: cluster.elect(2)

    client.remove_member(3)

    assert len(cluster.changes) == 2


def test_change_is_not_sent_to_a_leader_that_has_just_gone(cluster: FakeCluster, client: Client) -> None:
    """For nobody could say whether it has arrived."""
    client.members()
    cluster.members[1].kill()
    cluster.elect(2)

    client.remove_member(1)

    assert len(cluster.changes) == 1


def test_client_finds_members_that_the_leader_announced(cluster: FakeCluster, client: Client) -> None:
    one, two, three = cluster.members.values()
    client.set("k", "v")
    two.move()
    assert one.last_stream is not None
    one.last_stream.respond(ClientReply(members=cluster.named_members()))
    client.set("k", "w")  # the response comes after the message that was sent before
    one.kill()
    three.kill()
    cluster.elect(2)

    assert client.get("k") == b"w"


def test_change_refused_for_the_moment_is_retried(cluster: FakeCluster, client: Client) -> None:
    refused = grpc.StatusCode.UNAVAILABLE, "the server takes no more calls; nothing has been done"
    cluster.change_refusals.extend([BUSY, refused])
    client.remove_member(3)
    assert len(cluster.changes) == 3


def test_change_not_possible_in_time_has_not_been_made(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    # So that the last attempt gets a response, too.
    monkeypatch.setattr("raftkv.client.discovery.cluster.SHORTEST_ATTEMPT_S", 10.0)
    cluster.change_refusals.extend([BUSY] * 1000)
    with (
        Client(cluster.addresses, timeout=20.5) as client,
        pytest.raises(NotApplied, match="another change is not committed yet; nothing was done"),
    ):
        client.remove_member(3)


def test_refused_change_is_not_retried(cluster: FakeCluster, client: Client) -> None:
    cluster.change_refusals.append((grpc.StatusCode.FAILED_PRECONDITION, "there is no member 9"))
    with pytest.raises(NotApplied, match="there is no member 9; nothing was done") as refused:
        client.remove_member(9)
    assert refused.value.code == "FAILED_PRECONDITION"
    assert len(cluster.changes) == 1


@pytest.mark.parametrize("code", [grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED])
def test_change_that_may_have_been_proposed_is_unknown_and_not_repeated(
    cluster: FakeCluster, client: Client, code: grpc.StatusCode
) -> None:
    details = "no response from a quorum in time; the change may have been made: MEMBERS tells"
    cluster.change_refusals.append((code, details))
    with pytest.raises(OutcomeUnknown, match="in time; the change may have been made: look at") as unknown:
        client.add_member(4, "10.0.0.4:50051")
    assert unknown.value.code == code.name
    assert len(cluster.changes) == 1


@pytest.mark.parametrize(
    ("member", "address", "kind"),
    [
        (0, "h:1", ValueError),
        (-1, "h:1", ValueError),
        (4, "h", ValueError),
        (4, "h:99999", ValueError),
        (4, b"h:1", TypeError),
        ("4", "h:1", TypeError),
    ],
)
def test_invalid_member_is_not_sent(
    cluster: FakeCluster, client: Client, member: int, address: str, kind: type[Exception]
) -> None:
    with pytest.raises(kind) as refused:
        client.add_member(member, address)
    assert isinstance(refused.value, NotApplied)
    assert not cluster.changes


def test_closed_client_refuses_calls_about_members(cluster: FakeCluster, way: type[Client]) -> None:
    client = way(cluster.addresses)
    client.close()
    changes = lambda: client.remove_member(3), lambda: client.add_member(4, "h:1"), client.transfer_leadership
    for call in (client.members, *changes):
        with pytest.raises(NotApplied, match="the client is closed"):
            call()
    assert cluster.changes == cluster.transfers == []


@slow_test
@pytest.mark.parametrize("way", UNLIKE)
def test_without_a_leader_no_change_is_made(cluster: FakeCluster, way: type[Client]) -> None:
    cluster.elect(0)
    with way(cluster.addresses, timeout=1.0) as client:
        times_out(lambda: client.add_member(4, "h:1"), r"none leads \(gave up after 1 s\); nothing was done")
        times_out(lambda: client.remove_member(3), r"none leads \(gave up after 1 s\); nothing was done")
        times_out(lambda: client.members(), r"none leads \(gave up after 1 s\); nothing was read")
    assert not cluster.changes


def test_asyncio_client_changes_members(cluster: FakeCluster) -> None:
    async def run() -> list[ClusterMember]:
        async with AsyncClient(cluster.addresses) as client:
            await client.add_member(4, "h:1")
            await client.remove_member(4)
            return await client.members()

    assert [member.id for member in asyncio.run(run())] == [1, 2, 3]
    assert len(cluster.changes) == 2


def test_asyncio_client_has_the_methods_of_client() -> None:
    """Also those of `users`, and the arguments with which it is made."""

    def parameters(method: Any) -> list[tuple[str, Any]]:
        return [(p.name, p.default if p.default is p.empty else type(p.default)) for p in signature(method)]

    def signature(method: Any) -> Iterable[inspect.Parameter]:
        return inspect.signature(method).parameters.values()

    names = [(Client, AsyncClient, name) for name in dir(Client) if name != "users" and not name.endswith("_async")]
    names += [(Users, AsyncUsers, name) for name in dir(Users)]
    names = [each for each in names if not each[2].startswith("_")]
    assert {"set", "backup", "transfer_leadership", "close", "grant"} <= {name for *_, name in names}
    assert parameters(AsyncClient) == parameters(Client)
    for blocking, waiting, name in names:
        assert parameters(getattr(waiting, name)) == parameters(getattr(blocking, name)), name
        method = getattr(waiting, name)
        returned = inspect.signature(method, annotation_format=Format.STRING).return_annotation
        gives_an_object = returned.startswith("Async")  # a lock, a watch, ...
        assert inspect.iscoroutinefunction(method) != gives_an_object, name


def test_member_at_a_new_address_is_found(cluster: FakeCluster) -> None:
    """A leader names an address that no one has named before, of a member that is known."""
    with Client([cluster.members[1].address]) as client:
        client.members()
        cluster.members[2].move()
        client.members()
        cluster.elect(2)
        cluster.members[1].kill()

        assert client.members()[1].is_leader


def test_busy_client_learns_of_new_members(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """Those that it knew may all have gone when its leader leaves."""
    monkeypatch.setattr("raftkv.client.pipeline.supervisor._MEMBERS_INTERVAL_S", 0.05)
    with Client([cluster.addresses[0]]) as client:
        client.set("key", "0")
        asked = cluster.members[1].status_calls
        count = 0
        while cluster.members[1].status_calls < asked + 2:
            count += 1
            client.set("key", str(count))
            assert count < 100_000
        cluster.elect(2)
        cluster.members[1].kill()
        client.set("key", "the end")


def test_leader_hands_over_and_the_client_follows(cluster: FakeCluster, client: Client) -> None:
    client.set("key", "1")

    assert client.transfer_leadership(3) == 3

    client.set("key", "2")
    assert cluster.leader_id == 3
    assert cluster.arrived[-1].member == 3


def test_transfer_without_a_target_elects_another_member(cluster: FakeCluster, client: Client) -> None:
    assert client.transfer_leadership() == cluster.leader_id != 1


def test_transfer_needs_the_address_of_any_member(cluster: FakeCluster) -> None:
    cluster.elect(2)
    with Client([cluster.addresses[2]]) as client:
        assert client.transfer_leadership(1) == 1


def test_transfer_to_the_leader_changes_nothing(cluster: FakeCluster, client: Client) -> None:
    assert client.transfer_leadership(1) == 1
    assert cluster.transfers == []


@pytest.mark.parametrize(
    ("code", "details"),
    [
        (grpc.StatusCode.FAILED_PRECONDITION, "node 9 is not a voting member; nothing has been done"),
        (grpc.StatusCode.ABORTED, "node 3 has not taken over in time, node 1 goes on leading"),
        (grpc.StatusCode.UNIMPLEMENTED, "an older version"),
    ],
)
def test_refused_transfer_says_why(cluster: FakeCluster, client: Client, code: grpc.StatusCode, details: str) -> None:
    cluster.transfer_script = [(code, details)]
    with pytest.raises(NotApplied) as refused:
        client.transfer_leadership(3)
    assert (refused.value.code, str(refused.value)) == (code.name, details)
    assert cluster.transfers == [3]


def test_transfer_follows_a_new_leader(cluster: FakeCluster, client: Client) -> None:
    client.set("key", "1")
    cluster.elect(2)
    assert client.transfer_leadership(3) == 3


@pytest.mark.parametrize(("target", "expected"), [(None, 3), (1, 1)])
def test_transfer_is_sent_to_the_new_leader_though_the_client_trusts_the_former(
    cluster: FakeCluster, client: Client, target: int | None, expected: int
) -> None:
    client.set("key", "1")
    cluster.elect(2)
    assert client.transfer_leadership(target) == cluster.leader_id == expected
    assert len(cluster.transfers) == 1


def test_transfer_is_not_repeated_after_a_lost_response(cluster: FakeCluster, client: Client) -> None:
    cluster.transfer_script = [(grpc.StatusCode.UNAVAILABLE, "lost")]
    cluster.transfers_in_spite = True
    assert client.transfer_leadership() == 2
    assert len(cluster.transfers) == 1


def test_transfer_without_a_response_is_unknown(cluster: FakeCluster) -> None:
    cluster.transfer_script = [(grpc.StatusCode.UNAVAILABLE, "lost")] * 1000
    with Client(cluster.addresses, timeout=0.4) as client:
        error = times_out(lambda: client.transfer_leadership(3), "another member may lead", OutcomeUnknown)
    assert error.code == "DEADLINE_EXCEEDED"


def test_transfer_that_was_sent_before_the_client_was_closed_is_unknown(
    cluster: FakeCluster, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def close(member: FakeMember, target: int, context: Context) -> NoReturn:
        client.close()
        context.abort(grpc.StatusCode.UNAVAILABLE, "lost")

    monkeypatch.setattr(cluster, "transfer", close)
    with pytest.raises(OutcomeUnknown):
        client.transfer_leadership(3)


def test_transfer_refused_after_a_lost_response_is_unknown(cluster: FakeCluster, client: Client) -> None:
    """It may be due to what has been asked for before, which goes on."""
    cluster.transfer_script = [
        (grpc.StatusCode.UNAVAILABLE, "lost"),
        (grpc.StatusCode.FAILED_PRECONDITION, "leadership is being handed over already; nothing has been done"),
    ]
    with pytest.raises(OutcomeUnknown):
        client.transfer_leadership(3)


def test_transfer_is_not_sent_to_a_leader_that_does_not_respond(cluster: FakeCluster) -> None:
    """Its outcome would be unknown."""
    with Client(cluster.addresses, timeout=0.5) as client:
        with timeout_of(client):
            client.set("key", "value")
        cluster.members[1].pause()
        with pytest.raises(NotApplied, match="nothing was done"):
            client.transfer_leadership()
    assert cluster.transfers == []


def test_transfer_without_a_leader_fails() -> None:
    says = r"no member responds at .* \(gave up after 0.3 s\); nothing was done"
    with Client(free_addresses(1), timeout=0.3) as client, pytest.raises(NotApplied, match=says):
        client.transfer_leadership()


@pytest.mark.parametrize("target", [0, -1, 1 << 64, True, "3", 3.0])
def test_target_of_a_transfer_must_be_an_id(client: Client, target: object) -> None:
    with pytest.raises(NotApplied) as refused:
        client.transfer_leadership(target)  # type: ignore[arg-type]
    assert isinstance(refused.value, ValueError | TypeError)


def test_close_ends_a_transfer(cluster: FakeCluster) -> None:
    cluster.elect(0)
    client = Client(cluster.addresses)
    failed = threading.Event()

    def ask() -> None:
        with pytest.raises(NotApplied):
            client.transfer_leadership()
        failed.set()

    threading.Thread(target=ask).start()
    client.close()
    assert failed.wait(30)


def test_asyncio_client_transfers_leadership(cluster: FakeCluster) -> None:
    async def ask() -> int:
        async with AsyncClient(cluster.addresses) as client:
            leader = await client.transfer_leadership(3)
        with pytest.raises(NotApplied):
            await client.transfer_leadership()
        return leader

    assert asyncio.run(ask()) == 3
