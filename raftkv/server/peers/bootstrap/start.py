"""Decides before a node's start at which address it listens, and in which cluster.

A data directory that has log entries never changes its cluster. An empty one may: the node becomes the member that a
running cluster has at its address.
"""

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace

from raftkv.common.protocol.addresses import canonical
from raftkv.common.protocol.cluster_ids import is_derived, share_origin
from raftkv.core.raft.types import LOST_INCARNATION, NO_INCARNATION
from raftkv.core.storage.interface import Identity
from raftkv.server.peers.bootstrap.types import (
    Action,
    CannotJoin,
    CommandLine,
    NoLeader,
    NoMajority,
    NotAMember,
    Peers,
    Place,
    Search,
    Superseded,
)
from raftkv.server.peers.membership import digest_of, entry_at, entry_of, has_member, tokens_differ
from raftkv.wire import raft_pb2 as wire


def decide_start(stored: Identity | None, is_empty: bool, command: CommandLine, peers: Peers) -> Place:
    """Return the `Place` at which a node starts.

    `stored` is None if there is no data directory, and `is_empty` says that it has no entries. Raises CannotJoin or
    Superseded.
    """
    member = command.member
    founders = command.founders
    if stored is None or stored.member_id != member:
        if founders is None:
            return _join(None, True, command, peers)
        return _place_of_founder(command, founders, _ask_founders(command, founders, peers), peers)
    if founders is None or not stored.members or is_former_list(stored, founders):
        return _join(stored, is_empty, command, peers)
    may_found = is_empty and not stored.cluster_id
    if is_empty:
        command = replace(command, callers=stored.former_peers)
        statuses = _ask_founders(command, founders, peers)
        with suppress(CannotJoin):  # the node can start anyway, and wait for a leader or to be added
            place = _place_of_founder(command, founders, statuses, peers)
            if place.founders is None and is_another_place(stored, place.cluster_id, place.joined):
                return place
            may_found = may_found and place.action is Action.FOUND
    action = Action.FOUND if may_found else Action.SERVE
    return Place(stored.address or founders[member], founders=founders, action=action)


def is_former_list(stored: Identity, founders: Mapping[int, str]) -> bool:
    """Whether `founders` is the member list of an ancestor, because the command line was not updated after a recovery.
    The node then uses the list only to find its peers."""
    digest = digest_of(founders)
    return digest != digest_of(stored.members) and not {digest, b""}.isdisjoint(stored.former_lists)


def identity_at(place: Place, command: CommandLine, stored: Identity) -> Identity:
    """Return the identity to store in an empty directory. A directory with data keeps its own, and as in etcd, ignores
    the token of the command line."""
    if place.action is Action.JOIN:
        founders = dict(place.founders or {})
        stored = Identity(command.member, founders, stored.incarnation, place.cluster_id, place.address, place.joined)
    known = stored.token if stored.cluster_id else b""
    return replace(stored, token=place.token if place.is_current else command.token or known)


def _ask_founders(command: CommandLine, founders: Mapping[int, str], peers: Peers) -> list[wire.StatusReply]:
    """Return the statuses of the peers that know a cluster id. What looks like a first start may follow a lost disk.

    Raises CannotJoin if the cluster has another member id at this node's address. Otherwise the node would restart
    with `Misplaced` for ever."""
    address = founders[command.member]
    others = [other for other in (*founders.values(), *command.callers) if other != address]
    statuses = [each for each in ask_around(address, others, command.token, peers) if each.cluster_id]
    newest = newest_of(statuses)
    entry = entry_at(address, newest)
    if newest.leader_id and entry is not None and entry.id != command.member and entry.joined <= newest.commit_index:
        raise CannotJoin(
            f"cannot join the cluster: its member at {address} has the id {entry.id}, not {command.member}; start this "
            f"node as node {entry.id}, with --join and the addresses of members"
        )
    return statuses


def ask_around(own: str, others: Collection[str], token: bytes, peers: Peers) -> list[wire.StatusReply]:
    """Return the statuses of the clusters that an empty node at the address `own` could join.

    This excludes clusters with another token, and those whose member is already running at `own`. In that case the
    node has to fail when it binds the port, without having stored the running member's id."""
    responses = peers.statuses(others) if others else {}
    occupants = {
        status.cluster_id
        for address, status in responses.items()
        if canonical(address) == canonical(own) and has_member(status, status.id, own)
    }
    return [
        each for each in responses.values() if each.cluster_id not in occupants and not tokens_differ(token, each.token)
    ]


def _place_of_founder(
    command: CommandLine, founders: Mapping[int, str], statuses: Iterable[wire.StatusReply], peers: Peers
) -> Place:
    member = command.member
    address = founders[member]
    digest = digest_of(founders)
    others = [other for other in (*founders.values(), *command.callers) if other != address]
    ours = [status for status in statuses if status.members_digest == digest or has_member(status, member, address)]
    if not ours:
        return Place(address, founders=founders, action=Action.FOUND)
    status = newest_of(ours)
    entry = entry_of(member, status)
    if entry is None or entry.joined:
        return _join(None, True, replace(command, addresses=others), peers)
    is_founder = any(status.members_digest == digest for status in ours)
    return replace(_new_place(entry, status), founders=founders if is_founder else None)


def newest_of(statuses: Collection[wire.StatusReply]) -> wire.StatusReply:
    """Return the most up-to-date status, by commit index and then by the length of the log.

    Among clusters of the same origin, prefer one that has a leader, and then a derived one. A cluster is preferred
    only if a member with data reports it, since empty nodes may report the id of a cluster that no longer exists."""
    ids = {status.cluster_id for status in statuses if status.last_log_index}
    with_leader = {status.cluster_id for status in statuses if status.leader_id}

    def rank(cluster_id: bytes) -> tuple[bool, bool]:
        return cluster_id in with_leader, is_derived(cluster_id)

    current = [
        status
        for status in statuses
        if not any(share_origin(other, status.cluster_id) and rank(other) > rank(status.cluster_id) for other in ids)
    ]
    return max(current, key=lambda status: (status.commit_index, status.last_log_index), default=wire.StatusReply())


def is_another_place(stored: Identity, cluster_id: bytes, joined: int) -> bool:
    """Whether the directory was created for another cluster, or before the member was added at the index `joined`."""
    return stored.cluster_id not in (b"", cluster_id) or joined > stored.joined


def _join(stored: Identity | None, is_empty: bool, command: CommandLine, peers: Peers) -> Place:
    """Ask the leader for this member's address. This is repeated at each start, since the address may have changed.

    An earlier node may have had the same id; old entries still name it. To tell the two apart, a new directory records
    the index of the entry that added this node. Only a leader that has just served a read may supply this index, since
    a partitioned one may know only the earlier node. The entry must be committed: otherwise a new leader may discard
    it, and a repeated MEMBER ADD with a lower index would seem to add the earlier node."""
    member = command.member
    own = stored.address or stored.members.get(member, "") if stored else ""
    try:
        search = Search.AGAIN if own else Search.FIRST_TIME
        address, status = _find_leader(stored, command, peers, search, member if is_empty else 0)
    except NoLeader as error:
        if stored is not None and own:
            return Place(own, stored.cluster_id, others=tuple(command.addresses))
        raise NoMajority(f"cannot join the cluster: {error}; name members that are running") from None
    if stored is not None and not is_empty and stored.cluster_id not in (b"", status.cluster_id):
        problem = f"the cluster at {address}: this node's directory belongs to another cluster"
        check_not_replaced(stored, address, status)
        warning = f"does not join {problem}, in which the node stays; take that address out of the command line"
        return Place(own, stored.cluster_id, others=tuple(command.addresses), warning=warning)
    entry = entry_of(member, status)
    if entry is None:
        raise NotAMember(member, status)
    if stored is not None and is_empty and is_another_place(stored, status.cluster_id, entry.joined):
        stored = None
    if not command.repairs and entry.disk != NO_INCARNATION:
        _refuse_other_directory(stored, entry)
    if stored is not None and stored.members and not stored.cluster_id and entry.joined:
        raise CannotJoin(
            f"cannot join the cluster: this node's directory was made for a founding member, but node {member} was "
            "added later; give this node a new directory"
        )
    return replace(_new_place(entry, status), action=Action.SERVE if stored else Action.JOIN)


def _find_leader(
    stored: Identity | None, command: CommandLine, peers: Peers, search: Search, confirms: int
) -> tuple[str, wire.StatusReply]:
    """Return the address and the status of the leader that this node should join.

    An address in the command line may now belong to another cluster. So this prefers the leader of the stored cluster
    id, or if none is stored, a leader that lists this member.
    """

    def is_own(status: wire.StatusReply) -> bool:
        if stored is not None and stored.cluster_id:
            return status.cluster_id == stored.cluster_id
        return entry_of(command.member, status) is not None

    first = peers.leader(command.addresses, search, confirms)
    if not is_own(first[1]):
        for address, status in peers.statuses(command.addresses).items():
            if status.role == "leader" and is_own(status):
                return peers.leader([address], search, confirms)
    return first


def check_not_replaced(stored: Identity, address: str, status: wire.StatusReply) -> None:
    """Raise Superseded if `status` is from the leader of another cluster that has added a learner at this node's
    address. The origins are not compared, because a restore by etcdutl does not preserve the origin."""
    if stored.may_give_way_to(status.cluster_id) and awaited_learner(stored.own_address, status):
        raise Superseded(
            f"cluster {stored.cluster_id.hex()[:8]} gives way to cluster {status.cluster_id.hex()[:8]} at {address}, "
            f"which has added a member at {stored.own_address}, while this directory belongs to another cluster"
        )


def awaited_learner(address: str, status: wire.StatusReply) -> wire.Member | None:
    """Return the learner at this address, if `status` is from a leader that has committed the learner's addition."""
    entry = entry_at(address, status)
    if status.role != "leader" or entry is None or not entry.is_learner or entry.joined > status.commit_index:
        return None
    return entry


def _refuse_other_directory(stored: Identity | None, entry: wire.Member) -> None:
    member = entry.id
    or_replace = f"or remove the node and add it again (MEMBER REMOVE {member}, MEMBER ADD {member}=<address>)"
    if stored is None and (entry.is_wiped or not entry.is_learner):
        why = (
            "has lost its directory already" if entry.is_wiped else "has a vote, so it should have a directory already"
        )
        raise CannotJoin(
            f"cannot join the cluster: node {member} {why}, and REPAIR is off; start it with that directory "
            f"(--data-dir), {or_replace}"
        )
    if stored is not None and entry.disk not in (b"", stored.incarnation) and entry.joined >= stored.joined:
        raise CannotJoin(
            f"cannot join the cluster: the vote of node {member} belongs to another data directory; start the node "
            f"with that directory, {or_replace}"
        )


def _new_place(entry: wire.Member, status: wire.StatusReply) -> Place:
    """Return the `Place` for a new data directory. If the member has had another directory, `joined` is at least the
    commit index. Without that, the member could vote with its new directory because of an old configuration entry that
    names no incarnation."""
    joined = max(entry.joined, status.commit_index) if entry.disk not in (b"", NO_INCARNATION) else entry.joined
    others = tuple(each.address for each in status.members)
    return Place(entry.address, status.cluster_id, True, joined, others, token=status.token, action=Action.JOIN)


def decide_repair(
    stored: Identity | None, incarnations: Collection[bytes], address: str, command: CommandLine, peers: Peers
) -> Place:
    """Return the `Place` of a damaged node that listens at `address`. `incarnations` are those that its log files name.
    Raises CannotJoin unless a leader can repair the node."""
    member = command.member
    try:
        _, status = _find_leader(stored, command, peers, Search.REPAIR, member)
    except NoLeader as error:
        silent = [each for each in error.silent if each != address]
        advice = f"start the members at {', '.join(silent)}" if silent else "wait until the others have one"
        raise CannotJoin(f"only a leader can repair this member: {advice}, then start this node again") from None
    entry = entry_of(member, status)
    if stored is not None and stored.cluster_id:
        is_its_own = stored.cluster_id == status.cluster_id
    else:
        is_its_own = (
            entry is None or entry.disk in (b"", NO_INCARNATION, LOST_INCARNATION) or set(incarnations) <= {entry.disk}
        )
    if not is_its_own:
        raise CannotJoin("it is not repaired, since it belongs to another cluster or member: check --data-dir")
    if entry is None or not has_member(status, member, address):
        raise CannotJoin(f"it is not repaired, since the cluster has no node {member} at {address} (see MEMBER LIST)")
    return replace(_new_place(entry, status), address=address)
