"""Prevents split brain between a derived cluster and its original.

At its start, a member with data polls its peers before it votes. It exits with `Superseded` (*gives way*) in two cases:

* Its cluster is derived and has never had a leader, while one of the same origin (the *incumbent*) is still running.
* A derived cluster that is not its ancestor (a *successor*) has a leader, and runs at the address of one of its voters.

Once the member knows of a leader, it never gives way, since each cluster may have writes that the other lacks
(rivals.py). Clocks do not decide which cluster is the later one: it is the one that has taken over the other's machine.
"""

from collections import Counter
from collections.abc import Mapping
from enum import Enum
from typing import Final

from raftkv.common.protocol.cluster_ids import is_derived, is_marked_as_copy, share_origin
from raftkv.core.raft.tracker.quorum import is_quorum
from raftkv.core.raft.types import Configuration, is_another_incarnation
from raftkv.core.storage.interface import Identity
from raftkv.server.peers.bootstrap.types import Superseded
from raftkv.server.peers.membership import Membership, entry_at, has_member
from raftkv.wire import raft_pb2 as wire

TIMEOUTS_IN_DOUBT: Final = 3
"""For how many timeouts a derived cluster waits for peers that do not respond, and an old cluster for its successor to
elect a leader. With the default timeout, that is long enough for DNS to fall back to a second name server."""
type Responses = Mapping[str, wire.StatusReply]
"""Address -> the status of the node at that address."""


class Phase(Enum):
    ASKING = "waits for its peers' responses, and does not vote"
    ELECTING = "votes, and may still give way"
    ESTABLISHED = "has known of a leader since its start, and never gives way"


class Succession:
    """Decides whether a member has to give way, from its start until it knows of a leader."""

    def __init__(self, is_new: bool, timeout: float, now: float) -> None:
        """`is_new`: the result of `is_new_cluster`. `timeout`: seconds to wait for the peers before voting."""
        self.phase = Phase.ASKING
        self._is_new = is_new
        self._timeout = timeout
        self._asks_since = now
        self._responses: dict[str, wire.StatusReply] = {}
        self._failures: Counter[str] = Counter()
        self._contacted: set[str] = set()

    def awaits(self, address: str) -> bool:
        """Whether the member still waits for a status from this address."""
        # After a contact, one failure proves nothing: that call may have begun before the network was up.
        has_failed = self._failures[address] >= (2 if self._contacted else 1)
        return self.phase is Phase.ASKING and address not in self._responses and not has_failed

    def take_contact(self, address: str, now: float) -> None:
        """Record that a peer is reachable. The first contact with each peer restarts the polling, since earlier calls
        may have failed only because this machine's network was not up yet."""
        if address not in self._contacted and self.phase is not Phase.ESTABLISHED:
            self._contacted.add(address)
            self._failures.clear()
            self.phase = Phase.ASKING
            self._asks_since = now

    def take_status(self, address: str, status: wire.StatusReply | None, now: float) -> None:
        if status is None:
            self._responses.pop(address, None)
            self._failures[address] += 1
        else:
            self._responses[address] = status
            self.take_contact(address, now)

    def decide(self, membership: Membership, has_leader: bool, now: float) -> None:
        """Go on to the next phase if it is due. Raises Superseded."""
        ours = membership.cluster_id
        me = membership.me
        peers = [status for status in self._responses.values() if status.cluster_id == ours]
        if has_leader or not ours or any(status.leader_id not in (0, me) for status in peers):
            self.phase = Phase.ESTABLISHED
            return
        # Learners are left out: a derived cluster at a learner's address may be a copy from before it was added.
        voters = {id: each for id, each in membership.addresses.items() if id not in {me, *membership.learners}}
        exempt = {*membership.rivals, *(rival for status in peers for rival in status.rivals)}
        if not self._is_new or any(map(has_begun, peers)):
            exempt.update(membership.ancestors)
        others = {
            address: status
            for address, status in self._responses.items()
            if share_origin(ours, status.cluster_id) and status.cluster_id not in exempt
        }
        if self._is_new:
            address = find_incumbent(membership.address_of(me), others, membership.replaces_original)
            why = "which is still running; this forced or restored member stops, so that there are not two clusters"
            is_in_doubt = any(map(self.awaits, [*voters.values(), *membership.former_peers]))
        else:
            successors = find_successors(ours, voters, membership.incarnations, others)
            address = next((each for each in successors if others[each].leader_id), "")
            why = "which has replaced it by force-new-cluster or a restore, so this member stops"
            # Wait for a successor that has no leader yet: after a power cut, both clusters boot at the same time.
            is_in_doubt = bool(successors)
        waited = now - self._asks_since
        if waited < self._timeout and any(map(self.awaits, voters.values())):
            return
        if address:
            theirs = others[address].cluster_id
            raise Superseded(f"cluster {ours.hex()[:8]} gives way to cluster {theirs.hex()[:8]} at {address}, {why}")
        if not is_in_doubt or waited >= TIMEOUTS_IN_DOUBT * self._timeout:
            self.phase = Phase.ELECTING


def is_new_cluster(stored: Identity, configuration: Configuration, voted_for: int) -> bool:
    """Whether the member's cluster was forced or restored, and has had no leader. A leader leaves a trace: it records
    the members' incarnations in the log, or as the only member, it has voted for itself."""
    return is_derived(stored.cluster_id) and not configuration.incarnations and configuration.voters != {voted_for}


def has_begun(status: wire.StatusReply) -> bool:
    """Whether the status shows that its cluster has had a leader."""
    return bool(status.leader_id) or any(member.disk for member in status.members)


def find_incumbent(own: str, responses: Responses, replaces_original: bool = False) -> str:
    """Return the address of a running cluster that conflicts with a new one at `own`; empty if there is none.

    A cluster is running if it has a leader other than the member at `own`, or if a quorum of its voters respond and
    have data. It conflicts if it lists a member at `own`. It also conflicts if it is derived and not a copy, or if
    `replaces_original` is set. In these two cases it must list the responding node at the address that was polled,
    because a host name may resolve to a node of a cluster that runs elsewhere."""
    for address, status in responses.items():
        entry = entry_at(own, status)
        is_successor = is_derived(status.cluster_id) and not is_marked_as_copy(status.cluster_id)
        is_in_place = (is_successor or replaces_original) and has_member(status, status.id, address)
        voters = [member.id for member in status.members if not member.is_learner]
        running = [
            each.id for each in responses.values() if each.cluster_id == status.cluster_id and each.last_log_index
        ]
        if (entry is not None or is_in_place) and (
            status.leader_id not in (0, entry and entry.id) or is_quorum(voters, running)
        ):
            return address
    return ""


def find_successors(
    ours: bytes, voters: Mapping[int, str], incarnations: Mapping[int, bytes], others: Responses
) -> list[str]:
    """Return those addresses of this cluster's voters at which a later cluster runs and has had a leader.

    If this cluster is not derived, every derived cluster with the same origin is later. If both are derived, the other
    cluster is known to be later only if this cluster's log records an incarnation of the voter, which proves that this
    cluster ran at the address first."""
    found = []
    for voter, address in voters.items():
        status = others.get(address)
        is_earlier = not is_derived(ours) or is_another_incarnation(incarnations.get(voter, b""), b"")
        # A host name may resolve to a node of a copy, which lists that node at another address.
        if (
            status
            and is_earlier
            and is_derived(status.cluster_id)
            and has_begun(status)
            and has_member(status, status.id, address)
        ):
            found.append(address)
    return found
