"""Each invariant detects the states, or the transitions, that violate it."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from raftkv.core.raft.invariants import check_state, check_transition
from raftkv.core.raft.log import InvariantBroken
from raftkv.core.raft.member import Candidate, Follower, Observed
from raftkv.core.raft.tracker.lease import LeaderLease
from raftkv.core.raft.types import HardState
from tests.support.lone_member import LoneMember


def serving() -> LoneMember:
    lone = LoneMember([1, 1], committed=1)
    lone.serve()
    return lone


def corrupt_commit_index(lone: LoneMember) -> None:
    lone.raft.log.committed_index = lone.raft.log.last_index + 1


def corrupt_applying_index(lone: LoneMember) -> None:
    lone.raft.applying_index = lone.raft.committed_index + 1


def corrupt_vote(lone: LoneMember) -> None:
    lone.raft.hard_state = HardState(lone.term, voted_for=2)


def corrupt_candidates_vote(lone: LoneMember) -> None:
    lone.raft.lease = None
    lone.raft.role = Candidate(election_deadline=1.0)
    corrupt_vote(lone)


def corrupt_match_index(lone: LoneMember) -> None:
    lone.leader.progress[2].match_index = lone.leader.progress[2].next_index


def corrupt_next_index(lone: LoneMember) -> None:
    lone.leader.progress[2].next_index = lone.raft.log.last_index + 2


def keep_the_lease_of_a_lost_leadership(lone: LoneMember) -> None:
    lone.raft.role = Follower(election_deadline=1.0)


def keep_the_lease_of_an_earlier_term(lone: LoneMember) -> None:
    lone.raft.lease = LeaderLease(lone.term - 1, until=99.0, wall_from=0.0, wall_until=1.0)


def take_a_lease_before_the_first_commit(lone: LoneMember) -> None:
    lone.leader.term_start_index = lone.raft.committed_index + 1


def lose_the_log_behind_the_commit_index(lone: LoneMember) -> None:
    lone.raft.log.last_index = 0


def forget_a_follower(lone: LoneMember) -> None:
    del lone.leader.progress[2]


def track_an_unknown_member(lone: LoneMember) -> None:
    lone.leader.progress[4] = lone.leader.progress.pop(2)


def track_itself(lone: LoneMember) -> None:
    lone.leader.progress[1] = lone.leader.progress.pop(2)


def keep_a_released_lease(lone: LoneMember) -> None:
    lone.leader.has_released_lease = True


def apply_less_than_was_compacted(lone: LoneMember) -> None:
    lone.raft.applying_index = -1


@pytest.mark.parametrize(
    ("corrupt", "message"),
    [
        (forget_a_follower, r"a leader must track \[2, 3\], not \[3\]"),
        (track_an_unknown_member, r"a leader must track \[2, 3\], not \[3, 4\]"),
        (track_itself, r"a leader must track \[2, 3\], not \[1, 3\]"),
        (keep_a_released_lease, "a leader that has sent TimeoutNow must hold no lease"),
        (apply_less_than_was_compacted, "compacted up to 0 <= applying -1"),
        (corrupt_commit_index, "committed 4 <= last 3"),
        (corrupt_applying_index, "applying 4 <= committed 3"),
        (corrupt_vote, "a Leader must have voted for itself, not for 2"),
        (corrupt_candidates_vote, "a Candidate must have voted for itself, not for 2"),
        (corrupt_match_index, "member 2: match 4 < next 4"),
        (corrupt_next_index, "member 2: match 3 < next 5 <= 4"),
        (keep_the_lease_of_a_lost_leadership, "only a leader may hold a lease"),
        (keep_the_lease_of_an_earlier_term, "the lease is of term 1"),
        (take_a_lease_before_the_first_commit, "a lease needs a committed entry of the leader's own term"),
        (lose_the_log_behind_the_commit_index, "committed 3 <= last 0"),
    ],
)
def test_impossible_state_is_detected(corrupt: Callable[[LoneMember], None], message: str) -> None:
    lone = serving()
    check_state(lone.raft)
    corrupt(lone)
    with pytest.raises(InvariantBroken, match=message):
        check_state(lone.raft)


def test_stored_promise_that_is_too_short_is_detected() -> None:
    lone = LoneMember(term=1)
    lone.step(lone.append(2, lease_ms=400))
    lone.raft.hard_state = replace(lone.raft.hard_state, longest_promise_ms=399)
    with pytest.raises(InvariantBroken, match="the longest lease promise is stored as 399 ms, but another one lasts"):
        check_state(lone.raft)


def test_impossible_state_stops_the_member_at_its_next_step() -> None:
    lone = serving()
    keep_the_lease_of_an_earlier_term(lone)
    with pytest.raises(InvariantBroken, match="the lease is of term 1"):
        lone.propose("SET k v")


BEFORE = Observed(
    HardState(term=3, voted_for=1, longest_promise_ms=400),
    committed_index=5,
    applying_index=4,
    last_index=9,
    leads=True,
    voters=frozenset({1, 2, 3}),
)


@pytest.mark.parametrize(
    ("after", "message"),
    [
        (replace(BEFORE, hard_state=HardState(2, 1, 400)), "the term decreased from 3 to 2"),
        (replace(BEFORE, hard_state=HardState(3, 2, 400)), "the vote of term 3 changed from 1 to 2"),
        (replace(BEFORE, hard_state=HardState(3, 0, 400)), "the vote of term 3 changed from 1 to 0"),
        (replace(BEFORE, last_index=8), "a leader's log must only grow"),
        (replace(BEFORE, committed_index=4), "the commit index decreased from 5 to 4"),
        (replace(BEFORE, applying_index=3), "the applying index decreased"),
        (replace(BEFORE, voters=frozenset({1, 2, 3, 4, 5})), "the voters must change one at a time, not 2"),
        (replace(BEFORE, voters=frozenset({1, 2, 4})), "the voters must change one at a time, not 2"),
    ],
)
def test_impossible_transition_is_detected(after: Observed, message: str) -> None:
    with pytest.raises(InvariantBroken, match=message):
        check_transition(BEFORE, after)


@pytest.mark.parametrize(
    "after",
    [
        BEFORE,
        replace(BEFORE, hard_state=HardState(4, 2, 400), leads=False),
        replace(BEFORE, hard_state=HardState(4, 0, 400), last_index=6, leads=False),
        replace(BEFORE, leads=False, last_index=7),
        replace(BEFORE, hard_state=HardState(3, 1, 0)),
        replace(BEFORE, voters=frozenset({2, 3})),
        replace(BEFORE, voters=frozenset({4, 5}), leads=False),
        replace(BEFORE, hard_state=HardState(3, 1, 500), committed_index=9, applying_index=9, last_index=12),
    ],
)
def test_possible_transition_is_accepted(after: Observed) -> None:
    check_transition(BEFORE, after)
    check_transition(replace(BEFORE, hard_state=HardState(3, 0, 400)), after)


def test_each_step_is_compared_with_the_previous_one() -> None:
    lone = serving()
    lone.raft.observed = replace(lone.raft.observed, committed_index=99)
    with pytest.raises(InvariantBroken, match="the commit index decreased from 99"):
        lone.propose("SET k v")
