"""Which way the leader of a cluster on loopback reads, and how it reports that."""

import json

from raftkv.tools.shell.main import main
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until
from tests.support.settings import STEADY
from tests.support.virtual_machines import virtualize


def ways_of_reading(cluster, capfd):
    assert main([*cluster.addresses, "--json", "-c", "STATUS"]) == 0
    return [(row["reads"], row["reads_reason"]) for row in json.loads(capfd.readouterr().out)["value"]]


@slow_test
def test_members_on_loopback_use_the_lease_and_a_new_leader_waits_for_it(make_cluster, capfd):
    cluster = make_cluster(settings={**STEADY, "LEASE_DURATION": 600}, is_forked=False)
    virtualize(cluster)
    cluster.start()
    cluster.wait_caught_up()
    assert ways_of_reading(cluster, capfd) == [("lease", "all members are on one machine")] * 3
    leader = cluster.leader()
    assert "serves reads under a lease when it leads, since all members are on one machine" in leader.log

    leader.kill()

    with cluster.client() as client:
        [waiting] = wait_until(lambda: [row for row in client.status() if row.lease_wait_ms], "a new leader", 60)
    assert waiting.lease_wait_ms > 500_000


@slow_test
def test_members_behind_tunnels_use_no_lease(make_cluster, capfd):
    cluster = make_cluster(settings=STEADY, is_forked=False)
    virtualize(cluster, has_own_machines=True)
    cluster.start()

    wait_until(lambda: all("lets a majority confirm each read" in node.log for node in cluster.nodes), "all notice")

    for way, reason in ways_of_reading(cluster, capfd):
        assert way == "quorum"
        assert reason.endswith("has called from another machine")
    with cluster.client() as client:
        client.set("k", "v")
        assert client.get("k") == b"v"
