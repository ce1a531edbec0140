"""How threads wait for the client."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from raftkv.client.runtime.waiting import Mailbox
from raftkv.client.runtime.worker import Worker
from tests.support.interrupts import Interrupted, at_line, interrupt
from tests.support.long_tests import quick_test
from tests.support.processes import wait_until

pytestmark = quick_test


def test_items_come_in_order_even_after_the_deadline():
    mailbox = Mailbox()
    for item in "ab":
        mailbox.put(item)
    assert [mailbox.take(0.0) for _ in range(3)] == ["a", "b", None]


def test_wakeup_for_an_earlier_item_does_not_end_a_wait():
    mailbox = Mailbox()
    mailbox.put("a")
    assert mailbox.take() == "a"
    until = time.monotonic() + 0.02
    assert mailbox.take(until) is None
    assert time.monotonic() >= until


def test_wait_ends_while_the_clock_is_frozen(monkeypatch):
    frozen = time.monotonic()
    monkeypatch.setattr(time, "monotonic", lambda: frozen)
    assert Mailbox().take(time.monotonic() + 0.02) is None


def test_no_wakeup_is_missed(monkeypatch):
    monkeypatch.setattr("raftkv.client.runtime.waiting._SIGNALS_S", 60.0)
    there, back = Mailbox(), Mailbox()

    def echo():
        while item := there.take(time.monotonic() + 60):
            back.put(item)

    with ThreadPoolExecutor() as pool:
        pool.submit(echo)
        for number in range(1, 300):
            there.put(number)
            assert back.take(time.monotonic() + 60) == number
        there.put(0)


def test_mailbox_works_after_an_exception_at_any_line():
    for line in range(1, 15):
        mailbox = Mailbox()
        with suppress(Interrupted), at_line(line, interrupt):
            mailbox.put("a")
            mailbox.take()
        mailbox.put("b")
        assert "b" in (mailbox.take(0.0), mailbox.take(0.0))


def test_end_of_the_thread_ends_a_wait_but_loses_no_item():
    """The item may say that a write was applied."""
    worker, mailbox = Worker(), Mailbox()
    worker.steps.append(lambda: 0.0)
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(worker.wait, Mailbox(), time.monotonic() + 60)
        worker.post(worker.end)
        assert waiting.result(30) is None
    wait_until(lambda: not worker.is_running, "the thread has ended")
    mailbox.put("applied")
    assert [worker.wait(mailbox), worker.wait(mailbox)] == ["applied", None]
