"""What a node waits for when it starts and before it stops, so that a rolling restart keeps the cluster available."""

import logging
import time
from collections.abc import Callable
from typing import Final

from raftkv.core.raft.core import Raft
from raftkv.core.replica.inputs import Input, NotTransferred, TransferOutcome, Transferred, TransferRequest
from raftkv.server.config import NodeConfig
from raftkv.server.peers.bootstrap.cluster_identity import ClusterIdentity
from raftkv.server.peers.bootstrap.drivers.founding import Founding
from raftkv.server.peers.bootstrap.succession import TIMEOUTS_IN_DOUBT
from raftkv.server.peers.registry import PeerRegistry
from raftkv.server.services.admission.states import State
from raftkv.server.services.server import Server
from raftkv.server.waiting import Slot

log = logging.getLogger("raftkv")

_TRANSFER_PAUSE: Final = 0.05
"""Seconds between two attempts to transfer the leadership."""
_REPAIR_WAIT: Final = 1.5
"""How many seconds a voter with an empty directory waits at its start for the leader to let it vote. The wait also
includes `peer_backoff`, by the end of which the leader must have tried to reach the member."""


def await_vote(raft: Raft, config: NodeConfig, server: Server, founding: Founding) -> None:
    """Block for a short time, if the member can't vote yet but probably will soon."""
    if founding.was_empty:
        _await_repair(raft, config, server, founding.identity)
    elif raft.configuration.voters == {raft.id}:
        _await_check(raft, config, server)


def _await_repair(raft: Raft, config: NodeConfig, server: Server, cluster: ClusterIdentity) -> None:
    """For a voter with an empty directory: if its cluster runs, wait a little until the leader has given it its
    vote. Otherwise an operator could take the node for ready, and stop a member that the cluster still needs."""
    if cluster.awaits_init:
        log.warning(
            "has no data, and finds no cluster, so it waits. For a new cluster, start all members and run `raftkv "
            'init`. Otherwise start the members that have data, or see "Loss of a majority" in the manual'
        )
        return
    began = time.monotonic()
    while (waited := time.monotonic() - began) < config.peer_backoff + _REPAIR_WAIT:
        configuration = raft.configuration
        # If the cluster had held an election, the responses to this member's first requests would have brought a term.
        # So a term of 0 after a heartbeat interval means that the cluster is new.
        is_first = not raft.current_term and not raft.knows_cluster and waited > config.heartbeat_interval
        is_needed = raft.id not in configuration.learners and len(configuration.voters) != 1
        is_ready = raft.log.last_index and raft.has_vote and server.serving_state.state is not State.CATCHING_UP
        if is_first or not is_needed or is_ready:
            return
        time.sleep(0.01)
    if raft.knows_cluster and not cluster.warnings:
        others = ", ".join(str(member) for member in sorted(server.host.membership.addresses) if member != raft.id)
        advice = "; the other members have to elect that leader, so start those that are down"
        advice += f" (of nodes {others})" if others else ""
        advice += '; if a majority has lost its data, see "Loss of a majority" in the manual'
        log.warning(
            "has an empty data directory, and no vote until a leader has brought it up to date%s",
            "" if raft.leader_id else advice,
        )


def _await_check(raft: Raft, config: NodeConfig, server: Server) -> None:
    """Wait until the only voter of a forced or restored cluster has polled its former peers. Until then, the node is
    not ready to serve."""
    deadline = time.monotonic() + TIMEOUTS_IN_DOUBT * config.peer_timeout
    while server.host.membership.former_peers and not raft.leader_id and time.monotonic() < deadline:
        if server.serving_state.state is State.STOPPING:
            return
        time.sleep(0.01)


def hand_over(raft: Raft, config: NodeConfig, peers: PeerRegistry, submit: Callable[[Input], None]) -> bool:
    """If this node leads, transfer the leadership, so that the cluster need not wait for an election timeout when
    this node stops. Returns whether another member has taken over. Takes at most the time of two transfers."""
    timeout = raft.election_timeout + max(map(raft.allowance_for, raft.configuration.voters), default=0.0)
    began = time.monotonic()
    has_others = bool(raft.configuration.members - {raft.id})  # a removed member keeps its sender for a while
    while has_others and peers.senders and (seconds := began + 2 * timeout - time.monotonic()) > 0:
        slot = Slot[TransferOutcome]()
        submit(TransferRequest(0, slot.respond))
        outcome = slot.wait(seconds)
        if isinstance(outcome, Transferred):
            log.info("has handed over to node %d", outcome.leader_id)
            return True
        if not isinstance(outcome, NotTransferred):
            return False
        if outcome.was_refused and time.monotonic() > began + 2 * config.election_timeout:
            # Give up: the other members seem to have stopped too. The limit uses the configured election timeout, so
            # that a lengthened one does not delay this node's stop.
            return False
        time.sleep(_TRANSFER_PAUSE)
    return False
