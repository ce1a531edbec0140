"""Which replies a leader can process later (`Raft.can_wait`)."""

from collections.abc import Collection, Sequence
from dataclasses import replace

from raftkv.core.raft.messages import AppendEntries, AppendEntriesReply, Message, TimeoutNow
from tests.support.lone_member import DEFAULTS, LoneMember, only


def serving(terms: Sequence[int] = (), learners: Collection[int] = ()) -> LoneMember:
    """A leader whom all other voters have responded."""
    lone = LoneMember(terms, learners=learners)
    lone.serve(by=[2, 3])
    return lone


def test_reply_of_the_last_follower_can_wait() -> None:
    lone = serving()
    lone.propose("SET k v")
    lone.step(lone.ack(2))

    assert lone.raft.can_wait(lone.ack(3))

    assert lone.step(lone.ack(3)) == []
    assert lone.leader.progress[3].match_index == lone.raft.log.last_index


def test_reply_that_commits_an_entry_can_not_wait() -> None:
    lone = serving()
    lone.propose("SET k v")

    assert not lone.raft.can_wait(lone.ack(2))


def test_reply_that_lets_the_leader_send_more_entries_can_not_wait() -> None:
    lone = serving()
    for value in range(DEFAULTS.max_appends_in_flight + 1):
        lone.propose(f"SET k {value}")
    lone.step(lone.ack(2, match=2), lone.ack(2))
    response = lone.ack(3, match=2)

    assert not lone.raft.can_wait(response)

    assert [message.recipient for message in only(AppendEntries, lone.step(response))] == [3]


def test_first_reply_of_a_round_can_not_wait() -> None:
    lone = serving()
    lone.wait(DEFAULTS.heartbeat_interval)
    response, before = lone.ack(2), lone.raft.lease

    assert not lone.raft.can_wait(response)

    lone.step(response)
    assert lone.raft.lease != before


def test_reply_of_a_follower_that_wants_to_know_of_commits_can_not_wait() -> None:
    """Until it has been sent the commit index, a client may be waiting at it for the next heartbeat."""
    lone = serving()
    lone.propose("SET k v")
    lone.step(lone.ack(2))
    response = replace(lone.ack(3), wants_commits=True)

    assert not lone.raft.can_wait(response)

    (told,) = only(AppendEntries, lone.step(response))
    assert (told.recipient, told.leader_commit) == (3, lone.raft.log.last_index)
    assert lone.raft.can_wait(response)


def test_reply_of_a_transfer_target_can_not_wait() -> None:
    lone = serving()
    lone.propose("SET k v")
    lone.step(lone.ack(2))
    assert only(TimeoutNow, lone.transfer(3)) == []

    assert not lone.raft.can_wait(lone.ack(3))

    assert only(TimeoutNow, lone.step(lone.ack(3)))


def test_reply_of_a_learner_can_not_wait() -> None:
    lone = serving([1], learners=[4])
    lone.step(lone.ack(4, match=0))
    assert lone.raft.configuration.learners == {4}

    assert not lone.raft.can_wait(lone.ack(4))

    lone.step(lone.ack(4))
    assert 4 in lone.raft.configuration.voters


def test_other_messages_can_not_wait() -> None:
    leader, follower = serving(), LoneMember()
    late_vote: Message = leader.vote(3)
    late_response = AppendEntriesReply(2, 1, 0, True, 0, 0)

    assert not leader.raft.can_wait(late_vote)
    assert not follower.raft.can_wait(late_response)
