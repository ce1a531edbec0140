"""Reads etcd's names and peer URLs.

The founding members get the ids 1, 2, ... in the order of their names, since etcd allows `--initial-cluster` to have
another order on each machine. A member that was added later, or restored with another id, learns its id from its data
directory, or from the running cluster by its address (peers/bootstrap/).
"""

from typing import Final, NamedTuple

from raftkv.common.protocol.addresses import AddressError, canonical, check_address, is_numeric, is_wildcard
from raftkv.common.system.shell import join
from raftkv.server.peers.bootstrap.member_ids import MemberArguments, NotAdded, identify_new
from raftkv.server.peers.bootstrap.types import CannotJoin, Peers, State
from raftkv.tools.console.arguments import WrongUsage

DEFAULT_NAME: Final = "default"
DEFAULT_PEER_URL: Final = "http://localhost:2380"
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
    """Return the members that etcd's flags describe, and which of them is this one. Raises WrongUsage.

    The arguments are the values of --name, --initial-cluster and --initial-advertise-peer-urls; the last two may be
    empty.
    """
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
    """Return whether two addresses certainly differ.

    If one has a host name, only the ports are compared: etcd accepts a host name in one flag, and its IP address in the
    other.
    """
    if is_numeric(one) and is_numeric(other):
        return canonical(one) != canonical(other)
    return one.rpartition(":")[2] != other.rpartition(":")[2]


def arguments_at_first_start(cluster: InitialCluster, state: State, token: bytes, peers: Peers) -> MemberArguments:
    """Return the id and the peers of a member whose data directory is empty. Raises CannotJoin or WrongUsage."""
    if state is State.EXISTING and not cluster.others:
        raise WrongUsage("--initial-cluster-state is existing, but --initial-cluster names no other member")
    try:
        return identify_new(cluster.own.address, cluster.addresses, state, token, peers)
    except NotAdded as error:
        command = join(["etcdctl", "member", "add", cluster.own.name, f"--peer-urls={cluster.own.url}"])
        raise CannotJoin(f"{error}; first run `{command}`") from None
