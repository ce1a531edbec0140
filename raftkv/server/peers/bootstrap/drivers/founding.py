"""How a running node founds or finds its cluster, and notices that it no longer belongs to it.

`ClusterIdentity` decides, and has no clock or network. This module asks the peers on its behalf.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from raftkv.common.system import clock
from raftkv.core.replica.inputs import Input, Wake
from raftkv.core.replica.replica import Replica, ReplicaStatus
from raftkv.core.storage.interface import LogStorage
from raftkv.server.config import NodeConfig
from raftkv.server.peers.bootstrap.cluster_identity import ClusterIdentity
from raftkv.server.peers.bootstrap.empty_member import founding_rule
from raftkv.server.peers.bootstrap.types import Action, State
from raftkv.server.peers.registry import PeerRegistry
from raftkv.server.peers.transport import status_poll
from raftkv.server.peers.transport.control_stream import PING_INTERVAL_S
from raftkv.server.peers.wait_log import WaitLog, describe_wait
from raftkv.wire import raft_pb2 as wire

_LISTEN_MARGIN: Final = 0.5
"""An empty founder listens for a leader for the length of a leader's reconnect backoff, plus this many seconds."""


@dataclass(frozen=True, slots=True)
class StartMode:
    """What the command line, the data directory and the peers have said about this start (`startup.build_node`)."""

    state: State = State.NEW
    """Whether the member may found a cluster, or expects one."""
    follows_etcd: bool = False
    """The program is `raftkv-etcd`, which founds a cluster as etcd does (`founding_rule`)."""
    is_new: bool = False
    """This founder starts for the first time. There is probably no leader to wait for, so it asks for votes at once."""
    listens: bool = False
    """If the member is empty and a founder does not respond, it first listens for a cluster."""
    is_placed: bool = False
    """The node has just asked the cluster for its own address, which may be newer than the one in its log."""
    others: Sequence[str] = ()
    """Addresses of members that the log may not have yet."""
    joins: bool = False
    """The command line can't start a cluster. Only for DOCTOR."""
    ignored_force: str = ""
    """If the node ignores a --force-new-cluster that was left in its command line: how to confirm it. Only for
    DOCTOR."""
    can_restart: bool = False
    """The process starts itself again after `MustRestart`."""
    owns_process: bool = False
    """The node does not run inside a program, so all memory of the process is its own."""


DEFAULT_START: Final = StartMode()


class Founding:
    """Polls the peers for a `ClusterIdentity`, and passes their statuses to it. Only `learn_cluster` needs the
    replica's lock."""

    def __init__(
        self,
        config: NodeConfig,
        mode: StartMode,
        storage: LogStorage,
        replica: Replica,
        peers: PeerRegistry,
        status: Callable[[], ReplicaStatus],
        delegate: Callable[[Input], None],
    ) -> None:
        self._replica = replica
        self._peers = peers
        self._status = status
        self._delegate = delegate
        self.mode = mode
        self.was_empty = not storage.last_index()
        self.saw_founding = False
        """Whether the cluster was founded while this process ran."""
        self._has_applied_id = False
        self.learn_cluster()
        self.identity = ClusterIdentity(
            storage,
            replica.raft,
            peers,
            mode.state,
            listen_s=max(config.peer_backoff, PING_INTERVAL_S) + _LISTEN_MARGIN if mode.listens else 0.0,
            ask_s=config.peer_timeout if mode.listens else 0.0,
            rule=founding_rule(config.founding, storage.identity.members, mode.follows_etcd),
        )
        self._poll = status_poll.StatusPoll(2 * config.peer_timeout, self._on_status)
        self._poll_at = 0.0
        self._wait_log = WaitLog()

    def start(self) -> None:
        self._ask(self.identity.awaited_peers())

    @property
    def has_work(self) -> bool:
        return not self._replica.raft.leader_id or self.identity.needs_update

    def tick(self) -> None:
        now = clock.now()
        if now >= self._poll_at:
            self._poll_at = now + status_poll.INTERVAL_S
            senders = self._peers.senders_in_use
            refusing = [peer for peer, sender in senders.items() if sender.is_refused or not sender.is_connected]
            self._ask(self.identity.peers_to_ask(refusing))
        else:
            self._ask(self.identity.awaited_peers())
        if self.identity.needs_update:
            self._delegate(Wake())
        self._log_wait(self._status(), now)

    def _log_wait(self, status: ReplicaStatus, now: float) -> None:
        if status.leader_id:
            # Drop the polled statuses, which would be out of date by the time that the leader is lost.
            self._poll.outcomes.clear()
        identity = self.identity
        wait = describe_wait(
            status,
            self._peers.membership,
            self._poll.outcomes,
            awaits_init=identity.awaits_init,
            expects_cluster=identity.action is Action.WAIT,
            missing_founders=identity.missing_founders,
        )
        self._wait_log.update(wait, now)

    def close(self) -> None:
        self._poll.close()

    @property
    def obstacle(self) -> str:
        return self.identity.obstacle

    @property
    def missing_founders(self) -> tuple[int, ...]:
        return self.identity.missing_founders

    def permit(self) -> None:
        self.identity.permit_founding()
        self._delegate(Wake())

    def learn_cluster(self) -> None:
        """Adopt the cluster's id and ancestors, once the state machine has them."""
        machine = self._replica.machine
        cluster_id = machine.cluster_id
        if cluster_id and not self._has_applied_id:
            self._has_applied_id = True
            # A member that joins an existing cluster learns the cluster's id before it gets any entry. But so does a
            # founder that is merely slow. So a member also counts as having seen the founding if the log's first entry
            # names it.
            self.saw_founding = self.was_empty and (not self._peers.membership.cluster_id or self._is_in_first_entry())
        if cluster_id and not self._peers.membership.cluster_id:
            self._peers.learn_cluster(cluster_id)
        if ancestors := machine.ancestors:
            self._peers.learn_ancestors(ancestors)

    def _is_in_first_entry(self) -> bool:
        raft = self._replica.raft
        return not raft.log.previous.index and raft.log.configurations.at(1).incarnation_of(raft.id) == raft.incarnation

    def _ask(self, peers: set[int]) -> None:
        self._poll.ask(self._peers.membership, {peer: self.identity.address_of(peer) for peer in peers})

    def _on_status(self, peer: int, status: wire.StatusReply | None) -> None:
        self.identity.on_status(peer, status)
        if status is not None or self.identity.is_asking:
            self._delegate(Wake())
