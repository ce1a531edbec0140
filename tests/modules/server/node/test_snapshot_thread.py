"""The background thread that saves snapshots and removes old files."""

import threading
from collections.abc import Generator, Iterator
from queue import SimpleQueue
from typing import Any

import pytest

from raftkv.common.system.threads import failures_to
from raftkv.core.replica.saving import Save, SnapshotFailed, SnapshotSaved
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.snapshot_format import decode, meta_of
from raftkv.core.storage.interface import StorageError
from raftkv.server.node.snapshot_thread import SnapshotThread
from tests.support.machines import digest_of
from tests.support.memory_storage import MemoryStorage
from tests.support.state_driver import Driver, set_


def save_of(keys: int) -> Save:
    driver = Driver()
    driver.batch(*(set_(b"key-%d" % n, b"v" * 100) for n in range(keys)))
    state = driver.machine.freeze()
    return Save(state, meta_of(state, b""))


class Bench:
    """A thread with its results, errors and pauses."""

    def __init__(self) -> None:
        self.storage = MemoryStorage()
        self.results: SimpleQueue[SnapshotSaved | SnapshotFailed] = SimpleQueue()
        self.errors: SimpleQueue[BaseException] = SimpleQueue()
        self.rests: list[float] = []
        with failures_to(self.errors.put):
            self.thread = SnapshotThread(self.storage, self.results.put, self.rests.append)

    def result(self) -> SnapshotSaved | SnapshotFailed:
        return self.results.get(timeout=10)


@pytest.fixture
def bench() -> Iterator[Bench]:
    bench = Bench()
    yield bench
    bench.thread.stop()


def test_saved_state_is_complete(bench: Bench) -> None:
    bench.thread.start()
    save = save_of(5000)
    bench.thread.save(save)
    result = bench.result()
    assert isinstance(result, SnapshotSaved)
    assert result.save is save
    meta, state = decode(result.writer)
    assert meta == save.meta
    machine, original = StateMachine(), StateMachine()
    machine.restore(state)
    original.restore(save.state)
    assert digest_of(machine) == digest_of(original)


def test_thread_pauses_after_each_step(bench: Bench) -> None:
    bench.thread.start()
    bench.thread.save(save_of(10_000))
    bench.result()
    assert len(bench.rests) > 5
    assert all(rest > 0 for rest in bench.rests)


def test_urgent_save_and_the_jobs_before_it_have_no_pauses(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bench.storage, "remove_leftovers", lambda: (None for _ in range(3)))
    save = save_of(10_000)
    save.is_urgent = True
    bench.thread.clean()
    bench.thread.save(save)
    bench.thread.start()
    assert isinstance(bench.result(), SnapshotSaved)
    assert not bench.rests


def test_jobs_are_done_in_order(bench: Bench) -> None:
    saves = [save_of(10), save_of(20)]
    for save in saves:
        bench.thread.save(save)
    bench.thread.start()
    assert [bench.result().save for _ in saves] == saves


def test_old_files_are_removed_in_this_thread(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    removed: SimpleQueue[str] = SimpleQueue()

    def remove() -> Generator[None]:
        for _ in range(3):
            yield
            removed.put(threading.current_thread().name)

    monkeypatch.setattr(bench.storage, "remove_leftovers", remove)
    bench.thread.start()
    bench.thread.clean()
    assert [removed.get(timeout=10) for _ in range(3)] == ["snapshot"] * 3
    assert len(bench.rests) == 3, "one before each file"


def test_stop_ends_the_removal_of_files(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    """The next start removes the others."""
    begun, ended = threading.Event(), threading.Event()

    def remove() -> Generator[None]:
        begun.set()
        try:
            while True:
                yield
        finally:
            ended.set()

    monkeypatch.setattr(bench.storage, "remove_leftovers", remove)
    bench.thread.start()
    bench.thread.clean()
    assert begun.wait(10)
    bench.thread.stop()
    assert ended.wait(10)


def test_full_disk_is_reported_as_a_failed_save(bench: Bench) -> None:
    bench.storage.failure = "no space; free some space"
    bench.thread.start()
    bench.thread.save(save_of(10))
    result = bench.result()
    assert isinstance(result, SnapshotFailed)
    assert result.reason == "no space"
    assert bench.errors.empty()


def test_unexpected_exception_stops_the_node(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    def broken() -> Any:
        raise RuntimeError("a bug")

    monkeypatch.setattr(bench.storage, "begin_snapshot", broken)
    bench.thread.start()
    bench.thread.save(save_of(10))
    assert isinstance(bench.errors.get(timeout=10), RuntimeError)


def test_stop_ends_the_current_save() -> None:
    begun, stopping = threading.Event(), threading.Event()

    def rest(seconds: float) -> None:
        begun.set()
        assert stopping.wait(10)

    results: SimpleQueue[SnapshotSaved | SnapshotFailed] = SimpleQueue()
    thread = SnapshotThread(MemoryStorage(), results.put, rest)
    thread.start()
    thread.save(save_of(10_000))
    assert begun.wait(10)
    stop = threading.Thread(target=thread.stop)
    stop.start()
    assert thread._stopped.wait(10)
    stopping.set()
    stop.join(10)
    assert not stop.is_alive()
    assert isinstance(results.get(timeout=10), SnapshotFailed)


def test_stop_does_not_wait_for_a_pause() -> None:
    results: SimpleQueue[SnapshotSaved | SnapshotFailed] = SimpleQueue()
    thread = SnapshotThread(MemoryStorage(), results.put)
    rests: SimpleQueue[float] = SimpleQueue()

    def rest(seconds: float) -> None:
        rests.put(seconds)
        wait(600)

    wait, thread._sleep = thread._sleep, rest
    thread.start()
    thread.save(save_of(10_000))
    rests.get(timeout=10)
    thread.stop()
    assert isinstance(results.get(timeout=10), SnapshotFailed)


def test_pause_is_short_after_a_slow_step(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    hours = iter(range(0, 10**9, 3600))
    monkeypatch.setattr("raftkv.server.node.snapshot_thread.time.perf_counter", lambda: next(hours))
    bench.thread.start()
    bench.thread.save(save_of(10_000))
    bench.result()
    assert set(bench.rests) == {0.1}


def test_thread_that_was_never_started_can_be_stopped() -> None:
    Bench().thread.stop()


def test_storage_error_does_not_stop_the_node(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    def closed() -> Any:
        raise StorageError("/node: closed; start the node again")

    monkeypatch.setattr(bench.storage, "begin_snapshot", closed)
    bench.thread.start()
    bench.thread.save(save_of(10))
    assert isinstance(bench.result(), SnapshotFailed)
