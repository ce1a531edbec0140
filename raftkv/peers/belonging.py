"""Decides which cluster a member belongs to, and whether it may found one.

From what the member has stored, its command line and what its peers say, it follows whether the member founds, joins,
waits, serves, or stops and says why. `raftkv-node`, `raftkv-etcd` and `RaftNode` all decide here. The module has no
files, sockets, clock or log, so tests/explorer runs it through all short sequences of an operator's moves.

* A directory with entries never changes its cluster. Its member stops when that cluster has a successor.
* A directory without entries is bound to nothing: its member takes the place that a leader confirms for its address.
* Empty members found a cluster only if they have no sign of data, and have heard all founders or listened long enough.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import Enum
from typing import Final, NamedTuple, Protocol

from raftkv.peers.membership import Membership, digest_of, entry_of, has_member, tokens_differ
from raftkv.protocol.addresses import canonical
from raftkv.protocol.cluster_ids import generation_of, is_later_copy, origin_of, succeeds
from raftkv.raft.tracker.quorum import is_quorum
from raftkv.raft.types import LOST_INCARNATION, NO_INCARNATION, Configuration, is_another_incarnation
from raftkv.storage.interface import Identity
from raftkv.wire import raft_pb2 as wire

REMOVED: Final = "the member has been permanently removed from the cluster"
"""etcd's words, for which launchers search the log."""


class Action(Enum):
    FOUND = "found"
    """The member may help to elect a first leader."""
    JOIN = "join"
    """Its empty directory gets the place that a running cluster has confirmed."""
    LISTEN = "listen"
    """It votes, but does not stand for election yet: a founder is silent, and a cluster may be about to call."""
    WAIT = "wait"
    """It waits for a leader, since data exist elsewhere."""
    SERVE = "serve"
    """It goes on with what its directory says."""


class State(Enum):
    """What the command line says of the cluster."""

    NEW = "new"
    EXISTING = "existing"
    """etcd ignores this once a directory exists, so installers set it at their second run, even if the members have
    never met. It counts unless all founders respond, and none has data."""
    JOIN = "join"


class Stop(Exception):
    """The member must not run as it is. The text is one line that says why, and what to do."""


class CannotJoin(Stop):
    """The cluster was not found, or refuses this node."""


class NotAMember(CannotJoin):
    """The cluster has no member with this node's id."""

    def __init__(self, member: int, status: wire.StatusReply) -> None:
        members = ", ".join(f"{each.id}={each.address}" for each in status.members)
        self.problem = f"cannot join the cluster: node {member} is not one of its members ({members})"
        super().__init__(f"{self.problem}; add it first, with the client's command ADD {member}=<address>")


class Superseded(Stop):
    """Another cluster has taken the place of the member's. The member must not start again by itself."""


class Misplaced(Stop):
    """The member is empty, and its cluster knows it as another one than it has assumed. It has to start again."""


class NoLeader(Exception):
    def __init__(self, reason: str, silent: Sequence[str] = ()) -> None:
        super().__init__(reason)
        self.silent = silent
        """The addresses that have not responded."""


class Search(Enum):
    """Who looks for a leader. That decides how long the search takes."""

    FIRST_TIME = "a new node"
    AGAIN = "a node that can start without one"
    REPAIR = "a damaged node"


class Peers(Protocol):
    """What the members at some addresses say, and those that they name."""

    def statuses(self, addresses: Collection[str]) -> Mapping[str, wire.StatusReply]:
        """Address -> status, of those that respond."""

    def leader(self, addresses: Collection[str], search: Search, confirms: int = 0) -> tuple[str, wire.StatusReply]:
        """The leader's address and status. With `confirms`, the leader has just served a read, and has committed the
        entry that added the member with this id, if there is one. Raises NoLeader or CannotJoin."""


@dataclass(frozen=True, slots=True)
class CommandLine:
    member: int
    founders: Mapping[int, str] | None
    """None: the node joins a running cluster."""
    addresses: Collection[str]
    """Where to ask."""
    token: bytes = b""
    """`Identity.token`. A founding member ignores clusters that have another one."""
    repairs: bool = True
    """Whether a voter may start with another directory than the one that has its vote."""


@dataclass(frozen=True, slots=True)
class Place:
    """The address of a node, and what it has to know about its cluster before it starts."""

    address: str
    """The address at which it listens."""
    cluster_id: bytes = b""
    """Empty if not known yet."""
    is_current: bool = False
    """Whether the cluster has just supplied the address. Then it may be newer than the one in the node's own log."""
    joined: int = 0
    """Before the entry with this index, the node's id means another member or another directory; 0: not known."""
    others: tuple[str, ...] = ()
    """The addresses of members, as far as the operator and the cluster have named them."""
    founders: Mapping[int, str] | None = None
    """The founding members' addresses; None: the node is not one of them, or does not know them."""
    token: bytes = b""
    """`Identity.token` of the cluster, if that has responded."""
    action: Action = field(default=Action.SERVE, compare=False)


# ---- before the start ------------------------------------------------------------------------------------------------


def decide_start(stored: Identity | None, is_empty: bool, command: CommandLine, peers: Peers) -> Place:
    """`stored` is None if there is no directory; `is_empty`: it has no entries. Raises CannotJoin."""
    member, founders = command.member, command.founders
    if stored is None or stored.member_id != member:
        if founders is None:
            return _join(None, True, command, peers)
        return _place_of_founder(command, founders, _ask_founders(command, founders, peers), peers)
    if founders is None or not stored.members:
        return _join(stored, is_empty, command, peers)
    if is_empty:
        statuses = _ask_founders(command, founders, peers)
        with suppress(CannotJoin):  # it can wait for a leader, or to be added
            place = _place_of_founder(command, founders, statuses, peers)
            if place.founders is None and _is_another_place(stored, place.cluster_id, place.joined):
                return place
    action = Action.FOUND if is_empty and not stored.cluster_id else Action.SERVE
    return Place(stored.address or founders[member], founders=founders, action=action)


def identity_at(place: Place, command: CommandLine, stored: Identity) -> Identity:
    """What an empty directory has to store. As in etcd, one with data opens with any token."""
    if place.action is Action.JOIN:
        founders = dict(place.founders or {})
        stored = Identity(command.member, founders, stored.incarnation, place.cluster_id, place.address, place.joined)
    known = stored.token if stored.cluster_id else b""
    return replace(stored, token=place.token if place.is_current else command.token or known)


def _ask_founders(command: CommandLine, founders: Mapping[int, str], peers: Peers) -> list[wire.StatusReply]:
    """The directory may have been lost, so the cluster may run already. Raises CannotJoin if its leader has another
    member at this node's address: with the id of the command line, the node would be `Misplaced` after each start."""
    address = founders[command.member]
    others = [other for other in founders.values() if other != address]
    statuses = [each for each in _ask_around(address, others, command.token, peers) if each.cluster_id]
    newest = _newest(statuses)
    entry = _entry_at(address, newest)
    if newest.leader_id and entry is not None and entry.id != command.member and entry.joined <= newest.commit_index:
        raise CannotJoin(
            f"cannot join the cluster: its member at {address} has the id {entry.id}, not {command.member}; start this "
            f"node as node {entry.id}, with --join and the addresses of members"
        )
    return statuses


def _ask_around(own: str, others: Collection[str], token: bytes, peers: Peers) -> list[wire.StatusReply]:
    """The statuses from which an empty node may take its place. A cluster whose member runs at the address `own` has no
    place for it there: the node must fail to listen, and not store that member's id."""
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
    address, digest = founders[member], digest_of(founders)
    others = [other for other in founders.values() if other != address]
    ours = [status for status in statuses if status.members_digest == digest or has_member(status, member, address)]
    if not ours:
        return Place(address, founders=founders, action=Action.FOUND)
    status = _newest(ours)
    entry = entry_of(member, status)
    if entry is None or entry.joined:
        return _join(None, True, replace(command, addresses=others), peers)
    is_founder = any(status.members_digest == digest for status in ours)
    return replace(_new_place(entry, status), founders=founders if is_founder else None)


def _newest(statuses: Collection[wire.StatusReply]) -> wire.StatusReply:
    """That of the member with the longest log, among those whose cluster no other one succeeds. An id that only
    empty members pass on may be that of a cluster that is gone."""
    ids = {status.cluster_id for status in statuses if status.last_log_index}
    current = [status for status in statuses if not any(succeeds(other, status.cluster_id) for other in ids)]
    return max(current, key=lambda status: (status.commit_index, status.last_log_index), default=wire.StatusReply())


def _is_another_place(stored: Identity, cluster_id: bytes, joined: int) -> bool:
    return stored.cluster_id not in (b"", cluster_id) or joined > stored.joined


def _join(stored: Identity | None, is_empty: bool, command: CommandLine, peers: Peers) -> Place:
    """A node that has joined before asks too, since its address may have changed meanwhile.

    An earlier node may have had the same id; old entries still name it. To tell the two apart, a new directory records
    the index of the entry that added this node. Only a leader that has just served a read may supply this index, since
    a partitioned one may know only the earlier node. The entry must be committed: otherwise a new leader may discard
    it, and a repeated ADD with a lower index would seem to add the earlier node."""
    member = command.member
    own = stored.address or stored.members.get(member, "") if stored else ""
    try:
        search = Search.AGAIN if own else Search.FIRST_TIME
        address, status = peers.leader(command.addresses, search, member if is_empty else 0)
    except NoLeader as error:
        if stored is not None and own:
            return Place(own, stored.cluster_id, others=tuple(command.addresses))
        raise CannotJoin(f"cannot join the cluster: {error}; name members that are running") from None
    if stored is not None and not is_empty and stored.cluster_id not in (b"", status.cluster_id):
        raise CannotJoin(
            f"cannot join the cluster at {address}: this node's directory belongs to another cluster; "
            "after a restore or force-new-cluster, move the directory aside and start again; if that node has lost its "
            'directory and founded a new cluster, stop it, and see "Two clusters" in the manual; otherwise name '
            "members of this directory's cluster"
        )
    entry = entry_of(member, status)
    if entry is None:
        raise NotAMember(member, status)
    if stored is not None and is_empty and _is_another_place(stored, status.cluster_id, entry.joined):
        stored = None
    if not command.repairs and entry.disk != NO_INCARNATION:
        _refuse_other_directory(stored, entry)
    if stored is not None and stored.members and not stored.cluster_id and entry.joined:
        raise CannotJoin(
            f"cannot join the cluster: this node's directory was made for a founding member, but node {member} was "
            "added later; give this node a new directory"
        )
    return replace(_new_place(entry, status), action=Action.SERVE if stored else Action.JOIN)


def _refuse_other_directory(stored: Identity | None, entry: wire.Member) -> None:
    member = entry.id
    or_replace = f"or remove the node and add it again (REMOVE {member}, ADD {member}=<address>)"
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
    """The place of a new directory. If the log names the member's directories, none of its entries so far means this
    one, not even those of an earlier version, which name no directory."""
    joined = max(entry.joined, status.commit_index) if entry.disk not in (b"", NO_INCARNATION) else entry.joined
    others = tuple(each.address for each in status.members)
    return Place(entry.address, status.cluster_id, True, joined, others, token=status.token, action=Action.JOIN)


def decide_repair(
    stored: Identity | None, incarnations: Collection[bytes], address: str, command: CommandLine, peers: Peers
) -> Place:
    """The place of a damaged node that listens at `address`, if a leader can repair it. `incarnations` are those in its
    log files. Raises CannotJoin."""
    member = command.member
    try:
        _, status = peers.leader(command.addresses, Search.REPAIR, member)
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
        raise CannotJoin("it is not repaired, since it belongs to another cluster or member: name the node's own one")
    if entry is None or not has_member(status, member, address):
        raise CannotJoin(f"it is not repaired, since the cluster has no node {member} at {address} (see MEMBERS)")
    return replace(_new_place(entry, status), address=address)


# ---- etcd's command line, which has no ids ---------------------------------------------------------------------------


class MemberArguments(NamedTuple):
    """The arguments of `raftkv-node` that say which member it is."""

    id: int
    addresses: Sequence[str] = ()
    join: Sequence[str] = ()


class NotAdded(CannotJoin):
    """The cluster has no member at this node's address."""


def identify_new(own: str, listed: Sequence[str], state: State, token: bytes, peers: Peers) -> MemberArguments:
    """For a node without a directory, at the address `own`. The founders get the ids 1, 2, ... in the order of
    `listed`. But the directory may have been lost, and the cluster may know another id. Raises CannotJoin."""
    others = [address for address in listed if address != own]
    if state is State.NEW:
        id, position = _id_in_cluster(own, others, token, peers), listed.index(own) + 1
        return MemberArguments(position, listed) if id in (0, position) else MemberArguments(id, join=others)
    try:
        _, status = peers.leader(others, Search.FIRST_TIME)
    except NoLeader as error:
        advice = "start a majority of its members; a cluster that has never run needs --initial-cluster-state=new"
        raise CannotJoin(f"cannot join the cluster: {error}; {advice}") from None
    if (entry := _entry_at(own, status)) is None:
        raise NotAdded(f"cannot join the cluster: it has no member at {own}")
    return MemberArguments(entry.id, join=others)


def identify_again(
    stored: Identity, is_empty: bool, listed: Sequence[str], state: State, token: bytes, peers: Peers
) -> MemberArguments:
    """As in etcd, a directory with data counts, whatever the flags say. They only name members to ask, for example
    for a repair. A founding member needs them if the cluster has grown. Raises CannotJoin."""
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
    newest = _newest(_ask_around(own, others, token, peers))
    entry = _entry_at(own, newest)
    return entry.id if entry is not None and newest.commit_index else 0


def _without_foreign_clusters(stored: Identity, addresses: Sequence[str], peers: Peers) -> list[str]:
    """Return those addresses at which no other cluster responds, as the old one may after a restore. Raises CannotJoin
    if a leader waits for a new member in the place of this one."""
    own = stored.own_address
    others = [each for each in addresses if canonical(each) != canonical(own)]
    responses = peers.statuses(others) if others else {}
    for status in responses.values():
        entry = _entry_at(own, status)
        if status.role != "leader" or entry is None or not entry.is_learner or entry.joined > status.commit_index:
            continue
        advice = f"to start the member that was added at {own}, move the folder `member` out of the data directory"
        if status.cluster_id != stored.cluster_id:
            raise CannotJoin(f"the data directory belongs to another cluster, perhaps an earlier one; {advice}")
        if entry_of(stored.member_id, status) is None and entry.joined > stored.joined:
            raise CannotJoin(f"{REMOVED}, and the data directory is still its own; {advice}")
    ids = {address: status.cluster_id for address, status in responses.items()}
    return [each for each in addresses if ids.get(each, b"") in (b"", stored.cluster_id)]


def _entry_at(address: str, status: wire.StatusReply) -> wire.Member | None:
    return next((member for member in status.members if canonical(member.address) == canonical(address)), None)


# ---- a new cluster with old data -------------------------------------------------------------------------------------


def may_force_again(stored: Identity, configuration: Configuration) -> bool:
    """Whether --force-new-cluster may count although the previous start had it too: this member has begun the cluster
    alone, and needs others by now. So it counts on one member at most, even if it is left in the units of all.

    It never counts in a cluster that was founded, or forced by version 1.0.0, which ignored a flag that was left in."""
    me = stored.member_id
    was_forced_here = stored.members.keys() == {me} and generation_of(stored.cluster_id) > 0
    return was_forced_here and me in configuration.voters and len(configuration.voters) > 1


def decide_force(stored: Identity, configuration: Configuration, is_repeated: bool, peers: Peers) -> bool:
    """Whether to make a new cluster of this member. `is_repeated`: the flag may just have been left in, so it counts
    only if no other member responds with data. Raises Stop if another member has been forced already."""
    others = [address for member, address in configuration.addresses.items() if member != stored.member_id]
    responses = peers.statuses(others) if others else {}
    for address, status in responses.items():
        if address in others and status.last_log_index and _is_successor_at(address, status, stored.cluster_id):
            raise Stop(
                f"makes no new cluster: the member at {address} belongs to one that was made of the same data; stop "
                "that member first, or remove the flag and add this one to it, with its directory moved aside"
            )
    has_peer = any(status.cluster_id == stored.cluster_id and status.last_log_index for status in responses.values())
    return not (is_repeated and has_peer)


def is_copy(former: Configuration, members: Mapping[int, str]) -> bool:
    """Whether a cluster of `members` has none of the addresses of the configuration `former`, whose data it gets."""
    addresses = {canonical(address) for address in former.addresses.values()}
    return bool(addresses) and addresses.isdisjoint(map(canonical, members.values()))


def former_peers(former: Configuration, members: Mapping[int, str], earlier: Iterable[str] = ()) -> tuple[str, ...]:
    """`Identity.former_peers` for a cluster of `members` that is made of the data of one with the configuration
    `former`. A cluster at other addresses is a copy, and has nothing to do with the original."""
    own = {canonical(address) for address in members.values()}
    addresses = {canonical(address): address for address in (*earlier, *former.addresses.values())}
    is_in_place = len(own) == 1 and own <= {canonical(address) for address in former.addresses.values()}
    return tuple(address for key, address in addresses.items() if key not in own) if is_in_place else ()


# ---- while a member with data runs -----------------------------------------------------------------------------------


def check_peer(membership: Membership, peer: int, address: str, status: wire.StatusReply) -> None:
    """Raise Superseded if the status from the address of a peer, or of a former peer, shows that this member must give
    way. Of two clusters of one origin, the later one stays, unless only it can find the other."""
    ours, theirs = membership.cluster_id, status.cluster_id
    if peer in membership.learners:
        return  # a copy may have run at that address before the member was added
    if peer not in membership.addresses and is_later_copy(theirs, ours):
        return  # a former peer's machine is free for other uses, such as the test of a backup
    if status.id and not _has_had_leader(status):
        return  # such as a backup that was restored on one member of three, which would leave no cluster at all
    if _is_successor_at(address, status, ours):
        why = "which force-new-cluster or a restore has made later, of the same data"
    elif address in membership.former_peers and _goes_on_without(membership, address, status):
        why = "which has the same origin, and goes on without this member"
    else:
        return
    raise Superseded(f"cluster {ours.hex()[:8]} gives way to cluster {theirs.hex()[:8]} at {address}, {why}")


def _has_had_leader(status: wire.StatusReply) -> bool:
    """The first leader records the members' incarnations."""
    return bool(status.leader_id) or any(is_another_incarnation(member.disk, b"") for member in status.members)


def _is_successor_at(address: str, status: wire.StatusReply, cluster_id: bytes) -> bool:
    """A peer's host name may lead to a copy that lives at another address. A status without an id is that in a refusal
    by TLS, which has checked the host."""
    return succeeds(status.cluster_id, cluster_id) and (not status.id or has_member(status, status.id, address))


def _goes_on_without(membership: Membership, address: str, status: wire.StatusReply) -> bool:
    ours, own = membership.cluster_id, canonical(membership.address_of(membership.me))
    is_kin = status.cluster_id != ours and origin_of(status.cluster_id) == origin_of(ours)
    voters = (member.address for member in status.members if not member.is_learner)
    finds_us = own in map(canonical, (*status.former_peers, *voters))
    return is_kin and bool(status.leader_id) and has_member(status, status.id, address) and not finds_us


def is_related(membership: Membership, status: wire.StatusReply) -> bool:
    """False for a node of an unrelated cluster, to which a peer's host name may lead."""
    return (
        (bool(membership.cluster_id) and status.cluster_id == membership.cluster_id)
        or (bool(membership.digest) and status.members_digest == membership.digest)
        or has_member(status, membership.me, membership.address_of(membership.me))
    )


# ---- while an empty member runs --------------------------------------------------------------------------------------


class EmptyMember:
    """Collects the signs of data. The `take` methods return what the member has to store, so that a sign outlasts a
    restart. The id of a cluster that names this member is such a sign, which the member passes on in its status. It
    drops the id only when no peer can have that cluster's data any more."""

    def __init__(self, stored: Identity, state: State, listen_s: float) -> None:
        """`listen_s`: longer than any member of a cluster pauses between two attempts to reach this one."""
        self._state = state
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
        if stored.cluster_id or self._holders or now < self._called_until or self._state is State.JOIN:
            return Action.WAIT
        if stored.members.keys() <= {stored.member_id, *self._empty_since}:
            return Action.FOUND
        if self._state is State.EXISTING:
            return Action.WAIT
        # Each member of the majority has to have listened, since the cluster may reach only one of them.
        listeners = [peer for peer, since in self._empty_since.items() if now - since >= self._listen_s]
        has_listened = not self._listen_s or is_quorum(stored.members, [stored.member_id, *listeners])
        return Action.FOUND if has_listened else Action.LISTEN

    def take_request(self, stored: Identity, sender: int, header: wire.Identity) -> Identity:
        """For a request that was admitted, from a member that knows a cluster or an earlier directory of this one."""
        self._without_data.clear()
        return self._add_holder(self._adopt(stored, header.cluster_id, header.token), sender, header.cluster_id)

    def take_refused(self, stored: Identity, header: wire.Identity, now: float) -> None:
        """A cluster has a member at this address, perhaps with another id. It will call again."""
        if header.cluster_id and not tokens_differ(stored.token, header.token):
            self._called_until = now + 2 * self._listen_s
            self.warning = (
                f"has no data, and cluster {header.cluster_id.hex()[:8]} calls this address for its member "
                f"{header.recipient}; if this lasts, start that member here with --join and the addresses of members "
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
        if not status.id:  # a refusal by TLS: a cluster runs there, and has no member on this host
            if status.cluster_id:
                self._holders.setdefault(peer, b"")
                self._warn_of(membership, peer, status)
            return self._with_holders(stored)
        is_ours = status.id == peer and is_related(membership, status)
        own = entry_of(stored.member_id, status) if is_ours else None
        # Entries that nobody has committed may be those of a first leader that has failed. They must not hold up the
        # next attempt, unless they show that this member has lost a directory.
        names_another_incarnation = own is not None and is_another_incarnation(own.disk, stored.incarnation)
        has_data = bool(status.last_log_index) and (bool(status.cluster_id) or names_another_incarnation)
        is_apart = tokens_differ(stored.token, status.token)
        if has_data and not is_apart:
            _check_place(stored, membership, status)
        is_news = has_data or status.cluster_id != self._dropped_id
        is_named = own is not None and not own.joined and not is_apart
        if is_named and succeeds(status.cluster_id, stored.cluster_id):
            stored = _without_cluster(stored)
        if is_named and is_news:
            stored = self._adopt(stored, status.cluster_id, status.token)
        if has_data and not is_apart:
            self._holders[peer] = status.cluster_id if is_named else b""
            self._warn_of(membership, peer, status)
        else:
            self._holders.pop(peer, None)
            self._empty_since[peer] = since
        if stored.cluster_id and not (has_data and status.cluster_id in (b"", stored.cluster_id)):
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
        if status.cluster_id and _entry_at(own, status) is None:
            self.warning = (
                f"founds no cluster: the node at {membership.address_of(peer)} has the data of cluster "
                f"{status.cluster_id.hex()[:8]}, which has no member at {own}; add this member to it (ADD, or `etcdctl "
                "member add`), or correct the list of members and give this node a new directory"
            )

    def _drop_id_if_all_are_empty(self, stored: Identity) -> Identity:
        if not stored.members or not stored.members.keys() - {stored.member_id} <= self._without_data:
            return stored
        if stored.later_members:
            nodes = ", ".join(map(str, sorted(stored.later_members)))
            self.warning = (
                f"no founding member has data of cluster {stored.cluster_id.hex()}, but node {nodes} had; start that "
                "node, and see force-new-cluster in the manual; if its data are lost too, stop the founding members, "
                "whose directories hold no data, and start them with new directories"
            )
            return stored
        self._dropped_id = stored.cluster_id
        self._without_data.clear()
        return self._adopt(_without_cluster(stored), max(self._holders.values(), default=b""))


def _without_cluster(stored: Identity) -> Identity:
    return replace(stored, cluster_id=b"", joined=0, removed_by=0, later_members=frozenset())


def _check_place(stored: Identity, membership: Membership, status: wire.StatusReply) -> None:
    entry = _entry_at(membership.address_of(membership.me), status)
    if entry is None or not status.leader_id or not status.cluster_id or entry.joined > status.commit_index:
        return
    if entry.id != stored.member_id or (entry.joined and _is_another_place(stored, status.cluster_id, entry.joined)):
        raise Misplaced(f"has no data, and cluster {status.cluster_id.hex()[:8]} has it as its member {entry.id}")
