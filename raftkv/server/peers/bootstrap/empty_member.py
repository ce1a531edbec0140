"""Decides whether a running member with an empty directory may help to found a cluster.

An empty node cannot tell a first start from a lost disk. So it founds a cluster only if it has no evidence that a peer
has data, and its `FoundingRule` is met.

Under the rule ALL, a member does not even vote until it has heard from all founders. So the first leader needs a
majority in which every member has found all founders empty. Suppose that an earlier cluster had committed a write. That
majority overlaps the one that stored the write, so one of its members has lost the write and then polled the others. It
would have found any surviving copy.
"""

import math
from collections.abc import Mapping
from dataclasses import replace
from enum import Enum
from typing import Final

from raftkv.common.protocol.addresses import is_loopback
from raftkv.common.protocol.cluster_ids import share_origin
from raftkv.core.raft.tracker.quorum import is_quorum
from raftkv.core.raft.types import is_another_incarnation
from raftkv.core.storage.interface import Identity
from raftkv.server.peers.bootstrap.start import is_another_place
from raftkv.server.peers.bootstrap.types import (
    Action,
    FoundingRule,
    Misplaced,
    State,
)
from raftkv.server.peers.membership import Membership, entry_at, entry_of, is_related, tokens_differ
from raftkv.wire import raft_pb2 as wire

PERMISSION_S: Final = 15.0
"""How long a permission to found lasts; `raftkv init` renews it while it runs. Without an expiry, a failed `init` could
let the nodes found a cluster much later."""


def founding_rule(setting: str, founders: Mapping[int, str], follows_etcd: bool = False) -> FoundingRule:
    """Return the rule that a value of the setting FOUNDING means for these founders.

    With `auto`, a majority suffices on loopback, where people start two of three nodes to try things out. It also
    suffices for `raftkv-etcd`, since installers of etcd may wait for a leader before they start the last member."""
    if setting == "init":
        return FoundingRule.INIT
    if setting == "majority" or follows_etcd or all(map(is_loopback, founders.values())):
        return FoundingRule.MAJORITY
    return FoundingRule.ALL


class Sign(Enum):
    """The evidence of an existing cluster in a peer's status."""

    NONE = "no data"
    CLUSTER_ID = "no data, but perhaps the id of a cluster that has this member as a founder"
    OWN_DATA = "data of a cluster that has this member as a founder"
    OTHER_DATA = "data of any other cluster"
    OTHER_TOKEN = "data of a cluster with another token, beside which the operator wants a new one"


def sign_in(status: wire.StatusReply, peer: int, stored: Identity, membership: Membership) -> Sign:
    own = entry_of(stored.member_id, status) if status.id == peer and is_related(membership, status) else None
    # A peer with entries but no cluster id may have them from a first leader that failed before it committed any. They
    # must not block the next election, unless they show that this member has lost a data directory.
    names_another_incarnation = own is not None and is_another_incarnation(own.disk, stored.incarnation)
    has_data = bool(status.last_log_index) and (bool(status.cluster_id) or names_another_incarnation)
    if tokens_differ(stored.token, status.token):
        return Sign.OTHER_TOKEN if has_data else Sign.NONE
    if own is None or own.joined:
        return Sign.OTHER_DATA if has_data else Sign.NONE
    return Sign.OWN_DATA if has_data else Sign.CLUSTER_ID


class EmptyMember:
    """Collects evidence that a cluster exists.

    The `take_request` and `take_status` methods return the identity to store, so that the evidence survives a restart.
    If a cluster lists this member, the member stores that cluster's id and reports it to other empty members. It
    forgets the id only when no peer can have that cluster's data any more."""

    def __init__(self, stored: Identity, state: State, listen_s: float, rule: FoundingRule) -> None:
        """`listen_s`: how long to wait for an existing cluster to make contact. It must exceed the peers' backoff."""
        self._state = state
        self._rule = rule
        self._has_founding_begun = False
        """Whether all founders have been empty at the same time, or an election has been held. From then on, a founder
        that fails does not block the others."""
        self._permitted_until = -math.inf
        self._listen_s = listen_s
        self._peers_with_data = dict.fromkeys(stored.founders_with_data, b"")
        """Maps each peer that had data at the last contact to its cluster id, or to b"" if that cluster does not list
        this member.
        """
        self._empty_since: dict[int, float] = {}
        """Founder -> the time since which every poll has found it running and empty."""
        self._without_data: set[int] = set()
        """The peers whose latest status shows that they have no data of the cluster whose id is stored."""
        self._dropped_id = b""
        """The cluster id that this member has forgotten. It is not adopted again from empty peers that report it."""
        self._expects_contact_until = -math.inf
        self.warning = ""
        """A line for the log that says why the member waits, and what the operator can do."""

    def action(self, stored: Identity, now: float) -> Action:
        """Return what this empty member does now: FOUND, AWAIT_FOUNDERS, LISTEN or WAIT."""
        if self.expects_cluster(stored, now):
            self._permitted_until = -math.inf
            self._has_founding_begun = False
            return Action.WAIT
        if self._rule is FoundingRule.INIT:
            return Action.FOUND if now < self._permitted_until and not self.obstacle(stored, now) else Action.WAIT
        if not self.missing_founders(stored):
            self._has_founding_begun = True
            return Action.FOUND
        if self._state is State.EXISTING:
            return Action.WAIT
        if self._rule is FoundingRule.ALL and not self._has_founding_begun:
            return Action.AWAIT_FOUNDERS
        # A whole majority must have waited, since an existing cluster may be able to reach only one of its nodes.
        listeners = [peer for peer, since in self._empty_since.items() if now - since >= self._listen_s]
        has_listened = not self._listen_s or is_quorum(stored.members, [stored.member_id, *listeners])
        return Action.FOUND if has_listened else Action.LISTEN

    def missing_founders(self, stored: Identity) -> tuple[int, ...]:
        """Return the other founders that the latest poll has not found running and empty."""
        return tuple(sorted(stored.members.keys() - {stored.member_id, *self._empty_since}))

    def take_election(self) -> None:
        """Record that an election has been held. A term begins only after a majority has granted its pre-votes."""
        self._has_founding_begun = True

    def expects_cluster(self, stored: Identity, now: float) -> bool:
        """Whether the evidence or the command line says that a cluster exists."""
        return (
            bool(stored.cluster_id or self._peers_with_data)
            or now < self._expects_contact_until
            or self._state is State.JOIN
        )

    def permit(self, now: float) -> None:
        """Allow founding for PERMISSION_S. This is not stored, so neither a restart nor a disk image inherits it."""
        self._permitted_until = now + PERMISSION_S

    def obstacle(self, stored: Identity, now: float) -> str:
        """Return why this member could not found a cluster even with the permission of `raftkv init`; empty if it
        could."""
        if self._state is State.JOIN:
            return "only joins: it has --join, or data that were set aside in a folder replaced-* of its directory"
        if later := sorted(stored.later_members):
            return f"knows that member {later[0]} may still have the data of cluster {stored.cluster_id.hex()[:8]}"
        if self.expects_cluster(stored, now):
            return "has heard of a cluster that may still have data"
        if silent := self.missing_founders(stored):
            return f"gets no response from member {silent[0]} at {stored.members[silent[0]]}"
        return ""

    def take_request(self, stored: Identity, sender: int, header: wire.Identity) -> Identity:
        """Record an accepted request whose sender knows a cluster id, or an earlier incarnation of this member."""
        self._without_data.clear()
        return self._add_peer_with_data(
            self._adopt_cluster_id(stored, header.cluster_id, header.token), sender, header.cluster_id
        )

    def take_refused(self, stored: Identity, header: wire.Identity, now: float) -> None:
        """Record a refused request. Its cluster has a member at this address, perhaps with another id, so this node
        founds no cluster while such requests keep arriving."""
        if header.cluster_id and not tokens_differ(stored.token, header.token):
            self._expects_contact_until = now + 2 * self._listen_s
            self.warning = (
                f"has no data, and cluster {header.cluster_id.hex()[:8]} expects its member {header.recipient} at this "
                "address; if this lasts, start this node with that id, --join and the addresses of members "
                "(or --initial-cluster-state=existing and the present --initial-cluster)"
            )

    def take_status(
        self, stored: Identity, membership: Membership, peer: int, status: wire.StatusReply | None, now: float
    ) -> Identity:
        """Record the result of polling a peer; `status` is None if it has not responded. Raises Misplaced."""
        self._without_data.discard(peer)
        since = self._empty_since.pop(peer, now)
        if status is None:
            return stored
        sign = sign_in(status, peer, stored, membership)
        if sign in (Sign.OWN_DATA, Sign.OTHER_DATA):
            check_place(stored, membership, status)
            self._peers_with_data[peer] = status.cluster_id if sign is Sign.OWN_DATA else b""
            self._warn_if_not_a_member(membership, peer, status)
        else:
            self._peers_with_data.pop(peer, None)
            self._empty_since[peer] = since
        if sign is Sign.OWN_DATA and status.leader_id and share_origin(status.cluster_id, stored.cluster_id):
            stored = _without_cluster(stored)
        if sign is Sign.OWN_DATA or (sign is Sign.CLUSTER_ID and status.cluster_id != self._dropped_id):
            stored = self._adopt_cluster_id(stored, status.cluster_id, status.token)
        if stored.cluster_id and (
            sign in (Sign.NONE, Sign.CLUSTER_ID) or status.cluster_id not in (b"", stored.cluster_id)
        ):
            self._without_data.add(peer)
            stored = self._drop_id_if_all_are_empty(stored)
        else:
            # Forget which peers were empty: they may have received data from this peer since they responded.
            self._without_data.clear()
        return self._record_founders_with_data(stored)

    def _record_founders_with_data(self, stored: Identity) -> Identity:
        founders = frozenset() if stored.cluster_id else frozenset(self._peers_with_data.keys() & stored.members.keys())
        return replace(stored, founders_with_data=founders)

    def _adopt_cluster_id(self, stored: Identity, cluster_id: bytes, token: bytes = b"") -> Identity:
        if cluster_id and not stored.cluster_id:
            return replace(stored, cluster_id=cluster_id, token=stored.token or token)
        return stored

    def _add_peer_with_data(self, stored: Identity, peer: int, cluster_id: bytes) -> Identity:
        self._peers_with_data[peer] = cluster_id
        if stored.members and peer not in stored.members:
            # The peer is not a founder, so this member has no address at which to poll it again. Store that the peer
            # had data.
            return replace(stored, later_members=stored.later_members | {peer})
        return stored

    def _warn_if_not_a_member(self, membership: Membership, peer: int, status: wire.StatusReply) -> None:
        own = membership.address_of(membership.me)
        if status.cluster_id and entry_at(own, status) is None:
            add = (
                "MEMBER ADD with a free id" if entry_of(membership.me, status) else f"MEMBER ADD {membership.me}={own}"
            )
            self.warning = (
                f"does not start a new cluster: the node at {membership.address_of(peer)} has the data of cluster "
                f"{status.cluster_id.hex()[:8]}, which has no member at {own}. To join that cluster, add this member "
                f"({add}, or `etcdctl member add`). Otherwise correct the list of members, and use a new directory"
            )

    def _drop_id_if_all_are_empty(self, stored: Identity) -> Identity:
        if not stored.members or not stored.members.keys() - {stored.member_id} <= self._without_data:
            return stored
        if stored.later_members:
            nodes = ", ".join(map(str, sorted(stored.later_members)))
            self.warning = (
                f"all founding members have lost the data of cluster {stored.cluster_id.hex()}, but node {nodes} may "
                'still have it: recover from there, as "Loss of a majority" in the manual says. Only if that data is '
                "lost too, stop the founding members, and restore a backup or start them with new directories"
            )
            return stored
        self._dropped_id = stored.cluster_id
        self._without_data.clear()
        return self._adopt_cluster_id(_without_cluster(stored), max(self._peers_with_data.values(), default=b""))


def _without_cluster(stored: Identity) -> Identity:
    return replace(stored, cluster_id=b"", joined=0, removed_by=0, later_members=frozenset())


def check_place(stored: Identity, membership: Membership, status: wire.StatusReply) -> None:
    """Raise Misplaced if the stored identity does not match the member that a cluster has committed at this node's
    address. That is so if the member has another id, was added after this directory was created, or belongs to another
    cluster. Only a cluster with a leader counts.
    """
    entry = entry_at(membership.address_of(membership.me), status)
    if entry is None or not status.leader_id or not status.cluster_id or entry.joined > status.commit_index:
        return
    if entry.id != stored.member_id or (entry.joined and is_another_place(stored, status.cluster_id, entry.joined)):
        raise Misplaced(f"has no data, and cluster {status.cluster_id.hex()[:8]} has it as its member {entry.id}")
