"""How a replica saves, and how its writes are delayed, when memory or disk space is short."""

import errno
from dataclasses import replace

import pytest

from raftkv.core.raft.messages import AppendEntries
from raftkv.core.raft.types import Entry, EntryKind, LogPosition, Proposal
from raftkv.core.replica.inputs import FollowerWaits, Housekeeping, Query, SnapshotRequest, Write
from raftkv.core.replica.saving import SnapshotFailed
from raftkv.core.replica.snapshots import SnapshotPolicy
from raftkv.core.state.term_settings import TermSettings, encode_settings
from raftkv.core.storage.interface import StorageError
from raftkv.core.storage.storage import Storage
from tests.support.lone_replica import OF_THREE, Response, SavingReplica

MIB = 1 << 20
VALUE = "v" * MIB
SELDOM = SnapshotPolicy(log_bytes=1 << 40, kept_log_bytes=0)


def filled(megabytes):
    lone = SavingReplica(policy=SELDOM)
    for n in range(megabytes):
        lone.set(f"key-{n}", VALUE)
    return lone, lone.replica.snapshots


def write(size=MIB):
    return Write(Proposal(EntryKind.TEXT, bytes(size)), Response())


def test_a_save_begins_while_its_snapshot_still_fits_on_the_disk():
    lone, snapshots = filled(10)
    snapshots.headroom.measured_disk(60 * MIB)
    while not lone.saver.saves:
        lone.set("key-0", VALUE)
    assert 20 * MIB < snapshots.headroom.free_disk < 50 * MIB


def test_a_save_that_lacked_space_is_repeated_as_soon_as_it_fits():
    lone, snapshots = filled(10)
    snapshots.headroom.measured_disk(30 * MIB)
    lone.run_round(Housekeeping())
    snapshots.headroom.measured_disk(5 * MIB)
    lone.run_round(SnapshotFailed(lone.saver.saves[0], "no space"))
    assert not snapshots.needs_housekeeping
    snapshots.headroom.measured_disk(30 * MIB)
    assert snapshots.needs_housekeeping
    lone.run_round(Housekeeping())
    assert len(lone.saver.saves) == 2


def run_out_of_space(lone, monkeypatch):
    """Let the last save fail, although the measurements say that it fits."""

    def begin_snapshot():
        raise StorageError("snapshot: No space left on device") from OSError(errno.ENOSPC, "")

    with monkeypatch.context() as full:
        full.setattr(lone.storage, "begin_snapshot", begin_snapshot)
        lone.run_round(lone.saver.write())


def test_a_save_that_should_have_fitted_is_repeated_soon_and_then_less_often(monkeypatch):
    lone, snapshots = filled(10)
    snapshots.headroom.measured_disk(45 * MIB)
    lone.run_round(Housekeeping())
    for failures, wait in enumerate([0.1, 0.2, 0.4], 1):
        run_out_of_space(lone, monkeypatch)
        assert lone.notes[-1].endswith(f"tries again in {wait} s, and slows down writes meanwhile")
        assert snapshots.needs_housekeeping
        lone.run_round(Housekeeping())
        assert len(lone.saver.saves) == failures
        lone.now += wait
        lone.run_round(Housekeeping())
        assert len(lone.saver.saves) == failures + 1


def test_writes_are_slowed_down_from_a_lack_of_space_until_a_save_succeeds(monkeypatch):
    lone, _ = filled(10)
    intake = lone.replica.intake
    lone.run_round(SnapshotRequest(lone.machine.applied_index, lambda snapshot: None))
    run_out_of_space(lone, monkeypatch)
    writes = [write(), write(), write()]
    read = Query(len, Response())
    assert intake.admit([*writes, read], lone.now) == [read]
    assert intake.admit([], lone.now + 0.01) == writes[:1]
    assert intake.admit([], lone.now + 0.02) == []

    lone.now += 0.1
    lone.run_round(Housekeeping())
    lone.run_round(lone.saver.write())
    assert intake.admit([], lone.now) == writes[1:]
    assert intake.admit(writes, lone.now) == writes


def test_a_state_that_has_shrunk_is_saved_once():
    lone, snapshots = filled(40)
    assert not snapshots.needs_housekeeping
    for n in range(40):
        lone.set(f"key-{n}", "v")
    assert snapshots.needs_housekeeping
    lone.run_round(Housekeeping())
    lone.run_round(lone.saver.write())
    assert lone.notes[-1] == "has shrunk its files, so a restart needs less memory"
    assert not snapshots.needs_housekeeping


def test_a_state_that_has_shrunk_before_a_restart_is_saved_after_it():
    lone, _ = filled(40)
    for n in range(40):
        lone.set(f"key-{n}", "v")
    lone.set("last")  # its record tells the restarted member that the others are committed
    lone.start()
    assert lone.machine.state_bytes < MIB
    lone.run_round(Housekeeping())
    lone.run_round(lone.saver.write())
    assert lone.notes[-1] == "has shrunk its files, so a restart needs less memory"


def test_a_history_that_was_cut_is_saved_even_beside_many_keys():
    lone, snapshots = filled(40)

    def limit_history(size):
        settings = encode_settings(TermSettings(bytes(16), 10, 1000, 10, 0, 10**9, size))
        lone.run_round(Write(Proposal(EntryKind.SETTINGS, settings), Response()))

    limit_history(512 * MIB)
    for _ in range(20):
        lone.set("key-0", VALUE)
    assert not snapshots.needs_housekeeping
    limit_history(2 * MIB)
    lone.run_round(Housekeeping())
    lone.run_round(lone.saver.write())
    assert lone.notes[-1] == "has shrunk its files, so a restart needs less memory"


def test_a_save_that_cannot_fit_is_reported_but_not_begun():
    lone = SavingReplica(policy=SnapshotPolicy(log_bytes=20 * MIB))
    for n in range(21):
        lone.set(f"key-{n}", VALUE)
        if n == 18:
            lone.replica.snapshots.headroom.measured_disk(20 * MIB)
    assert lone.saver.saves == []
    assert lone.notes[-1].startswith("could not save its state (No space left on device")
    lone.replica.snapshots.headroom.measured_disk(100 * MIB)
    lone.run_round(Housekeeping())
    assert len(lone.saver.saves) == 1


def test_the_leader_keeps_the_log_for_a_follower_that_restarts_to_load_its_snapshot():
    lone = SavingReplica(3, replace(OF_THREE, log_bytes=1))
    lone.set("large", VALUE)
    while lone.storage.snapshot_bytes < MIB:
        lone.run_round(lone.saver.write())
        lone.set("small")
    sent = lone.storage.snapshot.last.index
    lone.replica.snapshots.open_for_follower().close()
    lone.set("large", VALUE)
    lone.set("large", "v" * 500_000)
    lone.run_round(lone.saver.write())
    assert lone.storage.snapshot.last.index > sent
    assert lone.storage.first_index() == sent + 1


def test_the_leaders_snapshot_waits_for_a_save_only_if_both_do_not_fit():
    lone, snapshots = filled(10)
    snapshots.headroom.measured_disk(30 * MIB)
    lone.run_round(Housekeeping())
    snapshots.headroom.incoming_bytes = 10 * MIB
    assert snapshots.is_making_space
    snapshots.headroom.measured_disk(100 * MIB)
    assert not snapshots.is_making_space


@pytest.fixture
def sending(tmp_path):
    """A member with 10 MiB of keys, and the reader of a snapshot that a newer one has replaced."""
    with Storage(tmp_path / "node", member_id=1, members={1: "127.0.0.1:1"}) as storage:
        lone = SavingReplica(policy=SELDOM, storage=storage)
        readers = []
        for keys in 10, 1:
            for n in range(keys):
                lone.set(f"key-{n}", VALUE)
            lone.run_round(SnapshotRequest(lone.machine.applied_index, readers.append))
            lone.run_round(lone.saver.write())
        readers[1].close()
        lone.saver.saves.clear()
        yield lone, readers[0]
        readers[0].close()


def test_an_old_snapshot_that_is_being_sent_gives_way_if_the_next_one_does_not_fit(sending):
    lone, reader = sending
    lone.replica.snapshots.headroom.measured_disk(23 * MIB)
    for _ in range(7):
        lone.set("key-0", VALUE)
    assert reader.read(0, 1)
    for _ in range(2):
        lone.set("key-0", VALUE)
    assert len(lone.saver.saves) == 1
    with pytest.raises(StorageError, match="writes need its disk space"):
        reader.read(0, 1)
    lone.set("key-0", VALUE)
    assert lone.storage.damage.count == 0


def test_an_old_snapshot_is_sent_on_until_a_save_turns_out_not_to_fit(sending):
    lone, reader = sending
    lone.replica.snapshots.headroom.measured_disk(50 * MIB)
    for _ in range(12):
        lone.set("key-0", VALUE)
    assert len(lone.saver.saves) == 1
    assert reader.read(0, 1)
    lone.replica.snapshots.headroom.measured_disk(20 * MIB)
    lone.set("key-0", VALUE)
    with pytest.raises(StorageError, match="writes need its disk space"):
        reader.read(0, 1)


class Frozen:
    """A state of 20 MiB that is frozen for a reader."""

    def __init__(self, memory=1 << 40, disk=1 << 40):
        lone, self.snapshots = filled(20)
        self.headroom = self.snapshots.headroom
        self.headroom.peak_budget = memory
        self.headroom.measured_disk(disk)
        self.progress = 0.0
        self.snapshots.lend(lambda: self.progress)
        self.intake = lone.replica.intake

    def admitted(self, inputs, now=0.0):
        return self.intake.admit(inputs, now)


def test_a_large_machine_delays_nothing():
    frozen, writes = Frozen(), [write()] * 1000
    assert frozen.admitted(writes) == writes
    assert not frozen.headroom.must_hurry


def test_the_reader_hurries_before_writes_are_delayed():
    frozen = Frozen(memory=38 * MIB)
    assert len(frozen.admitted([write()] * 3)) == 3
    assert frozen.headroom.must_hurry
    assert not frozen.intake.throttled


def test_writes_pass_in_order_as_the_reader_advances_and_never_exhaust_the_free_space():
    for frozen in Frozen(memory=38 * MIB), Frozen(disk=(20 + 18 + 16) * MIB):
        writes = [write() for _ in range(30)]
        admitted = frozen.admitted(writes)
        for frozen.progress in 0.25, 0.5, 0.75, 1.0:
            more = frozen.admitted([])
            assert more
            admitted += more
        assert len(admitted) < 18
        frozen.snapshots.take_back()
        while frozen.intake.throttled:
            assert frozen.intake.deadline() <= frozen.intake.retry_s
            admitted += frozen.admitted([])
        assert [*map(id, admitted)] == [*map(id, writes)]


def test_writes_go_on_slowly_if_the_reader_hangs():
    frozen = Frozen(memory=0)
    frozen.admitted([write() for _ in range(30)])
    assert 8 <= sum(len(frozen.admitted([], now=step / 100)) for step in range(1000)) <= 12


def test_heartbeats_and_reads_overtake_delayed_entries():
    frozen = Frozen(memory=0)
    entry = Entry(6, 1, EntryKind.TEXT, bytes(4 * MIB))
    first = AppendEntries(2, 1, 1, LogPosition(1, 5), (entry,), 5, 0, 1)
    second = replace(first, prev=LogPosition(1, 6), entries=(replace(entry, index=7),))
    heartbeat, check_of_arrival = replace(first, entries=()), replace(first, prev=LogPosition(1, 7), entries=())
    read, waits = Query(len, Response()), FollowerWaits(3)
    assert frozen.admitted([first, second, heartbeat, check_of_arrival, read, waits]) == [first, heartbeat, read]
    assert [*frozen.intake.throttled] == [second, check_of_arrival, waits]


def test_a_member_that_shares_its_disk_saves_while_the_snapshot_fits_into_its_share():
    lone, snapshots = filled(10)
    snapshots.headroom.measured_disk(180 * MIB, share=60 * MIB)
    while not lone.saver.saves:
        lone.set("key-0", VALUE)
    assert 20 * MIB < snapshots.headroom.disk_share < 50 * MIB


def test_a_snapshot_that_exceeds_the_share_is_possible_but_is_not_saved_early():
    _, snapshots = filled(20)
    snapshots.headroom.measured_disk(200 * MIB, share=10 * MIB)
    assert not snapshots.headroom.lacks_snapshot_space
    assert not snapshots.headroom.is_disk_short


def test_a_frozen_state_retains_only_what_has_been_overwritten():
    lone, snapshots = filled(20)
    snapshots.lend(float)
    for n in range(5):
        lone.set(f"new-{n}", VALUE)
    assert snapshots.headroom.retained_bytes < MIB
    for n in range(5):
        lone.set(f"key-{n}", VALUE)
    assert snapshots.headroom.retained_bytes == pytest.approx(5 * len(VALUE), rel=0.01)
