"""Computes what a derived cluster records about its ancestors, and checks that creating it causes no split brain."""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Self

from raftkv.common.protocol.addresses import canonical
from raftkv.common.protocol.cluster_ids import origin_of, share_origin
from raftkv.core.raft.types import Configuration
from raftkv.core.storage.interface import Identity
from raftkv.server.peers.bootstrap.succession import find_incumbent, find_successors
from raftkv.server.peers.bootstrap.types import Peers, Stop, Superseded
from raftkv.server.peers.membership import digest_of, entry_at


@dataclass(frozen=True, slots=True)
class Lineage:
    is_copy: bool = False
    """Whether the new cluster shares no address with the original. A copy never contacts the original's members."""
    former_peers: tuple[str, ...] = ()
    former_lists: tuple[bytes, ...] = ()
    replaces_original: bool = False
    ancestors: tuple[bytes, ...] = ()
    """This field and the three above are stored in `Identity`, which describes them."""

    def descending_from(self, *cluster_ids: bytes) -> Self:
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
    """Return the lineage of a new cluster of `members`, derived from one with the configuration `former`. `stored` is
    the identity of the data directory that it is made from; None if it is made from a backup."""
    addresses = former.addresses.values()
    if addresses and not replaces_original and not overlap(addresses, members.values()):
        return Lineage(is_copy=True)
    lists = (digest_of(former.addresses),) if addresses else ()
    if stored is None:
        return Lineage(False, _non_member_addresses(addresses, members), lists, replaces_original)
    return Lineage(
        False,
        _non_member_addresses([*stored.former_peers, *addresses], members),
        tuple(dict.fromkeys([*stored.former_lists, digest_of(stored.members), *lists])),
        replaces_original or stored.replaces_original,
    ).descending_from(*stored.ancestors, stored.cluster_id)


def lineage_in_place(sources: Collection[Lineage], members: Mapping[int, str], listed: Mapping[int, str]) -> Lineage:
    """Return the lineage for `raftkv recover`. It merges `sources`, the lineages computed from the data directory and
    from the backup, either of which may be missing. `listed` has the addresses in the node's command line."""
    lists = [each for source in sources for each in source.former_lists]
    if all(id in listed and canonical(listed[id]) == canonical(address) for id, address in members.items()):
        lists.append(digest_of(listed))
    return Lineage(
        all(source.is_copy for source in sources),
        _non_member_addresses(
            [*(each for source in sources for each in source.former_peers), *listed.values()], members
        ),
        tuple(dict.fromkeys(lists)),
        any(source.replaces_original for source in sources),
    ).descending_from(*(each for source in sources for each in source.ancestors))


def overlap(some: Iterable[str], others: Iterable[str]) -> bool:
    """Whether the two have an address in common."""
    return not {*map(canonical, some)}.isdisjoint(map(canonical, others))


def _non_member_addresses(addresses: Iterable[str], members: Mapping[int, str]) -> tuple[str, ...]:
    own = {*map(canonical, members.values())}
    return tuple({canonical(each): each for each in addresses if canonical(each) not in own}.values())


def check_force(stored: Identity, configuration: Configuration, peers: Peers) -> None:
    """Check that force-new-cluster would not create a second running cluster.

    Raises Stop if this member's cluster or another of the same origin still runs, and Superseded if the other cluster
    has replaced this member's. `Succession` would detect both cases at the next start, but by then the data directory
    has been rewritten."""
    ours = stored.cluster_id
    own = stored.own_address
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
    """Raise Stop if `raftkv recover` at the address `own` would create a second running cluster. The cluster that
    already runs may be the original, even if it has removed this member, or a new one that empty members have
    founded."""
    origins = {*map(origin_of, lineage.ancestors)}
    responses = {
        address: status
        for address, status in peers.statuses([own, *lineage.former_peers]).items()
        if origin_of(status.cluster_id) in origins or entry_at(own, status) is not None
    }
    if address := find_incumbent(own, responses, replaces_original=True):
        raise Stop(f"cluster {responses[address].cluster_id.hex()[:8]} is running at {address}")


def check_setting_aside(stored: Identity, is_new: bool, addresses: Collection[str], peers: Peers) -> None:
    """Raise Stop if the data directory is still needed, and must not be set aside: its cluster is running, or it holds
    the result of a recovery. `is_new`: its cluster has neither had a leader nor been superseded."""
    responses = peers.statuses(addresses)
    ours = {address: status for address, status in responses.items() if status.cluster_id == stored.cluster_id}
    ours = {address: status for address, status in ours.items() if entry_at(stored.own_address, status) is not None}
    if address := find_incumbent(stored.own_address, ours):
        raise Stop(f"its cluster is running at {address}; start this node as it is, or first stop all members")
    if is_new and len(stored.members) == 1 and not any(status.leader_id for status in responses.values()):
        raise Stop("this is the member that was recovered; start it, or first start the one that you want instead")
