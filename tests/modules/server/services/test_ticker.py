"""When an idle member ticks, and what makes it active."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.server.services.ticker import Ticker

STEP_S = 0.125


def ticks(ticker, since, seconds, activity="same", has_work=False):
    return sum(ticker.is_due(since + step * STEP_S, activity, has_work) for step in range(int(seconds / STEP_S)))


@pytest.fixture
def idle():
    ticker = Ticker()
    ticks(ticker, 0, 10)
    return ticker


def test_idle_member_ticks_once_a_second(idle):
    assert ticks(idle, 10, 10) == 10
    assert idle.is_idle


def test_activity_causes_a_tick_at_once_and_frequent_ones_for_a_second(idle):
    assert ticks(idle, 10, 1, "other") == 8
    assert ticks(idle, 11, 1, "other") == 1


def test_member_stays_active_while_it_has_work(idle):
    assert ticks(idle, 10, 10, has_work=True) == 80


@pytest.mark.parametrize("stops", [False, True])
def test_resting_threads_wake_at_activity_and_at_the_stop(idle, monkeypatch, stops):
    monkeypatch.setattr("raftkv.server.services.ticker.IDLE_TICK_S", 600)
    with ThreadPoolExecutor(3) as pool:
        waits = [pool.submit(idle.wait) for _ in range(3)]
        if stops:
            idle.stop()
        else:
            idle.is_due(10, "other", False)
        assert [wait.result(60) for wait in waits] == [not stops] * 3


def test_thread_with_work_does_not_rest(idle, monkeypatch):
    monkeypatch.setattr("raftkv.server.services.ticker.IDLE_TICK_S", 600)
    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(idle.wait, has_work=True).result(60)
