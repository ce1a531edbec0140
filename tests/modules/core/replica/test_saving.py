"""How a replica saves its state: during writes, after failures, and when a leader's snapshot arrives."""

import errno
from typing import Any

import pytest

from raftkv.core.replica.inputs import Applied, Query, SnapshotRequest
from raftkv.core.replica.saving import SnapshotFailed, SnapshotSaved, load_snapshot
from raftkv.core.state.copy_on_write_dict import ShardedDict
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.snapshot_format import decode
from raftkv.core.storage import Storage
from raftkv.core.storage.interface import StorageError
from tests.support.compiled import plain_only
from tests.support.lone_replica import OF_THREE, SavingReplica
from tests.support.machines import digest_of
from tests.support.memory_disk import MemoryDisk
from tests.support.raft_member import Response
from tests.support.storages import DIRECTORY, MEMBERS

# ---- the save --------------------------------------------------------------------------------------------------------


def test_writes_during_a_save_do_not_change_the_saved_state() -> None:
    lone = SavingReplica()
    lone.fill(5)
    before = digest_of(lone.machine)
    responses = [lone.set("key-1", "new"), lone.set("another", "new")]
    lone.run_round(lone.saver.write())
    assert all(isinstance(response.outcome, Applied) for response in responses)
    saved = StateMachine()
    reader = lone.storage.open_snapshot()
    saved.restore(decode(reader)[1])
    assert digest_of(saved) == before
    assert lone.machine.get(b"key-1") == b"new"


def test_restart_loads_the_snapshot_and_replays_the_log() -> None:
    lone = SavingReplica()
    lone.fill(5)
    lone.run_round(lone.saver.write())
    lone.fill(2)
    digest_before = digest_of(lone.machine)
    applied = lone.machine.applied_index
    restarted = StateMachine()
    load_snapshot(lone.storage, restarted)
    assert restarted.applied_index == 6
    for entry in lone.storage.replay():
        restarted.apply(entry)
    restarted.apply(lone.storage.entries(applied, applied, 1)[0])  # the commit index is older than the log
    assert digest_of(restarted) == digest_before


def test_status_has_the_snapshot_and_the_beginning_of_the_log() -> None:
    lone = SavingReplica()
    lone.fill(5)
    assert (lone.replica.status().first_log_index, lone.replica.status().snapshot_index) == (1, 0)
    lone.run_round(lone.saver.write())
    assert (lone.replica.status().first_log_index, lone.replica.status().snapshot_index) == (7, 6)
    assert lone.notes[-1].startswith("has saved its state after entry 6, in ")
    assert lone.notes[-1].endswith(" bytes; its log begins with entry 7")


def test_saver_removes_old_files() -> None:
    lone = SavingReplica()
    lone.fill(5)
    assert lone.saver.cleans == 0
    lone.run_round(lone.saver.write())
    assert lone.saver.cleans == 1


def test_each_round_merges_some_of_the_keys_written_during_a_save() -> None:
    lone = SavingReplica()
    lone.fill(5)
    for n in range(3):
        lone.set(f"new-{n}")
    lone.run_round(lone.saver.write())
    assert lone.set("k").outcome is not None
    names = {b"k", *(b"key-%d" % n for n in range(3)), *(b"new-%d" % n for n in range(3))}
    assert set(lone.machine.freeze().records) == names


def with_5000_keys_to_merge() -> tuple[SavingReplica, ShardedDict]:
    """These keys were written during a save of three keys."""
    lone = SavingReplica()
    lone.fill(5)
    records = lone.saver.saves[-1].state.records
    lone.write([b"%d" % n for n in range(5000)])
    assert len(records) == 3
    lone.run_round(lone.saver.write())
    return lone, records


def test_growth_during_a_save_is_saved_without_another_write() -> None:
    lone = SavingReplica(size=3, policy=OF_THREE)
    lone.fill(50)
    lone.run_round(lone.saver.write())

    lone.idle(1.0)

    assert len(lone.saver.saves) == 2


def test_round_merges_as_many_keys_as_it_has_written() -> None:
    lone, records = with_5000_keys_to_merge()

    merged = []
    for writes in (1, 1, 200, 200, 1):
        before = len(records)
        lone.write([b"x"] * writes)
        merged.append(len(records) - before)
    assert all(few < 110 < 290 < many < 310 for few in merged[:2] + merged[4:] for many in merged[2:4])

    rounds = 0
    while len(records) < 3 + 5000 + 1:
        lone.write([b"x"])
        rounds += 1
    assert 30 < rounds < 60


def test_keys_are_merged_soon_when_nothing_is_written() -> None:
    lone, records = with_5000_keys_to_merge()
    for _ in range(2):
        lone.now += 0.2
        lone.run_round(Query(lambda machine: None, Response()))
    assert len(records) == 3 + 5000


def test_large_write_merges_as_many_keys_as_many_small_ones() -> None:
    lone, records = with_5000_keys_to_merge()
    lone.set("k", "v" * 128_000)
    assert 1000 < len(records) < 1200


@plain_only
def test_merge_is_fast_while_a_snapshot_request_waits() -> None:
    lone, _ = with_5000_keys_to_merge()
    rounds = []
    turn = lone.replica.run_round
    lone.replica.run_round = lambda *arguments: rounds.append(1) or turn(*arguments)  # type: ignore[method-assign, func-returns-value]
    lone.run_round(SnapshotRequest(lone.machine.applied_index, lambda response: None))
    assert len(lone.saver.saves) == 2
    assert len(rounds) < 5


# ---- failure ---------------------------------------------------------------------------------------------------------


class FailingWriter:
    """Fails after a number of pieces."""

    def __init__(self, writer: Any, pieces: int) -> None:
        self._writer, self._pieces = writer, pieces

    def __getattr__(self, name: str) -> Any:
        return getattr(self._writer, name)

    def write(self, data: bytes) -> None:
        self._pieces -= 1
        if self._pieces < 0:
            raise StorageError("snapshot: No space left on device; free some space, then start the node again")
        self._writer.write(data)


@pytest.mark.parametrize("pieces", range(3))
def test_failed_save_keeps_the_log_and_is_retried_later(pieces: int, monkeypatch: pytest.MonkeyPatch) -> None:
    lone = SavingReplica()
    lone.fill(5)
    begin = lone.storage.begin_snapshot
    monkeypatch.setattr(lone.storage, "begin_snapshot", lambda: FailingWriter(begin(), pieces))
    result = lone.saver.write()
    assert result == SnapshotFailed(lone.saver.saves[0], "snapshot: No space left on device")
    lone.run_round(result)
    assert lone.replica.status().snapshot_index == 0
    assert lone.storage.first_index() == 1
    assert lone.notes[-1] == "could not save its state (snapshot: No space left on device); tries again in 10 s"
    lone.fill(2)
    assert len(lone.saver.saves) == 1
    for wait, next_wait in ((10, 20), (20, 35), (35, 35)):
        saves = len(lone.saver.saves)
        lone.now += wait - 0.1
        lone.set("k")
        assert len(lone.saver.saves) == saves
        lone.now += 0.1
        lone.set("k")
        assert len(lone.saver.saves) == saves + 1
        lone.run_round(lone.saver.write())
        assert lone.notes[-1].endswith(f"tries again in {next_wait} s")
    monkeypatch.undo()
    lone.now += 40
    lone.set("k")
    lone.run_round(lone.saver.write())
    assert lone.replica.status().snapshot_index == lone.machine.applied_index
    assert lone.machine.get(b"key-2") == b"v" * 300


def test_failed_save_is_retried_without_another_write() -> None:
    lone = SavingReplica(size=3, policy=OF_THREE)
    lone.fill(6)
    lone.run_round(SnapshotFailed(lone.saver.saves[-1], "no space"))

    lone.idle(9.0)
    assert len(lone.saver.saves) == 1
    lone.idle(2.0)
    assert len(lone.saver.saves) == 2


@pytest.mark.parametrize("operation", ["create", "write", "sync"])
def test_failed_save_leaves_no_file(operation: str) -> None:
    """A full disk must not be filled by half a snapshot."""
    disk = MemoryDisk()
    lone = SavingReplica(storage=Storage(DIRECTORY, member_id=1, members={1: MEMBERS[1]}, disk=disk))
    lone.fill(5)
    names = set(disk.names(DIRECTORY))

    def before(now: str, path: str) -> None:
        if now == operation and "new-snapshot" in path:
            raise OSError(errno.ENOSPC, "No space left on device", path)

    disk.before = before
    result = lone.saver.write()
    assert isinstance(result, SnapshotFailed)
    assert set(disk.names(DIRECTORY)) == names
    lone.run_round(result)
    assert isinstance(lone.set("k").outcome, Applied)


def test_failure_to_adopt_a_snapshot_stops_the_member() -> None:
    """Nobody knows what is on the disk now."""
    disk = MemoryDisk()
    lone = SavingReplica(storage=Storage(DIRECTORY, member_id=1, members={1: MEMBERS[1]}, disk=disk))
    lone.fill(5)
    result = lone.saver.write()

    def before(operation: str, path: str) -> None:
        if operation == "sync_directory":
            raise OSError(errno.EIO, "Input/output error", path)

    disk.before = before
    with pytest.raises(StorageError):
        lone.run_round(result)


# ---- saves and installed snapshots ---------------------------------------------------------------------------------


def test_saved_snapshot_is_discarded_after_an_installation() -> None:
    lone = SavingReplica()
    lone.fill(5)
    late = lone.saver.write()
    assert isinstance(late, SnapshotSaved)
    lone.replica._snapshots.installed()
    lone.run_round(late)
    assert [save.is_needed for save in lone.saver.saves] == [False]
    assert lone.storage.snapshot is None
    assert late.writer.size == 0, "discarded"


def test_cancelled_save_ends_early() -> None:
    lone = SavingReplica()
    lone.fill(5)
    lone.saver.saves[0].is_needed = False
    assert isinstance(lone.saver.write(), SnapshotFailed)


def test_repeated_result_of_a_save_counts_once() -> None:
    lone = SavingReplica()
    lone.fill(5)
    result = lone.saver.write()
    lone.run_round(result)
    first = lone.storage.snapshot
    lone.fill(5)
    lone.run_round(result)
    assert lone.storage.snapshot == first
    assert len(lone.saver.saves) == 2
    lone.run_round(SnapshotFailed(lone.saver.saves[0], "late"))
    lone.run_round(lone.saver.write())
    assert lone.storage.snapshot is not None
    assert lone.storage.snapshot.last.index == 11
