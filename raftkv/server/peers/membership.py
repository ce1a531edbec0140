"""Describes this member and its cluster, and checks whether a request comes from a peer and is meant for this member.

Each request has its sender's identity (`wire.Identity`). A request from another cluster, or for another member, is
refused. So no data is corrupted if a cluster is started with the addresses of another one by mistake.
"""

import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Final

from raftkv.common.protocol.addresses import canonical
from raftkv.common.protocol.cluster_ids import origin_of
from raftkv.common.protocol.versions import STATE_VERSION
from raftkv.common.rpc.tls.client import Connector
from raftkv.common.rpc.transports import BUILTIN
from raftkv.core.raft.types import LOST_INCARNATION, Configuration, is_another_incarnation
from raftkv.server.peers.transport.conversion import MalformedMessage, WireRequest
from raftkv.version import __version__
from raftkv.wire import raft_pb2 as wire

type PeerRequest = WireRequest | wire.InstallSnapshotRequest | wire.ConfirmRequest

PROTOCOL: Final = 5
"""The version of the messages between members. It is increased only if a member would otherwise misunderstand a
message; new operations leave it alone. A member refuses requests that name a later version than its own."""

MEMBER_HEADER: Final = "raftkv-member"
"""The name of the header with which a member proves that it is a member, while authentication is enabled."""
JOINING: Final = "joining"
"""The value of this header while a node has no proof yet, because it is about to join."""
JOINING_KEY: Final = b"\0raftkv-joining"
"""A key that does not exist. A node that is about to join reads it to find out whether a leader can serve reads."""
CLUSTER_HEADER: Final = "raftkv-cluster"
"""The header with which a member names its cluster when it passes a client's request to the leader."""

NOT_A_MEMBER: Final = "only members may ask for this, with the certificate of a member"
"""The refusal of a caller that has not claimed to be a member in a way that the server understands."""


class MisdirectedRequest(Exception):
    """This member must refuse the request, for example because it comes from another cluster or is for another member.
    The operators of both members see the text."""


@dataclass(frozen=True, slots=True)
class Membership:
    """This member and its cluster. Replaced as a whole when something changes."""

    me: int
    addresses: Mapping[int, str]
    """The addresses of all members in the latest configuration, and always that of this member."""
    cluster_id: bytes = b""
    """Empty until known."""
    incarnation: bytes = b""
    """The random id of this member's data directory."""
    directory_joined: int = 0
    """The index of the entry that added this member, as stored when its data directory was created; 0: a founding
    member, or unknown."""
    protocol: int = PROTOCOL
    """The latest version that this member sends and accepts."""
    joined: Mapping[int, int] = field(default_factory=dict)
    """The index of the entry that added a member, from the latest configuration. Founding members are left out."""
    learners: frozenset[int] = frozenset()
    process: bytes = b""
    """Random for each start of the node. A copy of the data directory has the same incarnation, but another process."""
    claimed_address: str = ""
    """The address at which this process has to respond before it gets a vote. Empty if the process is bound to its
    member's own IP address: the operating system then lets no copy run beside it."""
    founders: Mapping[int, str] | None = None
    """The list of addresses with which the founding members were started; None: the same as `addresses`. Empty for a
    member that joined later."""
    tls: Connector | None = None
    """How to connect to the other members; None: without TLS."""
    transport: str = BUILTIN
    former_addresses: Mapping[int, tuple[str, ...]] = field(default_factory=dict)
    """The earlier addresses of members that have moved, as far as this node knows."""
    new_addresses: Mapping[int, str] = field(default_factory=dict)
    """The members' new addresses after all of them have moved at the same time. They replace those in the log, until a
    committed configuration has them."""
    token: bytes = b""
    """`Identity.token`. Like `digest`, it distinguishes clusters while a member does not know its cluster's id."""
    incarnations: Mapping[int, bytes] = field(default_factory=dict)
    """The incarnations that the latest configuration names."""
    is_restored: bool = False
    former_peers: tuple[str, ...] = ()
    rivals: tuple[bytes, ...] = ()
    ancestors: tuple[bytes, ...] = ()
    former_lists: tuple[bytes, ...] = ()
    replaces_original: bool = False
    """This field and the five above are copies of those in the stored `Identity`."""
    reached_at: Mapping[int, str] = field(default_factory=dict)
    """Member that has moved -> the address at which it has responded last."""
    digest: bytes = field(init=False)
    """A hash of `founders`, which distinguishes clusters that have no id yet. Empty if there are no founders."""

    def __post_init__(self) -> None:
        # Compute the digest now, not when it is first sent: `canonical` may import a codec, which fails if no file
        # descriptor is left by then.
        object.__setattr__(self, "digest", digest_of(self.addresses if self.founders is None else self.founders))

    def address_of(self, member: int) -> str:
        """Return the member's address, which is empty if there is no such member."""
        return self.addresses.get(member, "")

    def all_addresses_of(self, member: int) -> list[str]:
        """Return the addresses at which the member may listen, the latest first; none if there is no such member. A
        member that moves listens at an earlier one until it is restarted."""
        if member not in self.addresses:
            return []
        return list(dict.fromkeys((self.addresses[member], *self.former_addresses.get(member, ()))))

    def fallback_addresses_of(self, member: int) -> list[str]:
        """The earlier addresses of a peer that has not responded at its present one yet."""
        has_arrived = member == self.me or self.reached_at.get(member) == self.address_of(member)
        return [] if has_arrived else self.all_addresses_of(member)[1:]

    def identity_for(self, recipient: int) -> wire.Identity:
        """Return the identity for a request from this member to `recipient`."""
        named = self.incarnations.get(recipient, b"")
        return wire.Identity(
            cluster_id=self.cluster_id,
            sender=self.me,
            recipient=recipient,
            members_digest=self.digest,
            incarnation=self.incarnation,
            protocol=self.protocol,
            state_version=STATE_VERSION,
            recipient_joined=self.joined.get(recipient, 0) if recipient in self.learners else 0,
            joined=self.directory_joined,
            token=self.token,
            recipient_incarnation=named if is_another_incarnation(named, b"") else b"",
            is_restored=self.is_restored,
        )

    def admit(self, request: PeerRequest) -> None:
        """Check the sender and the recipient. Raises MisdirectedRequest or MalformedMessage."""
        claimed = sender_of(request)
        header = request.identity
        if header.sender and header.sender != claimed:
            raise MalformedMessage(f"a request of node {claimed} can't come from node {header.sender}")
        if header.protocol > self.protocol:
            # Check this before the fields below: in a later version, they may have another meaning.
            raise MisdirectedRequest(
                f"{self._here} runs raftkv {__version__} (protocol {self.protocol}), which is older than "
                f"node {claimed} ({header.protocol}): upgrade it too; until then it can't follow node {claimed}"
            )
        # Accept an unknown sender of the same cluster. It may be a new member that this node does not know yet, or a
        # leader whose own removal is not committed yet (dissertation, 4.1 and 4.2.2).
        is_of_cluster = bool(self.cluster_id) and header.cluster_id == self.cluster_id
        # A member that has lost its data directory knows only the founding members. It must also accept a sender that
        # was added later, which may be the leader that has to repair it.
        repairs = not self.cluster_id and header.cluster_id and header.joined and header.recipient == self.me
        if claimed in (0, self.me) or (claimed not in self.addresses and not is_of_cluster and not repairs):
            raise MisdirectedRequest(self._unknown_peer(claimed, header))
        if header.recipient and header.recipient != self.me:
            advice = self._advice_on_kin(header) or ": check the order of the addresses"
            raise MisdirectedRequest(f"this is {self._here}, not node {header.recipient}{advice}")
        if header.cluster_id and self.cluster_id:
            if header.cluster_id != self.cluster_id:
                theirs, ours = header.cluster_id.hex()[:8], self.cluster_id.hex()[:8]
                raise MisdirectedRequest(
                    f"{self._here} belongs to another cluster ({ours}, not {theirs}): check the addresses; "
                    "after a restore, check that all members were restored with --together or the same --cluster-id "
                    "(with etcdutl: from the same file, with the same cluster and token)"
                )
            self._require_same_restore(claimed, header, isinstance(request, wire.RequestVoteRequest))
        elif header.members_digest and self.digest and header.members_digest != self.digest:
            raise MisdirectedRequest(f"{self._here} {self._list_of_founders()}")
        elif tokens_differ(header.token, self.token):
            raise MisdirectedRequest(
                f"{self._here} has another --initial-cluster-token: give all members the one with which the cluster "
                "was founded, or start the empty member with --initial-cluster-state=existing"
            )
        elif self.cluster_id and not isinstance(request, wire.RequestVoteRequest):
            self._require_known_leader(claimed, header.incarnation)
        if header.recipient_joined and not self.cluster_id and self.digest:
            # This node was started as a founding member, but the sender's cluster has added its id later. If a founding
            # member with the same id was removed, this node might vote in that member's place.
            what = f"{self._here} has been added to an existing cluster, but was started as a founding member"
            raise MisdirectedRequest(f"{what}: start it with --join and a new directory")

    def _unknown_peer(self, claimed: int, header: wire.Identity) -> str:
        text = f"{self._here} has no peer with id {claimed} in its list of members"
        if not header.joined or header.recipient != self.me or self.cluster_id in (b"", header.cluster_id):
            return text + self._advice_on_kin(header)
        return (
            f"{text}, but that node's cluster ({header.cluster_id.hex()[:8]}) has it as a member; if it has founded a "
            'new one after it lost its directory, see "Two clusters" in the manual'
        )

    def _advice_on_kin(self, header: wire.Identity) -> str:
        """Return advice to append to a refusal. It is empty unless the request is from another cluster with the same
        origin."""
        ours, theirs = self.cluster_id, header.cluster_id
        if ours == theirs or origin_of(ours) != origin_of(theirs):
            return ""
        return (
            f"; its cluster {ours.hex()[:8]} and the caller's {theirs.hex()[:8]} were made of the same data: if this "
            'lasts, see "Two clusters" in the manual'
        )

    def _require_same_restore(self, sender: int, header: wire.Identity, is_vote: bool) -> None:
        """Raise MisdirectedRequest if the sender and this member come from different restores with the same cluster id.

        Two restores of one file may have the same cluster id. A restored directory is its member's first incarnation,
        so a log that names another incarnation for the member comes from another restore. A repair would silently undo
        the later restore.

        LOST_INCARNATION does not always count as another incarnation: a restored directory that has served, and then
        lost entries, has to be repaired.
        """
        ours, theirs = header.recipient_incarnation, self.incarnations.get(sender, b"")
        if ours == LOST_INCARNATION and self.incarnations.get(self.me) in (self.incarnation, LOST_INCARNATION):
            ours = b""
        if theirs == LOST_INCARNATION and is_vote:
            theirs = b""
        if self.is_restored and is_another_incarnation(ours, self.incarnation):
            restored = self.me
        elif header.is_restored and is_another_incarnation(theirs, header.incarnation):
            restored = sender
        else:
            return
        raise MisdirectedRequest(
            f"node {restored} comes from another restore than node {self.me + sender - restored}, with the same "
            f"cluster id: restore the other members too; or, to keep their data, start node {restored} with an empty "
            "directory"
        )

    def _require_known_leader(self, leader: int, incarnation: bytes) -> None:
        """Check a leader that does not know the cluster's id. Raises MisdirectedRequest.

        A leader that has yet to learn of the first commit has an incarnation that this member's log names. Any other
        leader without the id was elected by empty members, and its log would replace this member's.
        """
        if incarnation and self.incarnations.get(leader) != incarnation:
            cluster = self.cluster_id.hex()[:8]
            raise MisdirectedRequest(f"{self._here} follows no leader that does not know its cluster ({cluster})")

    @property
    def headers(self) -> tuple[tuple[str, str], ...]:
        """The headers that name this member's cluster when it passes a client's request to the leader."""
        return ((CLUSTER_HEADER, self.cluster_id.hex()),)

    def check_cluster(self, headers: Mapping[bytes, bytes]) -> None:
        """Refuse a client's request that a member of another cluster has passed on. This happens if the host name of
        that cluster's leader resolves to this member, for example because this member's container got the leader's
        former IP address. Raises MisdirectedRequest."""
        named = headers.get(CLUSTER_HEADER.encode(), b"").decode("latin-1")
        if named and self.cluster_id and named != self.cluster_id.hex():
            raise MisdirectedRequest(f"{self._here} belongs to another cluster")

    @property
    def _here(self) -> str:
        return f"node {self.me} at {self.addresses[self.me]}"

    def _list_of_founders(self) -> str:
        founders = self.addresses if self.founders is None else self.founders
        listed = ", ".join(f"{member}={address}" for member, address in sorted(founders.items()))
        return f"was started with another list of members: {listed} (a member added later is started with --join)"


def digest_of(founders: Mapping[int, str]) -> bytes:
    """A hash of the founding members' addresses; empty if there are none."""
    text = "\n".join(f"{member}={canonical(address)}" for member, address in sorted(founders.items()))
    return blake2b(text.encode(), digest_size=16).digest() if founders else b""


def hash_token(token: str) -> bytes:
    """`Identity.token` for a value of etcd's `--initial-cluster-token`."""
    return blake2b(os.fsencode(token), digest_size=8).digest()


def tokens_differ(one: bytes, other: bytes) -> bool:
    """Whether both tokens are set, and differ. A missing token matches any: `raftkv-node` and directories of release
    0.1.0 have none."""
    return bool(one and other) and one != other


def entry_of(member: int, status: wire.StatusReply) -> wire.Member | None:
    return next((m for m in status.members if m.id == member), None)


def entry_at(address: str, status: wire.StatusReply) -> wire.Member | None:
    return next((member for member in status.members if canonical(member.address) == canonical(address)), None)


def is_related(membership: Membership, status: wire.StatusReply) -> bool:
    """Whether the status has this member's cluster id or founders, or lists this member. A peer's host name may lead to
    a node of an unrelated cluster."""
    return (
        (bool(membership.cluster_id) and status.cluster_id == membership.cluster_id)
        or (bool(membership.digest) and status.members_digest == membership.digest)
        or has_member(status, membership.me, membership.address_of(membership.me))
    )


def has_member(status: wire.StatusReply, member: int, address: str) -> bool:
    entry = entry_of(member, status)
    return entry is not None and canonical(entry.address) == canonical(address)


def members_to_wire(
    membership: Membership, configuration: Configuration, wiped: frozenset[int] = frozenset()
) -> list[wire.Member]:
    """Return all members, sorted by id. `wiped`: those that have lost their data."""
    return [
        wire.Member(
            id=id,
            address=address,
            is_learner=id in configuration.learners,
            is_wiped=id in wiped,
            joined=configuration.joined.get(id, 0),
            disk=configuration.incarnation_of(id),
            former_addresses=membership.fallback_addresses_of(id),
        )
        for id, address in sorted(membership.addresses.items())
    ]


def sender_of(request: PeerRequest) -> int:
    """The member that the request claims to come from."""
    return request.candidate_id if isinstance(request, wire.RequestVoteRequest) else request.leader_id
