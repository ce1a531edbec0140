"""Heartbeats go on while the driver applies a long entry."""

from raftkv.core.raft.messages import AppendEntries, AppendEntriesReply
from tests.support.lone_member import LoneMember, at, text


def busy_for(lone, seconds):
    """Returns the messages that are sent meanwhile."""
    sent, end = [], lone.now + seconds
    while lone.now < end:
        lone.now += lone.raft.config.heartbeat_interval / 4
        sent += lone.raft.heartbeat_during_apply([], lone.now)
    return sent


def follower():
    lone = LoneMember()
    lone.step(lone.append(terms=[1, 1], term=1))
    return lone


def test_busy_leader_sends_heartbeats_and_goes_on_leading():
    lone = LoneMember()
    lone.serve()
    config = lone.raft.config
    sent = busy_for(lone, 5 * config.election_timeout)
    assert all(isinstance(message, AppendEntries) for message in sent)
    assert sum(message.recipient == 2 for message in sent) >= 3 * config.election_timeout / config.heartbeat_interval
    lone.tick()
    assert (lone.role, lone.raft.is_transferring, lone.has_lease()) == ("leader", False, False)


def test_busy_leader_sends_no_entry_that_it_has_yet_to_sync():
    lone = LoneMember()
    lone.serve(by=[2, 3])
    lone.raft.propose(*text("SET k v"), lone.now)
    assert {message.entries for message in busy_for(lone, 0.2)} == {()}
    assert any(message.entries for message in lone.tick())


def test_leader_without_responses_steps_down_after_its_work():
    lone = LoneMember()
    lone.serve()
    busy_for(lone, 5 * lone.raft.config.election_timeout)
    lone.wait(2 * lone.raft.config.election_timeout)
    assert lone.role != "leader"


def test_leader_without_responses_steps_down_although_it_is_often_busy():
    """Its heartbeats may still arrive. Then the others elect no leader until it has stepped down."""
    lone = LoneMember()
    lone.serve()
    config = lone.raft.config
    while lone.role == "leader":
        assert lone.now < 20 * config.election_timeout
        busy_for(lone, config.heartbeat_interval)
        lone.wait(config.election_timeout / 2)


def test_busy_follower_responds_to_heartbeats_and_applies_later_what_they_commit():
    lone = follower()
    assert busy_for(lone, 5 * lone.raft.config.election_timeout) == []
    [reply] = lone.raft.heartbeat_during_apply([lone.append(prev=at(2, 1), commit=2)], lone.now)
    assert isinstance(reply, AppendEntriesReply)
    assert (reply.success, reply.match_index, lone.applied) == (True, 2, [])
    assert lone.tick() == []
    assert (lone.role, len(lone.applied)) == ("follower", 2)


def test_busy_follower_acknowledges_no_entry_that_is_not_durable():
    lone = follower()
    lone.raft.step(lone.append(prev=at(2, 1), terms=[1]), lone.now)
    assert lone.raft.heartbeat_during_apply([lone.append(prev=at(3, 1))], lone.now) == []
    assert [reply.match_index for reply in lone.settle()] == [3, 3]


def test_busy_follower_gives_no_promise_that_is_not_durable():
    lone = follower()
    assert lone.raft.heartbeat_during_apply([lone.append(prev=at(2, 1), lease_ms=60_000)], lone.now) == []
    assert len(lone.settle()) == 1


def test_only_heartbeats_of_the_current_term_are_taken_early():
    lone = follower()
    messages = [lone.append(), lone.append(terms=[1]), lone.append(term=2), lone.vote_request(3, 1)]
    assert [lone.raft.is_heartbeat(message) for message in messages] == [True, False, False, False]
