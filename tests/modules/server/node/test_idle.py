"""An idle member rests, but notices clients, entries, elections and pauses at its next check."""

import pytest

from raftkv import Client
from tests.support.compiled import plain_only
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until

pytestmark = [slow_test, plain_only]


def wait_until_idle(members):
    wait_until(lambda: all(node.server.ticker.is_idle for node in members.nodes.values()), "all members are idle")


def record_calls(monkeypatch, owner, name):
    """Return a list that gets the arguments of each later call of the method."""
    calls = []
    method = getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *arguments: calls.append(arguments) or method(*arguments))
    return calls


@pytest.fixture
def idle(steady, monkeypatch):
    """Its members would do no periodic work for ten minutes."""
    steady.start()
    steady.elect(1)
    wait_until_idle(steady)
    monkeypatch.setattr("raftkv.server.services.ticker.IDLE_TICK_S", 600)
    return steady


def test_write_wakes_the_periodic_threads_of_all_members(idle, monkeypatch):
    with Client([idle.addresses[1]]) as client:
        for key in "first", "second":  # by the second, each thread has begun a long rest
            wait_until_idle(idle)
            calls = [
                record_calls(monkeypatch, *method)
                for node in idle.nodes.values()
                for method in [
                    (node.server.traffic.log, "tick"),  # a part of `Server.tick`, which is bound at the start
                    (node.server.retention, "tick"),
                    (node._sizer.monitor, "measure"),
                ]
            ]
            client.set(key, "")
            wait_until(lambda calls=calls: all(calls), "each thread has worked")
            wait_until(lambda: not any(node.state.index.changed for node in idle.nodes.values()), "the key is sorted")


def test_read_makes_its_member_active(idle, monkeypatch):
    with Client([idle.addresses[1]]) as client:
        client.get("key")
        wait_until_idle(idle)
        ticks = record_calls(monkeypatch, idle.nodes[1].server.traffic.log, "tick")
        client.get("key")
        wait_until(lambda: ticks, "the leader ticks")


def test_idle_member_notices_a_pause(idle, monkeypatch):
    node = idle.nodes[2]
    pauses = record_calls(monkeypatch, node._replica.raft, "was_paused")
    sleep = node.server.ticker.sleep
    monkeypatch.setattr(node.server.ticker, "sleep", lambda seconds: sleep(seconds + 0.2))
    wait_until(lambda: pauses, "the algorithm hears of the pause")
