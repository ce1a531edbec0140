"""Members of two versions in one cluster."""

from __future__ import annotations

from dataclasses import replace

from raftkv.node.node import NodeRuntime
from raftkv.peers.membership import PROTOCOL
from tests.support.nodes import Members
from tests.support.processes import wait_until


def upgrade(members: Members, id: int) -> None:
    """Restart a node as one of the next version."""
    members.stop(id)
    node = members.open(id)
    node._peers.membership = replace(node.membership, protocol=PROTOCOL + 1)
    for sender in node._peers.senders.values():
        sender.update_identity(node.membership)
    node.start()


def trouble(leader: NodeRuntime, peer: int) -> str:
    """What the leader has logged of a peer; empty while the peer can be reached."""
    sender = leader._peers.senders.get(peer)
    return " ".join(path.failure for path in sender._paths).strip() if sender else ""


def test_members_can_be_upgraded_one_after_the_other(three: Members) -> None:
    three.start()
    assert three.ask_leader("SET k 1").success
    # The first new member follows the old version, and counts for its majority, but can't lead.
    first = three.followers()[0].membership.me
    upgrade(three, first)
    stopped = next(node.membership.me for node in three.followers() if node.membership.me != first)
    three.stop(stopped)
    assert three.ask_leader("SET k 2").success
    assert three.leader().membership.me != first
    three.start(stopped)
    assert three.ask_leader("SET k 3").success
    three.wait_until_equal()
    # With a majority the new version can lead. The old member refuses its entries, and disturbs no other member.
    second = next(node.membership.me for node in three.followers() if node.membership.me != first)
    upgrade(three, second)
    three.wait_until_equal()
    (old,) = {1, 2, 3} - {first, second}
    three.stop(old)
    assert three.ask_leader("SET k 4").success
    three.start(old)
    last = three.nodes[old].status().last_log_index
    wait_until(lambda: "which is older than node" in trouble(three.leader(), old), "the old member refuses")
    assert three.ask_leader("SET k 5").success
    assert three.nodes[old].status().last_log_index == last
    # After its upgrade the last member catches up.
    upgrade(three, old)
    three.wait_until_equal()
    assert three.ask_leader("GET k").data == "5"
