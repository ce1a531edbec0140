"""A cluster with a slow or a full disk, as docs/operating/guarantees.md describes it."""

import contextlib
import subprocess
from pathlib import Path

import pytest

from raftkv import Error
from tests.processes.conftest import MakeCluster
from tests.support import strace
from tests.support.hung_disks import node_with_hanging_disk
from tests.support.long_tests import LONG, slow_test
from tests.support.processes import Cluster, unexpected_in, wait_until
from tests.support.rolling import Writers
from tests.support.small_machines import small_disk

needs_strace = pytest.mark.skipif(bool(strace.why_not()), reason=strace.why_not() or "strace is there")


@slow_test
@needs_strace
@pytest.mark.parametrize("seconds", [0.7, 30.0] if LONG else [30.0])
@pytest.mark.parametrize("is_network_disk", [False, True])
def test_another_member_leads_when_the_leaders_disk_is_too_slow(
    make_cluster: MakeCluster, tmp_path: Path, seconds: float, is_network_disk: bool
) -> None:
    """Each sync takes longer than an election timeout (0.5 s), or never ends. The followers notice it, or the leader
    itself, and then the cluster is as fast as before. The wait for another leader ends before a sync of 30 s does.
    tests/modules/core/raft/test_replication.py shows that two election timeouts are enough."""
    cluster: Cluster = make_cluster(size=3, is_forked=not is_network_disk)
    if is_network_disk:
        cluster.program = node_with_hanging_disk(sync_s=0.005)
    cluster.start()
    with Writers(cluster.addresses) as noticed:
        wait_until(lambda: len(noticed.acknowledged_at) > 50, "the members have measured their disks")
        leader = cluster.leader()
        with strace.Strace(leader.pid, tmp_path / "trace", strace.delay(seconds)):
            wait_until(lambda: cluster.find_leader() not in (None, leader), "another node leads", 25)
            written = len(noticed.acknowledged_at)
            wait_until(lambda: len(noticed.acknowledged_at) > written + 20, "writes go through again")
        leader.kill()  # strace would wait for the call that hangs
        leader.start()
    assert not noticed.failed
    cluster.wait_caught_up()
    assert not any(unexpected_in(node.whole_log) for node in cluster.nodes)


@slow_test
def test_a_node_with_a_full_disk_stops_and_starts_again_once_there_is_space(
    make_cluster: MakeCluster,
) -> None:
    cluster: Cluster = make_cluster(size=3)
    victim = cluster[1]
    acknowledged = []
    with contextlib.ExitStack() as stack:
        stack.enter_context(small_disk(victim.data_dir, megabytes=4))
        cluster.start()
        client = stack.enter_context(cluster.client())
        if cluster.leader() is not victim:  # the leader's disk is the one that matters most
            wait_until(lambda: _made_to_lead(cluster, victim.id), f"{victim} leads")
        for i in range(100):
            if not victim.is_running:
                break
            client.set(f"k{i}", b"v" * 100_000)
            acknowledged.append(f"k{i}")
        finished = victim.wait()
        assert finished.status == 1
        last = finished.stderr.splitlines()[-1]
        assert str(victim.data_dir) in last
        assert "No space left on device; free some space, then start the node again" in last
        assert not unexpected_in(finished.stderr)

        client.set("during", "v")
        victim.start(wait=False)  # in vain or not, it must do no harm
        wait_until(lambda: not victim.is_running or "ready on" in victim.output, "it has ended, or is ready")
        victim.kill()
        subprocess.run(["mount", "-o", "remount,size=256m", str(victim.data_dir)], check=True)
        victim.start()
        cluster.wait_caught_up()
        cluster.kill()
        cluster.start()
        cluster.wait_caught_up()
        assert len(acknowledged) > 10
        assert set(client.keys()) >= {b"during", *(key.encode() for key in acknowledged)}
        cluster.kill()
    assert not any(unexpected_in(node.whole_log) for node in cluster.nodes)


def _made_to_lead(cluster: Cluster, target: int) -> bool:
    with cluster.client() as client, contextlib.suppress(Error):
        return client.transfer_leadership(target) == target
    return False
