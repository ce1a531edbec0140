"""After any sequence of events, no hold leaks, and no job is acknowledged wrongly. hold_model.py has the rules."""

import pytest

from raftkv.client.coordination.holds import hold
from raftkv.client.coordination.holds.hold import Command, Event, Hold, State
from tests.modules.client.coordination.holds.hold_model import Violation, walk


def test_no_sequence_of_events_breaks_a_rule():
    states = {world.hold.state for is_job in (False, True) for world in walk(is_job)}
    assert states == {*State}


def assert_found(fault):
    with pytest.raises(Violation, match=fault):
        [*walk(is_job=False), *walk(is_job=True)]


@pytest.mark.parametrize(
    ("state", "cleanup", "fault"),
    [
        (State.REQUESTED, Command.KEEP_LEASE, "a key outlives its hold"),
        (State.QUEUED, Command.KEEP_LEASE, "a key outlives its hold"),
        (State.LOST, Command.KEEP_LEASE, "a key outlives its hold"),
        (State.GRANTED, Command.REVOKE, "1 attempts, not 0"),
        (State.RELEASING, Command.REVOKE, "1 attempts, not 0"),
        (State.STARTED, Command.RETURN_UNTRIED, "0 attempts, not 1"),
        (State.FINISHED, Command.REVOKE, "a finished job runs again"),
        (State.ACKING_FINISHED, Command.REVOKE, "a finished job runs again"),
        (State.ACKING, Command.REPEAT_ACK, "acknowledges a job that was interrupted"),
    ],
)
def test_walk_finds_a_wrong_cleanup(monkeypatch, state, cleanup, fault):
    monkeypatch.setitem(hold._CLEANUPS, state, cleanup)
    assert_found(fault)


@pytest.mark.parametrize(
    ("event", "before", "after", "fault"),
    [
        (Event.DENIED, State.QUEUED, State.IDLE, "a key outlives its hold"),
        (Event.OUTCOME_UNKNOWN, State.COMMITTING, State.STARTED, "without the writes of its transaction"),
        (Event.NOT_ACKED, State.RECOMMITTING, State.STARTED, "without the writes of its transaction"),
    ],
)
def test_walk_finds_a_wrong_transition(monkeypatch, event, before, after, fault):
    monkeypatch.setitem(hold._TRANSITIONS[event], before, after)
    assert_found(fault)


@pytest.mark.parametrize(
    ("method", "bug", "fault"),
    [
        ("finish", lambda right, self, cluster, _: right(self, cluster, True), "not finished in time|interrupted"),
        ("ack", lambda right, self, cluster, _: right(self, cluster, True), "not finished in time"),
        ("may_send_ack", lambda right, self, _: right(self, "original"), "restored cluster"),
        ("client_closes", lambda _, self: self.cleanup_at_close(), "a hold that `close` has returned"),
    ],
    ids=["finish after a loss", "ack after a loss", "ack after a restore", "no race with close"],
)
def test_walk_finds_a_missing_check(monkeypatch, method, bug, fault):
    right = getattr(Hold, method)
    monkeypatch.setattr(Hold, method, lambda *arguments: bug(right, *arguments))
    assert_found(fault)


@pytest.mark.parametrize(("is_finished", "cleanup"), [(True, Command.REPEAT_ACK), (False, Command.RETURN_TRIED)])
def test_cancelled_acknowledgement_is_repeated_only_if_the_handler_had_returned(is_finished, cleanup):
    job = Hold()
    job.grant(1)
    job.hand_over()
    if is_finished:
        job.finish("cluster", is_alive=True)
    assert job.ack("cluster", is_alive=True) is Command.SEND
    assert job.end() is cleanup
    assert job.may_send_ack("cluster") is is_finished
