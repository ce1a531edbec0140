"""Members of two versions in one cluster."""

from dataclasses import replace

from raftkv.server.node.node import NodeRuntime
from raftkv.server.peers.membership import PROTOCOL
from tests.support.nodes import Members
from tests.support.processes import wait_until


def upgrade(members: Members, id: int) -> None:
    """Restart a node as one of the next version."""
    members.stop(id)
    node = members.open(id)
    node._peers.membership = replace(node.host.membership, protocol=PROTOCOL + 1)
    for sender in node._peers.senders.values():
        sender.update_identity(node.host.membership)
    node.start()


def trouble(leader: NodeRuntime, peer: int) -> str:
    """What the leader has logged of a peer; empty while the peer can be reached."""
    sender = leader._peers.senders.get(peer)
    return " ".join(path.failure for path in sender._paths).strip() if sender else ""


def test_members_can_be_upgraded_one_after_the_other(steady: Members) -> None:
    steady.start()
    steady.elect(1)
    assert steady.ask_leader("SET k 1").success
    # The first new member follows the old version, and counts for its majority, but can't lead.
    first = steady.followers()[0].host.membership.me
    upgrade(steady, first)
    stopped = next(node.host.membership.me for node in steady.followers() if node.host.membership.me != first)
    steady.stop(stopped)
    assert steady.ask_leader("SET k 2").success
    assert steady.leader().host.membership.me != first
    steady.start(stopped)
    assert steady.ask_leader("SET k 3").success
    steady.wait_until_equal()
    # With a majority the new version can lead. The old member refuses its entries, and disturbs no other member.
    second = next(node.host.membership.me for node in steady.followers() if node.host.membership.me != first)
    upgrade(steady, second)
    steady.wait_until_equal()
    (old,) = {1, 2, 3} - {first, second}
    steady.stop(old)
    assert steady.ask_leader("SET k 4").success
    steady.start(old)
    last = steady.nodes[old].status().last_log_index
    wait_until(lambda: "which is older than node" in trouble(steady.leader(), old), "the old member refuses")
    assert steady.ask_leader("SET k 5").success
    assert steady.nodes[old].status().last_log_index == last
    # After its upgrade the last member catches up.
    upgrade(steady, old)
    steady.wait_until_equal()
    assert steady.ask_leader("GET k").data == "5"
