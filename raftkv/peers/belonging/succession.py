"""Keeps a forced or restored cluster and the one whose data it has from both beginning to serve.

A member with data asks its peers before it votes. Until its cluster has a leader, it gives way in two cases:

* Its cluster is new, and a related one that counts on this member's address still runs.
* A forced or restored cluster serves in the place of one of its voters.

Once it knows of a leader, nothing stops it: each cluster may have writes that the other lacks (rivals.py). No clock
orders the clusters. A cluster is the later one if it has taken over a machine that the other has used.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import Enum

from raftkv.peers.belonging.types import (
    Peers,
    Stop,
    Superseded,
)
from raftkv.peers.membership import Membership, entry_at, has_member
from raftkv.protocol.addresses import canonical
from raftkv.protocol.cluster_ids import is_derived, share_origin
from raftkv.raft.tracker.quorum import is_quorum
from raftkv.raft.types import Configuration, is_another_incarnation
from raftkv.storage.interface import Identity
from raftkv.wire import raft_pb2 as wire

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
        self._is_new = is_new
        self.phase = Phase.ASKING
        self._timeout = timeout
        self._deadline = now + timeout
        self._responses: dict[str, wire.StatusReply] = {}
        self._failed: set[str] = set()
        self._seen: set[str] = set()

    def awaits(self, address: str) -> bool:
        return self.phase is Phase.ASKING and address not in self._responses and address not in self._failed

    def take_contact(self, address: str, now: float) -> None:
        """A machine may boot before its network. So at the first contact with each peer, failed calls are repeated."""
        if address not in self._seen and self.phase is not Phase.ESTABLISHED:
            self._seen.add(address)
            self._failed.clear()
            self.phase, self._deadline = Phase.ASKING, now + self._timeout

    def take_status(self, address: str, status: wire.StatusReply | None, now: float) -> None:
        if status is None:
            self._responses.pop(address, None)
            self._failed.add(address)
        else:
            self._responses[address] = status
            self.take_contact(address, now)

    def decide(self, membership: Membership, has_leader: bool, now: float) -> None:
        """Go on to the next phase if it is due. Raises Superseded."""
        ours, own = membership.cluster_id, membership.address_of(membership.me)
        peers = [status for status in self._responses.values() if status.cluster_id == ours]
        if has_leader or not ours or any(status.leader_id not in (0, membership.me) for status in peers):
            self.phase = Phase.ESTABLISHED
            return
        former = membership.former_peers if self._is_new else ()
        # A copy may have run at a learner's address before that member was added.
        voters = {
            id: each for id, each in membership.addresses.items() if id not in {membership.me, *membership.learners}
        }
        if now < self._deadline and any(map(self.awaits, [*voters.values(), *former])):
            return
        self.phase = Phase.ELECTING
        rivals = {*membership.rivals, *(rival for status in peers for rival in status.rivals)}
        responses = {address: each for address, each in self._responses.items() if each.cluster_id not in rivals}
        if self._is_new:
            address = _find_incumbent(
                own, {at: each for at, each in responses.items() if share_origin(ours, each.cluster_id)}
            )
            why = "which has the same origin and still runs, so this forced or restored member does not begin"
        else:
            address = _find_successor(ours, voters, membership.incarnations, responses)
            why = "which force-new-cluster or a restore has made of the same data, and which serves in its place"
        if address:
            theirs = responses[address].cluster_id
            raise Superseded(f"cluster {ours.hex()[:8]} gives way to cluster {theirs.hex()[:8]} at {address}, {why}")


def is_new_cluster(stored: Identity, configuration: Configuration, voted_for: int) -> bool:
    """Whether the member's cluster was forced or restored, and has had no leader. The first leader of several members
    records their incarnations, and a single one has voted for itself."""
    return is_derived(stored.cluster_id) and not configuration.incarnations and configuration.voters != {voted_for}


def has_begun(status: wire.StatusReply) -> bool:
    """Whether the status shows that its cluster has had a leader."""
    return bool(status.leader_id) or any(member.disk for member in status.members)


def _find_incumbent(own: str, responses: Responses) -> str:
    """An address of a cluster that has or had a member at `own`, and has a leader or is about to elect one."""
    for address, status in responses.items():
        entry = entry_at(own, status)
        counts_on_us = entry is not None or canonical(own) in map(canonical, status.former_peers)
        voters = [member.id for member in status.members if not member.is_learner]
        running = [
            each.id for each in responses.values() if each.cluster_id == status.cluster_id and each.last_log_index
        ]
        if counts_on_us and (status.leader_id not in (0, entry and entry.id) or is_quorum(voters, running)):
            return address
    return ""


def _find_successor(
    ours: bytes, voters: Mapping[int, str], incarnations: Mapping[int, bytes], responses: Responses
) -> str:
    """An address of a voter at which a later cluster serves. A founded cluster is the first one of its origin. Any
    other is known to be earlier only if its voter has run there."""
    for voter, address in voters.items():
        status = responses.get(address)
        # A host name may lead to a copy that lives at another address.
        if status is not None and status.leader_id and has_member(status, status.id, address):
            is_earlier = not is_derived(ours) or is_another_incarnation(incarnations.get(voter, b""), b"")
            if is_earlier and is_derived(status.cluster_id) and share_origin(ours, status.cluster_id):
                return address
    return ""


# ---- making a new cluster --------------------------------------------------------------------------------------------


def check_force(stored: Identity, configuration: Configuration, peers: Peers) -> None:
    """Raise Stop if a new cluster of this member would be a second one. `Succession` would find that too, but only
    after the member's directory has been replaced."""
    ours = stored.cluster_id
    others = {id: address for id, address in configuration.addresses.items() if id != stored.member_id}
    responses = peers.statuses(others.values()) if others else {}
    if address := _find_successor(ours, others, configuration.incarnations, responses):
        raise Stop(f"makes no new cluster: the member at {address} belongs to one that was made of the same data")
    own_cluster = {
        at: each for at, each in responses.items() if each.cluster_id == ours and each.id != stored.member_id
    }
    if address := _find_incumbent(stored.own_address, own_cluster):
        raise Stop(f"makes no new cluster: the present one has a majority without this member, as {address} reports")


def is_copy(former: Configuration, members: Mapping[int, str]) -> bool:
    """Whether a cluster of `members` has none of the addresses of the configuration `former`, whose data it gets."""
    addresses = {canonical(address) for address in former.addresses.values()}
    return bool(addresses) and addresses.isdisjoint(map(canonical, members.values()))


def former_peers(former: Configuration, members: Mapping[int, str], earlier: Iterable[str] = ()) -> tuple[str, ...]:
    """`Identity.former_peers` for a cluster of `members` that is made of the data of one with the configuration
    `former`. A cluster at other addresses is a copy, and has nothing to do with the original."""
    own = {canonical(address) for address in members.values()}
    addresses = {canonical(address): address for address in (*earlier, *former.addresses.values())}
    return () if is_copy(former, members) else tuple(address for key, address in addresses.items() if key not in own)
