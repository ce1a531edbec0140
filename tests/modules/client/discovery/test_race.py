"""Connections through a load balancer that gives many of them in a row to a member that hangs."""

import itertools
from unittest.mock import Mock

import pytest

from raftkv import Client, NotApplied
from raftkv.client.access import access
from raftkv.client.access.relay import RelayAddress
from raftkv.client.discovery.known_member import KnownMember
from raftkv.client.discovery.race import MAX_CANDIDATES, ConnectionRace
from raftkv.client.discovery.routes import is_bypassed, search_address
from raftkv.client.failures import NO_FAILURE, TIMED_OUT
from raftkv.common.rpc.stream import Stream
from raftkv.common.system.unpatched_clock import monotonic
from tests.support.hidden_cluster import hidden_cluster
from tests.support.long_tests import quick_test, slow_test
from tests.support.processes import Cluster, wait_until
from tests.support.releases import LAST_RELEASE, program_of


def run_race(delays, expected_s):
    """The connections respond after these times. Returns when the race is won, and how many it has opened."""
    now, responses_at, race = 0.0, [], ConnectionRace("proxy:1")
    while not any(at <= now for at in responses_at[-MAX_CANDIDATES:]):
        if now >= race.next_at:
            responses_at.append(now + next(delays))
            race.on_open(expected_s, now)
        now += 0.01
        assert now < 100
    return now, len(responses_at)


@quick_test
def test_ten_hung_connections_in_a_row_take_less_than_half_the_default_timeout():
    seconds, _ = run_race(iter([1000] * 10 + [0.01]), 0.01)
    assert seconds < 5


@quick_test
@pytest.mark.parametrize("delay", [0.01, 1, 5])
def test_link_that_is_as_slow_as_expected_needs_one_connection(delay):
    assert run_race(itertools.repeat(delay), delay)[1] == 1


@quick_test
@pytest.mark.parametrize("delay", [1, 5, 15])
def test_link_that_has_become_slow_still_gets_a_connection(delay):
    seconds, _ = run_race(itertools.repeat(delay), 0.01)
    assert seconds < 2 * delay


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with hidden_cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


@pytest.fixture
def hanging(monkeypatch):
    """Maps a method's name to silent streams, which its next calls get instead of real ones."""

    def open_stream(address, method, *arguments, **options):
        silent = streams.get(method.rpartition("/")[2])
        return silent.pop() if silent else Stream(address, method, *arguments, **options)

    streams = {}
    monkeypatch.setattr(access, "Stream", open_stream)
    return streams


@pytest.mark.builtin_transport
def test_write_and_watch_get_past_many_hung_connections_and_close_them(cluster, hanging):
    proxy, silent = cluster.proxy(1, 2, 3), [Mock() for _ in range(16)]
    with Client(proxy.address, 60) as client, client.mirror("count") as mirror:
        client.incr("count")
        wait_until(lambda: b"1" in mirror.values(), "the watch has begun")
        hanging.update(ServeClientStream=silent[:8], Watch=silent[8:])
        proxy.stall()
        assert client.incr("count") == 2
        wait_until(lambda: b"2" in mirror.values(), "the watch goes on")
        assert [(each.send.call_count, each.cancel.called) for each in silent] == [(1, True)] * 16


@quick_test
@pytest.mark.parametrize("is_shared", [False, True])
def test_search_asks_for_a_relay_at_once_only_at_the_balancer_that_led_to_the_last_leader(is_shared):
    member = KnownMember("proxy:1")
    member.is_shared, member.failure = is_shared, NO_FAILURE
    leaders = member.relay_to(2), KnownMember("other:1").relay_to(2), member, None
    relayed = [isinstance(search_address(member, leader), RelayAddress) for leader in leaders]
    assert relayed == [is_shared, False, False, False]


@quick_test
def test_unreachable_address_is_left_out_only_for_a_while_and_only_if_the_balancer_works():
    proxy, hidden = KnownMember("proxy:1"), KnownMember("hidden:1", 2)
    proxy.is_shared = True
    leader = proxy.relay_to(2)
    leader.failure, hidden.failure, hidden.asked_at = NO_FAILURE, TIMED_OUT, monotonic() + 600
    assert is_bypassed(hidden, leader)
    leader.failure = TIMED_OUT
    assert not is_bypassed(hidden, leader)
    leader.failure, hidden.asked_at = NO_FAILURE, monotonic() - 600
    assert not is_bypassed(hidden, leader)


@slow_test
@pytest.mark.builtin_transport
def test_write_is_not_in_doubt_if_all_connections_hang(cluster, hanging):
    hanging["ServeClientStream"] = [*(silent := [Mock() for _ in range(100)])]
    with Client(cluster.proxy(1, 2, 3).address, 5) as client:
        wait_until(lambda: client.status() and client._cluster.search.members[0].is_shared, "it sees the balancer")
        with pytest.raises(NotApplied, match="no response in time"):
            client.set("key", "value")
        wait_until(lambda: all(each.cancel.called for each in silent if each.send.called), "all are closed")
        hanging.clear()
        assert client.get("key") is None


@pytest.mark.builtin_transport
def test_client_follows_a_new_leader_through_its_balancer_without_a_status_call(cluster, monkeypatch):
    def open_stream(address, method, *arguments, **options):
        return Mock() if method.endswith("/Status") else Stream(address, method, *arguments, **options)

    with Client(cluster.proxy(1).address, 60) as client:
        client.incr("moves")
        cluster.lead(3)
        monkeypatch.setattr(access, "Stream", open_stream)
        assert client.incr("moves") == 2


def test_client_with_a_tunnel_to_each_member_moves_to_that_of_the_new_leader(cluster):
    tunnels = {id: cluster.proxy(id).address for id in (1, 2, 3)}
    with Client([*tunnels.values()], 60) as client:
        client.incr("tunnels")
        successor = client.status()[0].leader_id % 3 + 1
        cluster.lead(successor)
        assert client.incr("tunnels") == 2
        wait_until(lambda: client._cluster.search.leader.address == tunnels[successor], "it needs no relay", 20)


@slow_test
@pytest.mark.parametrize("release", [None, LAST_RELEASE])
def test_client_sends_nothing_to_another_cluster_that_its_balancer_leads_to_now(cluster, release, tmp_path):
    proxy, other = cluster.proxy(1, 2, 3), Cluster(tmp_path, 1)
    if release:
        other.program = [str(program_of(release, tmp_path / "release"))]
    with other, other.client() as direct, Client(proxy.address, 5) as client:
        other.start()
        direct.set("owner", "other")
        client.set("owner", "ours")
        own_targets, proxy.targets = proxy.targets, other.addresses
        proxy.disconnect()
        with pytest.raises(NotApplied, match="another cluster"):
            client.get("owner")
        proxy.targets = own_targets
        assert client.get("owner") == b"ours"
