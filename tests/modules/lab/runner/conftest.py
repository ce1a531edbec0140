"""Clusters of lab nodes, started as in a clone."""

import sys
from contextlib import ExitStack

import grpc
import pytest

from raftkv.common.protocol.lab import LAB_STATUS
from raftkv.wire import raft_pb2 as wire
from tests.modules.lab.samples import ONE_PAGE
from tests.support.processes import ROOT, Cluster, Node, run, unexpected_in, wait_until

CLIENT = [sys.executable, str(ROOT / "client.py")]


class LabNode(Node):
    def ask(self, text):
        return self._cluster.caller(self.address).ask(text, 60)

    def status(self, timeout=None):
        try:
            return wire.StatusReply.FromString(self.ask(LAB_STATUS).values[0])
        except grpc.RpcError:
            return None

    def wait_for_line(self, text):
        wait_until(lambda: text in self.log, f"{self} logs {text!r}")


class LabProcesses(Cluster):
    _node_type = LabNode
    has_settings = False

    def __init__(self, directory, source=ONE_PAGE, size=3, addresses=()):
        super().__init__(directory, size, {"ELECTION_TIMEOUT": 1}, addresses)
        (directory / "mine.py").write_text(source, "utf-8")
        self.program = [CLIENT[1], "lab", "run", "mine.py"]

    def leader(self):
        def leads(node):
            return node.is_awake and (status := node.status()) and status.role == "leader"

        return wait_until(lambda: next(filter(leads, self.nodes), None), "a lab node leads")

    def start_with_fixed_leader(self):
        """Only node 1 has a timer that expires, so a busy machine can't depose it."""
        self.configure({"ELECTION_TIMEOUT": 3600})
        self.start(self.nodes[1:])
        self.configure({"ELECTION_TIMEOUT": 0.5})
        self.start()
        wait_until(lambda: all((status := n.status()) and status.leader_id for n in self.nodes), "all know the leader")

    def commands(self, node, *words):
        return run([*CLIENT, node.address, "--timeout=50", "-c", *words], self.directory)


@pytest.fixture
def new_lab(tmp_path):
    """Makes clusters whose nodes do not run yet. No node may print a traceback."""
    clusters = []

    def make(*arguments, **options):
        clusters.append(stack.enter_context(LabProcesses(tmp_path / f"lab-{len(clusters)}", *arguments, **options)))
        return clusters[-1]

    with ExitStack() as stack:
        yield make
    assert [node.whole_log for each in clusters for node in each.nodes if unexpected_in(node.whole_log)] == []
