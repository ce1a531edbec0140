"""Keeps a forced or restored cluster and the one whose data it has from both beginning to serve.

A member with data asks its peers before it votes. Until its cluster has a leader, it gives way in two cases:

* Its cluster is new, and one of the same origin still runs in its place.
* A forced or restored cluster serves in the place of one of its voters, and is no ancestor of its own.

Once it knows of a leader, nothing stops it: each cluster may have writes that the other lacks (rivals.py). No clock
orders the clusters. A cluster is the later one if it has taken over a machine that the other has used.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from enum import Enum
from typing import Final

from raftkv.peers.belonging.types import Superseded
from raftkv.peers.membership import Membership, entry_at, has_member
from raftkv.protocol.cluster_ids import is_derived, is_marked_as_copy, share_origin
from raftkv.raft.tracker.quorum import is_quorum
from raftkv.raft.types import Configuration, is_another_incarnation
from raftkv.storage.interface import Identity
from raftkv.wire import raft_pb2 as wire

TIMEOUTS_IN_DOUBT: Final = 3
"""How much longer a new cluster waits for silent peers, and an old one for the election of its successor. With the
default timeout, this outlasts a dead first name server."""
Responses = Mapping[str, wire.StatusReply]
"""Address -> the status from there."""


class Phase(Enum):
    ASKING = "waits for its peers' responses, and does not vote"
    ELECTING = "votes, and may still give way"
    ESTABLISHED = "has known of a leader since its start, and never gives way"


class Succession:
    """The check of one member, from its start until it knows of a leader."""

    def __init__(self, is_new: bool, timeout: float, now: float) -> None:
        """`is_new` is that of `is_new_cluster`. `timeout`: for how long silent peers hold up the member's vote."""
        self.phase = Phase.ASKING
        self._is_new = is_new
        self._timeout = timeout
        self._asks_since = now
        self._responses: dict[str, wire.StatusReply] = {}
        self._failures: Counter[str] = Counter()
        self._seen: set[str] = set()

    def awaits(self, address: str) -> bool:
        # The first call that fails after a contact may have begun before it.
        has_failed = self._failures[address] >= (2 if self._seen else 1)
        return self.phase is Phase.ASKING and address not in self._responses and not has_failed

    def take_contact(self, address: str, now: float) -> None:
        """A machine may boot before its network. So at the first contact with each peer, failed calls are repeated."""
        if address not in self._seen and self.phase is not Phase.ESTABLISHED:
            self._seen.add(address)
            self._failures.clear()
            self.phase, self._asks_since = Phase.ASKING, now

    def take_status(self, address: str, status: wire.StatusReply | None, now: float) -> None:
        if status is None:
            self._responses.pop(address, None)
            self._failures[address] += 1
        else:
            self._responses[address] = status
            self.take_contact(address, now)

    def decide(self, membership: Membership, has_leader: bool, now: float) -> None:
        """Go on to the next phase if it is due. Raises Superseded."""
        ours, me = membership.cluster_id, membership.me
        peers = [status for status in self._responses.values() if status.cluster_id == ours]
        if has_leader or not ours or any(status.leader_id not in (0, me) for status in peers):
            self.phase = Phase.ESTABLISHED
            return
        # A copy may have run at a learner's address before that member was added.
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
            is_in_doubt = bool(successors)  # after a power cut, both clusters boot at the same time
        waited = now - self._asks_since
        if waited < self._timeout and any(map(self.awaits, voters.values())):
            return
        if address:
            theirs = others[address].cluster_id
            raise Superseded(f"cluster {ours.hex()[:8]} gives way to cluster {theirs.hex()[:8]} at {address}, {why}")
        if not is_in_doubt or waited >= TIMEOUTS_IN_DOUBT * self._timeout:
            self.phase = Phase.ELECTING


def is_new_cluster(stored: Identity, configuration: Configuration, voted_for: int) -> bool:
    """Whether the member's cluster was forced or restored, and has had no leader. The first leader of several members
    records their incarnations, and a single one has voted for itself."""
    return is_derived(stored.cluster_id) and not configuration.incarnations and configuration.voters != {voted_for}


def has_begun(status: wire.StatusReply) -> bool:
    """Whether the status shows that its cluster has had a leader."""
    return bool(status.leader_id) or any(member.disk for member in status.members)


def find_incumbent(own: str, responses: Responses, replaces_original: bool = False) -> str:
    """An address of a cluster that has a leader or is about to elect one, and that has a member at `own` or has been
    forced or restored in the same place. With `replaces_original`, any that is at home at its address counts."""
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
    """The addresses of voters at which a later cluster has begun. A founded cluster is the first one of its origin. Any
    other is known to be earlier only if its voter has run there."""
    found = []
    for voter, address in voters.items():
        status = others.get(address)
        is_earlier = not is_derived(ours) or is_another_incarnation(incarnations.get(voter, b""), b"")
        # A host name may lead to a copy that lives at another address.
        if (
            status
            and is_earlier
            and is_derived(status.cluster_id)
            and has_begun(status)
            and has_member(status, status.id, address)
        ):
            found.append(address)
    return found
