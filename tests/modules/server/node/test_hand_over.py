"""A node that hands its leadership over before it stops."""

import math
from unittest.mock import Mock

import pytest

from raftkv.core.replica.inputs import NotLeader, NotTransferred, TransferOutcome, TransferRequest
from raftkv.server.node import start_and_stop
from tests.support.lone_member import LoneMember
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
    assert (refused.success, refused.leader_id) == (False, steady.leader().host.membership.me)
    assert steady.ask(steady.leader(), "GET k").data == "v"


class VirtualTime:
    """Stands in for the clock of `hand_over`, and for its waits."""

    def __init__(self) -> None:
        self.now = 0.0

    def monotonic(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.now += seconds


@pytest.fixture
def clock(monkeypatch) -> VirtualTime:
    monkeypatch.setattr(start_and_stop, "time", clock := VirtualTime())
    return clock


def test_follower_has_nothing_to_hand_over(steady: Members, clock: VirtualTime) -> None:
    steady.start()
    steady.elect(1)
    clock.now = 0.0
    assert not steady.nodes[2].hand_over()
    assert clock.now == 0


def test_node_without_peers_does_not_try_to_hand_over(new_members, clock: VirtualTime) -> None:
    lone = new_members(1, STEADY)
    lone.start()
    leader = lone.leader()
    clock.now = 0.0
    assert not leader.hand_over()
    assert clock.now == 0


def test_leader_without_followers_gives_up(new_members) -> None:
    three = new_members(3)
    three.start()
    leader = three.leader()
    three.stop(*(node.host.membership.me for node in three.followers()))
    assert not leader.hand_over()


@pytest.mark.parametrize(
    ("was_refused", "takes", "is_lengthened"),
    [(True, 0.0, False), (True, 0.0, True), (False, 0.5, False), (False, math.inf, False), (False, math.inf, True)],
    ids=[
        "refused",
        "refused, with a lengthened timeout",
        "nobody takes over",
        "no response",
        "no response, with a lengthened timeout",
    ],
)
def test_hand_over_ends_after_two_election_timeouts(was_refused, takes, is_lengthened, clock, monkeypatch) -> None:
    def wait(seconds: float) -> TransferOutcome | None:
        clock.now += min(seconds, takes)
        return NotTransferred("no", was_refused) if takes <= seconds else None

    raft = LoneMember().raft
    if is_lengthened:
        raft.back_off()
    monkeypatch.setattr(start_and_stop, "Slot", {TransferOutcome: lambda: Mock(wait=wait)})
    config = Mock(election_timeout=raft.config.election_timeout)
    assert not start_and_stop.hand_over(raft, config, Mock(), lambda request: None)
    assert (raft.election_timeout > config.election_timeout) == is_lengthened
    promised = 2 * (config.election_timeout if was_refused else raft.election_timeout)
    last_pause = 0.0 if takes == math.inf else 0.05
    assert 0 <= round(clock.now - promised, 9) <= last_pause


def test_stopped_node_responds_with_not_leader(steady: Members) -> None:
    steady.start()
    leader = steady.elect(1)
    steady.stop(1)
    responses: list[TransferOutcome] = []
    leader.host.submit(TransferRequest(0, responses.append))
    assert responses == [NotLeader(0)]
