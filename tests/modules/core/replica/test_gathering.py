"""Which inputs a leader with a slow disk holds after a sync, and until when."""

import pytest

from raftkv.core.raft.types import EntryKind, Proposal
from raftkv.core.replica.inputs import FollowerWaits, Query, Unreachable, Write
from raftkv.server.waiting import BlockingCaller
from tests.support.lone_replica import leading

SYNC = 0.01
A, B, C = 1, 2, 3


def write(stream, kind=EntryKind.BATCH):
    return Write(Proposal(kind, b""), BlockingCaller(), stream=stream)


class SlowLeader:
    """The intake of a leader with a slow disk, whose syncs the test ends."""

    def __init__(self):
        replica = leading().replica
        replica.raft.disk_speed.is_slow = True
        self.intake = replica.intake
        self.admit = self.intake.admit

    def synced(self, now, sync_time):
        self.intake.gathering.synced(now, sync_time, bool(self.intake.gathered))


def after_sync_of(*streams, sync_time=SYNC):
    """Return a leader whose sync has ended at the time 0."""
    leader = SlowLeader()
    assert len(leader.admit([*map(write, streams)], -sync_time)) == len(streams)
    leader.synced(0.0, sync_time)
    return leader


def test_writes_wait_for_all_writers_of_the_last_sync_and_keep_their_order():
    leader = after_sync_of(A, B)
    writes = [write(C), write(A), write(C), write(B)]
    assert [leader.admit([each], 0.001) for each in writes] == [[], [], [], writes]
    assert not leader.intake.gathered


def test_lone_writer_never_waits():
    leader = SlowLeader()
    for number in range(100):
        assert leader.admit([own := write(A)], number * SYNC) == [own]
        leader.synced((number + 1) * SYNC, SYNC)


@pytest.mark.parametrize(("sync_time", "wait"), [(SYNC, SYNC), (5.0, 0.05)])
def test_wait_ends_after_the_time_of_a_sync(sync_time, wait):
    leader = after_sync_of(A, sync_time=sync_time)
    assert leader.admit([other := write(B)], 0.0) == []
    assert leader.intake.deadline() == wait
    assert leader.admit([], 0.99 * wait) == []
    assert leader.admit([], wait) == [other]


def test_write_that_arrives_after_that_time_does_not_wait():
    assert after_sync_of(A).admit([late := write(B)], SYNC) == [late]


def test_other_inputs_pass():
    leader = after_sync_of(A)
    others = [Query(lambda _: None, BlockingCaller()), Unreachable(2)]
    assert leader.admit([write(B), *others], 0.0) == others


def test_renewal_is_not_held_and_overtakes_no_write():
    leader = after_sync_of(A)
    assert leader.admit([held := write(B)], 0.0) == []
    assert leader.admit([renewal := write(0, EntryKind.RENEWALS)], 0.0) == [held, renewal]


def test_follower_waits_behind_the_write_that_it_has_forwarded():
    leader = after_sync_of(A)
    assert leader.admit([FollowerWaits(2)], 0.0) == [FollowerWaits(2)]
    assert leader.admit(held := [write(B), FollowerWaits(2)], 0.0) == []
    assert leader.admit([], SYNC) == held


def test_sync_of_the_leaders_own_entry_does_not_prolong_a_wait():
    leader = after_sync_of(A)
    assert leader.admit([held := write(B)], 0.0) == []
    leader.synced(0.005, SYNC)
    assert leader.admit([], 0.005) == [held]


def count_waits(leader, syncs, returns):
    """Let two writers take turns. If `returns`, the writer of each sync writes again in time."""
    waits = 0
    for number in range(syncs):
        leader.admit([write(A + number % 2)], 0.0)
        if leader.intake.gathered:
            waits += 1
            assert leader.admit([write(B - number % 2)], 0.0) if returns else leader.admit([], SYNC)
        leader.synced(0.0, SYNC)
    return waits


def test_leader_rarely_waits_for_writers_that_do_not_return_but_resumes_when_they_do():
    leader = SlowLeader()
    assert 0 < count_waits(leader, 1000, returns=False) < 25
    assert count_waits(leader, 1000, returns=True) > 900
