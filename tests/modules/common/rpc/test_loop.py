"""The substitute of a loop whose work blocks."""

import threading
from queue import SimpleQueue

import pytest

from raftkv.common.rpc import loop as loop_module
from raftkv.common.rpc.loop import Loop
from tests.support.processes import wait_until


@pytest.fixture
def may_work():
    event = threading.Event()
    event.set()
    return event


@pytest.fixture
def loop(may_work, monkeypatch):
    monkeypatch.setattr(loop_module, "_BLOCKED_S", 0.0)
    failures = []
    loop = Loop("own", may_work.wait, failures.append)
    loop.start()
    yield loop
    may_work.set()
    loop.stop()
    assert not failures


def reading_thread(loop):
    threads = SimpleQueue()
    loop.submit(lambda: threads.put(threading.current_thread()))
    return threads.get(timeout=60)


def test_idle_loop_gets_no_substitute(loop):
    loop.start_substitute()
    assert reading_thread(loop).name == "own"


def test_one_substitute_reads_until_the_work_returns(loop, may_work):
    for _ in range(3):
        loop.run(may_work.clear)
        wait_until(lambda: loop.is_blocked, "the work blocks")
        loop.start_substitute()
        substitute = reading_thread(loop)
        assert substitute.name == "substitute"
        loop.start_substitute()
        assert reading_thread(loop) is substitute
        may_work.set()
        wait_until(lambda: reading_thread(loop).name == "own", "the loop reads again")
        assert not substitute.is_alive()


def test_work_runs_again_for_what_the_substitute_has_read(loop, may_work):
    has_worked = threading.Event()
    is_blocked = threading.Event()

    def block():
        loop.work = has_worked.set
        is_blocked.set()
        may_work.wait()

    may_work.clear()
    loop.work = block
    loop.wake()
    assert is_blocked.wait(60)
    loop.start_substitute()
    assert reading_thread(loop).name == "substitute"
    may_work.set()
    assert has_worked.wait(60)
