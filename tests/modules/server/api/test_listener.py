"""The server: an address of its own, threads for each kind of call, and what happens if one raises."""

import resource
import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from queue import SimpleQueue
from typing import Any
from unittest.mock import Mock

import grpc
import pytest

from raftkv.common.rpc import frames
from raftkv.common.rpc.sockets.listening import CannotListen, ServerSockets
from raftkv.common.rpc.stream import Stream
from raftkv.common.system import clock
from raftkv.core.raft.messages import AppendEntries, Request, RequestVote
from raftkv.core.raft.types import ORIGIN, Entry, EntryKind
from raftkv.core.replica.inputs import Input, NotLeader, Write
from raftkv.core.storage.interface import StorageError
from raftkv.server.api.listener import Listener, ListenerLimits
from raftkv.server.api.pools import Pools
from raftkv.server.peers.membership import CLUSTER_HEADER, Membership
from raftkv.server.peers.transport.conversion import request_to_wire
from raftkv.wire import raft_pb2 as wire
from tests.support.bare_rpc import Bare
from tests.support.fake_host import LIMITS, FakeNode, fake_node
from tests.support.long_tests import slow_test
from tests.support.processes import free_port, wait_until

LARGE_BUDGET = replace(LIMITS, max_waiting_bytes=1 << 20)
"""For many writes that wait."""
WRITE = wire.ServeClientRequest(request="SET k v")


def new_server() -> Listener:
    return Listener(ListenerLimits(1, 1, 1, 1000, 5000), ServerSockets(), Pools(1, 2, print), Mock())


def grants_vote(node: FakeNode) -> bool:
    peer = Membership(2, node.host.membership.addresses, node.host.membership.cluster_id)
    request = request_to_wire(RequestVote(2, 1, 1, ORIGIN), peer.identity_for(1))
    return node.call("RequestVote", request, wire.RequestVoteReply).vote_granted


def accepts_heartbeat(node: FakeNode) -> bool:
    return begin_heartbeat(node).result().success


def begin_heartbeat(node: FakeNode) -> Any:
    peer = Membership(2, node.host.membership.addresses, node.host.membership.cluster_id)
    request = request_to_wire(AppendEntries(2, 1, 1, ORIGIN, (), 0, 0, 1), peer.identity_for(1))
    return node.begin("AppendEntries", request, wire.AppendEntriesReply)


class HeldWrites:
    """Keeps all writes waiting until they are released."""

    def __init__(self, node: FakeNode) -> None:
        self.waiting: list[Write] = []
        self._node = node
        node.host.submit_instead = self._keep

    def _keep(self, item: Input) -> None:
        if isinstance(item, Write):
            self.waiting.append(item)
        elif isinstance(item, Request):
            self._node.host.reply(item)

    def release(self) -> None:
        self._node.host.submit_instead = None
        for write in self.waiting:
            write.caller.respond(NotLeader(2))


def say_nothing(until: threading.Event) -> Iterator[bytes]:
    until.wait(30)
    yield from ()


def begin_writes(node: FakeNode, count: int) -> list[Any]:
    return [node.begin("ServeClient", WRITE, wire.ServeClientReply, timeout=20) for _ in range(count)]


@contextmanager
def all_client_threads_taken(node: FakeNode, threads: int) -> Iterator[None]:
    """As by many who list a great number of keys at once."""
    done, busy = threading.Event(), []
    for _ in range(threads):
        node.server.run_in_background(lambda: busy.append(True) or done.wait())
    try:
        wait_until(lambda: len(busy) == threads, "the clients' threads are taken")
        yield
    finally:
        done.set()


def test_calls_get_a_response_while_all_client_threads_are_busy() -> None:
    with fake_node(LARGE_BUDGET, client_threads=4) as node, all_client_threads_taken(node, 4):
        node.host.has_lease = True
        assert all(grants_vote(node) for _ in range(20))
        assert all(accepts_heartbeat(node) for _ in range(20))
        assert node.call("Status", wire.StatusRequest(), wire.StatusReply).role == "leader"
        assert node.serve(request="SET k v").success
        assert node.serve(request="GET k").data == "v"


def test_first_call_gets_a_response_if_the_system_cannot_start_another_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    start = threading.Thread.start

    def start_others(thread: threading.Thread) -> None:
        if thread.name.startswith("status-pool"):
            raise RuntimeError("can't start new thread")
        start(thread)

    with fake_node() as node:
        monkeypatch.setattr(threading.Thread, "start", start_others)
        assert node.call("Status", wire.StatusRequest(), wire.StatusReply, timeout=5.0).role == "leader"


def test_peer_gets_a_response_while_other_peers_wait() -> None:
    """A slow disk holds up to two requests of each of the two peers."""
    with fake_node() as node:
        held: list[Input] = []
        node.host.submit_instead = held.append
        calls = [begin_heartbeat(node) for _ in range(4)]
        wait_until(lambda: len(held) == 4, "they wait")
        node.host.submit_instead = None
        assert accepts_heartbeat(node)
        for item in held:
            assert isinstance(item, AppendEntries)
            node.host.reply(item)
        assert all(call.result().success for call in calls)


def test_calls_without_a_message_need_no_thread() -> None:
    with fake_node(LARGE_BUDGET, client_threads=2) as node:
        node.host.has_lease = True
        node.host.machine.apply(Entry(1, 1, EntryKind.TEXT, b"SET k v"))
        silence = threading.Event()
        begin: Any = node.channel.stream_unary("/RaftNode/ServeClient")
        silent = [begin.future(say_nothing(silence)) for _ in range(10)]
        wait_until(lambda: node.server.calls.count == 10, "the calls are there")
        assert node.serve(request="GET k").data == "v"
        silent.pop().cancel()
        wait_until(lambda: node.server.calls.count == 9, "who has gone counts no more")
        silence.set()
        for call in silent:
            assert call.exception().code() is grpc.StatusCode.UNIMPLEMENTED
        wait_until(lambda: node.server.calls.count == 0, "nor does who has ended without a word")


def test_no_thread_waits_for_a_write() -> None:
    with fake_node(replace(LARGE_BUDGET, max_waiting_bytes=1 << 20), client_threads=2, max_waiting_calls=1000) as node:
        held = HeldWrites(node)
        calls = begin_writes(node, 200)
        wait_until(lambda: len(held.waiting) == 200, "all are under way")
        node.host.has_lease = True
        node.host.machine.apply(Entry(1, 1, EntryKind.TEXT, b"SET k v"))
        assert node.serve(request="GET k").data == "v", "a client's thread is free"
        assert node.call("Status", wire.StatusRequest(), wire.StatusReply, timeout=5.0).role == "leader"
        assert grants_vote(node)
        assert node.server.calls.count == 200
        held.release()
        assert all(call.result(timeout=10).leader_id == 2 for call in calls)
        wait_until(lambda: node.server.calls.count == 0, "nobody waits any more")


def test_members_do_not_wait_for_the_thread_that_reads_clients() -> None:
    """However many calls it has to read: else they would elect another leader."""
    with fake_node() as node:
        go_on, is_stuck = threading.Event(), threading.Event()

        def be_stuck() -> None:
            is_stuck.set()
            go_on.wait()

        node.server.client_loop.submit(be_stuck)
        try:
            assert is_stuck.wait(10)
            assert grants_vote(node)
            assert accepts_heartbeat(node)
        finally:
            go_on.set()


@slow_test
def test_peers_get_a_response_during_a_flood_of_calls() -> None:
    with fake_node(LARGE_BUDGET, client_threads=4) as node:
        done = threading.Event()

        def round_trip() -> float:
            begin = clock.now()
            assert grants_vote(node)
            return clock.now() - begin

        def flood() -> None:
            while not done.is_set():
                node.serve(request="SET k v")

        with ThreadPoolExecutor(16) as pool:
            floods = [pool.submit(flood) for _ in range(16)]
            waits = sorted(round_trip() for _ in range(50))
            done.set()
        assert waits[25] < 0.3
        for one in floods:
            one.result()


@contextmanager
def four_clients(node: FakeNode) -> Iterator[list[FakeNode]]:
    with ExitStack() as opened:
        yield [opened.enter_context(node.another_client()) for _ in range(4)]


@pytest.fixture
def one_waits_for_each(monkeypatch: pytest.MonkeyPatch) -> None:
    """As many calls may wait for their turn as are worked on."""
    monkeypatch.setattr("raftkv.server.api.listener._WAITING_FOR_EACH", 1)


@pytest.fixture
def none_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    """All calls beyond those that are worked on are refused."""
    monkeypatch.setattr("raftkv.server.api.listener._WAITING_FOR_EACH", 0)


def test_calls_of_several_clients_wait_for_their_turn() -> None:
    """Each of the clients may begin nearly as many as are worked on."""
    with fake_node(LARGE_BUDGET, max_waiting_calls=10) as node, four_clients(node) as clients:
        held = HeldWrites(node)
        calls = []
        for number in range(36):
            request = wire.ServeClientRequest(request=f"SET k{number} v")
            calls.append(clients[number % 4].begin("ServeClient", request, wire.ServeClientReply, 20))
            wait_until(lambda: node.server.calls.count == len(calls), "it has come in")
        assert grants_vote(node), "members do not wait"
        assert len(held.waiting) == 10
        held.release()
        assert all(call.result(timeout=10) for call in calls)
        texts = [write.proposal.payload for write in node.host.writes]
        assert texts == [b"SET k%d v" % number for number in range(36)], "first come, first served"
        wait_until(lambda: node.server.calls.count == 0, "nobody waits any more")


@pytest.mark.parametrize("end", ["cancelled", "overdue"])
def test_call_that_ends_before_its_turn_is_not_executed(end: str) -> None:
    with fake_node(LARGE_BUDGET, max_waiting_calls=1) as node, four_clients(node) as clients:
        held = HeldWrites(node)
        (first,) = begin_writes(clients[0], 1)
        wait_until(lambda: len(held.waiting) == 1, "it is worked on")
        second = clients[1].begin("ServeClient", WRITE, wire.ServeClientReply, 0.5 if end == "overdue" else 20)
        if end == "cancelled":
            wait_until(lambda: node.server.calls.count == 2, "it waits")
            second.cancel()
        wait_until(lambda: second.done() and node.server.calls.count == 1, "it has left the queue")
        held.release()
        assert first.result(timeout=10)
        assert node.serve(request="SET k2 v").success
        assert [write.proposal.payload for write in node.host.writes] == [b"SET k v", b"SET k2 v"]


def test_call_without_a_deadline_does_not_wait_longer_than_the_call_timeout() -> None:
    with fake_node(LARGE_BUDGET, max_waiting_calls=1) as node, four_clients(node) as clients:
        assert node.server.calls.queue_timeout_s == LARGE_BUDGET.call_timeout
        node.server.calls.queue_timeout_s = 0.0
        held = HeldWrites(node)
        calls = begin_writes(clients[0], 1)
        wait_until(lambda: len(held.waiting) == 1, "it is worked on")
        calls.append(clients[1].begin("ServeClient", WRITE, wire.ServeClientReply, 20))
        hasty = clients[2].begin("ServeClient", WRITE, wire.ServeClientReply, None)
        wait_until(lambda: node.server.calls.count == 3, "the others wait")
        held.release()
        assert hasty.exception(timeout=10).code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert "nothing has been done" in hasty.exception().details()
        assert all(call.result(timeout=10) for call in calls)
        assert len(node.host.writes) == 2


def test_bytes_of_calls_that_wait_for_their_turn_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.common.rpc.counting.calls._MAX_WAITING_BYTES", 2 * WRITE.ByteSize())
    with fake_node(LARGE_BUDGET, max_waiting_calls=1) as node, four_clients(node) as clients:
        held = HeldWrites(node)
        calls = [call for client in clients for call in begin_writes(client, 1)]
        wait_until(lambda: any(call.done() for call in calls), "the refusal")
        (refused,) = [call for call in calls if call.done()]
        assert refused.exception().code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert "nothing has been done" in refused.exception().details()
        held.release()
        assert all(call.result(timeout=10) for call in calls if call is not refused)
        assert len(node.host.writes) == 3
        assert node.server.calls._bytes == 0


@pytest.mark.usefixtures("one_waits_for_each")
def test_too_many_waiting_calls_are_refused() -> None:
    with fake_node(LARGE_BUDGET, client_threads=2, max_waiting_calls=5) as node, four_clients(node) as clients:
        held = HeldWrites(node)
        calls = [call for client in clients for call in begin_writes(client, 5)]
        wait_until(lambda: sum(call.done() for call in calls) == 10, "the refusals")
        refused = [call for call in calls if call.done()]
        errors = [call.exception() for call in refused]
        assert {error.code() for error in errors} == {grpc.StatusCode.RESOURCE_EXHAUSTED}
        assert grants_vote(node), "members are not refused"
        wait_until(lambda: len(held.waiting) >= 5, "more than there are threads: it is not those that are counted")
        assert len(held.waiting) == 5
        held.release()
        assert all(call.result(timeout=10) for call in calls if call not in refused)
        wait_until(lambda: node.server.calls.count == 0, "nobody waits any more")
        assert node.serve(request="SET k v").success


def test_client_does_not_send_requests_that_the_node_would_refuse() -> None:
    """gRPC's clients begin no more calls than the server announces, which is a little less than it takes."""
    with fake_node(LARGE_BUDGET, max_waiting_calls=10) as node:
        held = HeldWrites(node)
        calls = begin_writes(node, 100)
        wait_until(lambda: len(held.waiting) == 9, "as many as it takes")
        assert not any(call.done() for call in calls)
        held.release()
        for call in calls:
            call.result(timeout=10)


@pytest.mark.usefixtures("one_waits_for_each")
def test_status_calls_are_limited_separately() -> None:
    """The clients' calls are counted by themselves."""
    with fake_node(LARGE_BUDGET, max_waiting_calls=5) as node, four_clients(node) as clients:
        go_on, status = threading.Event(), node.host.status
        node.host.status = lambda: go_on.wait(30) and status()  # type: ignore[method-assign, assignment, return-value]
        ask = "Status", wire.StatusRequest(), wire.StatusReply, 20
        calls = [client.begin(*ask) for client in clients for _ in range(5)]
        wait_until(lambda: sum(call.done() for call in calls) == 10, "the refusals")
        refused = [call for call in calls if call.done()]
        assert {call.exception().code() for call in refused} == {grpc.StatusCode.RESOURCE_EXHAUSTED}
        assert all("nothing has been done" in call.exception().details() for call in refused)
        assert node.serve(request="SET k v").success
        go_on.set()
        assert all(call.result(timeout=10).role == "leader" for call in calls if call not in refused)
        wait_until(lambda: node.server.statuses.count == 0, "nobody waits any more")
        assert node.call("Status", wire.StatusRequest(), wire.StatusReply).role == "leader"
        assert not node.bugs


@pytest.mark.usefixtures("none_waits")
@pytest.mark.parametrize(
    ("method", "request_type"),
    [
        ("TransferLeadership", wire.TransferLeadershipRequest),
        ("ChangeMembership", wire.ChangeMembershipRequest),
    ],
)
def test_cluster_changes_count_as_waiting_calls(method: str, request_type: Callable[[], Any]) -> None:
    with fake_node(LARGE_BUDGET, max_waiting_calls=5) as node:
        held = HeldWrites(node)
        calls = begin_writes(node, 5)
        wait_until(lambda: len(held.waiting) == 5, "they wait")
        with node.another_client() as client:
            error = client.begin(method, request_type(), wire.StatusReply).exception()
        assert error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert "5 calls are in progress" in error.details()
        held.release()
        assert all(call.result(timeout=10) for call in calls)


@pytest.mark.usefixtures("none_waits")
def test_call_cancelled_in_the_queue_is_not_executed() -> None:
    with fake_node(LARGE_BUDGET, client_threads=1, max_waiting_calls=3) as node:
        with all_client_threads_taken(node, 1):
            request = wire.TransferLeadershipRequest(target=2)
            calls = [node.begin("TransferLeadership", request, wire.TransferLeadershipReply) for _ in range(3)]
            wait_until(lambda: node.server.calls.count == 3, "the queue is full")
            with node.another_client() as client:
                assert client.refusal(request="SET k v")[0] is grpc.StatusCode.RESOURCE_EXHAUSTED
            for call in calls:
                call.cancel()
            wait_until(lambda: node.server.calls.count == 0, "nobody waits any more")
        assert node.serve(request="SET k v").success
        with all_client_threads_taken(node, 1):
            pass  # they have had their turn
        assert [type(item) for item in node.host.submitted] == [Write]


def test_cancelled_call_is_not_counted() -> None:
    """Its bytes count on: the replica still has them."""
    with fake_node(replace(LIMITS, max_waiting_bytes=512 * 3), max_waiting_calls=3) as node:
        held = HeldWrites(node)
        calls = begin_writes(node, 3)
        wait_until(lambda: len(held.waiting) == 3, "all are under way")
        for call in calls:
            call.cancel()
        wait_until(lambda: node.server.calls.count == 0, "nobody waits any more")
        code, details = node.refusal(request="SET k v")
        assert code is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert "MAX_WAITING_BYTES" in details
        held.release()
        assert node.clients.server.leader_only.budget.used == 0
        assert node.serve(request="SET k v").success
        assert not node.bugs


@pytest.mark.parametrize("bug", [ZeroDivisionError("in a handler"), StorageError("the disk has failed")])
def test_exception_in_a_method_ends_the_call_and_a_failed_disk_the_node(
    bug: Exception, caplog: pytest.LogCaptureFixture
) -> None:
    """One client must not be able to stop every node that it asks."""

    def fail(_: object) -> bool:
        raise bug

    with fake_node() as node:
        lacks_space_for, node.host.lacks_space_for = node.host.lacks_space_for, fail  # type: ignore[method-assign, assignment]
        code, _ = node.refusal(request="SET k v")
        assert code is grpc.StatusCode.UNKNOWN
        is_fatal = isinstance(bug, StorageError)
        wait_until(lambda: node.bugs or node.server.pools.bugs, "the bug is noted")
        assert (node.bugs, node.server.pools.bugs) == (([bug], 0) if is_fatal else ([], 1))
        assert ("in a handler" in caplog.text) is not is_fatal
        wait_until(lambda: node.server.calls.count == 0, "it counts no more")
        node.host.lacks_space_for = lacks_space_for  # type: ignore[method-assign]
        assert node.serve(request="SET k v").success


def test_a_message_beyond_the_limit_is_refused_and_one_below_it_is_not() -> None:
    with fake_node(max_message_bytes=1000) as node:
        code, _ = node.refusal(request="x" * 1100)
        assert code is grpc.StatusCode.RESOURCE_EXHAUSTED
        code, _ = node.refusal(request="x" * 900)
        assert code is grpc.StatusCode.INVALID_ARGUMENT


def test_new_stream_of_a_peer_replaces_the_old_one() -> None:
    with fake_node() as node:
        peer = Membership(2, node.host.membership.addresses, node.host.membership.cluster_id)
        entry = Entry(1, 1, EntryKind.TEXT, b"SET k v")
        responses: SimpleQueue[str] = SimpleQueue()
        ended: SimpleQueue[str] = SimpleQueue()
        streams: list[Stream] = []

        def ask(stream: Stream, entries: tuple[Entry, ...]) -> str:
            request = request_to_wire(AppendEntries(2, 1, 1, ORIGIN, entries, 0, 0, 1), peer.identity_for(1))
            stream.send(request.SerializeToString())
            return responses.get(timeout=10)

        def open_stream(name: str, entries: tuple[Entry, ...]) -> None:
            def received(_: bytes) -> None:
                responses.put(name)

            def has_ended(*_: object) -> None:
                ended.put(name)

            stream = Stream(node.address, "/RaftNode/AppendEntriesStream", received, has_ended)
            streams.append(stream)
            assert ask(stream, entries) == name
            assert ask(stream, entries) == name  # by now it is known whose stream it is

        open_stream("entries", (entry,))
        open_stream("heartbeats", ())
        assert ask(streams[0], (entry,)) == "entries"
        open_stream("new entries", (entry,))
        assert ended.get(timeout=10) == "entries"
        open_stream("new heartbeats", ())
        assert ended.get(timeout=10) == "heartbeats"
        for stream in streams:
            stream.cancel()
        assert {ended.get(timeout=10), ended.get(timeout=10)} == {"new entries", "new heartbeats"}


def test_connections_leave_descriptors_to_the_node(monkeypatch: pytest.MonkeyPatch) -> None:
    """without any it could not keep a vote, nor reach its peers."""
    monkeypatch.setattr(resource, "getrlimit", lambda _: (8, 8))
    with fake_node() as node, ExitStack() as opened:
        host, _, port = node.address.rpartition(":")
        first, second, *_ = [opened.enter_context(Bare(socket.create_connection((host, int(port))))) for _ in range(5)]
        first.hear_the_end()
        second.say(frames.PREFACE, frames.settings())
        second.hear_now()


def test_clients_with_calls_leave_connections_to_the_members(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (8, 8))
    with fake_node() as node, ExitStack() as opened:
        host, _, port = node.address.rpartition(":")

        def connect() -> Bare:
            client = opened.enter_context(Bare(socket.create_connection((host, int(port)))))
            client.say(frames.PREFACE, frames.settings())
            client.begin(1, "/RaftNode/ServeClientStream")
            return client

        clients = []
        for _ in range(4):
            clients.append(connect())
            clients[-1].hear_now()
        assert connect().hear_the_end()[-1].kind == frames.GOAWAY
        assert grants_vote(node)
        for client in clients:
            client.hear_now()


@pytest.mark.parametrize(("metadata", "host"), [((), "127.0.0.1"), (((CLUSTER_HEADER, "00"),), "members")])
def test_only_streams_of_clients_count_for_their_address(metadata: tuple[tuple[str, str], ...], host: str) -> None:
    """A member that passes on its clients' requests has no limits."""
    with fake_node() as node:
        node.host.membership = replace(node.host.membership, cluster_id=b"")
        stream = Stream(node.address, "/RaftNode/ServeClientStream", print, print, metadata=metadata)
        opened = wait_until(lambda: [*node.native.streams], "the stream is open")
        assert opened[0].account.host == host
        stream.cancel()


def test_unknown_method_is_refused() -> None:
    with fake_node() as node:
        error = node.begin("Nonsense", wire.StatusRequest(), wire.StatusReply).exception()
        assert (error.code(), error.details()) == (
            grpc.StatusCode.UNIMPLEMENTED,
            "there is no method /RaftNode/Nonsense",
        )


@pytest.mark.parametrize("method", ["AppendEntries", "Status", "ServeClient", "ChangeMembership"])
def test_malformed_request_is_an_invalid_argument(method: str) -> None:
    with fake_node() as node:
        call: Any = node.channel.unary_unary(f"/RaftNode/{method}")
        error = call.future(b"\xff", timeout=10).exception()
        assert error.code() is grpc.StatusCode.INVALID_ARGUMENT
        assert error.details() == f"this is no {method}Request"
        assert not node.bugs


@pytest.mark.parametrize("method", ["InstallSnapshot", "Backup"])
def test_waiting_transfers_are_limited(method: str) -> None:
    """Each may have some megabytes of requests here."""
    with fake_node() as node:
        silence = threading.Event()
        begin: Any = node.channel.stream_stream(f"/RaftNode/{method}")
        limit = node.server._transfers
        calls = [begin(say_nothing(silence)) for _ in range(limit + 3)]
        wait_until(lambda: sum(call.done() for call in calls) == 3, "the refusals")
        refused = [call for call in calls if call.done()]
        assert {call.code() for call in refused} == {grpc.StatusCode.RESOURCE_EXHAUSTED}
        assert "nothing has been done" in refused[0].details()
        for call in calls:
            call.cancel()
        silence.set()


def test_a_node_that_stops_ends_client_streams_with_unavailable() -> None:
    """CANCELLED would look like the client's own doing."""
    with fake_node() as node:
        silence = threading.Event()
        begin: Any = node.channel.stream_stream("/RaftNode/ServeClientStream")
        call = begin(say_nothing(silence))
        wait_until(lambda: node.server.streams.count, "the stream is there")
        node.server.drain(1, node.native.close_streams)
        assert (call.code(), call.details()) == (grpc.StatusCode.UNAVAILABLE, "the node is stopping")
        silence.set()


# ---- the address -----------------------------------------------------------------------------------------------------


def test_port_in_use_is_refused() -> None:
    """with gRPC's defaults the second would get half of the calls."""
    address = f"127.0.0.1:{free_port()}"
    first, second = ServerSockets(), ServerSockets()
    first.listen(address)
    with pytest.raises(CannotListen, match=f"cannot listen on {address}: another process uses it"):
        second.listen(address)
    first.close()


def test_port_with_so_reuseport_is_refused() -> None:
    with socket.socket() as other:
        other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        other.bind(("127.0.0.1", 0))
        other.listen()
        with pytest.raises(CannotListen, match="another process uses it"):
            ServerSockets().listen(f"127.0.0.1:{other.getsockname()[1]}")


@pytest.mark.parametrize(
    ("address", "says"),
    [
        ("192.0.2.1:50051", "it is not an address of this machine"),
        ("no-such-host.invalid:50051", "correct the name, or give an address of this machine in its place"),
        (f"{'a' * 70}.b:50051", "correct the name, or give an address of this machine in its place"),
    ],
)
def test_unusable_address_is_explained_in_one_line(address: str, says: str, capfd: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(CannotListen) as caught:
        ServerSockets().listen(address)
    assert address in str(caught.value)
    assert says in str(caught.value)
    assert "\n" not in str(caught.value)
    assert not capfd.readouterr().err


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1", "0.0.0.0"])
def test_usual_addresses_are_accepted(host: str) -> None:
    port = free_port()
    listening = ServerSockets()
    assert listening.listen(f"{host}:{port}") == port
    listening.close()


def test_stop_does_not_wait_for_a_keep_alive_stream_that_has_long_been_idle(monkeypatch):
    server, a_minute_ago = new_server(), time.monotonic() - 60
    with monkeypatch.context() as patch:
        patch.setattr("raftkv.server.api.listener.time", Mock(monotonic=lambda: a_minute_ago))
        server.await_first_response(Mock(add_callback=lambda _: True))
    server.start()
    draining = threading.Thread(target=server.drain, args=[3600], daemon=True)
    draining.start()
    draining.join(30)
    server.stop()
    assert not draining.is_alive()
