"""A lone call takes one exchange, and anything unusual turns it into an ordinary call without losing a guarantee."""

import asyncio
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from unittest import mock

import grpc
import pytest

import raftkv.client
import raftkv.common.rpc
from raftkv import AsyncClient, Client, NotApplied, NotHeld, OutcomeUnknown
from raftkv.client.pipeline.calls import PendingCall
from raftkv.client.pipeline.session import ClientSession
from raftkv.client.runtime.tasks import run_blocking
from raftkv.common.protocol.operations import Code
from raftkv.common.protocol.versions import STATE_VERSION
from raftkv.common.rpc import frames
from raftkv.contrib.common import SharedClient
from raftkv.testing import RaftCluster
from raftkv.wire.raft_pb2 import ClientReply
from tests.modules.client.pipeline.together import LONG
from tests.modules.client.timeouts import timeout_of
from tests.support.bare_rpc import message
from tests.support.compiled import plain_only
from tests.support.fake_cluster import doubtful, hang, lose_reply, lose_request, refuse
from tests.support.interrupts import Interrupted, at_line, interrupt
from tests.support.long_tests import LONG as IS_LONG_RUN
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until

STRIDE = 1 if IS_LONG_RUN else 5


@pytest.fixture(scope="module", params=["open", "secured"])
def arguments(request):
    is_secured = request.param == "secured"
    with RaftCluster(1, tls=is_secured, users={"ann": "secret"} if is_secured else None) as node:
        login = {"ca": node.ca, "user": "ann", "password": "secret"} if is_secured else {}
        yield {"addresses": node.addresses, "timeout": LONG, "transport": "builtin", **login}


@pytest.fixture
def own(arguments, monkeypatch):
    """An idle client. It never needs a new status or a probe, which would keep a call from its exchange."""
    monkeypatch.setattr("raftkv.client.pipeline.supervisor._MEMBERS_INTERVAL_S", 3600)
    monkeypatch.setattr("raftkv.client.pipeline.session.HEALTH_CHECK_INTERVAL_S", 3600)
    monkeypatch.setattr("raftkv.client.pipeline.stream_state.HEALTH_CHECK_INTERVAL_S", 3600)
    with Client(**arguments) as client:
        wait_until(
            lambda: client.set("count", "0") or client._driver._session.state_version == STATE_VERSION, "it is ready"
        )
        settle(client)
        yield client


@pytest.fixture
def patient(monkeypatch):
    """No response is late, even on a busy machine."""
    monkeypatch.setattr("raftkv.client.pipeline.blocking.TICK_S", 2.0)


def settle(client):
    def is_idle():
        has_worker = driver.worker._wakeup.is_set() or driver.worker.is_running
        return not (has_worker or driver._is_busy or driver._reader.holder())

    driver = client._driver
    wait_until(lambda: driver._readable and not driver.io.owners and is_idle(), "the client is idle")


def spy(owner, name):
    return mock.patch.object(owner, name, autospec=True, side_effect=getattr(owner, name))


@contextmanager
def leaving_the_exchange():
    with spy(ClientSession, "adopt_exchange") as adopt:
        yield
    assert adopt.called


def takes_only_exchanges(call):
    """A tick of the worker or a frame of the node may end any single exchange, so the call gets several attempts."""

    def attempt():
        with spy(ClientSession, "receive") as ordinary, spy(ClientSession, "end_exchange") as exchange:
            call()
        return exchange.called and not ordinary.called

    return wait_until(attempt, "the call takes only exchanges")


class Altered:
    """A socket with some other methods."""

    def __init__(self, socket, **methods):
        vars(self).update(methods, original=socket)

    def __getattr__(self, name):
        return getattr(self.original, name)


def alter_first_data(client, change):
    stream, changes = client._driver._readable, [change]
    socket = stream.socket

    def recv(size):
        data = socket.recv(size)
        return changes.pop()(data) if changes else data

    stream.socket = Altered(socket, recv=recv)


def alter_beneath_tls(client, name, method):
    stream = client._driver._readable
    owner, attribute = (stream, "socket") if stream.socket is stream._plain else (stream.socket, "_socket")
    setattr(owner, attribute, Altered(stream._plain, **{name: lambda first, *_: method(stream._plain, first)}))


def during_the_wait(client, action):
    stream = client._driver._readable

    def wait(*times):
        del stream.wait
        assert client._driver._session.exchange
        action()
        return stream.wait(*times)

    stream.wait = wait


# ---- which calls take it ---------------------------------------------------------------------------------------------


def test_everyday_calls_take_exchanges(own, patient):
    def keys():
        assert (own.set("a", "1", ttl=600), own.incr("a"), own.set_if_absent("a", "")) == (None, 2, False)
        assert (own.get("a"), own.get("none"), own.get_many(["none", "a"])) == (b"2", None, [None, b"2"])
        assert (own.exists("a"), own.ttl("a") > 0, own.entry("a").value, own.delete("a")) == (True, True, b"2", True)

    def job(timeout):
        own.queue("jobs").put("mail")
        with own.queue("jobs").take(timeout) as taken:
            assert taken.value == "mail"

    def backlog():
        queue, stop, values = own.queue("backlog"), threading.Event(), []
        for number in range(3):
            queue.put(number)
        queue.work(lambda job: values.append(job.value) or (job.value == 2 and stop.set()), stop=stop)
        assert values == [0, 1, 2]

    assert takes_only_exchanges(keys)
    assert takes_only_exchanges(backlog)
    assert takes_only_exchanges(lambda: job(None))
    assert takes_only_exchanges(lambda: job(LONG))


def test_cache_and_rate_limits_take_exchanges(own, patient, monkeypatch):
    monkeypatch.setattr(SharedClient, "get", lambda _: own)
    cache = pytest.importorskip("raftkv.contrib.django.cache").Cache("", {})
    limits = pytest.importorskip("raftkv.contrib.limits").Storage("raftkv://")
    assert takes_only_exchanges(lambda: [cache.add("a", 1), cache.set("a", 1), cache.get("a"), cache.has_key("a")])
    assert takes_only_exchanges(lambda: [cache.incr("a"), cache.touch("a"), cache.get_many("ab"), cache.delete("b")])
    assert takes_only_exchanges(lambda: limits.incr("fixed", 60))
    assert takes_only_exchanges(lambda: limits.acquire_entry("moving", 100, 60))
    assert takes_only_exchanges(lambda: limits.acquire_sliding_window_entry("sliding", 100, 60))


def test_exchange_creates_no_call_object(own, patient):
    def creates_none():
        with spy(PendingCall, "__init__") as create:
            own.set("a", own.get("count"))
            own.queue("unread").put(1)
        return not create.called

    assert wait_until(creates_none, "the calls need no objects")


def test_lone_task_takes_exchanges(arguments):
    loop, client = asyncio.new_event_loop(), AsyncClient(**arguments)
    try:
        assert takes_only_exchanges(lambda: loop.run_until_complete(client.get("a")))
    finally:
        loop.run_until_complete(client.close())
        loop.run_until_complete(loop.shutdown_default_executor())
        loop.close()


def test_client_keeps_a_queue_only_for_the_same_arguments(own):
    assert own.queue("kept", ttl=1) is own.queue("kept", ttl=1)
    for wrong in {"name": "kept", "ttl": True}, {"name": ["kept"]}:
        with pytest.raises(TypeError):
            own.queue(**wrong)
    own.queue("kept").put("a")
    with own.queue("kept", "text").take() as job:
        assert job.value == '"a"'


def test_exchanges_extend_the_flow_control_windows(arguments, monkeypatch):
    monkeypatch.setattr("raftkv.common.rpc.stream._WINDOW", 1 << 17)
    monkeypatch.setattr("raftkv.common.rpc.stream._MAX_UNCLAIMED", 1 << 15)
    with Client(**arguments) as client:
        client.set("large", bytes(10_000))
        connection = client._driver._connection
        assert {client.get("large") for _ in range(50)} == {bytes(10_000)}
        assert client._driver._connection is connection


# ---- each way to leave it --------------------------------------------------------------------------------------------


@plain_only
def test_late_response_is_read_on_the_same_connection(own):
    def recv(socket, size):
        if own._driver._session.exchange:
            raise BlockingIOError
        return socket.recv(size)

    connection = own._driver._connection
    alter_beneath_tls(own, "recv", recv)
    with leaving_the_exchange():
        assert (own.incr("count"), own._driver._connection) == (1, connection)


@pytest.mark.parametrize("size", [1, 9, 15])
@plain_only
def test_partial_response_is_completed(own, patient, size):
    connection = own._driver._connection
    alter_beneath_tls(own, "recv", lambda socket, _: socket.recv(size))
    with leaving_the_exchange():
        assert (own.incr("count"), own.get("count"), own._driver._connection) == (1, b"1", connection)


@plain_only
def test_partial_request_is_completed(own):
    connection = own._driver._connection
    alter_beneath_tls(own, "send", lambda socket, data: socket.send(data[:7]))
    assert (own.incr("count"), own.get("count"), own._driver._connection) == (1, b"1", connection)


FOREIGN = message(1, ClientReply(id=10**6, statuses=b"\0", results=[{"value": 77}]).SerializeToString())


@pytest.mark.parametrize(
    "change",
    [
        lambda data: FOREIGN + data,
        lambda data: data + FOREIGN,
        lambda data: frames.frame(frames.PING, 0, 0, bytes(8)) + data,
        lambda data: message(1, b"\xff"),
        lambda data: b"",
        mock.Mock(side_effect=ConnectionResetError(104, "reset")),
    ],
    ids=["foreign first", "foreign last", "ping", "undecodable", "closed", "reset"],
)
@plain_only
def test_write_is_applied_once_whatever_arrives(own, patient, change):
    alter_first_data(own, change)
    with leaving_the_exchange():
        assert (own.incr("count"), own.incr("count")) == (1, 2)


@plain_only
def test_foreign_response_alone_is_not_the_result(own):
    stream, early = own._driver._readable, [FOREIGN]
    socket = stream.socket
    altered = Altered(socket, recv=lambda size: early.pop() if early else socket.recv(size))
    during_the_wait(own, lambda: setattr(stream, "socket", altered))
    with leaving_the_exchange():
        assert own.incr("count") == 1


@pytest.mark.parametrize(
    ("call", "text"),
    [
        (lambda client: client.set("k" * 10_000, ""), "the write was not applied"),
        (lambda client: client.queue("k" * 10_000).put(""), "nothing was done"),
        (lambda client: client.range(revision=10**9), "future revision"),
    ],
)
def test_refusal_is_definite(own, patient, call, text):
    with leaving_the_exchange(), pytest.raises(NotApplied, match=text):
        call(own)
    assert own.incr("count") == 1


@pytest.fixture
def scripted(cluster):
    with Client(cluster.addresses, LONG, transport="builtin") as client:
        client.set("key", "0")
        settle(client)
        yield client


@pytest.mark.parametrize("step", [lose_reply, lose_request, doubtful])
def test_failed_attempt_is_repeated_with_its_number(cluster, scripted, step):
    cluster.next_calls(step)
    with leaving_the_exchange():
        assert scripted.compare_and_set("key", "0", "1")
    assert [write.sequence for write in cluster.arrived[-1].batch.operations] == [2]


def test_refused_write_is_repeated_in_a_new_session(cluster, scripted):
    cluster.next_calls(refuse(grpc.StatusCode.FAILED_PRECONDITION))
    first = cluster.arrived[-1].batch.session
    with leaving_the_exchange():
        assert scripted.compare_and_set("key", "0", "1")
    assert cluster.arrived[-1].batch.session != first


def test_refused_read_is_no_missing_key(scripted, patient):
    with leaving_the_exchange(), pytest.raises(NotApplied, match="nothing was read"):
        scripted.get("k" * 10_000)


def test_write_without_a_response_times_out_in_doubt(cluster, scripted):
    cluster.next_calls(hang)
    with leaving_the_exchange(), timeout_of(scripted, 0.5), pytest.raises(OutcomeUnknown, match="no response in time"):
        scripted.set("key", "1")


def increment_twice(client):
    """Add 1 and then 10 in one request, as a worker sends its acknowledgement and its take. Returns both outcomes."""
    store = client._store
    calls = [store.new_call(Code.INCREMENT, b"count", amount) for amount in (b"1", b"10")]
    return run_blocking(store.finish_pair(*calls))


@plain_only
@pytest.mark.parametrize("change", [lambda data: FOREIGN + data, lambda data: b""], ids=["foreign first", "closed"])
def test_two_writes_are_applied_once_whatever_arrives(own, patient, change):
    alter_first_data(own, change)
    with leaving_the_exchange():
        assert (increment_twice(own), own.incr("count")) == ([1, 11], 12)


@pytest.mark.parametrize("step", [lose_reply, lose_request, doubtful])
def test_two_writes_are_repeated_with_their_numbers(cluster, scripted, step):
    store = scripted._store
    calls = [store.new_call(Code.COMPARE_AND_SET, b"key", new, old) for old, new in ((b"0", b"1"), (b"1", b"2"))]
    cluster.next_calls(step)
    with leaving_the_exchange():
        assert run_blocking(store.finish_pair(*calls)) == [True, True]
    assert [write.sequence for write in cluster.arrived[-1].batch.operations] == [2, 3]


@pytest.mark.parametrize("refused", [0, 1])
def test_refusal_of_one_of_two_writes_spares_the_other(own, patient, refused):
    keys = [b"count", b"count"]
    keys[refused] = b"k" * 2000
    with leaving_the_exchange():
        outcomes = run_blocking(own._store.finish_pair(*(own._store.new_call(Code.INCREMENT, k, b"1") for k in keys)))
    assert isinstance(outcomes.pop(refused), NotApplied)
    assert outcomes == [1]


def test_void_write_is_not_sent_with_another(own, patient):
    store = own._store
    invalid = store.new_call(Code.INCREMENT, b"count", b"10", is_invalid=lambda: True)
    first, second = run_blocking(store.finish_pair(invalid, store.new_call(Code.INCREMENT, b"count", b"1")))
    assert (type(first), second) == (NotHeld, 1)


def test_two_writes_without_a_response_time_out_in_doubt(cluster, scripted):
    cluster.next_calls(hang)
    with leaving_the_exchange(), timeout_of(scripted, 0.5):
        assert [*map(type, increment_twice(scripted))] == [OutcomeUnknown] * 2


@plain_only
def test_second_caller_does_not_wait_for_the_first_and_writes_after_it(own):
    results = []
    with ThreadPoolExecutor() as pool, leaving_the_exchange():
        during_the_wait(own, lambda: results.append(pool.submit(own.incr, "count").result(LONG)))
        assert (own.incr("count"), results) == (1, [2])


@plain_only
def test_lone_write_stays_in_order_with_futures(own):
    futures = []
    during_the_wait(own, lambda: futures.append(own.incr_async("count")))
    first = own.incr("count")
    futures.append(own.incr_async("count"))
    assert (first, own.incr("count"), [future.result(LONG) for future in futures]) == (1, 4, [2, 3])


@plain_only
def test_close_ends_a_lone_write_in_doubt(cluster, scripted):
    cluster.next_calls(hang)
    with ThreadPoolExecutor() as pool:
        during_the_wait(scripted, lambda: pool.submit(scripted.close).result(LONG))
        with pytest.raises(OutcomeUnknown, match="closed"):
            scripted.set("key", "1")
    with pytest.raises(NotApplied, match="closed"):
        scripted.set("key", "2")


@plain_only
def test_end_of_the_block_waits_for_the_lone_call_of_another_thread(cluster, scripted, monkeypatch):
    def resume_and_wait(call, seconds):
        cluster.leader.resume()
        is_awaited.set()
        return wait(call, seconds)

    wait, is_awaited = PendingCall.wait, threading.Event()
    monkeypatch.setattr(PendingCall, "wait", resume_and_wait)
    cluster.leader.pause()
    with ThreadPoolExecutor() as pool:
        during_the_wait(scripted, lambda: pool.submit(scripted.__exit__, None) and is_awaited.wait(LONG))
        assert scripted.compare_and_set("key", "0", "1")


def at_each_line(client, action):
    """Yield blocks that run the action at the next line of an idle client's call, until the call is shorter."""
    for line in itertools.count(1, STRIDE):
        settle(client)
        strike = mock.Mock(side_effect=action)
        yield at_line(line, strike, raftkv.client, raftkv.common.rpc)
        if not strike.called:
            return


@slow_test
def test_interrupt_at_any_line_uses_no_number_twice(own, patient):
    """A write with a used number would get the result of the earlier one."""
    for block in at_each_line(own, interrupt):
        own.set("count", "0")
        with suppress(Interrupted), block:
            own.incr("count")
        assert (count := own.incr("count", 10)) in (10, 11)
        assert int(own.get("count")) == count


@slow_test
def test_interrupt_at_any_line_of_two_writes_uses_no_number_twice(own, patient):
    for block in at_each_line(own, interrupt):
        own.set("count", "0")
        with suppress(Interrupted), block:
            increment_twice(own)
        assert (count := own.incr("count", 100)) in (100, 101, 110, 111)
        assert int(own.get("count")) == count


@slow_test
def test_handler_at_any_line_may_call_the_client(own):
    counts = []
    for block in at_each_line(own, lambda: counts.append(own.incr("count"))):
        with block:
            counts.append(own.incr("count"))
    assert sorted(counts) == [*range(1, int(own.get("count")) + 1)]
