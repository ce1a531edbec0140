"""Reference counting alone frees what belongs to a connection, a call, a wait or a watch, however it ends.

The nodes and a long-lived client run with the collector switched off. A failure names the objects of each cycle.
"""

import ssl
from collections import Counter

import pytest

from raftkv import NotApplied
from tests.harness.ageing import bare_visits as bare
from tests.harness.ageing import probe, visits
from tests.harness.ageing.resident import Resident
from tests.harness.ageing.sites import open_site
from tests.support.long_tests import slow_test
from tests.support.platforms import needs_linux
from tests.support.processes import wait_until

pytestmark = [needs_linux, slow_test]

SETTINGS = {"SNAPSHOT_LOG_ENTRIES": 200, "KEPT_LOG_BYTES": 1}


@pytest.fixture(scope="module", params=["secured", "plain", "grpcio"])
def site(request, tmp_path_factory):
    with pytest.MonkeyPatch.context() as patches:
        patches.setenv(probe.NO_COLLECTOR, "1")
        with open_site(request.param, tmp_path_factory.mktemp("cycles"), SETTINGS) as site:
            yield site


def new_cycles(site):
    """Those that the nodes have left since the last call."""
    site.cluster.wait_caught_up(60)  # these calls arrive after the end of the test's connections
    return dict(sum((Counter(probe.inspect(node.pid)["cycles"]) for node in site.cluster.nodes), Counter()))


def doors(site, for_http=False):
    leader, follower, _ = site.cluster.leader_first()
    addresses = [site.http_address(node) if for_http else node.address for node in (leader, follower)]
    return bare.Door(addresses[0], site.profile), bare.Door(addresses[1], site.profile, ssl.TLSVersion.TLSv1_2)


def test_probe_finds_a_cycle_that_holds_our_objects():
    probe.collect_cycles()
    ours = [NotApplied("ours")]
    ours.append(ours)
    others = [ValueError("not ours")]
    others.append(others)
    del ours, others
    assert probe.collect_cycles() == {"list": 1}


def test_connections_without_a_call_leave_no_cycles(site):
    for door in doors(site, for_http=True):
        for name in bare.BEGINNINGS:
            bare.knock(door, name)
        door.open("h2").close()
    assert new_cycles(site) == {}


@pytest.mark.parametrize("ending", bare.CALL_ENDINGS)
def test_grpc_calls_leave_no_cycles(site, ending):
    leader, follower = doors(site)
    for name in bare.CALLS:
        bare.call(leader, name, ending)
        bare.call(follower, name, ending)
        bare.call(follower, name, ending, is_relayed=True)
    assert new_cycles(site) == {}


@pytest.mark.parametrize("ending", bare.REQUEST_ENDINGS)
def test_http_requests_leave_no_cycles(site, ending):
    for door in doors(site, for_http=True):
        for name in bare.REQUESTS:
            bare.request(door, name, ending)
    assert new_cycles(site) == {}


def test_clients_that_are_closed_or_killed_leave_no_cycles(site):
    visits.crowd(site)
    assert new_cycles(site) == {}


def test_administration_leaves_no_cycles(site, tmp_path):
    with site.admin() as client:
        client.backup(tmp_path / "backup")
        client.status()
        client.members()
        client.usage("shop/")
    if site.profile is not None:
        site.renew_certificates()
    assert new_cycles(site) == {}


def transfer(site):
    with site.admin() as client:
        client.transfer_leadership()


def kill_leader(site):
    (leader := site.cluster.leader()).kill()
    site.cluster.leader()
    leader.start()


def stop_leader(site):
    (leader := site.cluster.leader()).stop()
    site.cluster.leader()
    leader.start()


def pause_leader(site):
    (leader := site.cluster.leader()).pause()
    site.cluster.leader()
    leader.resume()


def let_follower_lag(site):
    (follower := site.cluster.followers()[0]).kill()
    with site.admin() as client:
        for _ in range(3 * SETTINGS["SNAPSHOT_LOG_ENTRIES"]):
            client.set(bare.SMALL, "4")
    follower.start()


def lose_majority(site):
    leader, follower, survivor = site.cluster.leader_first()
    site.cluster.kill([leader, follower])
    wait_until(lambda: not survivor.status(60).leader_id, "the survivor has no leader")
    site.cluster.start()


@pytest.mark.parametrize("fault", [transfer, kill_leader, stop_leader, pause_leader, let_follower_lag, lose_majority])
def test_members_and_a_client_that_reconnect_leave_no_cycles(site, fault):
    with Resident(site) as resident:
        resident.work()
        for door in doors(site):
            bare.call(door, "write", "response")  # the follower connects to the leader
        fault(site)
        resident.work()
        assert new_cycles(site) == {}
        assert probe.inspect(resident.pid)["cycles"] == {}
