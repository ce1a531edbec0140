"""At the level DEBUG, a node logs the messages of Raft."""

import logging

import pytest

from raftkv.core.raft.messages import RequestVote
from raftkv.server.node.monitors.message_log import SUMMARY_INTERVAL_S, MessageLog
from raftkv.server.peers.transport.conversion import reply_from_wire, reply_to_wire
from tests.support.lone_member import LoneMember, at


@pytest.fixture
def messages(caplog):
    caplog.set_level(logging.DEBUG, "raftkv")
    return MessageLog(0.0)


def line_at_sender(messages, caplog, lone, request):
    """What the sender of the request logs about the member's reply."""
    [reply] = lone.step(request)
    messages.received([reply_from_wire(reply_to_wire(reply, b"", 0), lone.me, request.sender)])
    return caplog.messages[-1]


def test_cluster_logs_its_election_and_its_entries_but_no_data(steady, caplog):
    caplog.set_level(logging.DEBUG, "raftkv")
    steady.start()
    leader = steady.elect(1)
    assert steady.ask(leader, "SET secret-key secret-value").success
    steady.wait_until_settled()
    index = leader.status().last_log_index
    for line in (
        "sends RequestVote to node 2, term 1: asks for a vote, its log ends with entry 0 of term 0",
        "sends RequestVoteReply to node 1, term 1: vote granted",
        f"sends AppendEntries to node 2, term 1: entry {index} (27 bytes)",
        f"receives AppendEntries from node 1, term 1: entry {index} (27 bytes)",
        f"sends AppendEntriesReply to node 1, term 1: accepted, the logs match up to entry {index}",
    ):
        assert line in caplog.text
    assert "secret" not in caplog.text


@pytest.mark.parametrize(
    ("term", "last", "pre_vote", "outcome"),
    [
        (1, at(2, 2), False, "vote refused, term 1 is over"),
        (2, at(2, 2), False, "vote refused, the voter has voted for 3"),
        (3, at(1, 1), False, "vote refused, the voter's log is more up-to-date"),
        (2, at(2, 2), True, "pre-vote refused, term 2 has begun already"),
        (3, at(1, 1), True, "pre-vote refused, the voter's log is more up-to-date"),
        (3, at(2, 2), True, "pre-vote granted"),
    ],
)
def test_candidate_learns_why_a_vote_is_refused(messages, caplog, term, last, pre_vote, outcome):
    lone = LoneMember([1, 2], voted_for=3)
    assert line_at_sender(messages, caplog, lone, RequestVote(2, 1, term, last, pre_vote)).endswith(f": {outcome}")


@pytest.mark.parametrize(
    ("term", "prev", "reason"),
    [
        (1, at(1, 1), "the request's term is over"),
        (3, at(2, 3), "the follower's entry 2 is of term 2, unlike the leader's"),
        (3, at(5, 3), "the follower lacks entry 5, its log ends with entry 2"),
    ],
)
def test_rejection_has_its_reason(messages, caplog, term, prev, reason):
    lone = LoneMember([1, 2])
    assert line_at_sender(messages, caplog, lone, lone.append(term=term, prev=prev)).endswith(f"rejected, {reason}")


def test_heartbeats_are_summarized(messages, caplog):
    lone = LoneMember(size=2)
    lone.serve()
    for request in lone.propose("SET k v") + lone.wait(0.35):
        messages.sent(request)
        messages.received([lone.ack(2)])
    messages.tick(SUMMARY_INTERVAL_S)
    assert caplog.messages[1:] == [
        "receives AppendEntriesReply from node 2, term 1: accepted, the logs match up to entry 2",
        "heartbeats in the last 5 s: 3 to node 2, 3 replies from node 2",
    ]
