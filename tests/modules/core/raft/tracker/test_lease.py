"""Leases, promises and rounds as data structures. Their use has its tests in test_leader_lease.py and
test_lease_promises.py.
"""

import math

import pytest

from raftkv.core.raft.tracker.lease import LeaderLease, Promises, Rounds

VOTERS = {1, 2, 3, 4, 5}


def test_lease_is_valid_until_its_end() -> None:
    grant = LeaderLease(term=1, until=2.0, wall_from=100.0, wall_until=101.0)
    assert grant.is_valid(1.999, 100.0)
    assert not grant.is_valid(2.0, 100.0)


@pytest.mark.parametrize(("wall_time", "is_valid"), [(99.9, False), (100.0, True), (100.9, True), (101.0, False)])
def test_lease_is_valid_only_while_the_wall_clock_is_within_it(wall_time: float, is_valid: bool) -> None:
    assert LeaderLease(term=1, until=2.0, wall_from=100.0, wall_until=101.0).is_valid(1.0, wall_time) == is_valid


# ---- Promises --------------------------------------------------------------------------------------------------------


def test_no_promise_remains_if_none_was_given() -> None:
    promises = Promises(clock_drift=0.01)
    assert promises.until() == -math.inf
    assert promises.remaining_ms(now=0.0) == 0


def test_promise_is_lengthened_by_the_clock_drift() -> None:
    promises = Promises(clock_drift=0.1)
    promises.promise(leader=1, term=1, duration_ms=1000, now=5.0)
    assert promises.until() == pytest.approx(6.1)


def test_remaining_promise_is_rounded_up_to_milliseconds() -> None:
    promises = Promises(clock_drift=0.0)
    promises.promise(leader=1, term=1, duration_ms=100, now=0.0)
    assert promises.remaining_ms(now=0.0) == 100
    assert promises.remaining_ms(now=0.0504) == 50
    assert promises.remaining_ms(now=0.0999) == 1
    assert promises.remaining_ms(now=0.1) == 0
    assert promises.remaining_ms(now=7.0) == 0


def test_shorter_promise_does_not_shorten_an_earlier_one() -> None:
    promises = Promises(clock_drift=0.0)
    promises.promise(leader=1, term=1, duration_ms=1000, now=0.0)
    promises.promise(leader=1, term=1, duration_ms=10, now=0.5)
    assert promises.until() == pytest.approx(1.0)


def test_promises_to_different_leaders_are_independent() -> None:
    promises = Promises(clock_drift=0.0)
    promises.promise(leader=1, term=1, duration_ms=1000, now=0.0)
    promises.promise(leader=2, term=2, duration_ms=10, now=0.1)
    promises.promise(leader=1, term=3, duration_ms=10, now=0.2)
    assert promises.until() == pytest.approx(1.0)


def test_expired_promises_are_forgotten() -> None:
    promises = Promises(clock_drift=0.0)
    for term in range(1, 100):
        promises.promise(leader=1, term=term, duration_ms=10, now=float(term))
    assert promises.until() == pytest.approx(99.01)
    assert len(promises._until) == 1


# ---- Rounds ----------------------------------------------------------------------------------------------------------


def test_quorum_round_begins_with_the_term() -> None:
    rounds = Rounds(leader=1, now=3.0, wall_time=0.0)
    rounds.begin(4.0, wall_time=0.0)
    assert rounds.acknowledged_by_quorum(VOTERS) == 0
    assert rounds.quorum_round_began_at(VOTERS) == 3.0


def test_quorum_that_acknowledges_a_round_includes_the_leader() -> None:
    rounds = Rounds(leader=1, now=0.0, wall_time=0.0)
    rounds.begin(1.0, wall_time=0.0)
    rounds.acknowledge(2, 2, now=0.0)
    assert rounds.acknowledged_by_quorum(VOTERS) == 0
    rounds.acknowledge(3, 2, now=0.0)
    assert rounds.acknowledged_by_quorum(VOTERS) == 2
    assert rounds.quorum_round_began_at(VOTERS) == 1.0, "when the round began, not when the responses came"


def test_quorum_has_acknowledged_the_earliest_round_of_its_voters() -> None:
    rounds = Rounds(leader=1, now=0.0, wall_time=0.0)
    for now in (1.0, 2.0, 3.0):
        rounds.begin(now, wall_time=0.0)
    rounds.acknowledge(2, 4, now=0.0)
    rounds.acknowledge(3, 3, now=0.0)
    assert rounds.acknowledged_by_quorum(VOTERS) == 3
    assert rounds.quorum_round_began_at(VOTERS) == 2.0
    rounds.acknowledge(3, 4, now=0.0)
    assert rounds.quorum_round_began_at(VOTERS) == 3.0


def test_late_reply_does_not_lower_the_acknowledged_round() -> None:
    rounds = Rounds(leader=1, now=0.0, wall_time=0.0)
    rounds.begin(1.0, wall_time=0.0)
    for voter in (2, 3):
        rounds.acknowledge(voter, 2, now=0.0)
        rounds.acknowledge(voter, 1, now=0.0)
    assert rounds.acknowledged_by_quorum(VOTERS) == 2


def test_repeated_acknowledgement_is_not_new() -> None:
    rounds = Rounds(leader=1, now=0.0, wall_time=0.0)
    for now in (1.0, 2.0):
        rounds.begin(now, wall_time=0.0)
    assert rounds.acknowledge(2, 2, now=3.0), "though a later round has begun"
    assert not rounds.acknowledge(2, 2, now=4.0)
    assert not rounds.acknowledge(2, 1, now=5.0)
    assert rounds.acknowledge(3, 2, now=6.0), "of another voter"
    assert rounds.acknowledge(2, 3, now=7.0)


def test_round_that_has_not_begun_can_not_be_acknowledged() -> None:
    rounds = Rounds(leader=1, now=0.0, wall_time=0.0)
    assert not rounds.acknowledge(2, 99, now=0.0)
    assert not rounds.acknowledge(3, 99, now=0.0)
    assert rounds.acknowledged_by_quorum(VOTERS) == 0


def test_single_member_acknowledges_its_own_rounds() -> None:
    rounds = Rounds(leader=1, now=0.0, wall_time=0.0)
    rounds.begin(1.0, wall_time=0.0)
    assert rounds.acknowledged_by_quorum({1}) == 2
    assert rounds.quorum_round_began_at({1}) == 1.0


def test_acknowledgement_of_a_learner_does_not_count() -> None:
    rounds = Rounds(leader=1, now=0.0, wall_time=0.0)
    for learner in (7, 8):
        rounds.acknowledge(learner, 1, now=0.0)
    assert rounds.acknowledged_by_quorum({1, 2, 3}) == 0


def test_acknowledged_rounds_are_forgotten() -> None:
    rounds = Rounds(leader=1, now=0.0, wall_time=0.0)
    for now in range(1, 100):
        rounds.begin(float(now), wall_time=0.0)
        rounds.acknowledge(2, rounds.current, now=0.0)
        rounds.acknowledged_by_quorum({1, 2, 3})
    assert len(rounds._began) == 1
