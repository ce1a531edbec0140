"""Which state a member is in, and when it expects a leader. tests/modules/server/api/test_state_gate.py tries the whole
table."""

import time
from dataclasses import replace

import pytest

from raftkv.core.replica.replica import ReplicaStatus
from raftkv.server.services.admission.states import Kind, Rule, ServingState, State
from raftkv.server.services.failures import NO_CONNECTION, NO_LEADER, NOT_FOR_LEARNERS, SERVER_STOPPED

SERVING = ReplicaStatus("follower", 3, 1, 1, 1, 1, False)
NEW = ReplicaStatus("follower", 0, 0, 0, 0, 0, False, has_caught_up=False)


class Member:
    """Its election timeout is 0.5 s, and its start may take 6 s."""

    def __init__(self, status, monkeypatch):
        self.status, self.now = status, 100.0
        monkeypatch.setattr(time, "monotonic", lambda: self.now)
        self.serving_state = ServingState(lambda: self.status, 0.5, 6.0)

    def change(self, **fields):
        self.status = replace(self.status, **fields)

    def tick(self, count=1, seconds=0.1):
        for _ in range(count):
            self.now += seconds
            self.serving_state.tick()

    def watch(self, is_open=False):
        return self.serving_state.verdict(Kind.WATCH, requires_leader=True, is_open=is_open)


def test_learner_serves_writes_as_soon_as_it_has_a_vote(monkeypatch):
    member = Member(replace(SERVING, has_vote=False), monkeypatch)
    member.tick()
    assert member.serving_state.verdict(Kind.WRITE) is NO_CONNECTION
    assert member.serving_state.verdict(Kind.WRITE, is_open=True) is NOT_FOR_LEARNERS, "a stream may have had an effect"
    member.change(has_vote=True)
    assert member.serving_state.verdict(Kind.WRITE) is Rule.SERVE, "at once, not only after the next tick"


def test_removed_member_serves_again_when_it_is_a_member_again(monkeypatch):
    member = Member(replace(SERVING, is_removed=True), monkeypatch)
    assert member.watch(is_open=True) is SERVER_STOPPED
    member.change(is_removed=False)
    assert member.watch() is Rule.SERVE


def test_founding_member_is_starting_until_it_has_caught_up_and_has_its_vote(monkeypatch):
    member, ends = Member(NEW, monkeypatch), []
    member.serving_state.waiting["a call"] = lambda: ends.append(member.serving_state.state)
    for fields in ({}, {"leader_id": 1, "last_log_index": 2, "has_vote": False}, {"has_caught_up": True}):
        member.change(**fields)
        member.tick()
        assert member.serving_state.state is State.STARTING
    member.change(has_vote=True)
    member.serving_state.follow_start()
    assert ends == [State.SERVING]
    member.change(has_vote=False)
    assert member.serving_state.state is State.LEARNER


def test_member_that_hears_nobody_is_empty_after_its_start(monkeypatch):
    member = Member(NEW, monkeypatch)
    member.tick(65)
    assert member.serving_state.state is State.EMPTY
    member.change(leader_id=1, last_log_index=5)
    assert member.serving_state.state is State.CATCHING_UP, "although its log gives it a vote"


def test_empty_member_of_a_known_cluster_refuses_at_once(monkeypatch):
    assert Member(replace(NEW, has_vote=False), monkeypatch).serving_state.state is State.EMPTY


@pytest.mark.parametrize("state", [State.DIVERGED, State.STOPPING])
def test_final_state_never_changes(state, monkeypatch):
    member = Member(SERVING, monkeypatch)
    member.tick()
    member.serving_state.end_in(state)
    assert not member.serving_state.is_serving
    member.serving_state.end_in(State.STOPPING)
    member.tick()
    assert (member.serving_state.state, member.serving_state.is_serving) == (state, False)


def test_stream_that_requires_a_leader_outlives_a_pause_of_the_process_but_not_a_partition(monkeypatch):
    member = Member(SERVING, monkeypatch)
    for _ in range(10):  # the time without a leader counts from the latest pause
        member.change(leader_id=0)
        member.tick(seconds=100.0)
        assert member.watch(is_open=True) is Rule.SERVE
        member.change(leader_id=1)
        member.tick()
    member.change(leader_id=0)
    member.tick(16)
    assert member.watch(is_open=True) is NO_LEADER
    assert member.serving_state.verdict(Kind.WATCH, is_open=True) is Rule.SERVE


def test_leader_is_expected_only_after_the_start_and_in_a_new_term(monkeypatch):
    member = Member(replace(SERVING, leader_id=0), monkeypatch)
    member.tick(55)
    assert member.watch() is member.watch(is_open=True) is Rule.SERVE
    member.tick(10)
    assert member.watch() is member.watch(is_open=True) is NO_LEADER
    member.change(leader_id=1)
    member.tick()
    assert member.watch() is Rule.SERVE
    member.change(leader_id=0)
    assert member.watch() is NO_LEADER, "it is partitioned"
    member.change(term=4)
    member.tick(4)
    assert member.watch() is Rule.SERVE
    member.tick(2)
    assert member.watch() is NO_LEADER
