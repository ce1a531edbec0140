"""How a leader with a small disk lets a follower catch up, and what it reports if the follower cannot."""

from contextlib import closing

import pytest

from raftkv.core.raft.messages import AppendEntriesReply, InstallSnapshotReply
from raftkv.core.raft.stalls import WarningNote
from raftkv.core.raft.tracker.progress import ProgressState
from raftkv.core.replica.inputs import SnapshotRequest
from raftkv.core.replica.snapshots import SnapshotPolicy
from raftkv.core.storage.storage import Storage
from tests.support.lone_replica import SavingReplica
from tests.support.memory_disk import MemoryDisk

MIB = 1 << 20
VALUE = "v" * MIB
KEYS = 40
DISK = 160 * MIB


class SendingLeader:
    """A leader with 40 MiB of keys, which has begun to send its snapshot to member 3. It saves only for space."""

    def __init__(self, storage, policy):
        self.storage = storage
        self.lone = SavingReplica(3, policy, storage)
        self.snapshots = self.lone.replica.snapshots
        self.raft = self.lone.replica.raft
        self.lone.idle(10)  # writes wait for a silent founder at first
        for n in range(KEYS):
            self.lone.set(f"key-{n}", VALUE)
        self.save()
        self.sent_index = storage.snapshot.last.index
        self.raft.role.progress[3].probe(1)
        self.acknowledge(0)
        assert self.raft.role.progress[3].state is ProgressState.SNAPSHOT
        self.reader = self.snapshots.open_for_follower()
        self.lone.saver.saves.clear()

    def save(self):
        self.lone.run_round(SnapshotRequest(self.lone.machine.applied_index, lambda reader: reader.close()))
        self.lone.run_round(self.lone.saver.write())

    def acknowledge(self, index):
        self.lone.run_round(
            AppendEntriesReply(3, 1, self.raft.current_term, True, self.raft.role.rounds.current, index)
        )

    def finish_transfer(self):
        term, round = self.raft.current_term, self.raft.role.rounds.current
        self.lone.run_round(InstallSnapshotReply(3, 1, term, True, self.sent_index, sent_in_round=round))

    def write(self, megabytes, disk=DISK):
        """Overwrite keys. Each save ends at once, and has to fit on the disk."""
        storage, saves = self.storage, self.lone.saver.saves
        for _ in range(megabytes):
            used = storage.snapshot_bytes + storage.held_bytes + storage.log_bytes(storage.first_index())
            self.snapshots.headroom.measured_disk(disk - used)
            count = len(saves)
            self.lone.set("key-0", VALUE)
            if len(saves) > count:
                assert self.snapshots.headroom.free_disk > (KEYS + 8) * MIB
                self.lone.run_round(self.lone.saver.write())

    @property
    def warnings(self):
        return [note for note in self.lone.notes if isinstance(note, WarningNote)]


@pytest.fixture
def leader():
    members = {id: f"127.0.0.1:{id}" for id in (1, 2, 3)}
    with Storage("/node", member_id=1, members=members, segment_bytes=2 * MIB, disk=MemoryDisk()) as storage:
        leader = SendingLeader(storage, SnapshotPolicy(log_bytes=1 << 40, kept_log_bytes=0))
        yield leader
        leader.reader.close()


def test_a_save_that_would_free_nothing_waits_until_the_follower_has_the_entries(leader):
    leader.write(38)
    assert leader.snapshots.headroom.is_disk_short
    assert leader.lone.saver.saves == []
    leader.finish_transfer()
    leader.acknowledge(leader.sent_index + 20)
    leader.write(1)
    assert len(leader.lone.saver.saves) == 1
    assert leader.sent_index + 15 < leader.storage.first_index() <= leader.sent_index + 21
    assert leader.warnings == []


def test_a_save_keeps_the_followers_entries_and_its_transfer_while_they_fit(leader):
    leader.write(30)
    leader.save()
    leader.write(10)
    assert len(leader.lone.saver.saves) == 1
    assert leader.storage.first_index() <= leader.sent_index + 1
    assert leader.reader.read(0, 1)
    assert leader.warnings == []


@pytest.mark.parametrize("is_replaced", [False, True])
def test_entries_that_do_not_fit_are_dropped_and_that_is_reported_once(leader, is_replaced):
    if is_replaced:
        leader.write(10)
        leader.save()
    leader.write(50)
    assert leader.storage.first_index() > leader.sent_index + 1
    assert len(leader.lone.saver.saves) == 1 + is_replaced
    leader.write(20)
    assert leader.snapshots.failed_count == 0
    (warning,) = leader.warnings
    assert warning.startswith("node 3 cannot catch up at this rate of writes")
    assert [leader.snapshots.kept_log.is_outrun(peer) for peer in (2, 3)] == [False, True]

    leader.lone.acknowledge(3)
    assert not leader.snapshots.kept_log.is_outrun(3)


def test_a_snapshot_that_has_grown_leaves_less_space_for_the_followers_entries(leader):
    for n in range(30):
        leader.lone.set(f"new-{n}", VALUE)
    leader.snapshots.headroom.measured_disk(125 * MIB)
    leader.save()
    assert leader.storage.first_index() > leader.sent_index + 1


def test_several_held_snapshots_are_given_up_before_the_log_fills_the_disk(leader):
    leader.write(1, disk=10 * DISK)
    leader.save()
    with closing(leader.snapshots.open()):
        leader.write(1, disk=10 * DISK)
        leader.save()
        leader.write(10, disk=10 * DISK)
        assert leader.storage.held_bytes > 2 * KEYS * MIB
        leader.snapshots.headroom.measured_disk(30 * MIB)
        leader.lone.set("key-0", VALUE)
        assert leader.storage.held_bytes == 0


@pytest.mark.parametrize("sees_freed_space", [False, True])
def test_save_begins_even_if_the_disk_is_measured_while_a_held_snapshot_is_closed(leader, sees_freed_space):
    headroom = leader.snapshots.headroom
    close = leader.reader._reader.revoke
    measured = []

    def measure_and_close():
        storage = leader.storage
        used = storage.snapshot_bytes + storage.log_bytes(storage.first_index())
        measured.append(DISK - used - (0 if sees_freed_space else leader.reader.size))
        headroom.measured_disk(measured[-1])
        close()

    leader.reader._reader.revoke = measure_and_close
    leader.write(10)
    leader.save()
    while not measured:
        assert len(leader.lone.saver.saves) == 1
        leader.write(1)
    assert (len(leader.lone.saver.saves), leader.snapshots.failed_count) == (2, 0)
