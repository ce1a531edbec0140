"""After a rollback a term may have two leaders. A member of the first one's history does not join the second one's."""

import pytest

from raftkv.core.raft.log import Diverged
from raftkv.core.raft.messages import AppendEntries, InstallSnapshot
from raftkv.core.raft.types import ORIGIN, Entry, EntryKind
from raftkv.core.replica.inputs import SnapshotReceived
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.snapshot_format import decode
from tests.support.lone_replica import LoneReplica
from tests.support.snapshots import BytesSource, encoded, file_with


def log_of(text):
    """Each word is a term and the payload of its entry."""
    return tuple(Entry(n, int(word[0]), EntryKind.NO_OP, word[1:].encode()) for n, word in enumerate(text.split(), 1))


def follower_with(text):
    lone, log = LoneReplica(), log_of(text)
    lone.run_round(AppendEntries(2, 1, log[-1].term, ORIGIN, log, len(log), 0, 1))
    return lone


def receive_snapshot(lone, text):
    machine = StateMachine()
    for entry in log_of(text):
        machine.apply(entry)
    meta, data = encoded(machine)
    state = decode(BytesSource(data))[1]
    lone.run_round(SnapshotReceived(InstallSnapshot(3, 1, meta.last.term, meta), file_with(lone.storage, data), state))


@pytest.mark.parametrize(
    "other",
    ["1a 1 2c 2 2 2", "1a 2b 2 2 2 2", "1a 1 2b 3d 3 3", "1a 1 2c 2 3d 3"],
    ids=["another NO-OP", "another index", "a shorter term", "and a later term"],
)
def test_snapshot_of_another_history_stops_the_member(other):
    lone = follower_with("1a 1 2b 2")
    with pytest.raises(Diverged):
        receive_snapshot(lone, other)
    assert lone.storage.entries(1, 4, 1 << 20) == list(log_of("1a 1 2b 2"))


def test_snapshot_of_the_same_history_is_installed():
    lone = follower_with("1a 1 2b 2")
    receive_snapshot(lone, "1a 1 2b 2 2 3d")
    assert lone.replica.machine.applied_index == 6


def test_second_leader_is_noticed_before_it_has_written_anything():
    lone, log = follower_with("1a 1 2b 2"), log_of("1a 1 2c")
    with pytest.raises(Diverged):
        lone.run_round(AppendEntries(3, 1, 2, log[1].position, log[2:], 3, 0, 1))
