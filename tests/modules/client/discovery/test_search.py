"""Finding the leader, and following it."""

import socket
import threading
import time
from collections.abc import Callable, Mapping
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any, cast
from unittest import mock

import grpc
import pytest

from raftkv.client.client import Client, NotApplied
from raftkv.client.discovery.search import Search
from raftkv.client.failures import Cause, member_failure
from raftkv.client.runtime.worker import Worker
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.stream import Stream
from raftkv.server.services.failures import INVALID_TOKEN, ONLY_ADMINISTRATOR
from raftkv.wire.raft_pb2 import ClientReply, ClientRequest, Member, StatusReply
from tests.modules.client.timeouts import timeout_of, times_out
from tests.support.fake_cluster import (
    FakeCluster,
    FakeMember,
    FakeStream,
    hang_undone,
    lose_request,
    refuse,
    then,
    wait_for,
)
from tests.support.long_tests import slow_test, slow_variants
from tests.support.platforms import needs_loopback_addresses
from tests.support.processes import free_addresses, wait_until
from tests.support.ways import UNLIKE


@pytest.mark.parametrize("leader", [1, 2, 3])
@pytest.mark.parametrize("known", [1, 2, 3])
def test_address_of_any_member_is_enough(cluster: FakeCluster, leader: int, known: int) -> None:
    cluster.elect(leader)
    with Client([cluster.addresses[known - 1]]) as client:
        client.set("key", "value")
        assert client.get("key") == b"value"
    assert all(arrived.member == leader for arrived in cluster.arrived)


def test_address_may_begin_with_the_members_id(cluster: FakeCluster) -> None:
    with Client([f"3={cluster.addresses[2]}"]) as client:
        client.set("key", "value")


def test_addresses_where_nobody_listens_are_skipped(cluster: FakeCluster, way: type[Client]) -> None:
    with way([free_addresses(1)[0], cluster.addresses[1], free_addresses(1)[0]]) as client:
        client.set("key", "value")


def test_hanging_member_does_not_delay_the_search(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in "search.FIRST_ROUND_S", "search.LONGEST_ROUND_S", "known_member._FIRST_SILENCE_S":
        monkeypatch.setattr(f"raftkv.client.discovery.{name}", 3600.0)
    cluster.members[2].pause()
    with Client(cluster.addresses, timeout=60) as client:
        client.set("key", "value")
        assert client._cluster.search.members[1].failure.kind is Cause.NOT_ASKED, "its first call has not ended yet"


@pytest.mark.parametrize("hint", [True, False])
def test_client_follows_after_the_leader_stepped_down(cluster: FakeCluster, client: Client, hint: bool) -> None:
    cluster.hint = hint
    client.set("key", "1")
    cluster.elect(2)
    calls = cluster.members[1].calls
    client.set("key", "2")
    assert client.get("key") == b"2"
    assert cluster.members[1].calls == calls + 1, "what it says once is believed"


@pytest.fixture
def asked_at(client: Client, monkeypatch: pytest.MonkeyPatch) -> Callable[[], float]:
    """When the client last asked all members who leads. They may hear of it later. On a machine that is overloaded it
    would have other reasons to ask than those of the test."""
    for name in "SLOW_S", "_MEMBERS_INTERVAL_S":
        monkeypatch.setattr(f"raftkv.client.pipeline.supervisor.{name}", 60.0)
    return lambda: client._cluster.search.asked_at


def test_overloaded_leader_is_still_followed(
    cluster: FakeCluster, client: Client, asked_at: Callable[[], float], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftkv.client.discovery.search._TRUST_S", 60.0)
    client.set("key", "1")
    before = asked_at()
    cluster.next_calls(refuse(grpc.StatusCode.RESOURCE_EXHAUSTED), refuse(grpc.StatusCode.RESOURCE_EXHAUSTED))
    client.set("key", "2")
    assert asked_at() == before, "to ask around would only add to the load"


def test_client_waits_for_an_election(cluster: FakeCluster, client: Client) -> None:
    client.set("key", "1")
    cluster.elect(0)
    asked = cluster.members[3].status_calls
    writer = threading.Thread(target=client.set, args=("key", "2"))
    writer.start()
    wait_until(lambda: cluster.members[3].status_calls > asked + 3, "the client asks again and again")
    cluster.elect(3)
    writer.join()
    assert client.get("key") == b"2"


def test_client_follows_after_the_leader_was_killed(cluster: FakeCluster, client: Client) -> None:
    client.set("key", "1")
    cluster.members[1].kill()
    cluster.elect(2)
    client.set("key", "2")
    assert cluster.machine.get(b"key") == b"2"


def test_client_returns_to_a_cluster_that_was_down(cluster: FakeCluster, client: Client) -> None:
    client.set("key", "1")
    for member in cluster.members.values():
        member.kill()
    assert {row.role for row in client.status()} == {"unreachable"}
    reader = threading.Thread(target=client.get, args=("key",))
    reader.start()
    for member in cluster.members.values():
        member.start()
    reader.join()


def test_client_leaves_a_hanging_leader_when_another_is_elected(cluster: FakeCluster, client: Client) -> None:
    client.set("key", "1")
    cluster.members[1].pause()
    arrived = len(cluster.arrived)
    writer = threading.Thread(target=client.set, args=("key", "2"))
    writer.start()
    wait_until(lambda: cluster.members[2].status_calls > 1, "the client asks the others")
    cluster.elect(2)
    writer.join()
    assert [a.member for a in cluster.arrived[arrived:]] == [2]


@pytest.mark.parametrize("way", [Client])
@pytest.mark.parametrize("end", [FakeMember.pause, FakeMember.kill, FakeMember.resume])
def test_idle_client_finds_a_new_leader_at_its_next_call(
    cluster: FakeCluster, client: Client, end: Callable[[FakeMember], None]
) -> None:
    """Whether the old one hangs, has gone, or says that it does not lead any more. The stream to it is still open, and
    so the first call after the pause is sent to it."""
    client.set("key", "1")
    wait_until(lambda: not client._driver.unfinished_calls(), "the client has nothing to do")
    cluster.elect(2)
    end(cluster.members[1])
    client.set("key", "2")
    assert client.get("key") == b"2"


def test_call_is_cancelled_at_the_leader_that_the_client_leaves(cluster: FakeCluster, client: Client) -> None:
    """Or the old leader would hold it, and a place among those that wait, until its time is over."""
    client.set("key", "1")
    left: list[FakeStream] = []

    def hang_and_tell(member: FakeMember, request: ClientRequest, stream: FakeStream) -> ClientReply | None:
        left.append(stream)
        return None

    cluster.next_calls(hang_and_tell)
    writer = threading.Thread(target=client.set, args=("key", "2"))
    writer.start()
    asked = cluster.members[2].status_calls
    wait_until(lambda: cluster.members[2].status_calls > asked, "the client asks the others")
    cluster.elect(2)
    writer.join()
    assert left[0].ended.wait(30)


@pytest.mark.parametrize("way", UNLIKE)
def test_client_stays_with_a_slow_leader(cluster: FakeCluster, client: Client) -> None:
    client.set("key", "1")
    slow = threading.Event()
    cluster.next_calls(wait_for(slow))
    calls = cluster.leader.calls
    writer = threading.Thread(target=client.set, args=("key", "2"))
    writer.start()
    asked = cluster.members[2].status_calls
    wait_until(lambda: cluster.members[2].status_calls >= asked + 2, "the client has asked around twice")
    slow.set()
    writer.join()
    assert cluster.leader.calls == calls + 1


def test_leader_of_an_old_term_loses_to_the_present_one(cluster: FakeCluster, client: Client, monkeypatch) -> None:
    """A leader that was stopped comes back and still thinks that it leads."""
    for name in "FIRST_ROUND_S", "_SILENCE_S":  # a round that ends before the present one responds takes the old one
        monkeypatch.setattr(f"raftkv.client.discovery.search.{name}", 60.0)
    cluster.elect(2)
    client.set("key", "1")
    cluster.deluded = 1
    for _ in range(5):
        cluster.next_calls(lose_request)
        client.set("key", "2")
    assert cluster.members[1].calls == 0


@pytest.mark.parametrize("way", UNLIKE)
@slow_variants
def test_leader_of_an_old_term_is_not_followed_while_the_present_one_is_silent(
    cluster: FakeCluster, client: Client
) -> None:
    cluster.elect(2)
    client.set("key", "1")
    cluster.deluded = 1
    cluster.members[2].pause()
    asked = cluster.members[1].status_calls
    writer = threading.Thread(target=client.set, args=("key", "2"))
    writer.start()
    wait_until(lambda: cluster.members[1].status_calls > asked + 2, "the client has asked around")
    cluster.members[2].resume()
    writer.join()
    assert cluster.members[1].calls == 0


def test_member_of_another_cluster_is_ignored_though_it_responds_first(cluster: FakeCluster) -> None:
    cluster.foreign_member = 3
    cluster.members[1].pause()  # the leader
    with Client(cluster.addresses) as client:
        writer = threading.Thread(target=client.set, args=("key", "value"))
        writer.start()
        wait_until(lambda: cluster.members[3].status_calls > 1, "the foreign node has responded")
        cluster.members[1].resume()
        writer.join()
        assert client.get("key") == b"value"
        rows = {row.id: row for row in client.status()}
    assert rows[3].role == "unreachable"
    assert cluster.members[3].calls == 0


def test_leader_of_another_cluster_is_not_followed(cluster: FakeCluster) -> None:
    with Client(cluster.addresses, timeout=1.0) as client:
        with timeout_of(client):
            client.set("key", "1")
        cluster.foreign_member = 2
        cluster.elect(2)
        times_out(lambda: client.get("key"), "none leads")
    assert cluster.members[2].calls == 0


def test_first_leader_is_followed_once_the_cluster_has_an_id(cluster: FakeCluster) -> None:
    """Members that join later and the client have nothing else in common, once those that it knew are gone."""
    cluster.cluster_id, known = b"", cluster.cluster_id
    with Client(cluster.addresses) as client:
        writer = threading.Thread(target=client.set, args=("key", "value"))
        writer.start()
        wait_until(lambda: cluster.members[1].status_calls > 3, "it has been asked again and again")
        assert cluster.members[1].calls == 0
        cluster.cluster_id = known
        writer.join()
    assert cluster.machine.get(b"key") == b"value"


def test_threads_share_one_search(cluster: FakeCluster, way: type[Client]) -> None:
    cluster.elect(0)
    with way(cluster.addresses, timeout=10) as client:
        threads = [threading.Thread(target=client.get, args=("key",)) for _ in range(30)]
        for thread in threads:
            thread.start()
        wait_until(lambda: cluster.members[1].status_calls >= 6, "the client looks for the leader")
        cluster.elect(2)
        for thread in threads:
            thread.join()
    assert cluster.members[1].status_calls < 25


@pytest.mark.parametrize("way", [Client])
def test_busy_client_does_not_ask_who_leads(client: Client, asked_at: Callable[[], float]) -> None:
    client.set("key", "value")
    before = asked_at()
    deadline = time.monotonic() + 1.5  # each response is a sign of life: without them it would ask after a second
    while time.monotonic() < deadline:
        client.get("key")
    assert asked_at() == before


# ---- nobody leads ----------------------------------------------------------------------------------------------------


def test_without_a_server_calls_fail_definitely_and_in_time() -> None:
    address = free_addresses(1)[0]
    with Client([address], timeout=0.5) as client:
        error = times_out(
            lambda: client.set("key", "value"), f"no member responds at {address}.*the write was not applied"
        )
        times_out(lambda: client.get("key"), "nothing was read")
    assert error.code == "UNAVAILABLE"


@slow_test
def test_wrong_host_name_is_named() -> None:
    with Client(["no-such-host.invalid:50051"], timeout=2.0) as client:
        wait_until(
            lambda: [row.error for row in client.status()] == ["cannot resolve no-such-host.invalid"],
            "the resolver to give up",
            seconds=60,
        )
        with pytest.raises(NotApplied, match=r"no-such-host.invalid:50051 \(cannot resolve no-such-host.invalid\)"):
            client.get("key")


@pytest.mark.parametrize(
    ("code", "details", "says"),
    [
        ("UNAVAILABLE", "cannot resolve a: Name or service not known", "cannot resolve a"),
        ("UNAVAILABLE", "Connection refused", "connection refused"),
        ("UNAVAILABLE", "not a gRPC server: HTTP status 404", "not a raftkv node"),
        ("INTERNAL", "a frame that is too large", "not a raftkv node"),
        ("UNIMPLEMENTED", "Method not found!", "not a raftkv node"),
        ("OK", "", "not a raftkv node"),
        ("UNAVAILABLE", *["the relay to member 2 has ended: cannot resolve b: Name or service not known"] * 2),
        ("UNAVAILABLE", "Connection reset by peer", "UNAVAILABLE"),
        ("DEADLINE_EXCEEDED", "no response in time", "DEADLINE_EXCEEDED"),
    ],
)
def test_failed_status_call_is_explained_in_plain_words(code: str, details: str, says: str) -> None:
    assert str(member_failure("a:1", StatusCode[code], details)) == says


@pytest.mark.parametrize(
    ("code", "details", "kind"),
    [
        ("UNAVAILABLE", "cannot resolve a: Name or service not known", Cause.UNRESOLVED),
        ("UNAVAILABLE", "Connection refused", Cause.CONNECTION_REFUSED),
        ("UNAVAILABLE", "Connection reset by peer", Cause.UNAVAILABLE),
        ("UNAVAILABLE", ONLY_ADMINISTRATOR.details, Cause.AWAITS_USERS),
        ("UNIMPLEMENTED", "Method not found!", Cause.NOT_A_NODE),
        ("PERMISSION_DENIED", "not accepted: certificate is not yet valid", Cause.CLOCK_BEHIND),
        ("PERMISSION_DENIED", "it has ended the connection: bad certificate", Cause.CLOCK_BEHIND),
        ("PERMISSION_DENIED", "not accepted: certificate has expired", Cause.REFUSED),
        ("PERMISSION_DENIED", "the certificate is revoked", Cause.REFUSED),
        ("UNAUTHENTICATED", INVALID_TOKEN.details, Cause.TOKEN_REFUSED),
    ],
)
def test_failed_status_call_has_a_kind(code: str, details: str, kind: Cause) -> None:
    assert member_failure("a:1", StatusCode[code], details).kind is kind


def test_other_program_at_the_address_is_recognized() -> None:
    with HTTPServer(("127.0.0.1", 0), BaseHTTPRequestHandler) as other:
        threading.Thread(target=other.serve_forever, daemon=True).start()
        with Client([f"127.0.0.1:{other.server_port}"], timeout=2.0) as client:
            wait_until(lambda: [row.error for row in client.status()] == ["not a raftkv node"], "it is recognized")
        other.shutdown()


@pytest.mark.parametrize("way", UNLIKE)
def test_without_a_leader_calls_fail_definitely_and_in_time(cluster: FakeCluster, way: type[Client]) -> None:
    cluster.elect(0)
    cluster.members[3].kill()
    with way(cluster.addresses, timeout=0.5) as client:
        start = time.monotonic()
        error = times_out(lambda: client.set("key", "value"), "2 of 3 members respond, and none leads")
        assert time.monotonic() - start > 0.3
    assert error.code == "UNAVAILABLE"


@pytest.mark.parametrize("way", UNLIKE)
def test_when_all_members_hang_calls_fail_definitely_and_in_time(cluster: FakeCluster, way: type[Client]) -> None:
    for member in cluster.members.values():
        member.pause()
    with way(cluster.addresses, timeout=0.5) as client:
        start = time.monotonic()
        with pytest.raises(NotApplied, match="no member responds"):
            client.set("key", "value")
        assert time.monotonic() - start > 0.3


def test_search_pauses_between_its_rounds(cluster: FakeCluster) -> None:
    cluster.elect(0)
    with Client(cluster.addresses, timeout=1) as client, pytest.raises(NotApplied):
        client.get("key")
    assert cluster.members[1].status_calls < 25


def test_refused_call_is_retried_after_pauses(cluster: FakeCluster) -> None:
    cluster.next_calls(*[refuse(grpc.StatusCode.UNAVAILABLE)] * 1000)
    with Client(cluster.addresses, timeout=1) as client, pytest.raises(NotApplied):
        client.get("key")
    assert cluster.leader.calls < 25


def test_close_ends_the_calls_of_other_threads(cluster: FakeCluster, way: type[Client]) -> None:
    cluster.elect(0)
    client = way(cluster.addresses)
    failed: list[NotApplied] = []

    def read() -> None:
        with pytest.raises(NotApplied) as caught:
            client.get("key")
        failed.append(caught.value)

    readers = [threading.Thread(target=read) for _ in range(3)]
    for reader in readers:
        reader.start()
    wait_until(lambda: cluster.members[1].status_calls, "the client looks for the leader")
    client.close()
    for reader in readers:
        reader.join()
    assert {error.code for error in failed} == {"CANCELLED"}


def test_close_does_not_wait_for_a_hanging_leader(cluster: FakeCluster, way: type[Client]) -> None:
    client = way(cluster.addresses, timeout=3600)
    client.set("key", "value")
    cluster.leader.pause()
    with mock.patch.object(Stream, "_max_silent_intervals", 3600):  # else the client would give up the connection
        closing = threading.Thread(target=client.close, daemon=True)
        closing.start()
        wait_until(lambda: not closing.is_alive(), "the client is closed")
    assert cluster.machine.session_count == 1, "the leader has not closed the session yet"


def test_hanging_read_is_repeated_at_the_new_leader(cluster: FakeCluster, client: Client) -> None:
    client.set("key", "value")
    cluster.next_calls(then(lambda: cluster.elect(3), hang_undone))
    assert client.get("key") == b"value"


def test_proxy_in_the_environment_is_ignored(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("http_proxy", "https_proxy", "grpc_proxy"):
        monkeypatch.setenv(name, f"http://{free_addresses(1)[0]}")
    with Client(cluster.addresses) as client:
        client.set("key", "value")


# ---- names of hosts, and lists of members ----------------------------------------------------------------------------


@slow_test
@pytest.mark.parametrize("call", ["get", "status"])
def test_dead_first_name_server_fails_no_call(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, call: str) -> None:
    """Each lookup ends only when its caller has given up, and the next one has begun."""
    resolve, pending = socket.getaddrinfo, dict[int, threading.Event]()

    def slowly(host: str, port: int, **more: Any) -> Any:
        if host == f"{call}.test" and not more.get("flags"):
            host, own = "127.0.0.1", threading.Event()
            earlier, pending[port] = pending.get(port), own
            if earlier:
                earlier.set()
            own.wait(20)
        return resolve(host, port, **more)

    monkeypatch.setattr(socket, "getaddrinfo", slowly)
    for member in cluster.members.values():
        member.address = member.address.replace("127.0.0.1", f"{call}.test")
    with Client(cluster.addresses) as client:
        if call == "get":
            assert client.get("key") is None
        else:
            assert [member.error for member in client.status()] == [""] * 3
    for lookup in [*pending.values()]:
        lookup.set()


def test_client_follows_host_names_to_new_addresses(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """As when containers are created anew."""
    places: dict[str, str] = {}
    resolve = socket.getaddrinfo
    monkeypatch.setattr(
        socket, "getaddrinfo", lambda host, *rest, **more: resolve(places.get(host, host), *rest, **more)
    )

    def move(network: str) -> None:
        for member in cluster.members.values():
            member.kill()
            name, port = f"member-{member.id}.test", member.address.rpartition(":")[2]
            places[name] = f"{network}.{member.id}"
            member.address = f"{places[name]}:{port}"
            member.start()
            member.address = f"{name}:{port}"

    move("127.0.1")
    with Client(cluster.addresses) as client:
        client.set("key", "1")
        move("127.0.2")
        client.set("key", "2")


def test_leader_is_followed_though_the_known_member_was_started_with_other_names(cluster: FakeCluster) -> None:
    cluster.elect(2)
    cluster.hosts[1] = "localhost"
    with Client([cluster.addresses[0]]) as client:
        client.set("key", "value")
    assert cluster.members[2].calls


@needs_loopback_addresses
def test_members_started_with_different_lists_are_named(cluster: FakeCluster) -> None:
    """They may belong to two clusters, so the leader of one must not get the writes for the other."""
    cluster.elect(2)
    cluster.hosts[1] = "127.0.0.2"
    with Client([cluster.addresses[0]], timeout=0.3) as client:
        client._cluster.search.learn(cluster.named_members())
        says = f"different lists: {cluster.addresses[0]} with 1=127.0.0.2:.*; .* with 1=127.0.0.1:"
        times_out(lambda: client.set("key", "value"), says)
    assert not cluster.members[2].calls


# ---- one round after the other, without a network --------------------------------------------------------------------


class OneThread(Worker):
    def post(self, job: Callable[[], object]) -> None:
        job()


class Rounds:
    """A search whose members respond when the test says so."""

    login = None
    has_tls, renewal = False, None

    def __init__(self, *addresses: str) -> None:
        self.search = Search(OneThread(), addresses, cast(Any, self))
        self.asked: dict[str, Callable[[bytes, RpcError], object]] = {}

    def call(self, address: str, method: str, request: bytes, ended: Any, **timeouts: float) -> None:
        self.asked[address] = ended

    def begin(self) -> None:
        self.search.reset()
        self.search.poll()

    def respond(
        self, address: str, member: int, role: str = "leader", others: Mapping[int, str] = {}, **fields: Any
    ) -> None:
        """The member names itself and the others."""
        members = [Member(id=id, address=there) for id, there in {member: address, **others}.items()]
        reply = StatusReply(id=member, role=role, term=1, cluster_id=b"id", members=members, **fields)
        self.asked.pop(address)(reply.SerializeToString(), RpcError(StatusCode.OK, ""))

    def fail(self, address: str) -> None:
        self.asked.pop(address)(b"", RpcError(StatusCode.UNAVAILABLE, "connection refused"))


def test_leader_with_two_names_is_followed_under_one_as_long_as_that_responds() -> None:
    rounds = Rounds("localhost:1", "127.0.0.1:1")
    first, second = rounds.search.members
    rounds.begin()
    for member in first, second:
        rounds.respond(member.address, 1)
        assert rounds.search.leader is first
    rounds.begin()
    rounds.fail(first.address)
    rounds.respond(second.address, 1)
    assert rounds.search.leader is second


def test_stalled_leader_keeps_its_route_although_a_status_call_has_failed_there() -> None:
    rounds = Rounds("localhost:1", "127.0.0.1:1")
    first, second = rounds.search.members
    rounds.begin()
    rounds.respond(first.address, 1)
    rounds.begin()
    rounds.fail(first.address)
    rounds.respond(second.address, 1, disk={"stalled_ms": 5000})
    assert rounds.search.leader is first


def test_silent_member_is_forgotten_once_the_leader_does_not_list_it() -> None:
    rounds = Rounds("given:1", "also-given:1")
    rounds.begin()
    rounds.respond("given:1", 1, others={3: "removed:3", 4: "old:4"})
    rounds.begin()
    for address in ("also-given:1", "removed:3", "old:4"):
        rounds.fail(address)
    rounds.respond("given:1", 1, others={4: "new:4"})
    assert [member.address for member in rounds.search.members] == ["given:1", "also-given:1", "new:4"]


def test_former_members_do_not_count_if_nobody_leads() -> None:
    rounds = Rounds("former:1", "former:2", "former:3", "new:4")
    rounds.begin()
    rounds.respond("new:4", 4, "follower", {5: "new:5", 6: "new:6"})
    for id in 1, 2, 3:
        rounds.fail(f"former:{id}")
    says = "of 3 members respond, and none leads"
    assert f"1 {says}: a majority has to be running (" in rounds.search.why_no_leader(1.0)[1]
    rounds.respond("new:5", 5, "follower", {4: "new:4", 6: "new:6"})
    assert f"2 {says} (" in rounds.search.why_no_leader(1.0)[1]
