"""Detects and describes a *rival*: a second cluster that has data, and runs at the address of a peer.

Each cluster may have acknowledged writes that the other lacks, so only the operator can choose which one to keep.
"""

from raftkv.common.protocol.cluster_ids import is_derived, is_marked_as_copy, share_origin
from raftkv.core.raft.types import is_another_incarnation
from raftkv.server.peers.membership import Membership, entry_at, has_member, is_related
from raftkv.wire import raft_pb2 as wire


def describe_rival(membership: Membership, has_leader: bool, peer: int, address: str, status: wire.StatusReply) -> str:
    """Return a line about a rival cluster, for the log and for DOCTOR. The line is empty unless this peer or former
    peer belongs to a rival."""
    if not _is_rival(membership, peer, address, status):
        return ""
    ours, theirs = membership.cluster_id.hex()[:8], status.cluster_id.hex()[:8]
    is_older = _is_older(membership, has_leader, peer, status)
    age = "the older one is not known" if is_older is None else f"{ours if is_older else theirs} is the older one"
    return (
        f"there are two clusters: node {membership.me} at {membership.address_of(membership.me)} belongs to {ours} and "
        f"knows {'a' if has_leader else 'no'} leader, but node {status.id} at {address} belongs to {theirs} and knows "
        f"{'a' if status.leader_id else 'no'} leader; {age}"
    )


def _is_rival(membership: Membership, peer: int, address: str, status: wire.StatusReply) -> bool:
    ours, theirs = membership.cluster_id, status.cluster_id
    if not (ours and status.last_log_index) or theirs in (b"", ours):
        return False
    if peer not in membership.addresses:  # a former peer's machine is free for other uses, such as a test of a backup
        if entry_at(membership.address_of(membership.me), status) is not None:
            # The other cluster lists this member's address, so its origin does not matter: empty members may have
            # founded it.
            return bool(status.leader_id)
        is_original = membership.replaces_original and theirs in membership.ancestors
        return share_origin(ours, theirs) and bool(status.leader_id) and (is_original or not is_marked_as_copy(theirs))
    # If the founders have lost their data and founded a new cluster, the new cluster does not list the members that
    # were added to the old one. So it is enough that the other cluster lists the peer at this address.
    return is_related(membership, status) or has_member(status, status.id, address)


def _is_older(membership: Membership, has_leader: bool, peer: int, status: wire.StatusReply) -> bool | None:
    """Whether this member's cluster is older than the peer's; None: not known.

    Clocks can't be trusted for this. An ancestor is older than a cluster derived from it. Otherwise the older cluster
    is the one whose log records an incarnation of the other's node. If the same founders have founded both, the one
    with a leader is the younger: its founding took a majority away from the other."""
    ours, theirs = membership.cluster_id, status.cluster_id
    if theirs in membership.ancestors or ours in status.ancestors:
        return ours in status.ancestors
    if share_origin(ours, theirs) and is_derived(ours) != is_derived(theirs):
        return is_derived(theirs)
    own = entry_at(membership.address_of(membership.me), status)
    has_known_peer = is_another_incarnation(membership.incarnations.get(peer, b""), b"")
    is_known_to_peer = own is not None and is_another_incarnation(own.disk, b"")
    if has_known_peer != is_known_to_peer:
        return has_known_peer
    is_founded_twice = status.members_digest == membership.digest and not (is_derived(ours) or is_derived(theirs))
    return not has_leader if is_founded_twice and has_leader != bool(status.leader_id) else None
