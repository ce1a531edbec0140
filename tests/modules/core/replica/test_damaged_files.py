"""A running member finds damaged files, and replaces them from its memory."""

import errno
import os
import shutil
from dataclasses import replace

import pytest

from raftkv.core.raft.messages import AppendEntries, AppendEntriesReply, InstallSnapshot
from raftkv.core.raft.stalls import WarningNote
from raftkv.core.raft.types import EntryKind, Proposal
from raftkv.core.replica.inputs import SnapshotRequest, Write
from raftkv.core.state.snapshot_format import check
from raftkv.core.storage import Storage
from raftkv.core.storage.disk import OsDisk
from raftkv.core.storage.interface import DirectoryMoved, StorageError
from raftkv.core.storage.quarantine import MAX_FOLDERS
from raftkv.core.storage.snapshot_file import checksum_of
from tests.support.lone_replica import POLICY, SavingReplica
from tests.support.long_tests import slow_variants
from tests.support.raft_member import Response
from tests.support.steps import finish

ON_REQUEST = replace(POLICY, log_bytes=1 << 30, kept_log_bytes=1 << 30)


class Member(SavingReplica):
    """A leader with a snapshot and several segments, which it reads from the disk."""

    def __init__(self, directory, size=1, writes_after_snapshot=6):
        self.directory = directory
        super().__init__(size, ON_REQUEST, self.open())
        if size > 1:
            self.idle(1.0)  # the first write waits for the third founder
        self.fill(6)
        self.snapshot().close()
        self.fill(writes_after_snapshot)
        self.notes.clear()

    def open(self):
        return Storage(
            self.directory, member_id=1, members={1: "a:1"}, segment_bytes=1000, fill_bytes=64, cache_bytes=400
        )

    def snapshot(self):
        responses = []
        self.run_round(SnapshotRequest(self.machine.applied_index, responses.append))
        self.save()
        return responses[0]

    def save(self):
        while self.saver.saves:
            self.run_round(self.saver.write(self.saver.saves.pop()))

    def check_files(self):
        finish(self.storage.damage.check_files())
        self.run_round()
        self.save()

    def look_for_lost_files(self):
        assert self.storage.damage.has_lost_files()
        self.storage.damage.report_lost_files()
        self.run_round()
        self.save()

    def file(self, name):
        segments = sorted(self.directory.glob("log-*"), key=lambda path: int(path.name[4:]))
        known = {"first segment": segments[0], "middle segment": segments[-2], "last segment": segments[-1]}
        return known.get(name) or next(self.directory.glob(f"{name}*"))

    def set_aside(self):
        return {path.name: path.read_bytes() for path in self.directory.glob("damaged-*/*")}

    def assert_restart_loses_nothing(self):
        before, hard_state = dict(self.machine.copy_records().items()), self.storage.hard_state
        self.storage.close()
        self.storage = self.open()
        assert self.storage.hard_state == hard_state
        self.start()
        assert dict(self.machine.copy_records().items()) == before


@pytest.fixture
def make(tmp_path):
    made = []

    def make(**options):
        made.append(Member(tmp_path / str(len(made)), **options))
        return made[-1]

    yield make
    for member in made:
        member.storage.close()


def flip(path, offset=100):
    with open(path, "r+b") as file:
        byte = os.pread(file.fileno(), 1, offset)[0]
        os.pwrite(file.fileno(), bytes([byte ^ 1]), offset)


def shorten(path):
    os.truncate(path, 90)


def empty(directory):
    for path in directory.iterdir():
        path.unlink()


def lack_descriptors(disk, path):
    raise OSError(errno.EMFILE, "Too many open files")


def contents(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def test_intact_files_are_left_alone(make):
    member = make()
    member.set("large", "v" * 200_000)
    member.fill(2)
    member.check_files()
    assert (member.notes, member.storage.damage.count, member.set_aside()) == ([], 0, {})


@pytest.mark.parametrize("writes", [0, 6], ids=["idle since the snapshot", "later writes"])
@pytest.mark.parametrize("harm", [flip, shorten, os.remove])
@pytest.mark.parametrize(
    "name", ["identity", "metadata", "snapshot", "first segment", "middle segment", "last segment"]
)
@slow_variants
def test_damaged_file_is_set_aside_and_replaced(make, name, harm, writes):
    member = make(writes_after_snapshot=writes)
    path = member.file(name)
    harm(path)
    kept = {path.name: path.read_bytes()} if path.exists() else {}
    member.check_files()
    assert member.notes[0].startswith(f"{path}: ")
    assert member.set_aside() == kept
    member.check_files()
    assert (member.storage.damage.count, member.storage.damage.is_pending) == (1, False)
    member.set("later")
    member.assert_restart_loses_nothing()


def test_every_flipped_byte_of_a_full_segment_is_found(make):
    member = make()
    path = member.file("first segment")
    damage = member.storage.damage
    for offset in range(0, path.stat().st_size, 7):
        flip(path, offset)
        finish(damage.check_files())
        assert damage.is_pending, offset
        flip(path, offset)
        damage.is_pending = False


def test_writes_during_the_repair_of_the_last_segment_are_kept(make):
    member = make()
    member.fill(1)
    path = member.file("last segment")
    flip(path)
    finish(member.storage.damage.check_files())
    member.run_round()
    member.set("during")
    member.save()
    assert member.set_aside().keys() == {path.name}
    assert member.replica.snapshots.saved_count == 2
    member.assert_restart_loses_nothing()


def test_files_that_become_obsolete_during_the_check_are_not_damaged(make):
    member = make()
    steps = member.storage.damage.check_files()
    member.snapshot().close()
    finish(steps)
    member.run_round()
    assert (member.storage.damage.count, member.saver.saves) == (0, [])


def test_error_that_says_nothing_about_the_file_is_no_damage(make, monkeypatch):
    member = make()
    monkeypatch.setattr(OsDisk, "open", lack_descriptors)
    member.check_files()
    assert member.storage.damage.count == 0


@pytest.mark.skipif(not hasattr(os, "posix_fadvise"), reason="this system can't drop a file from the page cache")
def test_check_reads_past_the_page_cache(make, monkeypatch):
    member, dropped = make(), set()
    monkeypatch.setattr(os, "posix_fadvise", lambda descriptor, *_: dropped.add(os.fstat(descriptor).st_ino))
    member.check_files()
    assert dropped == {
        path.stat().st_ino for path in member.directory.iterdir() if path.name not in ("lock", "committed")
    }


def test_member_stops_if_a_damaged_segment_has_entries_that_stay_unapplied(make):
    member = make(size=3)
    member.run_round(Write(Proposal(EntryKind.TEXT, b"SET not committed"), Response()))
    flip(member.file("last segment"))
    member.check_files()
    assert not member.set_aside()
    member.now += 6
    with pytest.raises(StorageError, match="the log is damaged, and a snapshot can't replace it"):
        member.run_round()


def test_member_waits_for_the_commit_of_the_entries_of_a_damaged_segment(make):
    member = make(size=3)
    member.run_round(Write(Proposal(EntryKind.TEXT, b"SET soon committed"), Response()))
    path = member.file("last segment")
    flip(path, 20)
    member.check_files()
    assert member.replica.snapshots.saved_count == 1
    member.acknowledge(2)
    member.save()
    assert member.set_aside().keys() == {path.name}
    member.assert_restart_loses_nothing()


def test_leader_that_cannot_read_entries_for_a_follower_sends_a_new_snapshot(make):
    member, sent = make(size=3), []
    member.replica.send = sent.append
    flip(member.file("first segment"))

    def follower_responds():
        member.run_round(AppendEntriesReply(3, 1, raft.current_term, True, raft.role.rounds.current, 0))

    raft = member.replica.raft
    probed = raft.role.progress[3].next_index - 1
    member.run_round(AppendEntriesReply(3, 1, raft.current_term, False, raft.role.rounds.current, 0, probed, 0, 1))
    follower_responds()
    assert not any(isinstance(message, AppendEntries) and message.entries for message in sent)
    member.save()
    follower_responds()
    assert [m.snapshot.last.index for m in sent if isinstance(m, InstallSnapshot)] == [member.machine.applied_index]
    assert member.set_aside().keys() == {"log-1"}


@pytest.mark.parametrize("harm", [flip, shorten])
def test_reader_of_a_damaged_snapshot_fails_and_the_next_one_gets_a_new_snapshot(make, harm):
    member = make(writes_after_snapshot=0)
    reader = member.storage.open_snapshot()
    harm(member.file("snapshot"))
    with pytest.raises(StorageError, match=r"snapshot-\d+: damaged"):
        checksum_of(reader)
    reader.close()
    reader = member.snapshot()
    assert check(reader).keys == 3
    reader.close()


@pytest.mark.parametrize("harm", [shorten, os.remove])
def test_snapshot_that_cannot_be_opened_does_not_stop_the_leader(make, harm):
    member = make()
    harm(member.file("snapshot"))
    assert member.replica.snapshots.open() is None
    member.run_round()
    member.save()
    member.replica.snapshots.open().close()


def test_vote_is_written_again_even_if_no_more_files_can_be_set_aside(make):
    member = make()
    for _ in range(MAX_FOLDERS):
        flip(member.file("metadata"))
        member.check_files()
    flip(member.file("metadata"))
    with pytest.raises(StorageError, match="damaged again"):
        member.check_files()
    member.assert_restart_loses_nothing()


def test_files_that_have_replaced_the_members_own_are_not_overwritten(make):
    member, other = make(), make()
    empty(member.directory)
    shutil.copytree(other.directory, member.directory, dirs_exist_ok=True)
    with pytest.raises(StorageError, match="replaced by another data directory"):
        member.check_files()
    assert all(path.read_bytes() == (other.directory / path.name).read_bytes() for path in member.directory.iterdir())


def test_no_writer_touches_a_directory_that_has_taken_the_place_of_the_members_own(make):
    member, other = make(), make()
    path = member.directory
    member.directory = path.rename(path.with_name("moved"))
    shutil.copytree(other.directory, path)

    member.storage.change_identity(replace(member.storage.identity, caught_up_at=1))
    member.storage.persist(
        replace(member.storage.hard_state, longest_promise_ms=10**4), [], member.storage.commit_index
    )
    member.fill(12)
    for name in "metadata", "last segment", "snapshot":
        flip(member.file(name))
    member.file("committed").unlink()
    member.check_files()
    finish(member.storage.remove_leftovers())
    member.storage.begin_snapshot().discard()
    for mark in member.storage.mark_diverged, member.storage.mark_superseded:
        mark("a reason")

    assert contents(path) == contents(other.directory)
    assert member.set_aside()
    with pytest.raises(DirectoryMoved, match="is untouched; if those are this member's real data") as error:
        member.storage.refuse_moved()
    assert error.value.has_identity
    for name in "diverged", "superseded":
        (member.directory / name).unlink()
    member.assert_restart_loses_nothing()


def test_closed_storage_changes_no_file(make):
    member = make()
    writer = member.storage.begin_snapshot()
    member.storage.close()
    before = contents(member.directory)
    writer.discard()
    member.storage.mark_diverged("a reason")
    assert contents(member.directory) == before


@pytest.mark.parametrize(
    "name", ["lock", "committed", "identity", "metadata", "snapshot", "first segment", "last segment"]
)
def test_deleted_file_is_saved_again(make, name):
    member = make()
    path = member.file(name)
    path.unlink()
    member.look_for_lost_files()
    assert member.notes[0].startswith(f"{path}: deleted or replaced; ")
    assert isinstance(member.notes[0], WarningNote)
    assert not member.storage.damage.has_lost_files()
    assert (member.storage.damage.count, member.set_aside()) == (1, {})
    member.set("later")
    member.assert_restart_loses_nothing()


def test_emptied_directory_is_filled_and_locked_again_however_often_that_happens(make):
    member = make()
    for number in range(MAX_FOLDERS + 1):
        empty(member.directory)
        member.set(f"while empty {number}".replace(" ", "-"))
        member.look_for_lost_files()
    with pytest.raises(StorageError, match="in use by another process"):
        member.open()
    member.assert_restart_loses_nothing()


def test_deleted_last_segment_is_saved_with_its_uncommitted_entries(make):
    member = make(size=3)
    member.run_round(Write(Proposal(EntryKind.TEXT, b"SET not committed"), Response()))
    last = member.storage.last_index()
    member.file("last segment").unlink()
    member.look_for_lost_files()
    assert not member.storage.damage.is_pending
    member.storage.close()
    member.storage = member.open()
    assert member.storage.entries(last, last, 1000)[0].payload == b"SET not committed"


def test_last_segment_that_an_older_copy_has_replaced_is_saved_again(make):
    member = make()
    member.fill(1)
    path = member.file("last segment")
    older = path.read_bytes()
    member.set("later")
    assert member.file("last segment") == path
    path.unlink()
    path.write_bytes(older)
    member.look_for_lost_files()
    assert member.set_aside() == {path.name: older}
    member.assert_restart_loses_nothing()


def test_snapshot_that_is_deleted_while_it_is_written_only_fails(make):
    member = make()
    writer = member.storage.begin_snapshot()
    os.remove(writer.name)
    with pytest.raises(StorageError, match="No such file"):
        writer.finish()
    writer.discard()
    member.set("later")
    member.assert_restart_loses_nothing()


def test_member_stops_and_writes_nothing_if_another_has_locked_its_emptied_directory(make):
    member = make()
    empty(member.directory)
    with member.open():
        before = contents(member.directory)
        with pytest.raises(StorageError, match="another process has locked the directory"):
            member.look_for_lost_files()
        assert contents(member.directory) == before


@pytest.mark.parametrize("is_made_again", [False, True])
def test_deleted_directory_is_not_made_again_and_no_check_stops_its_member(make, is_made_again):
    member = make()
    shutil.rmtree(member.directory)
    if is_made_again:
        member.directory.mkdir()
    assert member.storage.is_deleted()
    member.look_for_lost_files()
    member.check_files()
    assert member.notes == []
    assert not member.directory.exists() or not contents(member.directory)


def test_log_of_a_deleted_directory_can_grow_by_another_segment(make):
    member = make()
    shutil.rmtree(member.directory)
    member.fill(3)
    with pytest.raises(StorageError, match="No such file"):
        member.fill(4)


def test_deleted_directory_is_not_taken_for_a_moved_one_while_no_descriptor_is_free(make, monkeypatch):
    member = make()
    shutil.rmtree(member.directory)
    monkeypatch.setattr(OsDisk, "names", lack_descriptors)
    assert member.storage.is_deleted()


def test_deleted_files_are_saved_without_a_listing_once_a_descriptor_is_free(make, monkeypatch):
    member = make()
    empty(member.directory)
    with monkeypatch.context() as without_listing:
        without_listing.setattr(OsDisk, "names", lack_descriptors)
        with monkeypatch.context() as without_lock:
            without_lock.setattr(OsDisk, "lock", lack_descriptors)
            member.look_for_lost_files()
        assert contents(member.directory) == {}
        member.look_for_lost_files()
    member.assert_restart_loses_nothing()


def test_hard_links_of_a_backup_are_no_loss_and_keep_their_content(make, tmp_path):
    member = make()
    backup = shutil.copytree(member.directory, tmp_path / "backup", copy_function=os.link)
    obsolete = {name: data for name, data in contents(backup).items() if name.startswith(("snapshot", "log-1"))}
    assert not member.storage.damage.has_lost_files()
    member.snapshot().close()
    finish(member.storage.remove_leftovers())
    assert not obsolete.keys() <= contents(member.directory).keys()
    assert obsolete.items() <= contents(backup).items()
