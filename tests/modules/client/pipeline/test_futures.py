"""Calls that return futures, and which of them are sent in one message."""

import concurrent.futures
import gc
import threading
import weakref
from collections.abc import Sequence
from concurrent.futures import FIRST_EXCEPTION, Future, ThreadPoolExecutor, as_completed, wait
from contextlib import suppress
from typing import Any
from unittest.mock import Mock

import pytest

import raftkv.client.pipeline.call_queues
from raftkv.client.client import Client, NotApplied, OutcomeUnknown
from raftkv.common.protocol.operations import Code
from tests.modules.client.pipeline.together import in_one_message, script
from tests.modules.client.timeouts import timeout_of
from tests.support.fake_cluster import FakeCluster, hang_undone, respond, then, wait_for
from tests.support.interrupts import Interrupted, at_line, interrupt
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until
from tests.support.ways import PIPELINED

LONG = 20.0
"""Seconds; nothing here takes so long."""


@pytest.fixture(params=PIPELINED)
def way(request: pytest.FixtureRequest) -> type[Client]:
    taken: type[Client] = request.param
    return taken


def test_waiting_futures_are_sent_together_and_in_order(cluster: FakeCluster, client: Client) -> None:
    client.set("first", "")
    release = threading.Event()
    cluster.next_calls(then(lambda: release.wait(LONG), respond))  # `wait_for` would let later requests overtake
    held = [client.set_async("a", ""), client.set_async("b", "")]
    futures = [client.set_async("key", str(i)) for i in range(500)]
    requests = cluster.leader.calls
    release.set()
    wait([*held, *futures], LONG)
    assert cluster.leader.calls - requests < 20
    assert client.get("key") == b"499"
    assert [int(op.value) for a in cluster.arrived for op in a.batch.operations if op.key == b"key"] == [*range(500)]


def test_only_the_refused_key_of_a_message_fails(cluster: FakeCluster, client: Client) -> None:
    client.set("first", "")
    release = threading.Event()
    cluster.next_calls(wait_for(release), wait_for(release))
    held = [client.set_async("a", ""), client.set_async("b", "")]
    too_long = "k" * 2000
    writes = [client.set_async(too_long if i == 7 else f"key{i}", "") for i in range(20)]
    release.set()
    wait([*held, *writes], LONG)
    reads = [client.get_async(too_long if i == 7 else f"key{i}") for i in range(20)]
    cases: list[tuple[Sequence[Future[Any]], str]] = [
        (writes, "the write was not applied"),
        (reads, "nothing was read"),
    ]
    for futures, nothing_done in cases:
        with pytest.raises(ValueError, match=nothing_done) as caught:
            futures[7].result(LONG)
        assert isinstance(caught.value, NotApplied)
        assert caught.value.code == "INVALID_ARGUMENT"
        assert all(future.exception(LONG) is None for i, future in enumerate(futures) if i != 7)


def test_future_cancelled_before_it_is_sent_is_never_applied(cluster: FakeCluster) -> None:
    cluster.elect(0)
    with Client(cluster.addresses) as client:
        futures = [client.set_async(f"key{i}", "") for i in range(3)]
        assert futures[0].cancel()
        assert futures[0].cancel()
        assert futures[0].cancelled()
        cluster.elect(1)
        wait(futures[1:], LONG)
        assert client.keys() == [b"key1", b"key2"]


@pytest.mark.parametrize("way", [Client])
def test_future_that_was_sent_can_not_be_cancelled(cluster: FakeCluster, client: Client) -> None:
    client.set("key", "")
    release = threading.Event()
    has_arrived = script(cluster, wait_for(release))
    future = client.set_async("key", "1")
    wait_until(has_arrived, "it has been sent")
    assert not future.cancel()
    release.set()
    assert future.result(LONG) is None
    assert not future.cancel()


def test_wait_counts_a_cancelled_future_once_and_not_as_failed(cluster: FakeCluster) -> None:
    cluster.elect(0)
    with Client(cluster.addresses, timeout=LONG) as client, ThreadPoolExecutor() as pool:
        futures = [client.set_async("key", "") for _ in range(2)]
        assert not wait(futures, 0).done
        waiting = pool.submit(wait, futures, LONG, FIRST_EXCEPTION)
        assert futures[0].cancel()
        assert wait(futures[:1], LONG).done
        cluster.elect(1)
        assert waiting.result().done == set(futures)


def test_future_has_the_state_that_this_python_gives_one(cluster: FakeCluster) -> None:
    """It does not call `Future.__init__`."""
    cluster.elect(0)
    with Client(cluster.addresses, timeout=LONG) as client:
        own = vars(client.get_async("key"))
        assert [name for name, value in vars(Future()).items() if own[name] != value] == ["_condition"]
        client.close()


def test_all_threads_that_wait_for_a_future_get_its_result(cluster: FakeCluster) -> None:
    cluster.elect(0)
    with Client(cluster.addresses, timeout=LONG) as client, ThreadPoolExecutor() as pool:
        future = client.set_if_absent_async("key", "")
        waiting = [pool.submit(future.result, 2 * LONG) for _ in range(3)]
        with pytest.raises(TimeoutError):
            future.result(0.01)
        cluster.elect(1)
        assert [each.result(LONG) for each in waiting] == [True] * 3


def test_wait_returns_at_the_first_exception(cluster: FakeCluster) -> None:
    cluster.elect(0)
    with Client(cluster.addresses, timeout=3600) as client:
        with timeout_of(client, 0.2):
            failing = client.get_async("key")
        pending = client.set_async("key", "")
        assert wait([failing, pending], None, FIRST_EXCEPTION) == ({failing}, {pending})
        assert pending.cancel()
        client.close()


@pytest.mark.parametrize("way", [Client])
def test_callback_may_make_calls_but_not_wait_for_them(client: Client) -> None:
    further: list[Future[None]] = []
    errors: list[BaseException] = []
    called = threading.Event()

    def callback(_: Future[None]) -> None:
        further.append(client.set_async("key", "2"))
        try:
            client.get("key")
        except NotApplied as error:
            errors.append(error)
        called.set()

    client.set("other", "")
    with in_one_message(client):  # so that it is not done before it has its callback
        client.set_async("key", "1").add_done_callback(callback)
    assert called.wait(LONG)
    assert further[0].result(LONG) is None
    assert client.get("key") == b"2"
    assert "must not wait" in str(errors[0])


def test_system_exit_in_a_callback_is_only_logged(cluster: FakeCluster, caplog: pytest.LogCaptureFixture) -> None:
    """It is run by the thread that takes the responses."""
    called = threading.Event()

    def leave(_: Future[None]) -> None:
        raise SystemExit

    with Client(cluster.addresses) as client:
        client.set("key", "0")
        with in_one_message(client):  # so that none is done before it has its callbacks
            futures = [client.set_async("key", str(i)) for i in range(5)]
            for future in futures:
                future.add_done_callback(leave)
            futures[0].add_done_callback(lambda _: called.set())
        assert [future.exception(LONG) for future in futures] == [None] * 5
        assert called.wait(LONG), "the other callback of the same future"
        assert client.get("key") == b"4"
    wait_until(lambda: caplog.text.count("SystemExit") >= 5, "it is in the log, as any exception is")


def test_ctrl_c_in_a_callback_of_a_finished_future_is_raised(cluster: FakeCluster) -> None:
    def interrupted(_: Future[None]) -> None:
        raise KeyboardInterrupt

    with Client(cluster.addresses) as client:
        future = client.set_async("key", "")
        assert future.exception(LONG) is None
        with pytest.raises(KeyboardInterrupt):
            future.add_done_callback(interrupted)


@slow_test
def test_futures_time_out_without_a_leader_or_a_response(cluster: FakeCluster, way: type[Client]) -> None:
    with way(cluster.addresses, timeout=1) as client:
        with timeout_of(client):
            client.set("key", "")
        cluster.next_calls(*[hang_undone] * 100)
        writes = [client.set_async("key", str(i)) for i in range(10)]
        read = client.get_async("key")
        both: list[Future[Any]] = [*writes, read]
        assert not wait(both, LONG).not_done
        assert isinstance(writes[0].exception(), OutcomeUnknown)
        assert all(write.exception() for write in writes)
        assert isinstance(read.exception(), NotApplied)
        cluster.elect(0)
        lost = client.set_async("key", "")
        assert lost.exception(LONG) is not None


def test_too_many_waiting_calls_are_refused(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, way: type[Client]
) -> None:
    monkeypatch.setattr(raftkv.client.pipeline.call_queues, "MAX_WAITING", 10)
    cluster.elect(0)
    with way(cluster.addresses, timeout=LONG) as client:
        futures = [client.set_async("key", "") for _ in range(11)]
        error = futures[10].exception(LONG)
        assert isinstance(error, NotApplied)
        assert error.code == "RESOURCE_EXHAUSTED"
        assert not any(future.done() for future in futures[:10])
        cluster.elect(1)


@pytest.fixture
def small_client(monkeypatch: pytest.MonkeyPatch) -> None:
    """It holds five large calls."""
    monkeypatch.setattr(raftkv.client.pipeline.call_queues, "MAX_WAITING_BYTES", 5000)
    monkeypatch.setattr(raftkv.client.pipeline.call_queues, "SMALL_BYTES", 100)


LARGE = "v" * 1000


@pytest.mark.usefixtures("small_client")
def test_too_many_waiting_bytes_are_refused_until_others_were_sent(cluster: FakeCluster, way: type[Client]) -> None:
    cluster.elect(0)
    with way(cluster.addresses, timeout=LONG) as client:
        futures = [client.set_async("key", LARGE) for _ in range(6)]
        error = futures.pop().exception(LONG)
        assert isinstance(error, NotApplied)
        assert error.code == "RESOURCE_EXHAUSTED"
        with pytest.raises(NotApplied, match="5000 bytes wait in this client"):
            client.set("key", LARGE)
        with pytest.raises(NotApplied, match="nothing was read"):
            client.keys(LARGE)
        assert not any(future.done() for future in futures)
        futures.append(client.set_async("key", "small"))  # their number bounds those
        cluster.elect(1)
        wait(futures, LONG)
        assert [future.exception() for future in futures] == [None] * 6
        client.set("key", LARGE)


@slow_test
@pytest.mark.usefixtures("small_client")
def test_finished_calls_free_capacity_for_others(cluster: FakeCluster, way: type[Client]) -> None:
    cluster.elect(0)
    with way(cluster.addresses, timeout=1) as client:
        for _ in range(2):
            futures: list[Future[Any]] = [client.set_async("key", LARGE) for _ in range(4)]
            futures.append(client.compare_and_set_async("key", LARGE, ""))
            error = client.set_async("key", LARGE).exception(LONG)
            assert isinstance(error, NotApplied)
            assert error.code == "RESOURCE_EXHAUSTED"
            assert futures.pop(2).cancel()
            assert all(future.exception(LONG) for future in futures)


def test_block_that_raises_fails_the_calls_in_flight(cluster: FakeCluster, way: type[Client]) -> None:
    client = way(cluster.addresses)
    client.set("key", "")
    has_arrived = script(cluster, hang_undone, hang_undone)
    cluster.next_calls(*[hang_undone] * 8)
    futures = [client.set_async("key", "") for _ in range(5)]
    read = client.get_async("other")
    wait_until(has_arrived, "some have been sent")
    with suppress(ValueError), client:
        raise ValueError
    assert isinstance(futures[0].exception(LONG), OutcomeUnknown)
    assert isinstance(read.exception(LONG), NotApplied)
    assert all(future.exception(LONG) is not None for future in futures)


def test_threads_get_their_own_results(cluster: FakeCluster, client: Client) -> None:
    def work(i: int) -> None:
        for n in range(20):
            assert client.set_if_absent(f"{i}.{n}", str(i)) is True
            assert client.get(f"{i}.{n}") == str(i).encode()

    with ThreadPoolExecutor(16) as pool:
        list(pool.map(work, range(16)))
    codes = [op.code for a in cluster.arrived for op in a.batch.operations]
    assert codes.count(Code.SET_IF_ABSENT) == 320
    assert len(cluster.arrived) < 320


def test_finalizer_may_look_at_futures_while_others_become_done(cluster: FakeCluster) -> None:
    """It runs in any allocation that makes the garbage collector run, and must not find a lock held there."""
    seen: list[int] = []

    class Garbage:
        def __init__(self, _: object) -> None:
            self.itself = self

        def __del__(self) -> None:
            seen.append(len(wait(futures[-3:], 0).done))

    before = gc.get_threshold()
    with Client(cluster.addresses, timeout=LONG) as client:
        with in_one_message(client):
            futures = [client.set_async("key", "") for _ in range(300)]
            for future in futures:
                future.add_done_callback(Garbage)
        gc.set_threshold(1)
        try:
            assert not wait(futures, LONG).not_done
            wait_until(lambda: len(seen) > 100, "the finalizers have run")
        finally:
            gc.set_threshold(*before)


def test_futures_become_done_after_wait_was_interrupted(cluster: FakeCluster) -> None:
    """It leaves the locks of its futures locked if Ctrl-C comes at the wrong moment."""
    with Client(cluster.addresses, timeout=LONG) as client:
        for line in range(1, 80):
            with in_one_message(client):
                futures = [client.set_async("key", "") for _ in range(2)]
                with suppress(Interrupted), at_line(line, interrupt, concurrent.futures):
                    wait(futures, 0)
            assert [future.result(LONG) for future in futures] == [None, None]
        assert wait([client.get_async("key")], LONG).done


@pytest.mark.parametrize("look", [wait, lambda futures: list(as_completed(futures))])
def test_futures_that_were_waited_for_are_freed_at_once(cluster: FakeCluster, look) -> None:
    """Without the garbage collector, which may not run for long: their results may be large."""
    gc.disable()
    try:
        with Client(cluster.addresses) as client:
            futures = [client.get_async("key")]
            look(futures)
            seen = weakref.ref(futures.pop())
            client.get("key")
            wait_until(lambda: seen() is None, "it is freed")
    finally:
        gc.enable()


def test_wait_for_a_result_leaves_nothing_to_the_garbage_collector(cluster: FakeCluster) -> None:
    cluster.elect(0)
    gc.disable()
    try:
        with Client(cluster.addresses, timeout=LONG) as client:
            future = client.get_async("key")
            with suppress(TimeoutError):
                future.result(0)
            cluster.elect(1)
            future.result(LONG)
            seen = weakref.ref(future._condition)
            del future
            wait_until(lambda: seen() is None, "it is freed")
    finally:
        gc.enable()


def test_end_of_a_with_block_waits_for_futures(cluster: FakeCluster) -> None:
    with Client(cluster.addresses) as client:
        writes = [client.set_async(f"key{i}", "") for i in range(2000)]
    assert [write.exception(0) for write in writes] == [None] * len(writes)


def test_exception_in_a_with_block_fails_futures_at_once(cluster: FakeCluster) -> None:
    client = Client(cluster.addresses)
    client.set("key", "0")
    cluster.next_calls(hang_undone)
    write = client.set_async("key", "1")
    with pytest.raises(ZeroDivisionError), client:
        raise ZeroDivisionError
    error = write.exception(0)
    assert isinstance(error, NotApplied | OutcomeUnknown)
    assert error.code == "CANCELLED"


def test_end_of_a_with_block_waits_no_longer_than_the_timeout(cluster: FakeCluster) -> None:
    client = Client(cluster.addresses, timeout=0.5)
    with timeout_of(client):
        client.set("key", "0")
    cluster.next_calls(hang_undone)
    with pytest.raises(OutcomeUnknown), client:
        write = client.set_async("key", "1")
    error = write.exception(0)
    assert isinstance(error, OutcomeUnknown)
    assert error.code == "DEADLINE_EXCEEDED"


def test_interrupted_wait_does_not_affect_other_futures(cluster: FakeCluster) -> None:
    with Client(cluster.addresses, timeout=LONG) as client:
        for line in range(1, 80):
            with in_one_message(client):
                interrupted, other = (client.set_async("key", "") for _ in range(2))
                assert not wait([other], 0).done
                with suppress(Interrupted), at_line(line, interrupt, concurrent.futures):
                    wait([interrupted], 0)
            assert wait([other], LONG).done


def test_waiter_is_told_though_no_thread_can_be_started(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    with Client(cluster.addresses) as client:
        client.set("key", "")
        with in_one_message(client):
            future = client.set_async("key", "")  # starts the client's own thread, unless it runs
            monkeypatch.setattr("_thread.start_new_thread", Mock(side_effect=RuntimeError))
            assert not wait([future], 0).done
        assert wait([future], LONG).done
