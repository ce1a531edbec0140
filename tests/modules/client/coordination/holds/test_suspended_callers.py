"""Futures, renewals and revocations depend neither on a caller that runs a signal handler, nor on a new thread."""

import sys
import threading
from unittest import mock
from uuid import uuid4

import pytest

from raftkv import Client
from raftkv.client.coordination.holds import leases
from raftkv.client.pipeline import blocking
from raftkv.client.runtime import worker
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until


@pytest.fixture
def own(addresses, monkeypatch):
    """A client whose callers read its connection."""
    monkeypatch.setattr(leases, "_CLOSE_S", 20.0)
    with Client(addresses, timeout=3600, transport="builtin") as client:
        client.set("key", "1", ttl=600)
        wait_until(lambda: client._driver._readable and not client._cluster.worker.is_running, "it has no thread")
        yield client


def handle_signal_in(method, client, handler):
    """Run the handler during a write, when the caller calls this method of the stream. The handler has to exit."""
    caller, original = threading.get_ident(), getattr(client._driver._readable, method)

    def interrupted(*arguments):
        if threading.get_ident() == caller:
            delattr(original.__self__, method)
            handler()
        return original(*arguments)

    setattr(original.__self__, method, interrupted)
    with pytest.raises(SystemExit):
        wait_until(lambda: client.set("key", "2"), "the handler runs")


@pytest.mark.parametrize("method", ["wait", "read", "send_now", "read_response"])
def test_background_and_futures_go_on_during_a_signal_handler(own, method):
    def handler():
        assert own._portal.run(own._store.time_to_live(1)) is None
        assert own.incr_async(uuid4().hex).result(20) == 1
        sys.exit()

    handle_signal_in(method, own, handler)


@pytest.mark.parametrize("method", ["read", "send_now", "read_response"])
def test_scan_in_a_signal_handler_is_woken_by_each_page(client, own, method, monkeypatch):
    def handler():
        monkeypatch.setattr(blocking, "LONG_TICK_S", 3600.0)  # else a tick would find the page that has woken nobody
        assert [entry.key for entry in own.scan(prefix)] == keys
        sys.exit()

    prefix = uuid4().hex
    keys = [f"{prefix}{number:03}".encode() for number in range(100)]
    client.set_many(dict.fromkeys(keys, ""))
    handle_signal_in(method, own, handler)


@pytest.mark.parametrize("method", ["wait", "read", "send_now", "read_response"])
def test_signal_handler_that_closes_the_client_releases_its_locks(client, own, method):
    def handler():
        own.close()
        assert client.keys(name) == []
        sys.exit()

    own.lock(name := uuid4().hex, ttl=600).acquire()
    handle_signal_in(method, own, handler)


@slow_test
def test_lease_is_renewed_and_revoked_if_no_thread_can_be_started(client, own, monkeypatch):
    """As in a container at its limit of processes."""
    monkeypatch.setattr(worker, "IDLE_TIMEOUT_S", 0.01)
    own.put(name := uuid4().hex, "", lease := own.lease(600).grant())
    wait_until(lambda: own._renewer.ticks > 2, "idle threads have ended")
    with mock.patch("_thread.start_new_thread", side_effect=RuntimeError("can't start new thread")):
        assert own._portal.run(own._store.keep_alive(lease.id)) == 600
        own.close()
    assert client.keys(name) == []
