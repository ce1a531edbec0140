"""A member refuses peers that are too old. tests/processes/test_rolling_upgrade.py does that with real releases."""

import pytest

from raftkv.common.protocol.versions import OLDEST_PEER_VERSION, STATE_VERSION, TOO_OLD, cannot_apply, is_too_old
from raftkv.server.peers.membership import Membership, MisdirectedRequest
from raftkv.server.peers.transport.old_peers import refuse_old_peer
from raftkv.version import __version__
from raftkv.wire import raft_pb2 as wire
from tests.support.processes import wait_until
from tests.support.releases import RELEASES
from tests.support.sending import BULK, HEARTBEAT, peer_at


def test_releases_are_compared_by_number():
    releases = ["", "0.1.0", "1.9.0", "1.10.0", "2", "2.0.0rc1", "2.0.0", "10.0.0"]
    assert [*filter(is_too_old, releases)] == ["0.1.0", "1.9.0", "1.10.0"]


def test_first_release_of_the_latest_version_is_known():
    newly_unable = [
        release
        for release in (*RELEASES, __version__)
        if cannot_apply(release, STATE_VERSION) and not cannot_apply(release, STATE_VERSION - 1)
    ]
    assert newly_unable, "add the new version to _FIRST_RELEASES in versions.py"
    assert __version__ not in newly_unable


@pytest.mark.parametrize("state_version", [0, OLDEST_PEER_VERSION - 1])
def test_request_of_an_old_peer_is_refused(state_version):
    with pytest.raises(MisdirectedRequest, match=f"node 2 {TOO_OLD}"):
        refuse_old_peer(wire.Identity(sender=2, state_version=state_version))


def test_current_member_and_a_caller_without_an_identity_are_admitted():
    assert refuse_old_peer(Membership(2, {1: "h:1", 2: "h:2"}).identity_for(1)) is None
    assert refuse_old_peer(wire.Identity()) is None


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
