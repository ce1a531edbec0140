"""A member refuses peers that are too old. tests/processes/test_rolling_upgrade.py does that with real releases."""

import itertools
from types import SimpleNamespace

import pytest

from raftkv.peers import old_peers
from raftkv.peers.membership import Membership, MisdirectedRequest
from raftkv.protocol.versions import OLDEST_PEER_VERSION, TOO_OLD, is_too_old
from raftkv.wire import raft_pb2 as wire
from tests.support.processes import wait_until
from tests.support.sending import BULK, HEARTBEAT, VOTE, Peer, peer_at

ADDRESSES = {1: "127.0.0.1:1", 2: "127.0.0.1:2"}
WITHOUT_VERSION = wire.Identity(sender=2)


@pytest.fixture
def statuses():
    """What node 2 responds to each of the next calls of Status."""
    return []


@pytest.fixture
def check(statuses, monkeypatch):
    def poll(timeout, on_status):
        return SimpleNamespace(ask=lambda *_: on_status(2, statuses.pop(0)))

    monkeypatch.setattr(old_peers, "StatusPoll", poll)
    peers = old_peers.OldPeers(1.0, itertools.count(step=10).__next__)
    return lambda identity: peers.check(Membership(1, ADDRESSES), identity)


def test_releases_are_compared_by_number():
    releases = ["", "0.1.0", "1.1.9", "1.2.0", "1.10.0", "2.0.0rc1"]
    assert [*filter(is_too_old, releases)] == ["0.1.0", "1.1.9"]


@pytest.mark.parametrize(
    "later",
    [wire.StatusReply(id=2, version="1.2.0"), wire.StatusReply(id=7, version="1.1.0"), None],
    ids=["upgraded", "another node", "no response"],
)
def test_requests_are_refused_only_while_the_peer_reports_an_old_release(check, statuses, later):
    statuses += [wire.StatusReply(id=2, version="1.1.0"), later]
    with pytest.raises(MisdirectedRequest, match=f"node 2 {TOO_OLD}"):
        check(WITHOUT_VERSION)
    check(WITHOUT_VERSION)


def test_current_members_and_callers_without_an_identity_are_not_asked(check, statuses):
    statuses.append(wire.StatusReply(id=2, version="1.1.0"))
    check(Membership(2, ADDRESSES).identity_for(1))
    check(wire.Identity())
    assert statuses


def test_old_follower_gets_no_entries_and_does_not_count_until_it_is_upgraded(bench):
    reply = wire.AppendEntriesReply(term=1, success=True, state_version=OLDEST_PEER_VERSION - 1)
    with peer_at(bench.address, lambda *_: reply) as peer:
        bench.sender.send(HEARTBEAT)
        wait_until(lambda: bench.failures, "the refusal")
        assert (bench.notes, bench.replies) == ([f"node 2 at {bench.address} {TOO_OLD}"], [])
        bench.ahead = 10
        bench.sender.send(BULK)
        reply.state_version = OLDEST_PEER_VERSION
        for count, request in enumerate([HEARTBEAT, BULK], 1):
            bench.sender.send(request)
            wait_until(lambda count=count: len(bench.replies) == count, "the reply counts")
        assert [bool(request.entries) for request in peer.requests] == [False, False, True]


@pytest.mark.parametrize(("wall_clock_ms", "votes"), [(0, 0), (1, 1)], ids=["1.1.0", "1.2.0"])
def test_vote_counts_unless_the_voter_is_too_old(bench, monkeypatch, wall_clock_ms, votes):
    reply = wire.RequestVoteReply(term=1, vote_granted=True, incarnation=b"i" * 16, wall_clock_ms=wall_clock_ms)
    monkeypatch.setattr(Peer, "_request_vote", lambda *_: reply)
    with peer_at(bench.address):
        bench.sender.send(VOTE)
        wait_until(lambda: bench.replies or bench.failures, "the response")
        assert (len(bench.replies), TOO_OLD in "".join(bench.notes)) == (votes, not votes)
