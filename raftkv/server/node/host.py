"""What the server, the APIs and the calls between members may ask of a member."""

from collections.abc import Callable
from functools import partial

from raftkv.common.protocol.cluster_ids import etcd_id_of
from raftkv.common.protocol.versions import cluster_supports
from raftkv.common.system import clock
from raftkv.common.system.machine import machine_id
from raftkv.core.raft.types import SnapshotMeta
from raftkv.core.replica.inputs import Input, Reachable, Unreachable
from raftkv.core.replica.replica import Replica
from raftkv.core.storage.interface import LogStorage, SnapshotReader
from raftkv.server.config import NodeConfig
from raftkv.server.node.monitors.disk_monitor import DiskMonitor
from raftkv.server.node.replica_lock import ReplicaLock
from raftkv.server.peers.bootstrap.drivers.founding import Founding
from raftkv.server.peers.confirmer import Confirmed
from raftkv.server.peers.membership import Membership
from raftkv.server.peers.registry import PeerRegistry
from raftkv.server.peers.transport.conversion import WireRequest
from raftkv.server.services.host import HostMonitor
from raftkv.wire import raft_pb2 as wire


class MemberHost:
    """Implements `Host` (services/host.py), which describes the methods, and `PeerHost` and `SenderHost` of peers/."""

    monitor: HostMonitor
    """The monitor measures the parts that are built on the host, so `NodeRuntime` sets it afterwards."""

    def __init__(
        self,
        config: NodeConfig,
        storage: LogStorage,
        replica: Replica,
        lock: ReplicaLock[Input],
        peers: PeerRegistry,
        disk: DiskMonitor,
        founding: Founding,
        confirm: Callable[[Confirmed], bool],
    ) -> None:
        self._config = config
        self._storage = storage
        self._replica = replica
        self._disk = disk
        self.peers = peers
        self.founding = founding
        self.state = replica.machine
        self.member_id = replica.raft.id
        self.file_systems: dict[int, bytes] = {}
        """Peer -> the id of its file system, from its last ping. It stays valid while the peer is down, since the peer
        will need its share of the disk again."""
        self.now: Callable[[], float] = clock.now
        self.status = disk.status
        self.latest_leader_id = disk.latest_leader_id
        self.submit = lock.submit
        self.submit_together = lock.submit_together
        self.delegate = lock.delegate
        self.enqueue = lock.enqueue
        self.is_batching = lock.is_batching
        self.run_queued = lock.run_queued
        self.lacks_space_for = replica.lacks_space_for
        self.refuses_writes = replica.refuses_writes
        self.confirm = confirm
        self.confirmation = replica.raft.confirmation
        self.read_without_lock = partial(replica.read_without_lock, clock=clock.now)
        self.read_with_revision = partial(replica.read_with_revision, clock=clock.now)

    @property
    def membership(self) -> Membership:
        return self.peers.membership

    def database_bytes(self) -> int:
        return self.state.state_bytes + (self.state.history.size if self._config.db_size_with_history else 0)

    @property
    def cluster_id(self) -> int:
        return etcd_id_of(self.state.cluster_id)

    @property
    def term(self) -> int:
        return self._replica.raft.current_term

    @property
    def revision(self) -> int:
        return self.state.revision

    @property
    def etcd_api_enabled(self) -> bool:
        return self.state.etcd_api_enabled

    def supports(self, version: int) -> bool | None:
        # Only a leader uses the versions that its peers have reported. A former leader's reports may be out of date.
        reported = self.peers.reported_versions() if self.is_leader else {}
        return cluster_supports(version, self.state.cluster_version, reported.values())

    @property
    def is_leader(self) -> bool:
        raft = self._replica.raft
        return raft.leader_id == raft.id and not self._disk.is_hung

    @property
    def serving_term(self) -> int:
        quorum = self._replica.raft.read_quorum
        return 0 if quorum is None else quorum.term

    def leads(self, term: int) -> bool:
        return self._replica.leads(term) and not self._disk.is_hung

    @property
    def awaits_init(self) -> bool:
        return self.founding.identity.awaits_init

    def note_admitted(self, request: WireRequest | wire.InstallSnapshotRequest) -> None:
        self.founding.identity.admitted(request)
        if isinstance(request, wire.RequestVoteRequest) and not request.last_log_index:
            self.note_reachable(request.candidate_id)  # a new member has no vote until the leader has reached it

    def note_reachable(self, peer: int) -> None:
        if sender := self.peers.senders.get(peer):
            sender.resume()
            if self.is_leader and not sender.is_reachable:
                self.delegate(Reachable(peer))

    def note_ping(self, request: wire.RequestVoteRequest, is_admitted: bool) -> None:
        self.founding.identity.pinged(request, is_admitted)
        if is_admitted:
            self.file_systems[request.candidate_id] = request.file_system
            if request.machine and request.machine != machine_id():
                self.peers.remote_peer = request.candidate_id
            self.peers.connection_check.pinged(request.candidate_id, request.process)

    def note_misdirected(self, claimed_id: int, where: str, why: str) -> None:
        self.founding.identity.refused(claimed_id)
        self.founding.identity.log_refusal(claimed_id, where, why, self.now())

    def unreachable(self, peer: int) -> None:
        self.submit(Unreachable(peer))

    def open_snapshot(self, meta: SnapshotMeta) -> SnapshotReader | None:
        return self._replica.snapshots.open_for_follower() if self._storage.snapshot == meta else None
