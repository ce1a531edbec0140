"""Finds a member's id for etcd's command line, which has only names and addresses."""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from raftkv.common.protocol.addresses import canonical
from raftkv.core.storage.interface import Identity
from raftkv.server.peers.bootstrap.start import ask_around, awaited_learner, check_not_replaced, newest_of
from raftkv.server.peers.bootstrap.types import (
    REMOVED,
    CannotJoin,
    NoLeader,
    Peers,
    Search,
    State,
)
from raftkv.server.peers.membership import entry_at, entry_of


class MemberArguments(NamedTuple):
    """The arguments of `raftkv-node` that say which member it is."""

    id: int
    addresses: Sequence[str] = ()
    join: Sequence[str] = ()


class NotAdded(CannotJoin):
    """The cluster has no member at this node's address."""


def identify_new(own: str, listed: Sequence[str], state: State, token: bytes, peers: Peers) -> MemberArguments:
    """Find the id of a node at the address `own` that has no data directory. Founders get the ids 1, 2, ... in the
    order of `listed`. But if a running cluster has another id at this address, the node joins with that one.
    Raises CannotJoin."""
    others = [address for address in listed if address != own]
    if state is State.NEW:
        id = _id_in_cluster(own, others, token, peers)
        position = listed.index(own) + 1
        return MemberArguments(position, listed) if id in (0, position) else MemberArguments(id, join=others)
    try:
        _, status = peers.leader(others, Search.FIRST_TIME)
    except NoLeader as error:
        advice = "start a majority of its members; a cluster that has never run needs --initial-cluster-state=new"
        raise CannotJoin(f"cannot join the cluster: {error}; {advice}") from None
    if (entry := entry_at(own, status)) is None:
        raise NotAdded(f"cannot join the cluster: it has no member at {own}")
    return MemberArguments(entry.id, join=others)


def identify_again(
    stored: Identity, is_empty: bool, listed: Sequence[str], state: State, token: bytes, peers: Peers
) -> MemberArguments:
    """Find the id of a node that has a data directory. As in etcd, a directory with data overrides the flags. They only
    supply addresses of peers, which a founder needs for a repair if members were added later. Raises CannotJoin or
    Superseded."""
    founders = {canonical(address) for address in stored.members.values()}
    own = stored.own_address
    others = [address for address in dict.fromkeys([*listed, *founders]) if canonical(address) != canonical(own)]
    if is_empty and (id := _id_in_cluster(own, others, token, peers)) not in (0, stored.member_id):
        return MemberArguments(id, join=others)
    has_grown = stored.cluster_id and len(listed) > 1 and any(canonical(each) not in founders for each in listed)
    if stored.cluster_id and not is_empty and (has_grown or state is State.EXISTING):
        listed = _without_foreign_clusters(stored, listed, peers)
    if founders and not has_grown:
        return MemberArguments(stored.member_id, [f"{id}={address}" for id, address in stored.members.items()])
    return MemberArguments(stored.member_id, join=listed or [own])


def _id_in_cluster(own: str, others: Collection[str], token: bytes, peers: Peers) -> int:
    newest = newest_of(ask_around(own, others, token, peers))
    entry = entry_at(own, newest)
    return entry.id if entry is not None and newest.commit_index else 0


def _without_foreign_clusters(stored: Identity, addresses: Sequence[str], peers: Peers) -> list[str]:
    """Return the addresses without those at which another cluster responds, such as the original after a restore.
    Raises CannotJoin or Superseded if a leader has added a new member at this node's address."""
    own = stored.own_address
    others = [each for each in addresses if canonical(each) != canonical(own)]
    responses = peers.statuses(others) if others else {}
    for address, status in responses.items():
        check_not_replaced(stored, address, status)
        if status.cluster_id != stored.cluster_id or (entry := awaited_learner(own, status)) is None:
            continue
        advice = f"to start the member that was added at {own}, move the folder `member` out of the data directory"
        if entry_of(stored.member_id, status) is None and entry.joined > stored.joined:
            raise CannotJoin(f"{REMOVED}, but this is still its old data directory; {advice}")
    ids = {address: status.cluster_id for address, status in responses.items()}
    return [each for each in addresses if ids.get(each, b"") in (b"", stored.cluster_id)]
