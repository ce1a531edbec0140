"""Finds out which member a node is, from etcd's names and peer URLs.

The founding members get the ids 1, 2, ... in the order of their names, since etcd allows `--initial-cluster` to have
another order on each machine. A member that was added later, or restored with another id, learns its id from its data
directory, or from the running cluster by its address.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import closing
from typing import Final, NamedTuple

from raftkv.cli.arguments import WrongUsage
from raftkv.client.errors import NotApplied
from raftkv.node.joining import AGAIN_S, FIRST_TIME_S, CannotJoin, JoinOptions, statuses_of
from raftkv.peers.membership import entry_of, tokens_differ
from raftkv.protocol.addresses import AddressError, canonical, check_address, is_numeric, is_wildcard
from raftkv.storage.interface import Identity
from raftkv.wire import raft_pb2 as wire

DEFAULT_NAME: Final = "default"
DEFAULT_PEER_URL: Final = "http://localhost:2380"
REMOVED: Final = "the member has been permanently removed from the cluster"
"""etcd's words, for which launchers search the log."""
HOW_TO_RETURN: Final = "if it shall return, run `etcdctl member add` and give it a new directory"


class Peer(NamedTuple):
    name: str
    """Empty for a member that has been added and not started."""
    url: str
    address: str


class InitialCluster(NamedTuple):
    own: Peer
    peers: list[Peer]
    """All members, sorted by name."""

    @property
    def own_id(self) -> int:
        return self.peers.index(self.own) + 1

    @property
    def addresses(self) -> list[str]:
        return [peer.address for peer in self.peers]

    @property
    def others(self) -> list[str]:
        return [peer.address for peer in self.peers if peer != self.own]


class MemberArguments(NamedTuple):
    """The arguments of `raftkv-node` that say which member it is."""

    id: int
    addresses: Sequence[str] = ()
    join: Sequence[str] = ()


def address_in(url: str, flag: str) -> str:
    """The `host:port` of a member's URL. The port may be 0. Raises WrongUsage."""
    scheme, _, address = url.removesuffix("/").partition("://")
    try:
        check_address(address[:-1] + "1" if address.endswith(":0") else address, needs_host=False)
    except AddressError:
        scheme = ""
    if scheme not in ("http", "https"):
        raise WrongUsage(f"{flag}: {url!r} is not a URL such as http://10.0.0.1:2380 or https://kv1.example.com:2380")
    return address


def parse_peers(text: str, flag: str = "--initial-cluster") -> list[Peer]:
    """Parse `name=URL,...`, and sort it by name. Raises WrongUsage."""
    peers: list[Peer] = []
    for item in text.replace(",", " ").split():
        name, is_named, url = item.partition("=")
        if not is_named:
            raise WrongUsage(f"{flag}: {item!r} is not of the form name=URL")
        if name and any(name == peer.name for peer in peers):
            raise WrongUsage(f"{flag} has the name {name} twice, but a member has only one peer URL: keep one")
        peers.append(Peer(name, url, address_in(url, flag)))
    return sorted(peers)


def initial_cluster(name: str, listed: str, advertised: str) -> InitialCluster:
    """The arguments are the values of --name, --initial-cluster and --initial-advertise-peer-urls; the last two may be
    empty. Raises WrongUsage."""
    own = address_in(advertised or DEFAULT_PEER_URL, "--initial-advertise-peer-urls")
    peers = parse_peers(listed or f"{name}={advertised or DEFAULT_PEER_URL}")
    found = next((peer for peer in peers if peer.name == name), None)
    if found is None:
        names = ", ".join(peer.name for peer in peers if peer.name)
        raise WrongUsage(f"--initial-cluster has no member {name}: set --name to this member's name ({names})")
    if advertised and _differ(own, found.address):
        raise WrongUsage(
            f"--initial-cluster has {name}={found.url}, but --initial-advertise-peer-urls is {advertised}: "
            "give both the same URL"
        )
    if len(peers) > 1 and (wildcard := next((peer for peer in peers if is_wildcard(peer.address)), None)):
        raise WrongUsage(f"--initial-cluster: others can't connect to {wildcard.url}: give that machine's address")
    return InitialCluster(found, peers)


def _differ(one: str, other: str) -> bool:
    """etcd accepts a host name in one flag, and its IP address in the other."""
    if is_numeric(one) and is_numeric(other):
        return canonical(one) != canonical(other)
    return one.rpartition(":")[2] != other.rpartition(":")[2]


def arguments_at_restart(
    known: Identity, listed: Sequence[Peer], is_existing: bool, options: JoinOptions
) -> MemberArguments:
    """As in etcd, the data directory counts, whatever the flags say. They only name members to ask, for example
    for a repair. A founding member needs them if the cluster has grown. Raises CannotJoin."""
    founders = {canonical(address) for address in known.members.values()}
    addresses = [peer.address for peer in listed]
    has_grown = known.cluster_id and len(listed) > 1 and any(canonical(each) not in founders for each in addresses)
    if known.cluster_id and (has_grown or is_existing):
        addresses = _without_foreign_clusters(known, addresses, options)
    if founders and not has_grown:
        return MemberArguments(known.member_id, [f"{id}={address}" for id, address in known.members.items()])
    return MemberArguments(known.member_id, join=addresses or [address_of(known)])


def address_of(known: Identity) -> str:
    return known.address or known.members[known.member_id]


def _without_foreign_clusters(known: Identity, addresses: Sequence[str], options: JoinOptions) -> list[str]:
    """Return those addresses at which no other cluster responds, as the old one may after a restore. Raises CannotJoin
    if a leader waits for a new member in the place of this one."""
    own = address_of(known)
    if not (others := [each for each in addresses if canonical(each) != canonical(own)]):
        return [*addresses]
    with closing(options.connect(others, AGAIN_S)) as cluster:
        responses = {
            asked.address: status for asked, status in cluster.statuses(time.monotonic() + FIRST_TIME_S) if status
        }
    for status in responses.values():
        entry = entry_of(_id_at(own, status), status)
        if status.role != "leader" or entry is None or not entry.is_learner or entry.joined > status.commit_index:
            continue
        advice = f"to start the member that was added at {own}, move the folder `member` out of the data directory"
        if status.cluster_id != known.cluster_id:
            raise CannotJoin(f"the data directory belongs to another cluster, perhaps an earlier one; {advice}")
        if entry_of(known.member_id, status) is None and entry.joined > known.joined:
            raise CannotJoin(f"{REMOVED}, and the data directory is still its own; {advice}")
    ids = {address: status.cluster_id for address, status in responses.items()}
    return [each for each in addresses if ids.get(each, b"") in (b"", known.cluster_id)]


def arguments_of_founder(cluster: InitialCluster, options: JoinOptions) -> MemberArguments:
    """For an empty data directory and the state `new`. The directory may have been lost, so the cluster may
    run already, and know this member by another id."""
    if cluster.others:
        with closing(options.connect(cluster.others, AGAIN_S)) as others:
            responses = statuses_of(others)
        responses = [status for status in responses if not tokens_differ(options.token, status.token)]
        newest = max(responses, key=lambda status: status.commit_index, default=wire.StatusReply())
        if newest.commit_index and (id := _id_at(cluster.own.address, newest)) not in (0, cluster.own_id):
            return MemberArguments(id, join=cluster.others)
    return MemberArguments(cluster.own_id, cluster.addresses)


def arguments_of_added(cluster: InitialCluster, options: JoinOptions) -> MemberArguments:
    """For an empty data directory and the state `existing`. Raises CannotJoin or WrongUsage."""
    if not cluster.others:
        raise WrongUsage("--initial-cluster-state is existing, but --initial-cluster names no other member")
    with closing(options.connect(cluster.others, FIRST_TIME_S)) as others:
        try:
            status = others.leader(time.monotonic() + FIRST_TIME_S).status
        except NotApplied as error:
            raise CannotJoin(f"cannot join the cluster: {error}; start a majority of its members") from None
    if status is None or not (id := _id_at(cluster.own.address, status)):
        raise CannotJoin(
            f"cannot join the cluster: it has no member at {cluster.own.address}; first run "
            f"`etcdctl member add {cluster.own.name} --peer-urls={cluster.own.url}`"
        )
    return MemberArguments(id, join=cluster.others)


def _id_at(address: str, status: wire.StatusReply) -> int:
    return next((member.id for member in status.members if canonical(member.address) == canonical(address)), 0)
