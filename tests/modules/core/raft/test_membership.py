"""A member is a server with its incarnation: its vote and acknowledgements count only from the incarnation that the
configuration names.

For founding members the configuration names no incarnation, and the driver checks it
(tests/modules/server/node/test_lost_disks.py).
"""

from collections.abc import Mapping
from dataclasses import replace

import pytest

from raftkv.core.raft.configuration import Add, Remove, encode_configuration
from raftkv.core.raft.messages import AppendEntries, InstallSnapshot, RequestVote, RequestVoteReply, TimeoutNow
from raftkv.core.raft.tracker.progress import ProgressState
from raftkv.core.raft.types import Configuration, Entry, EntryKind
from tests.support.lone_member import NO_LEASES, LoneMember, at, only

OLD, NEW = b"o" * 16, b"n" * 16


def named(index: int, term: int, incarnations: Mapping[int, bytes], *, founders: int = 3) -> Entry:
    """An entry with the founding voters; some of them have been added again, with these incarnations."""
    configuration = Configuration(
        frozenset(range(1, founders + 1)),
        joined=dict.fromkeys(incarnations, index),
        incarnations=incarnations,
    )
    return Entry(index, term, EntryKind.CONFIGURATION, encode_configuration(configuration))


def told(lone: LoneMember, incarnations: Mapping[int, bytes], *, founders: int = 3) -> LoneMember:
    """It has got that entry from an earlier leader."""
    prev = lone.raft.log.last
    entry = named(prev.index + 1, 1, incarnations, founders=founders)
    sender = 3 if lone.me != 3 else 1
    lone.step(AppendEntries(sender, lone.me, 1, prev, (entry,), prev.index + 1, 0, 1))
    assert lone.raft.configuration.incarnations == incarnations
    return lone


def with_learner() -> LoneMember:
    """The leader of 1, 2 and 3, which has just added member 4."""
    lone = LoneMember([1] * 8)
    lone.serve()
    lone.change(Add(4, "d:1"))
    lone.step(lone.ack(2))
    return lone


def test_promotion_binds_the_vote_to_an_incarnation() -> None:
    lone = with_learner()

    lone.step(replace(lone.ack(4), incarnation=NEW))

    assert lone.raft.configuration.voters == {1, 2, 3, 4}
    assert lone.raft.configuration.incarnation_of(4) == NEW


def test_learner_with_a_new_incarnation_starts_again() -> None:
    """What its former incarnation held is no reason to give it a vote, or to send it only later entries."""
    lone = with_learner()
    lone.step(replace(lone.ack(4, match=5), incarnation=OLD))
    assert lone.leader.progress[4].match_index == 5

    lone.step(replace(lone.ack(4, match=0), incarnation=NEW))
    progress = lone.leader.progress[4]
    assert (progress.match_index, progress.state) == (0, ProgressState.PROBE)
    lone.step(replace(lone.ack(4), incarnation=NEW))
    assert lone.raft.configuration.learners == {4}, "this is a reply to an earlier request"

    lone.wait(0.1)
    lone.step(replace(lone.ack(4, match=3), incarnation=NEW))
    assert lone.leader.progress[4].match_index == 3
    assert lone.raft.configuration.learners == {4}
    lone.step(replace(lone.ack(4), incarnation=NEW))
    assert lone.raft.configuration.incarnation_of(4) == NEW


def test_snapshot_reply_of_a_learners_former_incarnation_does_not_count() -> None:
    lone = with_learner()
    lone.step(replace(lone.ack(4, match=0), incarnation=NEW))

    lone.step(replace(lone.installed(4, match=8), incarnation=OLD))

    assert lone.leader.progress[4].match_index == 0


def test_member_added_again_can_have_another_incarnation() -> None:
    lone = with_learner()
    lone.step(replace(lone.ack(4), incarnation=OLD), lone.ack(2))
    lone.step(lone.ack(2), replace(lone.ack(4), incarnation=OLD))
    lone.change(Remove(4))
    lone.step(lone.ack(2), lone.ack(3))
    assert not lone.raft.configuration.incarnations

    lone.change(Add(4, "d:2"))
    lone.step(lone.ack(2), lone.ack(3))
    lone.step(replace(lone.ack(4), incarnation=NEW))

    assert lone.raft.configuration.incarnation_of(4) == NEW


@pytest.mark.parametrize("incarnation", [OLD, b""])
def test_vote_from_another_incarnation_does_not_count(incarnation: bytes) -> None:
    """A removed member may be started again in place of its successor. It does not know what that one has
    acknowledged."""
    lone = told(LoneMember([1]), {2: NEW})
    lone.time_out()

    lone.step(replace(lone.pre_vote(2), incarnation=incarnation))
    assert lone.role == "pre-candidate"
    lone.step(replace(lone.pre_vote(2), incarnation=NEW))
    assert lone.role == "candidate"
    lone.step(replace(lone.vote(2), incarnation=incarnation))
    assert lone.role == "candidate"
    lone.step(replace(lone.vote(2), incarnation=NEW))
    assert lone.role == "leader"


def test_refusal_from_another_incarnation_does_not_update_the_term() -> None:
    lone = told(LoneMember([1]), {2: NEW})
    lone.stand(by=[3])

    lone.step(replace(lone.vote(2, granted=False, term=99), incarnation=OLD))

    assert (lone.role, lone.term) == ("candidate", 2)


def test_acknowledgement_from_another_incarnation_commits_nothing_and_confirms_no_round() -> None:
    lone = told(LoneMember([1], config=NO_LEASES), {2: NEW})
    lone.lead(by=[3])

    lone.step(replace(lone.ack(2), incarnation=OLD))
    assert lone.raft.committed_index < lone.leader.term_start_index
    lone.step(replace(lone.ack(2), incarnation=NEW))
    assert lone.raft.committed_index == lone.leader.term_start_index
    lone.read(7)
    lone.step(replace(lone.ack(2), incarnation=OLD))
    assert not lone.served
    lone.step(replace(lone.ack(2), incarnation=NEW))
    assert lone.served == [7]


def test_snapshot_reply_from_another_incarnation_does_not_count() -> None:
    lone = told(LoneMember([1]), {2: NEW})
    lone.lead(by=[3])

    lone.step(replace(lone.installed(2, match=lone.raft.log.last_index), incarnation=OLD))

    assert not lone.raft.is_serving


def test_only_one_incarnation_of_a_founding_member_counts_in_a_term() -> None:
    """The driver decides which one."""
    lone = LoneMember([1], config=NO_LEASES)
    lone.lead(by=[3])
    lone.step(replace(lone.ack(2, match=1), incarnation=OLD))

    lone.step(replace(lone.ack(2), incarnation=NEW))

    assert lone.leader.progress[2].match_index == 1
    assert not lone.raft.is_serving


def test_request_from_an_incarnation_that_the_log_does_not_name_yet_is_granted() -> None:
    """This member's log may be out of date, and its vote may be needed."""
    lone = told(LoneMember([1], me=3), {2: OLD})
    lone.wait(0.5)

    sent = lone.step(RequestVote(2, 3, 2, at(9, 1), incarnation=NEW))

    assert [reply.granted for reply in only(RequestVoteReply, sent)] == [True]


def test_leader_with_an_incarnation_that_the_log_does_not_name_yet_is_followed() -> None:
    lone = told(LoneMember([1], me=3), {2: OLD})

    lone.step(AppendEntries(2, 3, 2, lone.raft.log.last, (named(3, 2, {2: NEW}),), 3, 0, 1, incarnation=NEW))

    assert lone.raft.configuration.incarnation_of(2) == NEW


def with_own_disk(own: bytes) -> LoneMember:
    """Member 3. By its log, its vote is bound to the disk NEW."""
    lone = LoneMember([1], me=3)
    lone.storage.identity = replace(lone.storage.identity, incarnation=own)
    lone.restart()
    return told(lone, {3: NEW})


def test_member_with_another_incarnation_starts_no_elections() -> None:
    assert not only(RequestVote, with_own_disk(OLD).wait(3.0))
    assert only(RequestVote, with_own_disk(NEW).wait(3.0))


def test_member_with_another_incarnation_neither_votes_nor_takes_over() -> None:
    for own, can in ((OLD, False), (NEW, True)):
        lone = with_own_disk(own)
        lone.step(TimeoutNow(1, 3, 1))
        assert (lone.role == "candidate") is can
        lone = with_own_disk(own)
        lone.wait(0.5)
        sent = only(RequestVoteReply, lone.step(RequestVote(2, 3, 2, at(9, 1))))
        assert [reply.granted for reply in sent] == [can]


def test_snapshot_carries_the_incarnations() -> None:
    lone = LoneMember([1] * 3, me=3)
    configuration = Configuration(frozenset({1, 2, 3}), joined={2: 5}, incarnations={2: NEW})
    snapshot = replace(lone.snapshot(9, 1), configuration=encode_configuration(configuration))

    lone.step(InstallSnapshot(1, 3, 1, snapshot))

    assert lone.raft.configuration.incarnation_of(2) == NEW
