"""Leadership transfers, on request and when a leader is stopped."""

import re
import sys
import time

import grpc
import pytest

from raftkv import NotApplied
from raftkv.tools.doctor.diagnosis import diagnose
from tests.harness.nemesis.measure_priority import seconds_until_it_leads
from tests.processes.conftest import MakeCluster
from tests.support.long_tests import long_test, slow_test
from tests.support.processes import ROOT, Cluster, Finished, run, unexpected_in, wait_until
from tests.support.rolling import Writers, restart_each
from tests.support.settings import STEADY


@long_test
def test_a_rolling_restart_under_load_fails_no_call_and_causes_no_election(make_cluster: MakeCluster) -> None:
    """All five nodes are restarted one by one while four threads write. Each new term begins with a transfer."""
    cluster: Cluster = make_cluster(size=5, settings=STEADY)
    cluster.start()
    ended: list[Finished] = []

    def term() -> int:
        return wait_until(cluster.leader().status, "the leader responds").term

    first_term = term()
    with Writers(cluster.addresses) as noticed:
        restart_each(cluster, lambda _, finished: ended.append(finished))

    assert not noticed.failed
    assert {finished.status for finished in ended} == {0}
    assert term() - first_term == sum("has handed over to node" in finished.stderr for finished in ended) > 0
    assert not any(unexpected_in(finished.stderr) for finished in ended)


@slow_test
def test_writes_do_not_wait_for_the_lease_of_a_stopped_leader(make_cluster: MakeCluster) -> None:
    """The lease would outlast the test."""
    cluster: Cluster = make_cluster(size=3, settings={**STEADY, "LEASE_DURATION": 3600})
    cluster.start()
    with Writers(cluster.addresses, timeout=60) as noticed:
        assert cluster.leader().stop().status == 0
        written = len(noticed.acknowledged_at)
        wait_until(lambda: len(noticed.acknowledged_at) > written + 20, "the successor takes writes")
    assert not noticed.failed


def test_a_stopped_leader_still_names_its_successor_for_a_moment(make_cluster: MakeCluster) -> None:
    """It does so for half a second."""
    cluster: Cluster = make_cluster(size=3, settings=STEADY)
    cluster.start()
    leader = cluster.leader()
    caller = cluster.caller(leader.address)
    caller.ask("SET k v")
    named = []

    began = time.monotonic()
    leader.terminate()
    while leader.is_running:
        try:
            reply = caller.ask("SET k w", timeout=60)
        except grpc.RpcError:
            break
        if not reply.success and reply.leader_id not in (0, leader.id):
            named.append(reply.leader_id)

    assert time.monotonic() - began >= 0.5
    finished = leader.wait(60)
    assert finished.status == 0
    # It may first name a target that it then replaces by one that responds sooner.
    replaced = {int(id) for id in re.findall(r"in place of node (\d+)", finished.stderr)}
    assert {*named} - replaced == {named[-1]} == {cluster.leader().id}


@slow_test
def test_a_leader_without_followers_can_be_stopped(make_cluster: MakeCluster) -> None:
    """The followers never return. tests/modules/server/node/test_hand_over.py shows how long the leader waits for
    them."""
    cluster: Cluster = make_cluster(size=3)
    cluster.start()
    leader, *followers = cluster.leader_first()
    cluster.kill(followers)

    leader.terminate()

    assert leader.wait(60).status == 0


def test_a_stopped_follower_transfers_nothing(make_cluster: MakeCluster) -> None:
    cluster: Cluster = make_cluster(size=3, settings=STEADY)
    cluster.start()
    leader, first, _ = cluster.leader_first()
    term = leader.status(60)

    finished = first.stop()

    assert finished.status == 0
    assert "handed over" not in finished.stderr
    assert cluster.leader() is leader
    assert term is not None
    assert (now := leader.status(60)) is not None
    assert now.term == term.term


def client(cluster: Cluster, command: str, *options: str) -> Finished:
    words = [sys.executable, str(ROOT / "client.py"), *cluster.addresses, *options, "-c", command]
    return run(words, cluster.directory)


@slow_test
def test_transfers_by_command_fail_no_write(make_cluster: MakeCluster) -> None:
    cluster: Cluster = make_cluster(size=3, settings=STEADY)
    cluster.start()
    with Writers(cluster.addresses) as noticed:
        for target in (1, 2, 3, 1):
            wait_until(lambda target=target: _leads(cluster, target), f"node {target} leads", 60)  # type: ignore[misc]

    assert not noticed.failed
    assert not any(unexpected_in(node.whole_log) for node in cluster.nodes)


def _leads(cluster: Cluster, target: int) -> bool:
    """Ask for the transfer. A leader that was just elected refuses it."""
    finished = client(cluster, f"TRANSFER {target}")
    assert finished.stdout.startswith((f"node {target} leads\n", "ERROR")), finished.stdout
    return finished.status == 0 and cluster.leader().id == target


@slow_test
def test_an_impossible_transfer_is_refused_in_one_line(make_cluster: MakeCluster) -> None:
    cluster: Cluster = make_cluster(size=3, settings={"ELECTION_TIMEOUT": 2})
    cluster.start()
    leader, one, other = cluster.leader_first()
    one.kill()

    wait_until(
        lambda: (
            client(cluster, f"TRANSFER {one.id}").stdout
            == f"ERROR FAILED_PRECONDITION: node {one.id} does not respond; nothing has been done\n"
        ),
        "it is known that it does not respond",
        60,
    )
    refused = client(cluster, "TRANSFER 9")

    assert refused.stdout == "ERROR FAILED_PRECONDITION: node 9 is not a voting member; nothing has been done\n"
    assert refused.status == 1
    assert cluster.leader() is leader
    assert other.is_running


@slow_test
def test_the_library_returns_the_new_leader(make_cluster: MakeCluster) -> None:
    cluster: Cluster = make_cluster(size=3, settings=STEADY)
    cluster.start()
    former = cluster.leader()
    with cluster.client() as client:
        client.set("k", "v")
        successor = client.transfer_leadership()
        assert successor != former.id
        assert cluster.leader().id == successor
        assert client.get("k") == b"v"
        with pytest.raises(NotApplied, match="not a voting member"):
            client.transfer_leadership(9)


@slow_test
def test_leadership_moves_to_the_node_with_the_highest_priority(make_cluster: MakeCluster) -> None:
    cluster: Cluster = make_cluster(size=3)
    cluster.launcher = lambda node: ("env", f"RAFTKV_LEADER_PRIORITY={0 if node.id == 1 else -1}")
    cluster.start([cluster[2], cluster[3]])
    cluster.leader(60)
    cluster[1].start()
    seconds_until_it_leads(cluster, cluster[1])
    with cluster.client(timeout=60.0) as client:
        assert [each.problem for each in diagnose(client).findings if each.name == "settings"] == []
    assert not any(unexpected_in(node.whole_log) for node in cluster.nodes)
