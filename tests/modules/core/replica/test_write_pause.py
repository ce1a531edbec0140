"""After a stalled sync, a leader holds new writes for a moment. tests/processes/test_hung_disk.py has real nodes."""

import pytest

from raftkv.core.raft.types import EntryKind, Proposal
from tests.support.lone_replica import leading


@pytest.fixture
def lone():
    """A leader that has synced one write, and holds a second."""
    lone = leading()
    lone.run_round(lone.write("SET k 1")[0])
    lone.replica.intake.pause(lone.now)
    lone.events.clear()
    lone.run_round(lone.write("SET k 2")[0])
    return lone


def syncs(lone):
    return [event for event in lone.events if event.startswith("persist")]


def test_stalled_write_gets_its_response_before_the_next_sync(lone):
    lone.run_round(lone.ack(2))
    assert "response Applied" in lone.events
    assert syncs(lone) == []


def test_held_writes_keep_their_order_and_share_a_sync(lone):
    lone.now += lone.config.heartbeat_interval
    lone.run_round(lone.write("SET k 3")[0])
    lone.run_round(lone.ack(2))
    assert syncs(lone) == ["persist 2 entries"]
    assert lone.replica.machine.get(b"k") == b"3"


def test_held_write_joins_an_entry_of_the_leader_itself(lone):
    lone.replica.raft.propose(Proposal(EntryKind.TEXT, b"SET own 1"), lone.now)
    lone.run_round()
    assert syncs(lone) == ["persist 2 entries"]


def test_held_write_is_refused_if_the_leader_is_deposed(lone):
    lone.run_round(lone.append_of_term_2(lone.replica.raft.log.position(1)))
    assert "response NotLeader" in lone.events
