"""Decides what a forced, restored or recovered cluster records of those before it, and whether it may be made."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace

from raftkv.peers.belonging.succession import find_incumbent, find_successors
from raftkv.peers.belonging.types import Peers, Stop, Superseded
from raftkv.peers.membership import digest_of, entry_at
from raftkv.protocol.addresses import canonical
from raftkv.protocol.cluster_ids import origin_of, share_origin
from raftkv.raft.types import Configuration
from raftkv.storage.interface import Identity


@dataclass(frozen=True, slots=True)
class Lineage:
    is_copy: bool = False
    """The new cluster has none of the addresses of the one whose data it gets, and never contacts them."""
    former_peers: tuple[str, ...] = ()
    former_lists: tuple[bytes, ...] = ()
    replaces_original: bool = False
    ancestors: tuple[bytes, ...] = ()
    """All four as in `Identity`."""

    def descending_from(self, *cluster_ids: bytes) -> Lineage:
        return replace(self, ancestors=tuple(dict.fromkeys(filter(any, (*self.ancestors, *cluster_ids)))))

    def recorded_in(self, identity: Identity) -> Identity:
        return replace(
            identity,
            former_peers=self.former_peers,
            former_lists=self.former_lists,
            replaces_original=self.replaces_original,
            ancestors=self.ancestors,
            is_restored=len(identity.members) > 1,
        )


def lineage_of(
    former: Configuration, members: Mapping[int, str], stored: Identity | None = None, replaces_original: bool = False
) -> Lineage:
    """For a cluster of `members` that gets the data of one with the configuration `former`. `stored` is the identity of
    the directory that has these data; None for a backup."""
    addresses = former.addresses.values()
    if addresses and not replaces_original and not overlap(addresses, members.values()):
        return Lineage(is_copy=True)
    lists = (digest_of(former.addresses),) if addresses else ()
    if stored is None:
        return Lineage(False, _without(addresses, members), lists, replaces_original)
    return Lineage(
        False,
        _without([*stored.former_peers, *addresses], members),
        tuple(dict.fromkeys([*stored.former_lists, digest_of(stored.members), *lists])),
        replaces_original or stored.replaces_original,
    ).descending_from(*stored.ancestors, stored.cluster_id)


def lineage_in_place(sources: Collection[Lineage], members: Mapping[int, str], listed: Mapping[int, str]) -> Lineage:
    """For `raftkv recover`. `sources` are the lineages by the directory and by the backup, as far as there are any.
    `listed` has the addresses in the node's command line."""
    lists = [each for source in sources for each in source.former_lists]
    if all(id in listed and canonical(listed[id]) == canonical(address) for id, address in members.items()):
        lists.append(digest_of(listed))
    return Lineage(
        all(source.is_copy for source in sources),
        _without([*(each for source in sources for each in source.former_peers), *listed.values()], members),
        tuple(dict.fromkeys(lists)),
        any(source.replaces_original for source in sources),
    ).descending_from(*(each for source in sources for each in source.ancestors))


def overlap(some: Iterable[str], others: Iterable[str]) -> bool:
    """Whether the two have an address in common."""
    return not {*map(canonical, some)}.isdisjoint(map(canonical, others))


def _without(addresses: Iterable[str], members: Mapping[int, str]) -> tuple[str, ...]:
    own = {*map(canonical, members.values())}
    return tuple({canonical(each): each for each in addresses if canonical(each) not in own}.values())


def check_force(stored: Identity, configuration: Configuration, peers: Peers) -> None:
    """Raise Stop if a new cluster of this member would be a second one, or Superseded if the other one has replaced
    the member's. `Succession` would find that too, but only after the member's directory has been replaced."""
    ours, own = stored.cluster_id, stored.own_address
    others = lineage_of(configuration, {stored.member_id: own}, stored).former_peers
    responses = {
        address: status
        for address, status in (peers.statuses(others) if others else {}).items()
        if origin_of(status.cluster_id) == origin_of(ours) and canonical(address) != canonical(own)
    }
    if not (address := find_incumbent(own, responses)):
        return
    if responses[address].cluster_id == ours:
        raise Stop(f"does not force a new cluster: the one at {address} still has a majority without this member")
    voters = {id: each for id, each in configuration.addresses.items() if id in configuration.voters}
    serving = {
        each: status
        for each, status in responses.items()
        if status.leader_id and share_origin(ours, status.cluster_id) and stored.may_give_way_to(status.cluster_id)
    }
    refusal = Superseded if find_successors(ours, voters, configuration.incarnations, serving) else Stop
    raise refusal(f"does not force a new cluster: another cluster with this one's data already runs at {address}")


def check_recovery(own: str, lineage: Lineage, peers: Peers) -> None:
    """Raise Stop if a cluster runs in the place of the one that `raftkv recover` would make at the address `own`. That
    may also be one that empty members have founded, or one that has removed this member."""
    origins = {*map(origin_of, lineage.ancestors)}
    responses = {
        address: status
        for address, status in peers.statuses([own, *lineage.former_peers]).items()
        if origin_of(status.cluster_id) in origins or entry_at(own, status) is not None
    }
    if address := find_incumbent(own, responses, replaces_original=True):
        raise Stop(f"cluster {responses[address].cluster_id.hex()[:8]} is running at {address}")


def check_setting_aside(stored: Identity, is_new: bool, addresses: Collection[str], peers: Peers) -> None:
    """Raise Stop if the directory is no old one. `is_new`: its cluster has neither had a leader nor given way."""
    responses = peers.statuses(addresses)
    ours = {address: status for address, status in responses.items() if status.cluster_id == stored.cluster_id}
    ours = {address: status for address, status in ours.items() if entry_at(stored.own_address, status) is not None}
    if address := find_incumbent(stored.own_address, ours):
        raise Stop(f"its cluster is running at {address}; start this node as it is, or first stop all members")
    if is_new and len(stored.members) == 1 and not any(status.leader_id for status in responses.values()):
        raise Stop("this is the member that was recovered; start it, or first start the one that you want instead")
