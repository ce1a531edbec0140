"""A node that hands its leadership over before it stops."""

from __future__ import annotations

import time

from raftkv.replica.inputs import NotLeader, TransferOutcome, TransferRequest
from tests.support.nodes import STEADY, Members
from tests.support.processes import wait_until


def test_leader_hands_over_before_it_stops(steady: Members) -> None:
    """The election timeout is ten seconds here, so no other member stands by itself."""
    steady.start()
    leader = steady.elect(1)
    assert steady.ask(leader, "SET k v").success
    assert leader.hand_over()
    wait_until(lambda: steady.leader() is not leader, "another member serves")
    refused = steady.ask(leader, "SET k w")
    assert (refused.success, refused.leader_id) == (False, steady.leader().membership.me)
    assert steady.ask(steady.leader(), "GET k").data == "v"


def test_follower_has_nothing_to_hand_over(steady: Members) -> None:
    steady.start()
    steady.elect(1)
    began = time.monotonic()
    assert not steady.nodes[2].hand_over()
    assert time.monotonic() - began < STEADY.election_timeout


def test_node_without_peers_does_not_try_to_hand_over(new_members) -> None:
    lone = new_members(1, STEADY)
    lone.start()
    leader = lone.leader()
    began = time.monotonic()
    assert not leader.hand_over()
    assert time.monotonic() - began < STEADY.election_timeout


def test_hand_over_without_followers_ends_in_time(new_members) -> None:
    three = new_members(3)
    three.start()
    leader = three.leader()
    three.stop(*(node.membership.me for node in three.followers()))
    began = time.monotonic()
    assert not leader.hand_over()
    assert time.monotonic() - began < 30


def test_stopped_node_responds_with_not_leader(steady: Members) -> None:
    steady.start()
    leader = steady.elect(1)
    steady.stop(1)
    responses: list[TransferOutcome] = []
    leader.submit(TransferRequest(0, responses.append))
    assert responses == [NotLeader(0)]
