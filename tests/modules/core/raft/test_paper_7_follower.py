"""Raft paper, section 7: the follower that gets a snapshot. Each test quotes its rule.

The drivers transfer the file, so the rules of figure 13 about chunks (2 to 4) have their tests there.
"""

import pytest

from raftkv.core.raft.configuration import encode_configuration
from raftkv.core.raft.messages import (
    AppendEntriesReply,
    InstallSnapshotReply,
)
from raftkv.core.raft.types import NO_MEMBERS, Config, Configuration, HardState, SnapshotMeta
from tests.support.lone_member import DEFAULTS, Installed, LoneMember, Persisted, at, entries, only

HEARTBEAT = DEFAULTS.heartbeat_interval


def leader(terms: list[int], compacted: int, config: Config = DEFAULTS) -> LoneMember:
    """The leader of the next term, whose NO-OP member 2 has acknowledged."""
    lone = LoneMember(terms, compacted=compacted, config=config)
    lone.serve(by=[2])
    return lone


def test_rule_1_snapshot_of_an_earlier_term_is_refused() -> None:
    """Figure 13, 1: 'Reply immediately if term < currentTerm.'"""
    lone = LoneMember([1, 1, 2], term=5)

    [reply] = lone.step(lone.install(2, lone.snapshot(9, 3), term=4, call=8))

    assert reply == InstallSnapshotReply(1, 2, 5, success=False, call=8)
    assert lone.log_terms == [1, 1, 2]
    assert lone.raft.leader_id == 0


@pytest.mark.parametrize("role", ["follower", "pre-candidate", "candidate"])
def test_sender_of_a_snapshot_is_recognized_as_the_leader(role: str) -> None:
    """5.2: 'If the leader's term (included in its RPC) is at least as large as the candidate's current term, then the
    candidate recognizes the leader as legitimate and returns to follower state.'"""
    lone = LoneMember([1, 1, 2])
    if role == "pre-candidate":
        lone.time_out()
    elif role == "candidate":
        lone.stand()
    assert lone.role == role
    before = lone.follower.election_deadline if role == "follower" else 0.0
    lone.oversleep(0.2)

    lone.step(lone.install(2, lone.snapshot(9, 2), term=4))

    assert (lone.role, lone.raft.leader_id, lone.term) == ("follower", 2, 4)
    assert lone.follower.election_deadline > before


def test_rules_7_and_8_snapshot_replaces_a_shorter_log() -> None:
    """'Usually the snapshot will contain new information not already in the recipient's log. In this case, the follower
    discards its entire log; it is all superseded by the snapshot.'"""
    lone = LoneMember([1, 1, 2], committed=1)
    snapshot = lone.snapshot(9, 3)

    [reply] = lone.step(lone.install(2, snapshot, term=4, call=8))

    assert reply == InstallSnapshotReply(1, 2, 4, success=True, match_index=9, call=8)
    assert lone.raft.log.last == at(9, 3)
    assert (lone.raft.committed_index, lone.raft.applying_index) == (9, 9)
    assert lone.log_terms == []
    assert lone.applied == [], "what the snapshot has is not applied again"


def test_conflicting_entries_after_the_snapshot_are_discarded() -> None:
    """'... discards its entire log; it is all superseded by the snapshot and may possibly have uncommitted entries that
    conflict with the snapshot.'"""
    lone = LoneMember([1, 1, 2, 2, 2, 2], committed=2)

    lone.step(lone.install(2, lone.snapshot(4, 3), term=4))
    [reply] = lone.step(lone.append(2, prev=at(4, 3), terms=[4], commit=5))

    assert (lone.raft.log.previous, lone.log_terms) == (at(4, 3), [4])
    assert isinstance(reply, AppendEntriesReply)
    assert (reply.success, reply.match_index) == (True, 5)
    assert [entry.index for entry in lone.applied] == [5]


def test_conflicting_entries_that_are_not_durable_are_discarded() -> None:
    lone = LoneMember([1])

    lone.step(lone.append(3, prev=at(1, 1), terms=[2, 2, 2], term=2), lone.install(2, lone.snapshot(3, 3), term=4))

    assert (lone.raft.log.last, lone.log_terms, lone.storage.last_index()) == (at(3, 3), [], 3)


def test_rule_6_log_with_the_snapshots_last_entry_is_kept() -> None:
    """Figure 13, 6: 'If existing log entry has same index and term as snapshot's last included entry, retain log
    entries following it and reply.' What the snapshot would bring is in the log: it is committed now, and applied."""
    lone = LoneMember([1, 1, 2, 2], committed=1)

    [reply] = lone.step(lone.install(2, lone.snapshot(3, 2)))

    assert reply == InstallSnapshotReply(1, 2, 2, success=True, match_index=3)
    assert lone.log_terms == [1, 1, 2, 2]
    assert lone.raft.committed_index == 3
    assert [entry.index for entry in lone.applied] == [2, 3]
    assert not any(isinstance(event, Installed) for event in lone.events)


@pytest.mark.parametrize(("committed", "last"), [(3, 3), (4, 3), (4, 1)])
def test_snapshot_of_committed_entries_changes_nothing(committed: int, last: int) -> None:
    """'If instead the follower receives a snapshot that describes a prefix of its log (due to retransmission or by
    mistake), then log entries covered by the snapshot are deleted but entries following the snapshot are still valid
    and must be retained.' The response says what is committed, so that nobody sends it again."""
    lone = LoneMember([1, 1, 2, 2, 2], committed=committed)

    [reply] = lone.step(lone.install(2, lone.snapshot(last, lone.raft.log.term(last))))

    assert reply == InstallSnapshotReply(1, 2, 2, success=True, match_index=committed)
    assert lone.log_terms == [1, 1, 2, 2, 2]
    assert lone.raft.committed_index == committed


def test_snapshot_older_than_the_log_changes_nothing() -> None:
    lone = LoneMember([1, 1, 2, 2], compacted=3)

    [reply] = lone.step(lone.install(2, lone.snapshot(2, 1)))

    assert reply == InstallSnapshotReply(1, 2, 2, success=True, match_index=3)
    assert (lone.raft.log.previous, lone.log_terms) == (at(3, 2), [2])


def test_repeated_snapshot_is_installed_once() -> None:
    """'... due to retransmission'."""
    lone = LoneMember()
    snapshot = lone.snapshot(9, 3)

    replies = [*lone.step(lone.install(2, snapshot, term=4)), *lone.step(lone.install(2, snapshot, term=4))]

    assert [event for event in lone.events if isinstance(event, Installed)] == [Installed(snapshot)]
    assert {reply.match_index for reply in only(InstallSnapshotReply, replies)} == {9}


@pytest.mark.parametrize("order", [(5, 9), (9, 5)])
def test_longer_of_two_snapshots_is_installed(order: tuple[int, int]) -> None:
    lone = LoneMember()

    replies = lone.step(*(lone.install(2, lone.snapshot(last, 3), term=4) for last in order))

    assert [event for event in lone.events if isinstance(event, Installed)] == [Installed(lone.snapshot(9, 3))]
    assert lone.raft.log.last == at(9, 3)
    assert [reply.match_index for reply in only(InstallSnapshotReply, replies)] == [order[0], 9]


def test_entries_that_arrive_with_the_snapshot_follow_it() -> None:
    """One round may process several messages before anything is written."""
    lone = LoneMember([1, 1, 1])

    lone.step(
        lone.install(2, lone.snapshot(9, 3), term=4),
        lone.append(2, prev=at(9, 3), terms=[3, 4], term=4, commit=10),
        lone.append(2, prev=at(8, 3), terms=[3, 3], term=4, commit=10),
    )

    assert lone.storage.previous() == at(9, 3)
    assert lone.storage.entries(10, 11, 1 << 20) == entries([3, 4], first=10)
    assert [entry.index for entry in lone.applied] == [10]


def test_term_is_written_before_the_snapshot_and_the_reply_is_sent_last() -> None:
    """Figure 2: persistent state is 'updated on stable storage before responding to RPCs'. A crash in between must not
    leave a log that ends in a later term than the hard state."""
    lone = LoneMember([1])
    order: list[str] = []
    persist, install = lone.storage.persist, lone.storage.install_snapshot

    def note_persist(hard_state, entries, commit_index):  # type: ignore[no-untyped-def]
        order.append(f"persist {hard_state.term if hard_state else ''}")
        persist(hard_state, entries, commit_index)

    def note_install(*arguments):  # type: ignore[no-untyped-def]
        order.append("install")
        install(*arguments)

    lone.storage.persist, lone.storage.install_snapshot = note_persist, note_install  # type: ignore[method-assign]
    lone.step(lone.install(2, lone.snapshot(9, 4), term=4))

    assert order[:2] == ["persist 4", "install"]
    kinds = [type(event) for event in lone.events]
    assert kinds.index(InstallSnapshotReply) > kinds.index(Installed)


def test_snapshot_brings_the_configuration() -> None:
    """'To enable cluster membership changes, the snapshot also includes the latest configuration in the log as of last
    included index.'"""
    lone = LoneMember([1, 1, 1])
    lone.step(lone.append_members(1, 2, sender=3, prev=at(3, 1)))
    new = Configuration(frozenset({1, 2, 3, 4, 5}))

    lone.step(lone.install(2, SnapshotMeta(at(9, 3), 0, encode_configuration(new)), term=4))
    installed = lone.raft.configuration
    lone.restart()

    assert installed == lone.raft.configuration == new


def test_snapshot_without_a_configuration_keeps_the_committed_one() -> None:
    """Not in the paper: old snapshots have no configuration."""
    lone = LoneMember([1, 1, 1])
    before = lone.raft.configuration
    lone.step(lone.append_members(1, 2, sender=3, prev=at(3, 1)))

    lone.step(lone.install(2, lone.snapshot(9, 3), term=4))

    assert lone.raft.configuration == before


def test_snapshot_without_members_keeps_the_committed_configuration() -> None:
    """Not in the paper: the founding members are not in the log. So a member that was added does not know them until it
    reaches the first configuration entry, and may have saved a snapshot before that."""
    lone = LoneMember([1, 1, 1])
    founding = lone.raft.configuration

    lone.step(lone.install(2, SnapshotMeta(at(9, 3), 0, encode_configuration(NO_MEMBERS)), term=4))
    installed = lone.raft.configuration
    lone.restart()

    assert installed == lone.raft.configuration == founding


def test_snapshot_reply_promises_no_lease() -> None:
    """Dissertation, 6.4.1: a lease rests on acknowledged requests. A follower promises nothing when it receives a
    snapshot, so its reply names no round."""
    lone = LoneMember()

    lone.step(lone.install(2, lone.snapshot(9, 3), term=4))

    assert lone.raft.hard_state.longest_promise_ms == 0
    assert not hasattr(InstallSnapshotReply, "round")


def test_restarted_follower_continues_after_the_snapshot() -> None:
    lone = LoneMember([1, 1, 1], compacted=0)
    lone.step(lone.install(2, lone.snapshot(9, 3), term=4), lone.append(2, prev=at(9, 3), terms=[4], term=4))

    lone.restart()

    assert (lone.raft.log.previous, lone.log_terms) == (at(9, 3), [4])
    assert (lone.raft.committed_index, lone.raft.applying_index) == (9, 9)
    assert lone.storage.hard_state == HardState(4)
    assert any(isinstance(event, Persisted) for event in lone.events)
