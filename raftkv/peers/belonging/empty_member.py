"""Decides whether a running member with an empty directory may help to found a cluster.

It may only if it has no sign of data, and has heard all founders or listened long enough. With FOUNDING = init it
has to hear all founders, and needs the operator's permission too.
"""

from __future__ import annotations

import math
from dataclasses import replace
from enum import Enum
from typing import Final

from raftkv.peers.belonging.start import is_another_place
from raftkv.peers.belonging.types import (
    Action,
    Misplaced,
    State,
)
from raftkv.peers.membership import Membership, entry_at, entry_of, is_related, tokens_differ
from raftkv.protocol.cluster_ids import share_origin
from raftkv.raft.tracker.quorum import is_quorum
from raftkv.raft.types import is_another_incarnation
from raftkv.storage.interface import Identity
from raftkv.wire import raft_pb2 as wire

PERMISSION_S: Final = 15.0
"""`raftkv init` renews its permission while it runs. One that lasted could found a cluster when nobody expects it."""


class Sign(Enum):
    """What a peer's status shows to an empty member."""

    NONE = "no data"
    CLUSTER_ID = "no data, but perhaps the id of a cluster that has this member as a founder"
    OWN_DATA = "data of a cluster that has this member as a founder"
    OTHER_DATA = "data of any other cluster"
    OTHER_TOKEN = "data of a cluster with another token, beside which the operator wants a new one"


def sign_in(status: wire.StatusReply, peer: int, stored: Identity, membership: Membership) -> Sign:
    own = entry_of(stored.member_id, status) if status.id == peer and is_related(membership, status) else None
    # Entries that nobody has committed may be those of a first leader that has failed. They must not hold up the next
    # attempt, unless they show that this member has lost a directory.
    names_another_incarnation = own is not None and is_another_incarnation(own.disk, stored.incarnation)
    has_data = bool(status.last_log_index) and (bool(status.cluster_id) or names_another_incarnation)
    if tokens_differ(stored.token, status.token):
        return Sign.OTHER_TOKEN if has_data else Sign.NONE
    if own is None or own.joined:
        return Sign.OTHER_DATA if has_data else Sign.NONE
    return Sign.OWN_DATA if has_data else Sign.CLUSTER_ID


class EmptyMember:
    """Collects the signs of data. The `take` methods return what the member has to store, so that a sign outlasts a
    restart. The id of a cluster that names this member is such a sign, which the member passes on in its status. It
    drops the id only when no peer can have that cluster's data any more."""

    def __init__(self, stored: Identity, state: State, listen_s: float, needs_init: bool = False) -> None:
        """`listen_s`: longer than any member of a cluster pauses between two attempts to reach this one."""
        self._state = state
        self._needs_init = needs_init
        self._permitted_until = -math.inf
        self._listen_s = listen_s
        self._holders = dict.fromkeys(stored.founders_with_data, b"")
        """Peer that had data when this member last heard of it -> its cluster's id, if that names this member."""
        self._empty_since: dict[int, float] = {}
        """Founder -> since when it has responded without data, each time."""
        self._without_data: set[int] = set()
        """The peers whose latest status shows that they have no data of the cluster whose id is stored."""
        self._dropped_id = b""
        """Empty peers may still pass this id on."""
        self._called_until = -math.inf
        self.warning = ""
        """What the operator has to know of the wait."""

    def action(self, stored: Identity, now: float) -> Action:
        """FOUND, LISTEN or WAIT."""
        if self.expects_cluster(stored, now):
            self._permitted_until = -math.inf
            return Action.WAIT
        if self._needs_init:
            return Action.FOUND if now < self._permitted_until and not self.obstacle(stored, now) else Action.WAIT
        if stored.members.keys() <= {stored.member_id, *self._empty_since}:
            return Action.FOUND
        if self._state is State.EXISTING:
            return Action.WAIT
        # Each member of the majority has to have listened, since the cluster may reach only one of them.
        listeners = [peer for peer, since in self._empty_since.items() if now - since >= self._listen_s]
        has_listened = not self._listen_s or is_quorum(stored.members, [stored.member_id, *listeners])
        return Action.FOUND if has_listened else Action.LISTEN

    def expects_cluster(self, stored: Identity, now: float) -> bool:
        """Whether a sign, or the command line, says that a cluster exists."""
        return bool(stored.cluster_id or self._holders) or now < self._called_until or self._state is State.JOIN

    def permit(self, now: float) -> None:
        """Never stored: a copy of the directory, or a later start, must not have the permission."""
        self._permitted_until = now + PERMISSION_S

    def obstacle(self, stored: Identity, now: float) -> str:
        """Why a permission would not let this member found a cluster; empty if it would."""
        if self._state is State.JOIN:
            return "only joins: it has --join, or data that were set aside in a folder replaced-* of its directory"
        if later := sorted(stored.later_members):
            return f"knows that member {later[0]} may still have the data of cluster {stored.cluster_id.hex()[:8]}"
        if self.expects_cluster(stored, now):
            return "has heard of a cluster that may still have data"
        if silent := sorted(stored.members.keys() - {stored.member_id, *self._empty_since}):
            return f"gets no response from member {silent[0]} at {stored.members[silent[0]]}"
        return ""

    def take_request(self, stored: Identity, sender: int, header: wire.Identity) -> Identity:
        """For a request that was admitted, from a member that knows a cluster or an earlier directory of this one."""
        self._without_data.clear()
        return self._add_holder(self._adopt(stored, header.cluster_id, header.token), sender, header.cluster_id)

    def take_refused(self, stored: Identity, header: wire.Identity, now: float) -> None:
        """A cluster has a member at this address, perhaps with another id. It will call again."""
        if header.cluster_id and not tokens_differ(stored.token, header.token):
            self._called_until = now + 2 * self._listen_s
            self.warning = (
                f"has no data, and cluster {header.cluster_id.hex()[:8]} expects its member {header.recipient} at this "
                "address; if this lasts, start this node with that id, --join and the addresses of members "
                "(or --initial-cluster-state=existing and the present --initial-cluster)"
            )

    def take_status(
        self, stored: Identity, membership: Membership, peer: int, status: wire.StatusReply | None, now: float
    ) -> Identity:
        """`status` is that from the peer's address; None: no response. Raises Misplaced."""
        self._without_data.discard(peer)
        since = self._empty_since.pop(peer, now)
        if status is None:
            return stored
        sign = sign_in(status, peer, stored, membership)
        if sign in (Sign.OWN_DATA, Sign.OTHER_DATA):
            check_place(stored, membership, status)
            self._holders[peer] = status.cluster_id if sign is Sign.OWN_DATA else b""
            self._warn_of(membership, peer, status)
        else:
            self._holders.pop(peer, None)
            self._empty_since[peer] = since
        if sign is Sign.OWN_DATA and status.leader_id and share_origin(status.cluster_id, stored.cluster_id):
            stored = _without_cluster(stored)
        if sign is Sign.OWN_DATA or (sign is Sign.CLUSTER_ID and status.cluster_id != self._dropped_id):
            stored = self._adopt(stored, status.cluster_id, status.token)
        if stored.cluster_id and (
            sign in (Sign.NONE, Sign.CLUSTER_ID) or status.cluster_id not in (b"", stored.cluster_id)
        ):
            self._without_data.add(peer)
            stored = self._drop_id_if_all_are_empty(stored)
        else:
            self._without_data.clear()  # the others may have got data from this peer since they responded
        return self._with_holders(stored)

    def _with_holders(self, stored: Identity) -> Identity:
        founders = frozenset() if stored.cluster_id else frozenset(self._holders.keys() & stored.members.keys())
        return replace(stored, founders_with_data=founders)

    def _adopt(self, stored: Identity, cluster_id: bytes, token: bytes = b"") -> Identity:
        if cluster_id and not stored.cluster_id:
            return replace(stored, cluster_id=cluster_id, token=stored.token or token)
        return stored

    def _add_holder(self, stored: Identity, peer: int, cluster_id: bytes) -> Identity:
        self._holders[peer] = cluster_id
        if stored.members and peer not in stored.members:
            # This member has no address at which it could ask that peer again.
            return replace(stored, later_members=stored.later_members | {peer})
        return stored

    def _warn_of(self, membership: Membership, peer: int, status: wire.StatusReply) -> None:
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
        return self._adopt(_without_cluster(stored), max(self._holders.values(), default=b""))


def _without_cluster(stored: Identity) -> Identity:
    return replace(stored, cluster_id=b"", joined=0, removed_by=0, later_members=frozenset())


def check_place(stored: Identity, membership: Membership, status: wire.StatusReply) -> None:
    """Raises Misplaced."""
    entry = entry_at(membership.address_of(membership.me), status)
    if entry is None or not status.leader_id or not status.cluster_id or entry.joined > status.commit_index:
        return
    if entry.id != stored.member_id or (entry.joined and is_another_place(stored, status.cluster_id, entry.joined)):
        raise Misplaced(f"has no data, and cluster {status.cluster_id.hex()[:8]} has it as its member {entry.id}")
