"""When a replica saves a snapshot, and which log entries it keeps."""

from dataclasses import replace

import pytest

from raftkv.core.raft.configuration import Add, decode_configuration
from raftkv.core.raft.member import Leader
from raftkv.core.raft.messages import AppendEntriesReply
from raftkv.core.raft.tracker.progress import ProgressState
from raftkv.core.raft.types import ORIGIN, LogPosition, SnapshotMeta
from raftkv.core.replica.inputs import ConfigurationChange, SnapshotRequest
from raftkv.core.replica.saving import load_snapshot
from raftkv.core.replica.snapshots import SnapshotPolicy
from raftkv.core.state.machine import StateMachine
from raftkv.core.storage.interface import LogStorage, StorageError
from tests.support.lone_replica import OF_THREE, SavingReplica
from tests.support.memory_storage import MemoryStorage
from tests.support.raft_member import Response

# ---- content -------------------------------------------------------------------------------------------------------


def test_snapshot_has_the_configuration_as_of_its_last_entry() -> None:
    lone = SavingReplica(size=3, policy=OF_THREE)
    lone.set("k")
    assert lone.saver.saves == []

    lone.run_round(ConfigurationChange(Add(4, "d:1"), Response()))
    lone.run_round(SnapshotRequest(lone.machine.applied_index, lambda response: None))

    (save,) = lone.saver.saves
    assert lone.replica.raft.configuration.members == {1, 2, 3, 4}
    assert decode_configuration(save.meta.configuration).members == {1, 2, 3}


# ---- when a save begins --------------------------------------------------------------------------------------------


def test_save_begins_after_a_number_of_bytes() -> None:
    lone = SavingReplica()
    lone.fill(4)
    assert lone.saver.saves == []
    lone.fill(1)
    assert [save.meta.last.index for save in lone.saver.saves] == [6]


def test_save_begins_after_a_number_of_entries() -> None:
    lone = SavingReplica(policy=SnapshotPolicy(log_entries=5))
    for _ in range(3):
        lone.set("k", "v")
    assert lone.saver.saves == []
    lone.set("k", "v")
    assert len(lone.saver.saves) == 1


@pytest.mark.parametrize(("size", "me", "part"), [(1, 1, 1), (3, 1, 1 / 6), (3, 3, 5 / 6)])
@pytest.mark.parametrize("policy", [SnapshotPolicy(log_bytes=20_000), SnapshotPolicy(log_entries=60)])
def test_members_save_at_different_times(size: int, me: int, part: float, policy: SnapshotPolicy) -> None:
    """Their logs grow alike. The first save of each member comes early, by an amount that depends on its id."""
    lone = SavingReplica(size, replace(policy, kept_log_bytes=1000), me=me)
    lone.set("k")
    lone.start()
    assert entries_until_a_save(lone) == pytest.approx(60 * part, abs=4)
    assert entries_until_a_save(lone) == pytest.approx(60, abs=4)
    lone.set("k")
    lone.start()
    assert entries_until_a_save(lone) == pytest.approx(60, abs=4)


def test_members_with_the_same_snapshot_save_at_different_times() -> None:
    """After a restore of the cluster, or after the leader has sent its snapshot."""
    policy = SnapshotPolicy(log_entries=60, kept_log_bytes=1000)
    leader = SavingReplica(3, policy)
    entries_until_a_save(leader)
    for me, part in ((1, 1 / 6), (3, 5 / 6)):
        storage = MemoryStorage()
        with_snapshot_of(leader.storage, storage)
        lone = SavingReplica(3, policy, storage, me)
        lone.set("k")
        lone.start()
        assert entries_until_a_save(lone) == pytest.approx(60 * part, abs=4)


def test_learners_save_at_their_own_time() -> None:
    lone = SavingReplica(3, SnapshotPolicy(log_entries=60, kept_log_bytes=1000), me=3)
    lone.run_round(ConfigurationChange(Add(4, "d:1"), Response()))
    lone.acknowledge(2)
    assert entries_until_a_save(lone) == pytest.approx(60 * 5 / 8, abs=5)


def with_snapshot_of(source: LogStorage, target: LogStorage) -> None:
    """A member that has installed the snapshot of `source`."""
    assert source.snapshot is not None
    reader, writer = source.open_snapshot(), target.begin_snapshot()
    writer.write(reader.read(0, reader.size))
    writer.finish()
    target.persist(source.hard_state, [], 0)
    target.install_snapshot(source.snapshot, writer)


def entries_until_a_save(lone: SavingReplica) -> int:
    """How many writes of 300 bytes it takes until a save begins. The save succeeds."""
    before, last = len(lone.saver.saves), lone.replica.raft.log.last_index
    while len(lone.saver.saves) == before:
        lone.set("k")
    lone.run_round(lone.saver.write())
    return lone.replica.raft.log.last_index - last


def test_one_save_at_a_time() -> None:
    lone = SavingReplica()
    lone.fill(20)
    assert len(lone.saver.saves) == 1
    lone.run_round(lone.saver.write())
    assert len(lone.saver.saves) == 1, "the next one begins with the next entries"
    lone.fill(5)
    assert len(lone.saver.saves) == 2


def test_growth_is_counted_from_the_saved_state() -> None:
    lone = SavingReplica()
    lone.fill(5)
    lone.fill(2)  # while it is being saved
    lone.run_round(lone.saver.write())
    lone.fill(2)
    assert len(lone.saver.saves) == 1
    lone.fill(1)
    assert len(lone.saver.saves) == 2


def test_large_state_is_saved_after_the_log_has_grown_by_its_size() -> None:
    lone = SavingReplica()
    for n in range(30):
        lone.set(f"key-{n}")
    lone.run_round(lone.saver.write())
    assert lone.storage.snapshot_bytes < 2000
    lone.fill(2)
    lone.run_round(lone.saver.write())
    assert lone.storage.snapshot_bytes > 9000
    lone.fill(20)
    assert len(lone.saver.saves) == 2
    lone.fill(10)
    assert len(lone.saver.saves) == 3


def test_growth_before_a_restart_counts() -> None:
    lone = SavingReplica()
    lone.fill(4)
    lone.start()
    lone.set("k")
    assert len(lone.saver.saves) == 1


# ---- which entries are kept ----------------------------------------------------------------------------------------


def test_part_of_the_log_is_kept_for_slow_followers() -> None:
    lone = SavingReplica(policy=SnapshotPolicy(log_bytes=3000, kept_log_bytes=1000))
    lone.fill(12)
    assert lone.saver.saves[-1].meta.last.index == 10
    lone.run_round(lone.saver.write())
    assert lone.storage.first_index() == 11
    assert lone.storage.log_bytes(11) == 3 * len("SET key-0 ") + 3 * 300


def test_silent_follower_does_not_keep_the_log() -> None:
    lone = SavingReplica(3, OF_THREE)
    lone.fill(5)
    lone.run_round(lone.saver.write())
    assert lone.storage.first_index() == 7


def test_entries_that_are_being_sent_are_kept() -> None:
    """Otherwise a follower could get one snapshot after another, and never catch up."""
    lone = SavingReplica(3, OF_THREE)
    lone.acknowledge(3)
    for n in range(5):
        lone.set(f"key-{n}")  # member 3 has nothing of it yet
    lone.run_round(lone.saver.write())
    assert lone.storage.first_index() == 2


def test_kept_log_is_limited_by_the_size_of_the_snapshot() -> None:
    lone = SavingReplica(3, OF_THREE)
    lone.acknowledge(3)
    lone.set("key", "small")
    lone.fill(5)
    for _ in range(20):
        lone.set("key-0")
    lone.run_round(lone.saver.write())
    assert lone.storage.snapshot_bytes < 2500
    lone.fill(5)
    lone.run_round(lone.saver.write())
    assert lone.storage.log_bytes(lone.storage.first_index()) <= 2 * 2500
    assert 2 < lone.storage.first_index() <= lone.replica.status().snapshot_index


def test_entries_after_a_snapshot_that_is_being_sent_are_kept() -> None:
    lone = SavingReplica(3, OF_THREE)
    lone.fill(5)
    lone.run_round(lone.saver.write())
    sent_up_to = lone.replica.status().snapshot_index
    raft = lone.replica.raft
    assert isinstance(raft.role, Leader)
    round = raft.role.rounds.current
    lone.run_round(AppendEntriesReply(3, 1, raft.current_term, False, round, rejected_index=1, conflicting_index=1))
    raft.role.progress[3].probe(1)
    lone.run_round(AppendEntriesReply(3, 1, raft.current_term, True, round, match_index=0))
    assert raft.role.progress[3].state is ProgressState.SNAPSHOT

    lone.fill(5)
    lone.run_round(lone.saver.write())

    assert lone.replica.status().snapshot_index > sent_up_to
    assert lone.storage.first_index() == sent_up_to + 1


# ---- loading -------------------------------------------------------------------------------------------------------


def test_snapshot_with_another_last_entry_is_refused() -> None:
    lone = SavingReplica()
    lone.fill(5)
    lone.run_round(lone.saver.write())
    assert isinstance(lone.storage, MemoryStorage)
    lone.storage.snapshot = SnapshotMeta(LogPosition(1, 4))
    with pytest.raises(StorageError, match="does not match the file 'metadata'"):
        load_snapshot(lone.storage, StateMachine())


def test_without_a_snapshot_nothing_is_loaded() -> None:
    machine = StateMachine()
    load_snapshot(MemoryStorage(), machine)
    assert machine.applied_index == ORIGIN.index
