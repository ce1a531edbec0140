"""A dead connection is replaced, a slow one is not, and no write enters a long-idle one before it is proven."""

import subprocess
import sys
import threading
import time

import pytest

from raftkv import Client, NotApplied
from raftkv.client.pipeline import session, supervisor
from raftkv.common.rpc.stream import Stream
from raftkv.testing import RaftCluster
from tests.modules.client.pipeline.together import LONG, script
from tests.modules.client.timeouts import timeout_of
from tests.support.fake_cluster import wait_for
from tests.support.long_tests import slow_test, slow_variants
from tests.support.processes import ROOT, wait_until
from tests.support.stalling_proxy import stalling_proxy


@pytest.fixture(scope="module")
def node():
    with RaftCluster(1, tls=True, users={"ann": "secret"}) as node:
        yield node


@pytest.fixture
def proxy(node, monkeypatch):
    monkeypatch.setattr(supervisor, "_SILENCE_S", 0.2)
    monkeypatch.setattr("raftkv.client.discovery.search.Search.learn", lambda *_: None)  # the proxy is the only route
    monkeypatch.setattr(Stream, "_max_silent_intervals", 10**6)  # the transport's own, later timeout
    monkeypatch.setattr("raftkv.common.rpc.grpcio.stream._PING_TIMEOUT_MS", 10**6)
    with stalling_proxy(node.addresses[0]) as proxy:
        yield proxy


def connect(node, proxy, transport):
    client = Client(proxy.address, LONG, ca=node.ca, user="ann", password="secret", transport=transport)
    client.set("count", "0")
    return client


def stay_idle(client):
    client._driver._session._stream.responded_at -= 2 * session.HEALTH_CHECK_INTERVAL_S


@pytest.mark.parametrize(("transport", "is_idle"), [("builtin", True), ("builtin", False), ("grpcio", True)])
@slow_variants
def test_write_moves_from_a_dropped_connection_to_a_new_one(node, proxy, transport, is_idle):
    with connect(node, proxy, transport) as client:
        proxy.stall()
        if is_idle:
            stay_idle(client)
        assert client.incr("count") == 1


def test_large_write_moves_from_a_dropped_connection_to_a_new_one(node, proxy, monkeypatch):
    monkeypatch.setattr(session, "_SLOWEST_REQUEST_S", 0.1)
    with connect(node, proxy, "builtin") as client:
        client._driver._session._stream.link_bytes = 100
        proxy.stall()
        assert client.set_if_absent("large", bytes(500_000))


def test_write_that_times_out_at_an_idle_connection_is_not_in_doubt(node, proxy):
    with connect(node, proxy, "builtin") as client:
        proxy.stall()
        stay_idle(client)
        with client._driver.worker.lock, timeout_of(client, 0.1), pytest.raises(NotApplied):  # none replaces it
            client.incr("count")
        assert client.incr("count") == 1


def test_idle_connection_that_responds_stays(cluster, client):
    client.set("key", "1")
    first = client._driver._connection
    stay_idle(client)
    client.set("key", "2")
    assert (client.get("key"), client._driver._connection) == (b"2", first)


@slow_test
def test_connection_to_a_slow_leader_stays(cluster):
    with Client(cluster.addresses, LONG) as client:
        client.set("key", "1")
        driver, first = client._driver, client._driver._connection
        script(cluster, wait_for(release := threading.Event()))
        slow = client.set_async("key", "2")
        try:
            wait_until(lambda: driver._session.waited(time.monotonic()) > 2 * supervisor._SILENCE_S, "it is very late")
        finally:
            release.set()
        assert (slow.result(LONG), driver._connection) == (None, first)


ENDED_BY_ANOTHER_THREAD = """
from gevent import monkey; monkey.patch_all(thread=False)
import gevent, sys, threading
from raftkv import Client

def end_in_a_thread():
    reconnect = lambda: driver._supervisor.reconnect("a test")
    thread = threading.Thread(target=driver.run_step, args=[reconnect], kwargs={"seconds": -1})
    thread.start()
    thread.join()

with Client(sys.argv[1:], 60, transport="builtin") as client:
    driver = client._driver
    while (stream := driver._readable) is None:
        client.set("key", "1")
    # Both run before the hub passes the descriptor to the system.
    gevent.joinall([gevent.spawn(stream.wait, 60), gevent.spawn(end_in_a_thread)], raise_error=True)
    assert stream.socket.fileno() < 0
    assert client.get("key") == b"1"
"""


@slow_test
def test_connection_may_end_while_a_greenlet_waits_for_it(cluster):
    command = [sys.executable, "-c", ENDED_BY_ANOTHER_THREAD, *cluster.addresses]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, done.stderr
