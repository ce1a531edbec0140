"""Logs what a member waits for while it can't serve: which peers it needs, and what is wrong with each of them.

A member without a leader polls its peers anyway (bootstrap/drivers/founding.py), so this module makes no calls. It
repeats its line when the situation changes, and otherwise once a minute.
"""

import logging
import math
from collections.abc import Mapping, Sequence
from typing import Final

from raftkv.client.failures import Cause, member_failure
from raftkv.common.protocol.founding import describe_missing_founders
from raftkv.common.rpc.errors import RpcError
from raftkv.core.replica.replica import ReplicaStatus
from raftkv.server.peers.membership import Membership, tokens_differ
from raftkv.wire.raft_pb2 import StatusReply

log = logging.getLogger("raftkv")

_QUIET_S: Final = 5.0
"""A shorter wait, such as an election, is not logged. This is also the shortest time between two lines."""
_REPEAT_S: Final = 60.0
_IF_FOUNDER_IS_MISSING: Final = (
    "if the cluster has run before, check this node's data directory, whose disk may not be mounted; otherwise start "
    "the missing nodes, or begin without them by setting FOUNDING = majority on all that run"
)


class WaitLog:
    """Logs a lasting wait when its description changes, and otherwise once a minute. For one thread."""

    def __init__(self) -> None:
        self._quiet_until = math.inf
        self._repeat_at = 0.0
        self._logged = ""

    def update(self, wait: str, now: float) -> None:
        """Log the wait if a line is due. `wait` is the result of `describe_wait`."""
        if not wait:
            self._quiet_until = math.inf
            self._logged = ""
        elif self._quiet_until == math.inf:
            self._quiet_until = now + _QUIET_S
        elif now >= self._quiet_until and (wait != self._logged or now >= self._repeat_at):
            log.warning("%s", wait)
            self._logged = wait
            self._quiet_until = now + _QUIET_S
            self._repeat_at = now + _REPEAT_S


def describe_wait(
    status: ReplicaStatus,
    membership: Membership,
    polled: Mapping[int, StatusReply | RpcError],
    awaits_init: bool = False,
    expects_cluster: bool = False,
    missing_founders: Sequence[int] = (),
) -> str:
    """Return a line that says what the member waits for; empty if it does not wait.

    `polled` has the result of the latest poll of each peer. `expects_cluster` says that the member is empty and must
    not bootstrap a cluster. `missing_founders` are the members that must respond before it may do so.
    """
    # A removal and a stalled disk are logged elsewhere, and the peers cause neither.
    if status.is_removed or status.is_stalled:
        return ""
    if status.leader_id:
        return _describe_catch_up(status, membership.me)
    voters = len(status.configuration.voters)
    majority = f"{voters // 2 + 1} of its {voters} voters"
    if awaits_init:
        goal = "waits for its cluster, or for `raftkv init`, which needs all members"
    elif missing_founders:
        goal = describe_missing_founders(missing_founders)
    elif expects_cluster or not status.has_vote:
        goal = f"has no vote, and waits for a leader to contact it at {membership.address_of(membership.me)}"
    elif not status.last_log_index:
        goal = f"waits to form a new cluster, which needs {majority}"
    else:
        goal = f"waits for the cluster to elect a leader, which needs {majority}"

    peers = sorted(membership.addresses.keys() - {membership.me})
    facts = [
        f"node {id} at {membership.address_of(id)} {_describe_peer(id, polled.get(id), membership)}" for id in peers
    ]
    if missing_founders:
        advice = _IF_FOUNDER_IS_MISSING
    elif all(isinstance(polled.get(id), StatusReply) for id in peers):
        advice = "`raftkv doctor` and the other members' logs may say more"
    else:
        advice = "start the nodes that are down, or check their addresses and the firewall"
    return "; ".join([goal, *facts, advice]) if peers else goal


def _describe_catch_up(status: ReplicaStatus, me: int) -> str:
    leader = f"the leader, node {status.leader_id},"
    if status.leader_id == me:  # the algorithm logs a wait for an earlier leader's lease
        return ""
    if not status.has_caught_up:
        return f"waits for {leader} to bring it up to date, and serves no data until then"
    if status.has_vote or me in status.configuration.held:  # a held learner is not waiting for a vote
        return ""
    return f"has caught up, and waits for {leader} to give it a vote; if this lasts, run `raftkv doctor`"


def _describe_peer(peer: int, outcome: StatusReply | RpcError | None, membership: Membership) -> str:
    if outcome is None:
        return "does not respond"
    if isinstance(outcome, RpcError):
        failure = member_failure(membership.address_of(peer), outcome.code, outcome.details)
        return "does not respond" if failure.kind is Cause.UNAVAILABLE else f"does not respond ({failure.reason})"
    if outcome.id != peer:
        return f"was started with the id {outcome.id}"
    if outcome.cluster_id and membership.cluster_id:
        if outcome.cluster_id != membership.cluster_id:
            return "belongs to another cluster"
    elif tokens_differ(membership.token, outcome.token):
        return "was started with another cluster token"
    elif membership.digest and outcome.members_digest not in (b"", membership.digest):
        return "was started with another list of members"
    if outcome.disk.stalled_ms:
        return "waits for its disk"
    if outcome.leader_id == peer:
        return "leads, but does not reach this node"
    if outcome.leader_id:
        return f"follows node {outcome.leader_id}"
    return "responds" if outcome.last_log_index else "responds, and has no data"
