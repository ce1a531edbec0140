"""A hypervisor pauses the leader, and the others elect a new one. Prints what the old leader then reads.

test_paused_leader.py runs this program in a sandbox. Its arguments are a directory, the kind of pause (hypervisor or
checkpoint), and settings as KEY=value.
"""

import sys
from contextlib import closing
from pathlib import Path

import grpc

from raftkv import Client
from tests.harness.nemesis.network import Link
from tests.harness.nemesis.sandbox import furnish
from tests.harness.nemesis.switch import SwitchedNetwork
from tests.support.processes import Cluster, wait_until
from tests.support.virtual_machines import paused_by_hypervisor, virtualize

SECONDS = 60.0


def read_after_pause(cluster: Cluster, network: SwitchedNetwork) -> str:
    with cluster.client(SECONDS) as client:
        client.set("balance", "old")

    def serving_leader():
        leader = cluster.leader()
        return cluster.caller(leader.address).ask("GET balance", timeout=SECONDS).success and leader

    old = wait_until(serving_leader, "a leader serves reads")
    others = [node for node in cluster.nodes if node is not old]
    with paused_by_hypervisor(cluster, old):
        # Otherwise the read would race with the new leader's first message.
        network.change([pair for node in others for pair in ((old.id, node.id), (node.id, old.id))], Link(cut=True))
        with Client([node.address for node in others], timeout=SECONDS) as client:
            client.set("balance", "new")
    try:
        reply = cluster.caller(old.address).ask("GET balance", timeout=SECONDS)
    except grpc.RpcError:
        return "refused"
    return reply.data if reply.success else "refused"


def main(directory: str, pause: str, *words: str) -> None:
    furnish()
    settings = {"LEASE_DURATION": 3, "ELECTION_TIMEOUT": 1} | dict(word.split("=") for word in words)
    with (
        closing(SwitchedNetwork(3)) as network,
        Cluster(Path(directory), settings=settings, addresses=network.addresses) as cluster,
    ):
        network.connect(cluster)
        virtualize(cluster, wall_clock_runs=pause == "checkpoint")
        cluster.start()
        print(read_after_pause(cluster, network))


if __name__ == "__main__":
    main(*sys.argv[1:])
