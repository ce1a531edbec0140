"""Which requests from other members a member accepts."""

from dataclasses import replace

import pytest

from raftkv.core.raft.messages import RequestVote
from raftkv.core.raft.types import ORIGIN
from raftkv.server.peers.membership import PROTOCOL, Membership, MisdirectedRequest
from raftkv.server.peers.transport.conversion import MalformedMessage, Request, request_to_wire
from raftkv.version import __version__
from raftkv.wire import raft_pb2 as wire
from tests.support.long_tests import quick_test

pytestmark = quick_test

MEMBERS = Membership(1, {1: "h:1", 2: "h:2", 3: "h:3"})
"""As node 1 knows it."""
PEER = Membership(2, {1: "h:1", 2: "h:2", 3: "h:3"})
"""As node 2 knows it."""


def request_from(sender: Membership, to: int = 1) -> wire.RequestVoteRequest:
    vote: Request = RequestVote(sender.me, to, 1, ORIGIN)
    request = request_to_wire(vote, sender.identity_for(to))
    assert isinstance(request, wire.RequestVoteRequest)
    return request


def with_cluster(membership: Membership, cluster_id: bytes) -> Membership:
    return Membership(membership.me, membership.addresses, cluster_id)


ONE, OTHER = b"1" * 16, b"2" * 16


@pytest.mark.parametrize("mine", [b"", ONE])
@pytest.mark.parametrize("theirs", [b"", ONE])
def test_peer_of_the_same_cluster_is_admitted(mine: bytes, theirs: bytes) -> None:
    with_cluster(MEMBERS, mine).admit(request_from(with_cluster(PEER, theirs)))


def test_peer_of_another_cluster_is_refused() -> None:
    with pytest.raises(MisdirectedRequest, match=r"another cluster.*restored with --together"):
        with_cluster(MEMBERS, ONE).admit(request_from(with_cluster(PEER, OTHER)))


@pytest.mark.parametrize("mine", [b"", ONE])
@pytest.mark.parametrize("theirs", [b"", ONE])
def test_another_list_of_members_is_refused_unless_both_know_the_same_cluster_id(mine: bytes, theirs: bytes) -> None:
    """Addresses may change with the membership, but until the cluster has an id nothing else distinguishes it."""
    moved = Membership(2, {1: "h:1", 2: "elsewhere:2", 3: "h:3"}, theirs)
    if mine and theirs:
        with_cluster(MEMBERS, mine).admit(request_from(moved))
    else:
        with pytest.raises(MisdirectedRequest, match="another list of members: 1=h:1, 2=h:2, 3=h:3"):
            with_cluster(MEMBERS, mine).admit(request_from(moved))


def test_refusal_names_the_list_of_founding_members() -> None:
    grown = Membership(1, {1: "h:1", 2: "h:2", 4: "h:4"}, ONE, founders={1: "h:1", 2: "h:2"})
    with pytest.raises(MisdirectedRequest, match=r"another list of members: 1=h:1, 2=h:2 \(.*--join\)"):
        grown.admit(request_from(Membership(4, {1: "h:1", 2: "h:2", 4: "h:4"})))


def test_peer_of_another_cluster_is_refused_whatever_its_incarnation() -> None:
    mine = Membership(1, MEMBERS.addresses, ONE)
    theirs = {1: "h:1", 2: "elsewhere:2", 3: "h:3"}
    with pytest.raises(MisdirectedRequest, match="another list of members"):
        mine.admit(request_from(Membership(2, theirs, b"", b"b" * 16)))
    with pytest.raises(MisdirectedRequest, match="another cluster"):
        mine.admit(request_from(Membership(2, theirs, OTHER, b"b" * 16)))


def test_unknown_member_of_the_same_cluster_is_admitted() -> None:
    """The log of one of the two may be behind (dissertation, 4.1)."""
    joiner = Membership(4, {4: "h:4"}, ONE, founders={})
    with_cluster(MEMBERS, ONE).admit(request_from(joiner))
    joiner.admit(request_from(with_cluster(PEER, ONE), to=4))
    for mine, theirs in ((b"", ONE), (ONE, b""), (b"", b""), (ONE, OTHER)):
        with pytest.raises(MisdirectedRequest, match="no peer with id 4"):
            with_cluster(MEMBERS, mine).admit(request_from(Membership(4, {4: "h:4"}, theirs, founders={})))


def test_request_without_a_sender_is_refused() -> None:
    request = wire.RequestVoteRequest(term=1, candidate_id=0, identity=wire.Identity(cluster_id=ONE))
    with pytest.raises(MisdirectedRequest, match="no peer with id 0"):
        with_cluster(MEMBERS, ONE).admit(request)


def test_clusters_are_compared_by_their_founding_members() -> None:
    founders = {1: "h:1", 2: "h:2", 3: "h:3"}
    now = Membership(2, {2: "h:2", 3: "elsewhere:3", 9: "h:9"}, founders=founders)
    MEMBERS.admit(request_from(now))
    assert Membership(4, {4: "h:4"}, founders={}).digest == b""


def test_request_for_another_member_is_refused() -> None:
    with pytest.raises(MisdirectedRequest, match="this is node 1 at h:1, not node 3"):
        MEMBERS.admit(request_from(PEER, to=3))


@pytest.mark.parametrize("claimed", [0, 1, 4])
def test_request_from_an_id_that_is_no_peer_is_refused(claimed: int) -> None:
    with pytest.raises(MisdirectedRequest, match=f"no peer with id {claimed}"):
        MEMBERS.admit(wire.RequestVoteRequest(term=1, candidate_id=claimed))


def test_request_with_two_senders_is_malformed() -> None:
    request = wire.AppendEntriesRequest(term=1, leader_id=3, identity=PEER.identity_for(1))
    with pytest.raises(MalformedMessage, match="node 3 can't come from node 2"):
        MEMBERS.admit(request)


def test_peer_without_an_identity_is_admitted() -> None:
    MEMBERS.admit(wire.RequestVoteRequest(term=1, candidate_id=2))
    MEMBERS.admit(wire.AppendEntriesRequest(term=1, leader_id=3))


# ---- versions of the messages ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("version", range(PROTOCOL + 1))
def test_requests_of_earlier_versions_are_taken(version: int) -> None:
    """The first version named none: 0."""
    MEMBERS.admit(request_from(replace(PEER, protocol=version)))


def test_every_request_names_the_protocol_so_that_older_members_refuse_it() -> None:
    assert request_from(PEER).identity.protocol == PROTOCOL == 5


def test_request_of_a_later_version_is_refused() -> None:
    says = rf"node 1 at h:1 runs raftkv {__version__} \(protocol {PROTOCOL}\), .* node 2 \({PROTOCOL + 1}\): upgrade it"
    with pytest.raises(MisdirectedRequest, match=says):
        MEMBERS.admit(request_from(replace(PEER, protocol=PROTOCOL + 1)))


# ---- lost disks ------------------------------------------------------------------------------------------------------

OLD = b"o" * 16
KNOWS_2 = Membership(1, {1: "h:1", 2: "h:2", 3: "h:3"}, ONE)


def test_member_without_data_admits_a_leader_that_joined_later():
    leader = Membership(4, {**KNOWS_2.addresses, 4: "h:4"}, ONE, OLD, directory_joined=57, founders={})
    replace(KNOWS_2, cluster_id=b"").admit(request_from(leader))
    with pytest.raises(MisdirectedRequest, match="no peer with id 4"):
        replace(KNOWS_2, cluster_id=OTHER).admit(request_from(leader))


def test_voter_that_was_added_again_is_repaired_also_as_a_founding_member():
    leader = Membership(2, KNOWS_2.addresses, ONE, OLD, joined={1: 57})
    replace(KNOWS_2, cluster_id=b"").admit(request_from(leader))


def test_member_that_was_added_later_must_not_start_as_a_founding_member() -> None:
    """With the command line of the founding member that had its id, it would take itself for that one."""
    leader = Membership(2, KNOWS_2.addresses, KNOWS_2.cluster_id, OLD, joined={1: 57}, learners=frozenset({1}))
    message = request_from(leader)

    with pytest.raises(MisdirectedRequest, match=r"node 1 .*was started as a founding member.*start it with --join"):
        replace(KNOWS_2, cluster_id=b"").admit(message)
    KNOWS_2.admit(message)
    replace(KNOWS_2, cluster_id=b"", founders={}).admit(message)
