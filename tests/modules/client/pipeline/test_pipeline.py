"""The order of writes, and servers with lower limits than the client's, while requests fail or get lost."""

import random
import threading
import time
from concurrent.futures import Future, wait
from dataclasses import replace
from functools import partial
from typing import Any

import grpc
import pytest

from raftkv.client.client import Client, NotApplied, OutcomeUnknown
from raftkv.client.discovery.search import Backoff
from raftkv.common.protocol import errors
from raftkv.common.protocol.operations import ASK_AGAIN, Result, Status, decode_batch
from raftkv.common.rpc.errors import RpcError
from raftkv.wire.raft_pb2 import ClientReply, ClientRequest
from tests.modules.client.pipeline.together import LONG, in_one_message, read_together, script
from tests.modules.client.timeouts import timeout_of
from tests.support import long_tests
from tests.support.fake_cluster import (
    FakeCluster,
    FakeMember,
    FakeStream,
    Step,
    doubtful,
    lose_reply,
    lose_request,
    refuse,
    respond,
    then,
    wait_for,
)
from tests.support.fake_host import LIMITS
from tests.support.long_tests import slow_variants
from tests.support.machines import record_of
from tests.support.processes import wait_until
from tests.support.state_driver import SETTINGS, Driver
from tests.support.ways import Futures, Tasks


def applied(cluster: FakeCluster) -> list[bytes]:
    """The keys in the order in which they were first written; each is written by one call."""
    machine = cluster.machine
    records = [(record_of(machine, key), key) for key in machine.all_keys()]
    assert all(record is not None and record.version == 1 for record, _ in records), "a write was applied twice"
    return [key for _, key in sorted((record.create_revision, key) for record, key in records if record is not None)]


def random_steps(cluster: FakeCluster, rng: random.Random) -> list[Step]:
    steps: list[Step] = [
        *[respond] * 6,
        lose_reply,
        lose_request,
        doubtful,
        refuse(grpc.StatusCode.RESOURCE_EXHAUSTED),
        refuse(grpc.StatusCode.FAILED_PRECONDITION),
        then(lambda: cluster.elect(rng.randint(1, 3)), respond),
        then(cluster.expire_sessions, respond),
    ]
    return [rng.choice(steps) for _ in range(40)]


@pytest.mark.parametrize(
    ("way", "seed"),
    [
        *((Futures, seed) for seed in range(12 if long_tests.LONG else 4)),
        *((Tasks, seed) for seed in range(12, 18 if long_tests.LONG else 14)),
    ],
)
@slow_variants
def test_random_faults_keep_writes_in_order_and_apply_them_once(seed: int, way: type[Client]) -> None:
    rng = random.Random(seed)
    window = rng.choice([4, 50, 1000])
    with (
        FakeCluster(driver=Driver(replace(SETTINGS, max_unanswered=window))) as cluster,
        way(cluster.addresses, timeout=LONG) as client,
    ):
        cluster.max_operations = rng.choice([3, 10_000])
        cluster.next_calls(*random_steps(cluster, rng))
        futures: list[Future[None]] = []
        for i in range(300):
            futures.append(client.set_async(f"{i:04}", ""))
            if rng.random() < 0.05:
                wait(futures[-rng.randint(1, 5) :], LONG)
        errors = [future.exception(LONG) for future in futures]
        order = applied(cluster)
    assert order == sorted(order), f"replay: seed {seed}"
    for i, error in enumerate(errors):
        is_there = f"{i:04}".encode() in order
        assert error is None or isinstance(error, OutcomeUnknown), f"replay: seed {seed}: {error}"
        assert is_there or error is not None, f"replay: seed {seed}: {i} was lost"


@pytest.mark.parametrize("seed", range(6 if long_tests.LONG else 2))
def test_random_cancellations_keep_the_other_writes_in_order(
    cluster: FakeCluster, client: Client, way: type[Client], seed: int
) -> None:
    rng = random.Random(seed)
    cluster.next_calls(*random_steps(cluster, rng))
    futures: list[Future[None]] = []
    for i in range(300):
        futures.append(client.set_async(f"{i:04}", ""))
        if rng.random() < 0.2:
            futures[rng.randint(max(0, i - 20), i)].cancel()
        if rng.random() < 0.05:
            wait(futures[-rng.randint(1, 5) :], LONG)
    assert not wait(futures, LONG).not_done
    order = applied(cluster)
    assert order == sorted(order), f"replay: seed {seed}"
    for i, future in enumerate(futures):
        is_there = f"{i:04}".encode() in order
        if future.cancelled():
            assert way is Tasks or not is_there, f"replay: seed {seed}: {i} was cancelled before it was sent"
        else:
            assert isinstance(future.exception(), OutcomeUnknown) or is_there, f"replay: seed {seed}: {i} was lost"


def test_calls_in_doubt_of_an_expired_session_are_unknown(cluster: FakeCluster, client: Client) -> None:
    client.set("0", "")
    release = threading.Event()
    has_arrived = script(cluster, wait_for(release))
    held = client.set_async("1", "")
    wait_until(has_arrived, "the first is under way")
    has_arrived = script(cluster, then(cluster.expire_sessions, lose_reply))
    lost = client.set_async("2", "")
    wait_until(has_arrived, "the second, too")
    others = [client.set_async(str(i), "") for i in range(3, 6)]
    for future in (held, lost):
        assert isinstance(future.exception(LONG), OutcomeUnknown)
    release.set()
    wait(others, LONG)
    assert [future.exception() for future in others] == [None] * 3


def test_waiting_calls_in_doubt_are_not_sent_in_the_next_session(cluster: FakeCluster, client: Client) -> None:
    """The server refuses only the first of several messages that were lost; the calls of the others were applied."""
    client.set("first", "")
    release = threading.Event()
    futures: list[Future[None]] = []

    def make_the_next_message_small() -> None:
        client._driver._session._max_calls = 2

    cluster.next_calls(
        wait_for(release),
        then(make_the_next_message_small, lose_reply),
        then(cluster.expire_sessions, respond),
    )
    held = client.set_async("held", "")
    # What a callback submits goes out as one message.
    held.add_done_callback(lambda _: futures.extend(client.set_async(f"{i}", "") for i in range(6)))
    release.set()
    wait_until(lambda: len(futures) == 6, "all are submitted")
    for future in futures:
        assert isinstance(future.exception(LONG), OutcomeUnknown)
    client.set("last", "")
    assert applied(cluster) == [b"first", b"held", *(b"%d" % i for i in range(6)), b"last"]


@pytest.mark.parametrize("most", [1, 3, 100])
def test_messages_shrink_until_the_server_takes_them(cluster: FakeCluster, client: Client, most: int) -> None:
    client.set("first", "")
    cluster.max_operations = most
    futures = [client.set_async(f"{i:04}", "") for i in range(300)]
    reads = [client.get_async(f"{i:04}") for i in range(300)]
    both: list[Future[Any]] = [*futures, *reads]
    wait(both, LONG)
    assert all(future.exception() is None for future in both)
    assert applied(cluster)[1:] == [f"{i:04}".encode() for i in range(300)]


def test_batch_with_too_many_bytes_does_not_limit_the_number_of_calls(cluster: FakeCluster, client: Client) -> None:
    limits = replace(
        LIMITS, max_key_bytes=100, max_value_bytes=40_000, max_batch_bytes=100_000, max_batch_operations=99
    )

    def check(member: FakeMember, request: ClientRequest, stream: FakeStream) -> ClientReply | None:
        try:
            limits.check_batch(request.batch)
        except RpcError as refused:
            return ClientReply(id=request.id, code=refused.code.value[0], details=refused.details)
        return respond(member, request, stream)

    client.set("first", "")
    cluster.next_calls(*[check] * 20)
    with in_one_message(client):
        calls = [client.set_async(b"%d" % i, bytes(30_000)) for i in range(6)]
    assert [call.exception(LONG) for call in calls] == [None] * 6
    assert applied(cluster)[1:] == [b"%d" % i for i in range(6)]
    with in_one_message(client):
        calls = [client.set_async("small", "") for _ in range(20)]
    assert not wait(calls, LONG).not_done
    assert len(cluster.arrived[-1].batch.operations) == 20


def test_client_learns_how_many_results_the_servers_keep() -> None:
    with FakeCluster(driver=Driver(SETTINGS)) as cluster, Client(cluster.addresses, timeout=LONG) as client:
        client.set("first", "")
        for numbers in range(100), range(100, 200):
            cluster.arrived.clear()
            with in_one_message(client):
                futures = [client.set_async(f"{i:04}", "") for i in numbers]
            assert [future.exception(LONG) for future in futures] == [None] * 100
        sizes = [len(each.batch.operations) for each in cluster.arrived]
        assert (max(sizes), sum(sizes)) == (SETTINGS.max_unanswered, 100), "none of the second hundred is refused"
        assert applied(cluster)[1:] == [f"{i:04}".encode() for i in range(200)]


def refuse_for_old_rights(member: FakeMember, request: ClientRequest, stream: FakeStream) -> ClientReply | None:
    """A user has just lost a right. The session stores the refusal, and the response is lost."""
    batch = decode_batch(request.batch)
    session = member.cluster.machine._sessions[batch.session]
    refused = Result(Status.FAILED, errors.OLD_AUTH_REVISION.number)
    session.results.update({operation.sequence: refused for operation in batch.operations})
    return lose_request(member, request, stream)


def test_writes_refused_for_old_rights_are_applied_in_order(cluster: FakeCluster, client: Client) -> None:
    client.set("key", "0")
    cluster.next_calls(refuse_for_old_rights)
    with in_one_message(client):
        writes = [client.set_async("key", value) for value in (b"1", b"2")]
    assert [write.exception(LONG) for write in writes] == [None] * 2
    assert client.get("key") == b"2"


@pytest.mark.parametrize("is_in_same_message", [True, False])
def test_write_refused_for_old_rights_is_not_applied_after_a_later_one(
    cluster: FakeCluster, client: Client, is_in_same_message: bool
) -> None:
    client.set("key", "0")
    release = threading.Event()

    def refuse_first(member: FakeMember, request: ClientRequest, stream: FakeStream) -> ClientReply | None:
        batch = decode_batch(request.batch)
        refused = Result(Status.FAILED, errors.OLD_AUTH_REVISION.number)
        cluster.machine._sessions[batch.session].results[batch.operations[0].sequence] = refused
        return lose_request(member, request, stream)

    if is_in_same_message:
        cluster.next_calls(refuse_first)
    else:
        one_by_one = partial(setattr, client._driver._session, "_max_calls", 1)
        cluster.next_calls(then(one_by_one, refuse_first), wait_for(release))
    with in_one_message(client):
        first, later = client.set_async("key", "1"), client.set_async("key", "2")
    assert later.exception(LONG) is None
    release.set()
    error = first.exception(LONG)
    assert isinstance(error, NotApplied)
    assert error.code == "ABORTED"
    assert client.get("key") == b"2"


def test_values_that_do_not_fit_one_response_are_read_again(cluster: FakeCluster, client: Client) -> None:
    for i in range(4):
        client.set(f"key{i}", bytes([i]) * (3 << 20))
    before = cluster.leader.calls
    reads = read_together(client, *(b"key%d" % i for i in range(4)))
    assert [read.result(LONG) for read in reads] == [bytes([i]) * (3 << 20) for i in range(4)]
    assert cluster.leader.calls == before + 2, "two found capacity in each response"


def test_all_keys_of_a_read_may_have_to_be_read_again(cluster: FakeCluster, client: Client) -> None:
    """The server has too many responses for this client that are not sent."""

    def ask_again(member: FakeMember, request: ClientRequest, stream: FakeStream) -> ClientReply:
        return ClientReply(id=request.id, found=bytes([ASK_AGAIN] * len(request.get)))

    client.set("a", "1")
    client.set("b", "2")
    cluster.next_calls(ask_again, ask_again)
    before = cluster.leader.calls
    assert [read.result(LONG) for read in read_together(client, b"a", b"b", b"c")] == [b"1", b"2", None]
    assert cluster.leader.calls == before + 3


def no_capacity(member: FakeMember, request: ClientRequest, stream: FakeStream) -> ClientReply | None:
    """Too many responses are not taken by their clients."""
    step = refuse(grpc.StatusCode.RESOURCE_EXHAUSTED) if request.get else respond
    return step(member, request, stream)


def test_read_without_capacity_for_its_response_is_delayed_and_writes_go_on(
    cluster: FakeCluster, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.set("a", "1")
    streams, calls = cluster.leader.streams, cluster.leader.calls
    monkeypatch.setattr(Backoff, "next_seconds", lambda self: LONG)
    has_arrived = script(cluster, no_capacity)
    (read,) = read_together(client, b"a")
    wait_until(has_arrived, "it has been refused")
    for i in range(20):
        client.set_async(f"{i}", "").result(LONG)
    assert not read.done()
    assert (cluster.leader.calls, cluster.leader.streams) == (calls + 21, streams)
    client.close()


def test_refused_write_is_sent_again_on_another_stream(cluster: FakeCluster, client: Client) -> None:
    """On this one nothing may be carried out any more: there may be others behind it."""
    client.set("a", "1")
    streams, calls = cluster.leader.streams, cluster.leader.calls
    cluster.next_calls(refuse(grpc.StatusCode.RESOURCE_EXHAUSTED))
    client.set("a", "2")
    assert (cluster.leader.calls, cluster.leader.streams) == (calls + 4, streams + 1)  # two change the session


def test_pauses_between_refused_reads_grow(
    cluster: FakeCluster, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.set("a", "1")
    streams = cluster.leader.streams
    paused: list[Backoff] = []
    monkeypatch.setattr(Backoff, "next_seconds", lambda self: paused.append(self) or 0.01)  # type: ignore[func-returns-value]
    cluster.next_calls(no_capacity, no_capacity, no_capacity)
    assert client.get("a") == b"1"
    cluster.next_calls(no_capacity)
    assert client.get("a") == b"1"
    assert [backoff is paused[0] for backoff in paused] == [True, True, True, False]
    assert cluster.leader.streams == streams


def test_response_to_reads_that_were_given_up_is_dropped(cluster: FakeCluster, client: Client) -> None:
    """Neither does it bring them back, where it says that one has to be asked for again."""
    for key in ("a", "b"):
        client.set(key, bytes(5 << 20))
    release = threading.Event()
    has_arrived = script(cluster, wait_for(release))
    reads = read_together(client, b"a", b"b")
    wait_until(has_arrived, "they are under way")
    for read in reads:
        assert not client._driver.abandon(read._call)
    assert wait(reads, LONG).done == set(reads)
    asked = cluster.leader.calls
    release.set()
    wait_until(client._driver._session.is_idle, "the response")
    assert client.get("other") is None
    assert cluster.leader.calls == asked + 1
    assert all(isinstance(read.exception(), NotApplied) for read in reads)


def test_client_finds_the_leader_after_calls_timed_out(cluster: FakeCluster) -> None:
    """They stand at the head of the queue, and their time is over."""
    cluster.elect(0)
    with Client(cluster.addresses, timeout=0.5) as client:
        for _ in range(3):
            with pytest.raises(NotApplied):
                client.set("key", "")
        cluster.elect(2)
        with timeout_of(client):
            client.set("key", "")


def test_call_submitted_while_a_thread_holds_the_lock_is_sent_afterwards(cluster: FakeCluster, client: Client) -> None:
    client.set("key", "")
    with client._driver.worker.lock:
        future = client.set_async("key", "1")
    assert future.result(LONG) is None


def test_client_that_was_idle_does_not_search_for_the_leader_again(client: Client, monkeypatch) -> None:
    monkeypatch.setattr("raftkv.client.pipeline.supervisor.SLOW_S", LONG)  # a late response would be another reason
    client.set("key", "")
    search = client._cluster.search
    wait_until(lambda: search.trusted(time.monotonic()) is None, "the leader's last response is old")
    asked_at = search.asked_at
    client.set("key", "")
    assert search.asked_at == asked_at


def test_calls_end_though_a_callback_blocks() -> None:
    go_on = threading.Event()
    with FakeCluster() as cluster, Client(cluster.addresses, timeout=1.0) as client:
        with timeout_of(client):
            client.set("a", "1")
        begun = threading.Event()

        def callback(_: Future[None]) -> None:
            begun.set()
            go_on.wait(LONG)

        with in_one_message(client):  # so that it is not done before it has its callback
            client.set_async("b", "1").add_done_callback(callback)
        assert begun.wait(LONG)
        wait_until(lambda: not client._driver.unfinished_calls(), "the client has nothing to do")
        try:
            with timeout_of(client):
                assert client.get("b") == b"1"
                assert client.set_async("c", "1").exception(timeout=10) is None
        finally:
            go_on.set()
