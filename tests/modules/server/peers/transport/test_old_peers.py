"""A member refuses peers that are too old. tests/processes/test_rolling_upgrade.py does that with real releases."""

import itertools
from types import SimpleNamespace

import pytest

from raftkv.common.protocol.versions import OLDEST_PEER_VERSION, TOO_OLD, is_too_old
from raftkv.server.peers.membership import Membership, MisdirectedRequest
from raftkv.server.peers.transport import old_peers
from raftkv.wire import raft_pb2 as wire
from tests.support.processes import wait_until
from tests.support.sending import BULK, HEARTBEAT, peer_at

ADDRESSES = {1: "127.0.0.1:1", 2: "127.0.0.1:2"}
PEER = Membership(2, ADDRESSES).identity_for(1)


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
    releases = ["", "0.1.0", "1.9.0", "1.10.0", "2.0.0rc1"]
    assert [*filter(is_too_old, releases)] == ["0.1.0", "1.9.0"]


@pytest.mark.parametrize(
    "later",
    [wire.StatusReply(id=2, version="1.10.0"), wire.StatusReply(id=7, version="1.9.0"), None],
    ids=["upgraded", "another node", "no response"],
)
def test_requests_are_refused_only_while_the_peer_reports_an_old_release(check, statuses, later):
    statuses += [wire.StatusReply(id=2, version="1.9.0"), later]
    with pytest.raises(MisdirectedRequest, match=f"node 2 {TOO_OLD}"):
        check(PEER)
    check(PEER)


def test_current_member_is_asked_once_and_a_caller_without_an_identity_never(check, statuses):
    statuses += [wire.StatusReply(id=2, version="1.10.0"), wire.StatusReply(id=2, version="1.9.0")]
    for identity in PEER, PEER, wire.Identity():
        check(identity)
    assert len(statuses) == 1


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
