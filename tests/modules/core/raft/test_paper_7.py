"""Raft paper, section 7: log compaction, and the leader that sends a snapshot. Each test quotes its rule."""

import pytest

from raftkv.core.raft.log import Diverged
from raftkv.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
    RequestVote,
)
from raftkv.core.raft.tracker.progress import ProgressState
from raftkv.core.raft.types import ORIGIN, Config, LogPosition
from tests.support.lone_member import DEFAULTS, LoneMember, at, only

HEARTBEAT = DEFAULTS.heartbeat_interval


def leader(terms: list[int], compacted: int, config: Config = DEFAULTS) -> LoneMember:
    """The leader of the next term. Member 2 has acknowledged its NO-OP."""
    lone = LoneMember(terms, compacted=compacted, config=config)
    lone.serve(by=[2])
    return lone


# ---- the log ---------------------------------------------------------------------------------------------------------


def test_log_after_a_snapshot_continues_from_its_last_entry() -> None:
    """'Raft also includes a small amount of metadata in the snapshot: the last included index is the index of the last
    entry in the log that the snapshot replaces [...], and the last included term is the term of this entry. These are
    preserved to support the AppendEntries consistency check for the first log entry following the snapshot, since that
    entry needs a previous log index and term.'"""
    lone = LoneMember([1, 1, 2], compacted=3)

    [right] = lone.step(lone.append(2, prev=at(3, 2), terms=[2]))

    assert isinstance(right, AppendEntriesReply)
    assert (right.success, right.match_index) == (True, 4)
    with pytest.raises(Diverged):  # the entry is committed, so no leader may have another one
        lone.step(lone.append(2, prev=at(3, 1), terms=[2]))


def test_empty_log_after_a_snapshot_has_a_last_term() -> None:
    """'... the last included term is the term of this entry': it is what elections compare (5.4.1)."""
    lone = LoneMember([1, 1, 2], compacted=3)

    [shorter] = lone.step(lone.vote_request(2, term=3, last=at(9, 1)))
    [equal] = lone.step(lone.vote_request(3, term=3, last=at(3, 2)))
    requests = lone.time_out()

    assert (getattr(shorter, "granted", None), getattr(equal, "granted", None)) == (False, True)
    assert {request.last for request in only(RequestVote, requests)} == {at(3, 2)}


def test_leader_appends_after_its_snapshot() -> None:
    """Section 8: a leader commits 'a blank no-op entry into the log at the start of its term'."""
    lone = LoneMember([1, 1, 2], compacted=3)

    sent = only(AppendEntries, lone.lead(by=[2]))

    assert {message.prev for message in sent} == {at(3, 2)}
    assert [entry.position for entry in sent[0].entries] == [at(4, 3)]


def test_log_time_continues_from_the_snapshot() -> None:
    """Not in the paper: sessions expire by log time, so it must never decrease (docs/maintaining/divergences.md)."""
    lone = LoneMember(term=1)
    lone.step(lone.append(2), lone.install(2, lone.snapshot(5, 1, time_ms=7_000)))

    lone.lead(by=[2])

    [no_op] = lone.storage.entries(6, 6, 0)
    assert no_op.time_ms == 7_000


@pytest.mark.parametrize(("prev", "terms"), [(at(1, 1), [1]), (at(1, 1), [1, 2, 2]), (ORIGIN, [1, 1, 2, 2, 3])])
def test_compacted_entries_match_those_of_every_leader(prev: LogPosition, terms: list[int]) -> None:
    """5.4.3: 'if a log entry is committed in a given term, then that entry will be present in the logs of the leaders
    for all higher-numbered terms.' So an old request still succeeds, and what has been compacted is left out."""
    lone = LoneMember([1, 1, 2], compacted=3)

    [reply] = lone.step(lone.append(2, prev=prev, terms=terms, term=3))

    assert isinstance(reply, AppendEntriesReply)
    assert (reply.success, reply.match_index) == (True, prev.index + len(terms))
    assert lone.log_terms == terms[3 - prev.index :]


# ---- the leader ------------------------------------------------------------------------------------------------------


def test_leader_sends_a_snapshot_in_place_of_discarded_entries() -> None:
    """'The leader uses a new RPC called InstallSnapshot to send snapshots to followers that are too far behind [...]
    This happens when the leader has already discarded the next log entry that it needs to send to a follower.'"""
    lone = leader([1, 1, 1, 2], compacted=3)

    sent = lone.step(lone.rejection(3, rejected=4, conflicting_index=2))

    assert sent == [InstallSnapshot(1, 3, lone.term, lone.snapshot(3, 1), sent_in_round=lone.leader.rounds.current)]
    assert lone.leader.progress[3].state is ProgressState.SNAPSHOT


def test_follower_that_needs_the_first_kept_entry_gets_no_snapshot() -> None:
    """'... the index of the last entry in the log that the snapshot replaces': that entry's term is known."""
    lone = leader([1, 1, 1, 2], compacted=3)

    [request] = only(AppendEntries, lone.step(lone.rejection(3, rejected=4, conflicting_index=4)))

    assert request.prev == at(3, 1)
    assert [entry.index for entry in request.entries] == [4, 5]


def test_kept_entries_are_sent_although_the_snapshot_includes_them() -> None:
    """'Fortunately, this situation is unlikely in normal operation: a follower that has kept up with the leader would
    already have this entry.' Some entries are kept for followers that are a little behind."""
    lone = leader([1, 1, 1, 2], compacted=0)
    lone.compact(4, keep_from=2)

    [request] = only(AppendEntries, lone.step(lone.rejection(3, rejected=4, conflicting_index=2)))

    assert (request.prev, request.entries[0].index) == (at(1, 1), 2)


def test_follower_that_conflicts_in_discarded_entries_gets_a_snapshot() -> None:
    lone = leader([1, 1, 3, 3], compacted=3)

    sent = lone.step(lone.rejection(3, rejected=4, conflicting_term=2, conflicting_index=2))

    assert [type(message) for message in sent] == [InstallSnapshot]


def test_follower_gets_only_heartbeats_during_a_snapshot_transfer() -> None:
    lone = leader([1, 1, 1, 2], compacted=3)
    lone.step(lone.rejection(3, rejected=4, conflicting_index=2))

    sent = [*lone.propose("SET k v"), *lone.wait(3 * HEARTBEAT)]

    to_3 = [message for message in sent if message.recipient == 3]
    assert only(AppendEntries, to_3) == to_3
    assert len(to_3) >= 3
    assert {(message.prev, message.entries) for message in only(AppendEntries, to_3)} == {(ORIGIN, ())}


def test_heartbeat_replies_during_a_snapshot_transfer_only_renew_the_lease() -> None:
    lone = leader([1, 1, 1, 2], compacted=3)
    lone.step(lone.rejection(3, rejected=4, conflicting_index=2))
    lone.wait(2 * HEARTBEAT)

    sent = lone.step(lone.ack(3, match=0))

    assert sent == []
    assert lone.leader.progress[3].state is ProgressState.SNAPSHOT
    assert lone.has_lease()


def test_entries_follow_once_the_snapshot_is_installed() -> None:
    lone = leader([1, 1, 1, 2], compacted=3)
    lone.step(lone.rejection(3, rejected=4, conflicting_index=2))

    [request] = only(AppendEntries, lone.step(lone.installed(3, match=3)))

    assert request.prev == at(3, 1)
    assert [entry.index for entry in request.entries] == [4, 5]
    assert lone.leader.progress[3].state is ProgressState.REPLICATE


def test_installed_snapshot_counts_for_the_majority() -> None:
    """5.3: everything that is durable in a follower's log counts."""
    lone = LoneMember([1, 1, 1], compacted=3)
    lone.lead(by=[2])
    lone.step(lone.rejection(3, rejected=3, conflicting_index=1))

    lone.step(lone.installed(3, match=3), lone.ack(3, match=4))

    assert lone.raft.committed_index == 4


def test_leader_sends_another_snapshot_if_it_has_discarded_more_entries() -> None:
    """'This happens when the leader has already discarded the next log entry that it needs to send to a follower.'"""
    lone = leader([1, 1, 1, 2], compacted=3)
    lone.step(lone.rejection(3, rejected=4, conflicting_index=2))
    lone.compact(5)

    sent = lone.step(lone.installed(3, match=3))

    assert sent == [InstallSnapshot(1, 3, lone.term, lone.snapshot(5, 3), sent_in_round=lone.leader.rounds.current)]


def test_unreachable_follower_gets_a_snapshot_once_it_replies() -> None:
    """5.3: 'If followers crash or run slowly, or if network packets are lost, the leader retries [...] indefinitely.' A
    snapshot is large, so the leader first waits for a reply to a heartbeat."""
    lone = leader([1, 1, 1, 2], compacted=3)
    lone.step(lone.rejection(3, rejected=4, conflicting_index=2))

    lone.raft.unreachable(3, lone.now)
    while_away = [*lone.settle(), *lone.wait(3 * HEARTBEAT)]
    when_back = lone.step(lone.ack(3, match=0))

    assert only(InstallSnapshot, while_away) == []
    assert {message.prev for message in only(AppendEntries, while_away) if message.recipient == 3} == {ORIGIN}
    [message] = only(InstallSnapshot, when_back)
    assert message == InstallSnapshot(1, 3, lone.term, lone.snapshot(3, 1), sent_in_round=lone.leader.rounds.current)


def test_follower_gets_a_snapshot_if_its_probe_is_lost_and_then_compacted() -> None:
    """Heartbeats then ask about index 0, so no reply says anything about the probe."""
    lone = leader([1, 1, 1, 2], compacted=0)
    assert only(AppendEntries, lone.step(lone.rejection(3, rejected=4, conflicting_index=3)))
    lone.compact(5)
    lone.wait(HEARTBEAT)

    assert [message.recipient for message in only(InstallSnapshot, lone.step(lone.ack(3, match=0)))] == [3]


def test_log_can_be_compacted_while_a_follower_needs_it() -> None:
    """'Servers take snapshots independently, covering just the committed entries.'"""
    lone = leader([1, 1, 1, 2], compacted=0)
    lone.step(lone.ack(3, match=2))
    lone.compact(5)

    heartbeats = only(AppendEntries, lone.wait(HEARTBEAT))
    lone.step(lone.rejection(3, rejected=4, conflicting_index=3))

    assert {message.prev for message in heartbeats if message.recipient == 3} == {ORIGIN}
    assert lone.leader.progress[3].state in (ProgressState.REPLICATE, ProgressState.SNAPSHOT)


def test_late_rejection_does_not_end_a_snapshot_transfer() -> None:
    lone = leader([1, 1, 1, 2], compacted=3)
    lone.step(lone.rejection(3, rejected=4, conflicting_index=2))

    sent = lone.step(lone.rejection(3, rejected=4, conflicting_index=2), lone.rejection(3, rejected=3))

    assert sent == []
    assert lone.leader.progress[3].state is ProgressState.SNAPSHOT


def test_snapshot_reply_to_an_earlier_term_changes_nothing() -> None:
    lone = leader([1, 1, 1, 2], compacted=3)
    lone.step(lone.rejection(3, rejected=4, conflicting_index=2))

    refused = InstallSnapshotReply(3, 1, lone.term, success=False)
    sent = lone.step(refused, lone.installed(3, match=3, term=lone.term - 1))

    assert sent == []
    assert lone.leader.progress[3].state is ProgressState.SNAPSHOT
    assert lone.leader.progress[3].match_index == 0


def test_former_leader_ignores_a_snapshot_reply() -> None:
    lone = leader([1, 1, 1, 2], compacted=3)
    lone.step(lone.append(2, term=lone.term + 1))

    assert lone.step(lone.installed(3, match=3)) == []
    assert lone.role == "follower"


def test_leader_steps_down_for_a_snapshot_reply_of_a_later_term() -> None:
    """5.1: 'If a candidate or leader discovers that its term is out of date, it immediately reverts to follower
    state.'"""
    lone = leader([1, 1, 1, 2], compacted=3)

    lone.step(InstallSnapshotReply(3, 1, lone.term + 1, success=False))

    assert lone.role == "follower"
