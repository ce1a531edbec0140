"""No call takes longer than its timeout, whatever the client is waiting for."""

import threading

import pytest

import raftkv.client.discovery.search
from raftkv.client.client import Client, Error, NotApplied, OutcomeUnknown
from raftkv.common.rpc.stream import Stream
from tests.modules.client.pipeline.together import script
from tests.modules.client.timeouts import timeout_of
from tests.support.fake_cluster import FakeCluster, hang, hang_undone, then
from tests.support.long_tests import slow_test, slow_variants
from tests.support.processes import wait_until
from tests.support.ways import PIPELINED

ENDLESS = 3600.0
"""Seconds that a search for the leader may take here, so a call that waited for one would never end."""
LONG = 30.0


@pytest.fixture(params=PIPELINED)
def way(request: pytest.FixtureRequest) -> type[Client]:
    taken: type[Client] = request.param
    return taken


@pytest.fixture(autouse=True)
def slow_searches(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("FIRST_ROUND_S", "LONGEST_ROUND_S", "_SILENCE_S"):
        monkeypatch.setattr(raftkv.client.discovery.search, name, ENDLESS)
    monkeypatch.setattr(Stream, "_max_silent_intervals", 3600)  # a connection that was given up would end a call too


def pause_all(cluster: FakeCluster) -> None:
    for member in cluster.members.values():
        member.pause()


def test_write_may_have_been_applied_if_it_was_sent_and_the_clients_thread_is_blocked(
    cluster: FakeCluster,
) -> None:
    unblocked = threading.Event()
    with Client(cluster.addresses, timeout=0.5) as client:
        with timeout_of(client):
            client.set("key", "1")
        cluster.next_calls(then(lambda: client._cluster.worker.post(unblocked.wait), hang))
        try:
            with pytest.raises(OutcomeUnknown):
                client.set("key", "2")
        finally:
            unblocked.set()
    wait_until(lambda: cluster.machine.get(b"key") == b"2", "it is applied")


@pytest.mark.parametrize("timeout", [0.05, 0.2, 1.0])
@slow_variants
def test_calls_do_not_wait_for_the_search_for_a_leader(cluster: FakeCluster, way: type[Client], timeout: float) -> None:
    pause_all(cluster)
    with way(cluster.addresses, timeout) as client:
        for begin in (lambda: client.set_async("key", ""), lambda: client.get_async("key")):
            assert isinstance(begin().exception(LONG), NotApplied)


@slow_variants
def test_call_in_flight_does_not_wait_for_the_other_members(cluster: FakeCluster, way: type[Client]) -> None:
    """A response that takes long makes the client ask whether somebody else leads by now; here all hang."""
    with way(cluster.addresses, timeout=1.0) as client:
        with timeout_of(client):
            client.set("key", "")
        has_arrived = script(cluster, hang_undone)
        write = client.set_async("key", "")
        wait_until(has_arrived, "it has been sent")
        pause_all(cluster)
        assert isinstance(write.exception(LONG), OutcomeUnknown)


@slow_test
def test_read_times_out_after_the_whole_cluster_was_lost(cluster: FakeCluster, way: type[Client]) -> None:
    """Though another message's reads, which have more time, are lost with it."""
    with way(cluster.addresses, timeout=2 * ENDLESS) as client:
        client.set("key", "")
        has_first, has_second = script(cluster, hang_undone), script(cluster, hang_undone)
        with timeout_of(client, 2.0):
            short = client.get_async("key")
            wait_until(has_first, "it has been sent")
        long = client.get_async("key")
        wait_until(has_second, "the other one has been sent")
        cluster.elect(0)
        for member in cluster.members.values():
            member.kill()
        assert isinstance(short.exception(LONG), NotApplied)
        assert not long.done()
        client.close()


def test_calls_with_short_timeouts_find_a_slow_leader_in_the_end(cluster: FakeCluster) -> None:
    """Short timeouts alone, one after the other, find the leader who responds at last."""
    cluster.elect(0)
    with Client(cluster.addresses, timeout=0.15) as client:
        for _ in range(3):
            with pytest.raises(Error):
                client.set("key", "")
        cluster.elect(2)

        def is_through() -> bool:
            try:
                client.set("key", "through")
            except Error:  # on a busy machine the response may come too late, too
                return False
            return True

        wait_until(is_through, "a write is through")
