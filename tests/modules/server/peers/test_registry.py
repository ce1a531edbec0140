"""The senders to a peer that moves, or that is removed and added again."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from types import MappingProxyType, SimpleNamespace
from typing import Any

import pytest

from raftkv.core.raft.core import NotLeaderError
from raftkv.core.raft.types import Configuration
from raftkv.core.storage.interface import Identity
from raftkv.server.peers.membership import Membership
from raftkv.server.peers.registry import PeerRegistry
from raftkv.server.peers.transport.link import LinkEstimate
from tests.support.compiled import plain_only
from tests.support.lone_member import LoneMember
from tests.support.long_tests import quick_test
from tests.support.processes import wait_until

FOUNDERS = {1: "a:1", 2: "a:2", 3: "a:3"}
MOVED = {1: "b:1", 2: "b:2", 3: "b:3"}


@dataclass(eq=False, slots=True)
class FakeSender:
    address: str
    has_responded: bool = False
    is_paused: bool = False
    failures: int = 0
    is_closed: bool = False
    state_version: int = 0
    cluster_id: bytes = b""
    is_connected: bool = False
    pings: int = 0
    link: LinkEstimate = field(default_factory=LinkEstimate)

    def keep_connected(self, term: int) -> None:
        self.pings += 1

    def update_identity(self, membership: Membership) -> None:
        self.cluster_id = membership.cluster_id

    def close(self) -> None:
        self.is_closed = True


pytestmark = [quick_test, plain_only]  # `Node` takes the place of a compiled class


class Node:
    """The registry of node 1."""

    def __init__(
        self,
        address: str = FOUNDERS[2],
        listens_apart: bool = False,
        new_addresses: Mapping[int, str] = MappingProxyType({}),
        earlier: Sequence[Mapping[int, str]] = (),
        joined: int = 0,
    ) -> None:
        """`address` is that of node 2 in the log. `new_addresses`: all members have moved there. `earlier`: the
        addresses in earlier configurations of the log. `joined`: its directory has joined at this index."""
        self.made: list[FakeSender] = []
        latest = Configuration(frozenset(FOUNDERS), addresses={**FOUNDERS, 2: address})
        self.all = [*(replace(latest, addresses=addresses) for addresses in earlier), latest]
        self.latest_index = 0
        self.log = SimpleNamespace(configurations=self, committed_index=0)
        self.identity = Identity(1, FOUNDERS, b"disk of node 1..", new_addresses=new_addresses, joined=joined)
        self.role, self.is_removed, self.current_term, self.round_trips = None, False, 1, {}
        args: Any = self, self, self.connect, lambda members: None, False
        self.peers = PeerRegistry(*args, listens_apart=listens_apart)

    @property
    def latest(self) -> Configuration:
        return self.all[-1]

    def connections_to_open(self) -> list[int]:
        return []

    def measured_round_trip(self, peer: int, seconds: float) -> None:
        self.round_trips[peer] = seconds

    def change_identity(self, identity: Identity) -> None:
        self.identity = identity

    def change_configuration(self, change: object, now: float) -> None:
        raise NotLeaderError(0)

    def connect(self, peer: int, membership: Membership) -> Any:
        self.made.append(FakeSender(membership.addresses[peer]))
        return self.made[-1]

    def move(self, address: str, others: Mapping[int, str] = FOUNDERS) -> None:
        """The log gives node 2 another address."""
        self.follow({**others, 2: address})

    def follow(self, *addresses: Mapping[int, str]) -> None:
        """The log gets one more configuration with each of these addresses."""
        self.all += [replace(self.latest, addresses=those) for those in addresses]
        self.peers.follow_configuration()

    def add_again(self, address: str) -> None:
        """The log says that node 2 was removed and added again."""
        again = replace(
            self.latest,
            voters=frozenset({1, 3}),
            learners=frozenset({2}),
            addresses={**FOUNDERS, 2: address},
            joined={2: 17},
        )
        self.all.append(again)
        self.peers.follow_configuration()

    def remove(self) -> None:
        self.all.append(replace(self.latest, voters=frozenset({1, 3}), addresses={1: FOUNDERS[1], 3: FOUNDERS[3]}))
        self.peers.follow_configuration()

    def sender(self) -> FakeSender:
        sender: Any = self.peers.sender(2)
        return sender  # type: ignore[no-any-return]


@pytest.fixture
def node() -> Node:
    node = Node()
    assert node.sender().address == "a:2"
    return node


def test_senders_get_the_id_of_the_cluster_once_it_is_known(node: Node) -> None:
    node.peers.learn_cluster(b"c" * 16)
    assert {sender.cluster_id for sender in node.made} == {b"c" * 16}


def test_old_address_is_used_while_the_moving_member_responds_there(node: Node) -> None:
    node.move("b:2")
    assert node.sender().address == "a:2"
    node.made[0].is_paused = True
    assert node.sender().address == "b:2"
    node.made[0].is_paused = False
    assert node.sender().address == "a:2", "the member may have restarted there, and not know that it has to move"


def test_new_address_is_tried_after_each_failure_at_the_old_one(node: Node) -> None:
    """Even if the pause after the failure is over by then, as it is in an election."""
    node.made[0].failures = 7
    node.move("b:2")
    assert node.sender().address == "a:2"
    for _ in range(2):
        node.made[0].failures += 1
        assert [node.sender().address for _ in range(2)] == ["b:2", "a:2"]


def test_only_the_new_address_is_used_after_a_response_from_there(node: Node) -> None:
    node.move("b:2")
    node.made[0].is_paused = True
    node.sender().has_responded = True
    node.made[0].is_paused = False
    assert node.sender().address == "b:2"
    wait_until(lambda: node.made[0].is_closed, "the sender to its former address is closed")


def test_version_is_reported_by_a_member_that_responds_at_its_old_address(node: Node) -> None:
    for peer in (2, 3):
        node.peers.sender(peer).state_version = 7  # type: ignore[union-attr]
    node.move("b:2")
    assert node.sender().address == "a:2"
    assert node.peers.reported_versions() == {2: 7, 3: 7}
    node.made[0].is_paused = True
    moved = node.sender()
    moved.has_responded, moved.state_version = True, 6
    assert node.sender() is moved
    assert node.peers.reported_versions() == {2: 6, 3: 7}, "it was restarted as an older version"


def test_member_that_moves_twice_is_reached_where_it_last_responded(node: Node) -> None:
    node.move("b:2")
    node.move("c:2")
    assert node.sender().address == "a:2"
    node.made[0].is_paused = True
    assert node.sender().address == "c:2"
    node.sender().has_responded = True
    node.move("d:2")
    assert node.sender().address == "c:2"
    wait_until(
        lambda: [sender.address for sender in node.made if sender.is_closed] == ["a:2", "b:2"], "both are closed"
    )


def test_all_earlier_addresses_of_a_member_are_known() -> None:
    """It may listen at any of them: that depends on when it was last restarted."""
    node = Node()
    for address in ("b:2", "c:2", "b:2"):
        node.move(address)
    assert node.peers.membership.all_addresses_of(2) == ["b:2", "c:2", "a:2"]
    assert node.peers.membership.all_addresses_of(3) == ["a:3"]
    assert node.peers.membership.all_addresses_of(4) == []


def test_starting_node_knows_the_earlier_addresses_in_its_log() -> None:
    """A leader that has moved may still have to be restarted."""
    node = Node("c:2", earlier=[FOUNDERS, {**FOUNDERS, 2: "b:2"}])
    assert node.peers.membership.all_addresses_of(2) == ["c:2", "b:2", "a:2"]
    assert node.peers.membership.all_addresses_of(3) == ["a:3"]


def test_starting_node_forgets_the_addresses_from_before_all_members_have_moved() -> None:
    """A copy of the cluster may still run there."""
    earlier = [{**FOUNDERS, 2: "c:2"}, FOUNDERS]
    assert Node(new_addresses=MOVED, earlier=earlier).peers.membership.all_addresses_of(2) == ["b:2"]
    assert Node(earlier=[*earlier, MOVED]).peers.membership.all_addresses_of(2) == ["a:2"]


@pytest.mark.parametrize(
    ("before", "after"),
    [(FOUNDERS, MOVED), ({2: "a:2"}, {2: "b:2"}), ({2: "a:2"}, {2: "b:2", 1: "a:1"})],
    ids=["all", "the only one", "the only one while another is added"],
)
def test_running_node_forgets_the_addresses_from_before_all_members_have_moved(
    before: Mapping[int, str], after: Mapping[int, str]
) -> None:
    """This cluster may be a copy, and node 2 of the original would accept what node 2 of this one gets. Only the log
    tells a node that was added to the copy later that the others have moved."""
    node = Node()
    node.follow(before)
    assert node.sender().address == "a:2"
    node.follow(after)
    assert node.sender().address == "b:2"
    assert node.made[0].is_closed
    assert node.peers.membership.all_addresses_of(2) == ["b:2"]
    node.follow({**MOVED, 2: "c:2"} if before is FOUNDERS else {2: "c:2", 1: "a:1"})
    assert node.peers.membership.all_addresses_of(2)[0] == "c:2"
    assert "a:2" not in node.peers.membership.all_addresses_of(2)


def test_members_that_move_one_after_the_other_are_reached_where_they_were() -> None:
    """Even if this node learns of both at once."""
    node = Node()
    node.follow({**FOUNDERS, 2: "b:2"}, {**MOVED, 1: "a:1"})
    assert node.sender().address == "a:2"
    assert [node.peers.membership.all_addresses_of(peer) for peer in (2, 3)] == [["b:2", "a:2"], ["b:3", "a:3"]]


def test_old_address_is_used_even_if_nothing_was_sent_there_before() -> None:
    node = Node()
    node.move("b:2")
    assert node.sender().address == "a:2"


def test_starting_node_uses_the_address_in_the_log() -> None:
    assert Node("b:2").sender().address == "b:2"


@pytest.mark.parametrize("at_once", [False, True])
@pytest.mark.parametrize("address", ["a:2", "b:2"])
def test_member_that_was_added_again_has_a_new_sender(node: Node, at_once: bool, address: str) -> None:
    node.move("c:2")
    if not at_once:
        node.remove()
        assert node.sender().address == "a:2", "the removed member still gets messages"
    node.add_again(address)
    assert node.sender().address == address
    assert node.sender() is node.made[-1], "a new sender"
    wait_until(lambda: node.made[0].is_closed, "the sender to its predecessor is closed")


def test_later_address_counts_after_all_members_have_moved() -> None:
    """This node was down while the leader wrote the new addresses into the log, and then another one of node 2."""
    node = Node(new_addresses=MOVED)
    assert node.sender().address == "b:2"
    node.latest_index = 8
    node.move("c:2", MOVED)
    node.peers.record_new_addresses(0.0)
    assert node.identity.new_addresses, "the entry is not committed yet"
    node.log.committed_index = 8
    node.peers.record_new_addresses(0.0)
    node.peers.follow_configuration()
    node.made[0].is_paused = True
    assert node.sender().address == "c:2"
    assert not node.identity.new_addresses


def test_address_from_before_all_members_have_moved_does_not_count() -> None:
    """This node was down when the log got that address, and receives it now."""
    node = Node(new_addresses=MOVED)
    node.move("c:2")
    node.peers.record_new_addresses(0.0)
    assert node.sender().address == "b:2"
    assert node.identity.new_addresses


@pytest.mark.parametrize("listens_apart", [False, True])
def test_node_with_a_new_address_is_restarted_only_if_it_has_to_listen_there(caplog: Any, listens_apart: bool) -> None:
    node = Node(listens_apart=listens_apart)
    node.follow({**FOUNDERS, 1: "b:1"})
    assert node.identity.address == "b:1"
    assert ("restart this node, so that it listens there" in caplog.text) is not listens_apart


def test_follower_finds_a_moved_member_by_its_pings(node: Node) -> None:
    node.peers.keep_connected()
    old = node.sender()
    old.is_connected = True
    node.move(MOVED[2])
    node.peers.keep_connected()
    new: Any = node.peers.senders[2]
    assert (new.address, new.pings) == (MOVED[2], 0)
    old.is_connected = False
    node.peers.keep_connected()
    assert (new.pings, old.is_closed) == (1, False)
    new.is_connected = True
    node.peers.keep_connected()
    assert old.is_closed
    assert node.sender() is new


def test_repaired_member_leaves_the_founders_addresses_once_it_has_the_log() -> None:
    node = Node(joined=5)
    node.peers.keep_connected()
    first = node.sender()
    node.latest_index = 6
    node.move(MOVED[2])
    assert first.is_closed
    assert node.sender().address == MOVED[2]


def test_connections_to_a_removed_member_end_once_the_leader_sends_it_nothing(node: Node) -> None:
    lone = LoneMember()
    lone.lead()
    node.role = lone.raft.role
    sender = node.sender()
    node.remove()
    node.peers.keep_connected()
    assert not sender.is_closed
    del node.role.progress[2]
    node.peers.keep_connected()
    assert sender.is_closed
    assert node.peers.senders.keys() == {3}
