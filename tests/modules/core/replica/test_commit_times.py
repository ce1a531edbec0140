"""How the leader measures the duration of commits."""

from raftkv.core.replica.commit_times import CommitTimes
from tests.support.lone_member import LoneMember


def leading() -> tuple[LoneMember, CommitTimes]:
    lone, times = LoneMember([1]), CommitTimes()
    lone.lead(by=[2])
    lone.step(lone.ack(2, match=2))
    times.after_round(lone.raft, 0.0, 0.001)
    return lone, times


def test_commit_time_begins_with_the_round_that_appends_the_entry() -> None:
    lone, times = leading()
    times.after_round(lone.raft, 1.0, 1.001)  # a round without an entry
    lone.propose("SET k v")
    times.after_round(lone.raft, 2.0, 2.001)
    lone.propose("SET k w")
    times.after_round(lone.raft, 2.002, 2.003)
    assert times.durations.counts == [0] * 16
    lone.step(lone.ack(2, match=3))
    times.after_round(lone.raft, 2.004, 2.02)
    assert times.durations.total_s == 2.02 - 2.0
    assert times.due_at > 2.02


def test_commit_in_a_later_term_is_not_measured() -> None:
    lone, times = leading()
    lone.propose("SET k v")
    times.after_round(lone.raft, 2.0, 2.001)
    lone.raft.become_follower(lone.raft.current_term + 1)
    times.after_round(lone.raft, 2.1, 2.2)
    assert times.due_at > 2.2
    assert sum(times.durations.counts) == 0
