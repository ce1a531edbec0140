"""Whom a leader asks for a confirmation, which responses count, and when it gives up."""

import math

import pytest

from raftkv.core.raft.configuration import Remove
from raftkv.core.raft.tracker.confirmation import Confirmation
from raftkv.core.replica.confirmation_tracker import BACK_OFF_S, GIVE_UP_HEARTBEATS, LATE_S, RACE_S, ConfirmationTracker
from tests.support.lone_member import NO_LEASES, LoneMember
from tests.support.raft_cluster import Cluster

GIVE_UP_S = GIVE_UP_HEARTBEATS * NO_LEASES.heartbeat_interval


class Bench:
    """A leader with links to all voters. They have had their first race, which those with the highest ids have won."""

    def __init__(self, size=3):
        peers = range(2, size + 1)
        self.lone = LoneMember(size=size, config=NO_LEASES)
        self.lone.serve(by=peers)
        self.term = self.lone.term
        self.now = 0.0
        self.asked = []
        self.number = 0
        self.tracker = ConfirmationTracker(self.lone.raft, self.send)
        for peer in peers:
            self.tracker.connected(peer)
        self.read("first")
        assert self.asked == [*peers]
        assert self.respond(*reversed(peers)) == [(["first"], self.term)]
        self.asked.clear()

    def send(self, peer, number):
        self.asked.append(peer)
        self.number = number

    def wait(self, seconds=0.0):
        self.now += seconds
        return self.tracker.advance(self.now)

    def read(self, *reads):
        assert all(map(self.tracker.add, reads))
        return self.wait()

    def respond(self, *peers, number=None, term=None):
        for peer in peers:
            confirmation = Confirmation(self.term if term is None else term, b"")
            self.tracker.receive(peer, number or self.number, confirmation)
        return self.wait()


@pytest.mark.parametrize(("size", "fastest"), [(3, [3]), (5, [5, 4])])
def test_only_the_fastest_voters_are_asked_and_all_of_them_have_to_respond(size, fastest):
    bench = Bench(size)

    assert bench.read("a") == []
    assert bench.asked == fastest
    assert bench.respond(*fastest[1:], *fastest[1:]) == []
    assert bench.respond(fastest[0]) == [(["a"], bench.term)]
    assert bench.tracker.deadline() == math.inf


def test_reads_that_arrive_after_a_request_share_the_next_one():
    bench = Bench()
    bench.read("a")
    bench.read("b", "c")
    assert bench.asked == [3]

    assert bench.respond(3) == [(["a"], bench.term)]
    assert bench.asked == [3, 3]
    assert bench.respond(3) == [(["b", "c"], bench.term)]


def test_response_to_an_earlier_request_does_not_count():
    bench = Bench()
    bench.read("a")

    assert bench.respond(2, 3, number=bench.number - 1) == []


def test_others_are_asked_if_a_voter_is_late_and_are_asked_first_from_then_on():
    bench = Bench()
    bench.lone.raft.round_trips[3] = 0.02
    bench.read("a")
    assert bench.tracker.deadline() == pytest.approx(LATE_S + 0.04)

    bench.wait(LATE_S + 0.041)
    assert bench.respond(2) == [(["a"], bench.term)]
    bench.read("b")

    assert bench.asked == [3, 2, 2]


def test_all_are_asked_now_and_then():
    bench = Bench()
    bench.wait(RACE_S)

    bench.read("a")

    assert bench.asked == [3, 2]


def test_reads_fall_back_at_once_when_no_quorum_can_confirm():
    bench = Bench()
    bench.read("a")

    assert bench.respond(3, term=0) == []
    assert bench.asked == [3, 2]
    assert bench.respond(2, term=bench.term + 1) == [(["a"], 0)]


def test_others_are_asked_at_once_when_a_link_ends():
    bench = Bench()
    bench.read("a")

    bench.tracker.disconnected(3)
    assert bench.wait() == []
    assert bench.asked == [3, 2]

    bench.tracker.disconnected(2)
    assert bench.wait() == [(["a"], 0)]
    assert not bench.tracker.add("b")


@pytest.mark.parametrize("end", [lambda bench: bench.wait(BACK_OFF_S), lambda bench: bench.respond(2)])
def test_after_a_timeout_reads_fall_back_at_once_for_a_while(end):
    bench = Bench()
    bench.read("a")
    bench.wait(LATE_S)
    bench.read("b")

    assert bench.wait(GIVE_UP_S) == [(["a"], 0), (["b"], 0)]
    assert bench.read("c") == [(["c"], 0)]

    end(bench)
    bench.read("d")
    assert bench.respond(2) == [(["d"], bench.term)]


def test_change_of_the_voters_voids_the_request():
    bench = Bench()
    bench.read("a")

    bench.lone.change(Remove(3))

    assert bench.respond(3) == [(["a"], 0)]


def test_leader_that_steps_down_lets_all_reads_go():
    bench = Bench()
    bench.read("a")
    bench.read("b")

    bench.lone.step(bench.lone.append(2, term=bench.term + 1))

    assert bench.respond(3) == [(["a"], 0), (["b"], 0)]
    assert not bench.tracker.add("c")


def test_single_voter_confirms_itself():
    raft = Cluster(1).run_until_serving().raft
    tracker = ConfirmationTracker(raft, lambda peer, number: pytest.fail("nobody is there to ask"))

    assert tracker.add("a")
    assert tracker.advance(0.0) == [(["a"], raft.current_term)]
