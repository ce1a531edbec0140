"""On a slow disk, a leader finishes what is committed before it syncs newer entries."""

from dataclasses import replace

import pytest

from raftkv.core.raft.log import InvariantBroken
from raftkv.core.raft.messages import AppendEntries, RequestVote
from raftkv.core.raft.types import Config, EntryKind, LogPosition, Proposal
from raftkv.core.replica.inputs import Served, Write
from tests.support.lone_replica import OF_THREE, LoneReplica, SavingReplica, leading
from tests.support.raft_member import Response

SYNC = 0.01
CONFIG = Config(thrifty_timeout=0.0)
SENT = ["send AppendEntries"] * 2


def measure(lone, seconds, count=8):
    for _ in range(count):
        lone.replica.raft.carried_out(lone.now, seconds)


def leader_with_uncommitted_writes(count=1, sync=SYNC, **settings):
    lone = leading(config=replace(CONFIG, **settings))
    lone.run_round(*(lone.write("SET k old")[0] for _ in range(count)))
    measure(lone, sync)
    lone.events.clear()
    return lone


def defer(lone, *inputs):
    """One round, which commits the earlier writes and gets a new one."""
    assert lone.replica.run_round([lone.ack(2), lone.write("SET k new")[0], *inputs], lone.now)
    assert lone.replica.raft.is_sync_deferred


@pytest.mark.parametrize(
    ("sync", "order"),
    [
        (SYNC, ["apply 2", "response Applied", "response Served", "persist 1 entries"]),
        (0.0002, ["persist 1 entries", "apply 2", "response Applied", "response Served"]),
    ],
)
def test_order_of_a_round_depends_on_the_disk(sync, order):
    lone = leader_with_uncommitted_writes(sync=sync)
    lone.run_round(lone.ack(2), lone.write()[0], lone.query()[0])
    assert lone.events == [*SENT, *order]


def test_order_changes_only_after_several_syncs():
    lone = leading()
    for seconds, count, is_slow in (1.0, 2, False), (SYNC, 8, True), (0.0002, 1, True), (0.0002, 1, False):
        measure(lone, seconds, count)
        assert lone.replica.raft.disk_speed.is_slow == is_slow


def test_disk_with_frequent_fast_syncs_is_not_slow():
    lone = leading()
    for _ in range(20):
        measure(lone, SYNC, 3)
        assert not lone.replica.raft.disk_speed.is_slow
        measure(lone, 0.0002, 1)


def test_commit_mark_precedes_the_early_response():
    lone = leader_with_uncommitted_writes()
    lone.storage.mark_committed = lambda index: lone.events.append(f"mark {index}")
    defer(lone)
    assert lone.events == [*SENT, "mark 2", "apply 2", "response Applied"]


def test_only_voter_acknowledges_no_write_before_its_sync():
    lone = leading(size=1)
    measure(lone, SYNC)
    lone.run_round(lone.write()[0])
    assert lone.events == ["persist 1 entries", "apply 2", "response Applied"]


def test_reads_that_arrive_before_the_sync_see_what_is_committed():
    lone = leader_with_uncommitted_writes()
    defer(lone)
    query, response = lone.query()
    lone.replica.serve_reads([query], lone.now)
    assert response.outcome == Served(b"old")
    assert lone.replica.read_without_lock([b"k"], lambda: lone.now).values() == [b"old"]


@pytest.mark.parametrize("settings", [{"lease_duration": 0.0}, {"max_apply_bytes": 1}], ids=str)
def test_read_before_the_sync_still_waits_for_a_quorum_and_for_all_committed_entries(settings):
    lone = leader_with_uncommitted_writes(2, **settings)
    defer(lone)
    query, response = lone.query()
    lone.replica.serve_reads([query], lone.now)
    assert response.outcome is None
    lone.run_round()
    lone.run_round(lone.ack(2))
    assert isinstance(response.outcome, Served)


def test_no_reply_is_processed_between_sending_and_syncing():
    lone = leader_with_uncommitted_writes()
    defer(lone)
    with pytest.raises(InvariantBroken, match="between sending entries and syncing"):
        lone.run_round(lone.ack(2))


def test_leader_stops_rather_than_apply_an_entry_that_its_disk_lacks():
    lone = leader_with_uncommitted_writes()
    lone.replica.step([lone.write()[0]], lone.now)
    lone.replica.raft.log.committed_index = 3
    with pytest.raises(InvariantBroken, match="committed 3 <= durable 2"):
        lone.run_round()
    assert lone.events == SENT


def test_follower_syncs_before_it_applies():
    lone = LoneReplica()
    lone.run_round(lone.append_of_term_2(LogPosition(0, 0), [2]))
    measure(lone, SYNC)
    lone.events.clear()
    lone.run_round(lone.append_of_term_2(LogPosition(2, 1), [2], commit=2))
    assert lone.events == ["persist 1 entries", "send AppendEntriesReply", "apply 1", "apply 2"]


def test_nothing_is_deferred_while_the_hard_state_has_changed():
    lone = leader_with_uncommitted_writes()
    raft = lone.replica.raft
    raft.hard_state = replace(raft.hard_state, longest_promise_ms=1)
    lone.run_round(lone.ack(2), lone.write()[0])
    assert lone.events == [*SENT, "persist 1 entries", "apply 2", "response Applied"]


def test_replies_still_wait_for_the_sync():
    lone = leader_with_uncommitted_writes()
    defer(lone, RequestVote(3, 1, 1, LogPosition(0, 0)))
    lone.run_round()
    assert lone.events[-2:] == ["persist 1 entries", "send RequestVoteReply"]


def test_backlog_delays_the_sync_by_about_the_time_of_one():
    lone = leader_with_uncommitted_writes(20, max_apply_bytes=1)
    defer(lone)
    while lone.replica.raft.is_sync_deferred:
        lone.now += 0.4 * SYNC
        lone.replica.run_round([], lone.now)
    assert lone.events[lone.events.index("persist 1 entries") + 1] == "apply 5"


def test_long_apply_keeps_its_heartbeats_and_is_no_slow_sync():
    lone = leader_with_uncommitted_writes()
    raft = lone.replica.raft
    defer(lone)
    assert [type(each) for each in raft.heartbeat_during_apply([], lone.now + 0.2)] == [AppendEntries] * 2
    lone.now += 5.0
    raft.carried_out(lone.now)
    lone.replica.run_round([], lone.now)
    raft.carried_out(lone.now + SYNC, SYNC)
    assert raft.own_delays.longest_ms(lone.now) <= 1000 * SYNC
    assert (raft.is_serving, raft.is_transferring) == (True, False)


def test_snapshot_is_adopted_after_the_commits_of_its_round_are_applied():
    lone, response = SavingReplica(3, OF_THREE), Response()
    lone.fill(10)
    lone.run_round(Write(Proposal(EntryKind.TEXT, b"SET k v"), response))
    measure(lone, SYNC)
    assert lone.replica.run_round([LoneReplica.ack(lone, 2), lone.saver.write()], lone.now)
    assert response.outcome is not None
    assert lone.storage.snapshot is None
    lone.run_round()
    assert lone.storage.snapshot is not None


def test_read_with_a_revision_is_discarded_if_an_entry_is_applied_meanwhile():
    lone = leader_with_uncommitted_writes()
    assert lone.replica.read_with_revision(b"k", lambda: lone.now) == (None, 0)
    steps = iter([lambda: None, lambda: lone.run_round(lone.ack(2))])  # before and after the lookup
    assert lone.replica.read_with_revision(b"k", lambda: next(steps)() or lone.now) is None
    record, revision = lone.replica.read_with_revision(b"k", lambda: lone.now)
    assert (record[-3:], revision) == (b"old", 1)
