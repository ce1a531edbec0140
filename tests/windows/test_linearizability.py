"""Clients see a linearizable history while nodes are killed and paused."""

import os
import random
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv import NotApplied, OutcomeUnknown
from tests.harness.linearizability.checker import check
from tests.harness.linearizability.history import Kind, Recorder
from tests.support.processes import unexpected_in, wait_until

KEYS = [b"a", b"b", b"c"]
CLIENTS = 4


class Workload:
    def __init__(self):
        self.recorder = Recorder()
        self.stopping = threading.Event()
        self.acknowledged = []
        """Keys that are written only once, so that no later write can hide their loss."""

    def run(self, client, name, rng):
        while not self.stopping.is_set():
            key, unique = rng.choice(KEYS), b"%x" % rng.getrandbits(64)
            seen = self.record(name, Kind.GET, client.get, key)
            if seen and rng.random() < 0.5:
                self.record(name, Kind.COMPARE_AND_SET, client.compare_and_set, key, expected=seen, value=unique)
            else:
                self.record(name, Kind.SET, client.set, key, value=unique)
            if self.record(name, Kind.SET_IF_ABSENT, client.set_if_absent, unique, value=unique):
                self.acknowledged.append(unique)

    def record(self, name, kind, method, key, **arguments):
        call, result = self.recorder.invoke(name, kind, key, **arguments), None
        try:
            call.returned(result := method(key, *arguments.values()))
        except NotApplied as error:
            call.not_applied(str(error))
        except OutcomeUnknown as error:
            call.unknown(str(error))
        return result

    def wait_for_progress(self):
        goal = len(self.acknowledged) + 100
        wait_until(lambda: len(self.acknowledged) >= goal, "the clients make progress")


def cause_faults(cluster, workload, rng):
    """Kill the leader, a follower and all nodes, and then pause the leader until its lease has expired."""
    for choose in lambda: [cluster.leader()], lambda: [rng.choice(cluster.followers())], lambda: cluster.nodes:
        workload.wait_for_progress()
        for node in (victims := choose()):
            node.kill()
        if len(victims) == 1:
            workload.wait_for_progress()
        cluster.restore()
    (leader := cluster.leader()).pause()
    workload.wait_for_progress()
    leader.resume()
    workload.wait_for_progress()


@pytest.mark.raft_cluster(settings={"SNAPSHOT_LOG_ENTRIES": 200, "SEGMENT_BYTES": "64 KiB"})
def test_history_is_linearizable_and_no_acknowledged_write_is_lost(raft_cluster):
    seed = int(os.environ.get("RAFTKV_SEED") or random.randrange(1 << 32))
    print(f"RAFTKV_SEED={seed}")
    rng, workload = random.Random(seed), Workload()
    with ThreadPoolExecutor(CLIENTS) as pool:
        clients = [
            pool.submit(workload.run, raft_cluster.client(), f"c{number}", random.Random(rng.random()))
            for number in range(CLIENTS)
        ]
        try:
            cause_faults(raft_cluster, workload, rng)
        finally:
            workload.stopping.set()
            for client in clients:
                client.result()

    print(verdict := check(workload.recorder.history()))
    assert verdict.linearizable
    assert {*workload.acknowledged} <= {*raft_cluster.client(timeout=60).keys()}
    for node in raft_cluster.nodes:
        assert any(node.data_dir.glob("snapshot-*"))
        assert not unexpected_in(node.log)
