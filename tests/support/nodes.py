"""Whole nodes in one process, with real storage, real gRPC and real time."""

import time
from collections.abc import Collection
from contextlib import AbstractContextManager
from dataclasses import replace
from pathlib import Path
from typing import Any

import grpc

from raftkv.common.protocol.versions import STATE_VERSION
from raftkv.core.raft.member import Follower, PreCandidate
from raftkv.core.replica.inputs import Unreachable
from raftkv.core.storage import Storage
from raftkv.core.storage.interface import LogStorage
from raftkv.server.api.http.exposition import values
from raftkv.server.api.listener import Listener
from raftkv.server.config import NodeConfig
from raftkv.server.node.node import NodeRuntime
from raftkv.server.node.startup import bind_ports
from raftkv.tools.page_checks import page_checks
from raftkv.wire import raft_pb2 as wire
from tests.support.machines import digest_of
from tests.support.processes import free_addresses, wait_until

QUICK = NodeConfig(election_timeout=0.3, heartbeat_interval=0.05, lease_duration=0.2)
"""For tests that need elections."""
STEADY = NodeConfig(election_timeout=10.0, heartbeat_interval=0.05, peer_timeout=10.0, leases="off")
"""For tests whose leader must stay the leader, even without followers. Elected by `Members.elect`."""


def metrics_of(node: NodeRuntime) -> dict[str, float]:
    """Name with labels -> value."""
    return values(node.apis.metrics.collect())


def stalled(node: NodeRuntime) -> AbstractContextManager[object]:
    """Meanwhile the node's replica does nothing, as if its disk hung."""
    return node.lock._lock


def are_settled(nodes: Collection[NodeRuntime]) -> bool:
    """Whether these voters have applied all that their leader writes by itself: their votes, version and settings.
    Until then a leader that serves may hold writes back, and the cluster may not survive the loss of a member."""
    leader = next((node for node in nodes if node.status().serving), None)
    if leader is None or not leader.host.etcd_api_enabled:
        return False
    if not leader.state.cluster_version and leader.host.supports(STATE_VERSION) is not False:
        return False
    if any(leader.status().configuration.is_vacant(node.host.member_id) for node in nodes):
        return False
    expected = leader.host.member_id, leader.status().last_log_index
    return all((node.status().leader_id, node.status().applied_index) == expected for node in nodes)


class Members:
    """A cluster whose nodes are started and stopped one by one. `failures` has the errors that stopped a node."""

    def __init__(self, directory: Path, size: int, config: NodeConfig = QUICK) -> None:
        self.config = config
        self.addresses = dict(enumerate(free_addresses(size), start=1))
        self.nodes: dict[int, NodeRuntime] = {}
        self.listeners: dict[int, Listener] = {}
        self.failures: dict[int, list[BaseException]] = {id: [] for id in self.addresses}
        self._directory = directory
        self._channels: dict[int, grpc.Channel] = {}

    def open(self, id: int, listen: str = "") -> NodeRuntime:
        """Create a node without starting it. `listen`: where it listens, if not at its address."""
        fail = self.failures[id].append
        sockets = bind_ports(replace(self.config, listen=listen), self.addresses[id])
        storage: LogStorage = Storage(
            self._directory / str(id), member_id=id, members=self.addresses, segment_bytes=self.config.segment_bytes
        )
        node = self.nodes[id] = NodeRuntime(self.config, storage, sockets, None, fail, page_checks)
        self.listeners[id] = node.listener
        return node

    def start(self, *ids: int) -> None:
        for id in ids or self.addresses:
            self.open(id).start()

    def elect(self, id: int) -> NodeRuntime:
        """Let a node stand for election now, and wait until it leads a settled cluster."""
        node = self.nodes[id]
        assert isinstance(node._replica.raft.role, Follower)
        again_at = 0.0

        def serves() -> bool:
            nonlocal again_at
            role = node._replica.raft.role
            # The others may have been just about to start, and have heard nothing. A candidate waits for their disks.
            if time.monotonic() >= again_at and isinstance(role, Follower | PreCandidate):
                again_at = time.monotonic() + 1.0
                role.election_deadline = 0.0
                node.host.submit(Unreachable(id))  # any input will do
            return node.status().serving

        wait_until(serves, f"node {id} serves")
        self.wait_until_settled()
        return node

    def most_up_to_date(self) -> int:
        """A running node with the longest log, which all others would elect."""
        return max(self.nodes, key=lambda id: (self.nodes[id]._replica.raft.log.last, id))

    def stop(self, *ids: int) -> None:
        for id in ids or list(self.nodes):
            self.nodes.pop(id).stop(grace=0.1)

    def close(self) -> None:
        self.stop()
        for channel in self._channels.values():
            channel.close()

    def leader(self) -> NodeRuntime:
        """The leader, as soon as there is one that serves."""
        return wait_until(self._leader, "a leader serves")

    def _leader(self) -> NodeRuntime | None:
        serving = [node for node in self.nodes.values() if node.status().serving]
        return max(serving, key=lambda node: node.status().term, default=None)

    def followers(self) -> list[NodeRuntime]:
        leader = self.leader()
        return [node for node in self.nodes.values() if node is not leader]

    def wait_until_settled(self) -> None:
        wait_until(lambda: are_settled(self.nodes.values()), "all have applied the votes and the settings")

    def wait_until_equal(self) -> None:
        """Wait until all nodes have applied the same log."""

        def are_equal() -> bool:
            return len({digest_of(node.state) for node in self.nodes.values()}) == 1

        wait_until(are_equal, "all members are in the same state")

    # ---- calls -------------------------------------------------------------------------------------------------------

    def begin(self, node: NodeRuntime, request: str, timeout: float = 60.0) -> Any:
        """Begin a call in the text form."""
        return self.begin_fields(node, timeout, request=request)

    def begin_fields(self, node: NodeRuntime, timeout: float = 60.0, **fields: Any) -> Any:
        call: Any = self.channel_to(node).unary_unary(
            "/RaftNode/ServeClient", wire.ServeClientRequest.SerializeToString, wire.ServeClientReply.FromString
        )
        return call.future(wire.ServeClientRequest(**fields), timeout=timeout, wait_for_ready=True)

    def channel_to(self, node: NodeRuntime) -> grpc.Channel:
        id = node.host.membership.me
        if id not in self._channels:
            options = [
                ("grpc.use_local_subchannel_pool", 1),
                ("grpc.initial_reconnect_backoff_ms", 50),
                ("grpc.max_reconnect_backoff_ms", 100),
                ("grpc.max_receive_message_length", -1),
            ]
            self._channels[id] = grpc.insecure_channel(self.addresses[id], options=options)
        return self._channels[id]

    def ask(self, node: NodeRuntime, request: str) -> wire.ServeClientReply:
        reply: wire.ServeClientReply = self.begin(node, request).result()
        return reply

    def ask_leader(self, request: str) -> wire.ServeClientReply:
        """Ask the leader, and once more if there is an election meanwhile: only for commands that may be done twice."""

        def success() -> wire.ServeClientReply | None:
            call = self.begin(self.leader(), request)
            error = call.exception()
            if error is None:
                return call.result() if call.result().success else None
            assert error.code() is grpc.StatusCode.UNAVAILABLE, error
            return None

        return wait_until(success, request, seconds=30)
