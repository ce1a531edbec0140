"""Members open the connections of an election, and check each other, before they need to."""

import math
from dataclasses import replace

from raftkv.core.raft.configuration import Remove
from raftkv.core.replica.inputs import Applied, ConfigurationChange
from raftkv.server.waiting import BlockingCaller
from tests.support.long_tests import slow_test
from tests.support.nodes import STEADY
from tests.support.processes import wait_until


def calls(members, *methods):
    tallies = [listener.methods.tallies for listener in members.listeners.values()]
    return sum(each[f"/RaftNode/{method}"].started for each in tallies for method in methods)


def connected(new_members):
    """Three members that listen apart from their addresses, so that voters check them. Node 1 leads."""
    members = new_members(3, replace(STEADY, listen="127.0.0.1:1"))
    members.start()
    members.elect(1)
    wait_until(lambda: calls(members, "AppendEntriesStream") >= 12, "each has two streams to each other")
    senders = [sender for node in members.nodes.values() for sender in node._peers.senders_in_use.values()]
    wait_until(lambda: all(sender.link.round_trip for sender in senders), "pings")
    return members


@slow_test
def test_new_leader_needs_no_new_call_to_be_elected_and_to_commit(new_members):
    members = connected(new_members)
    methods = "RequestVote", "TimeoutNow", "ControlStream", "AppendEntriesStream"
    before = calls(members, *methods)
    assert members.nodes[1].hand_over()
    wait_until(lambda: members.leader() is not members.nodes[1], "another member serves")
    assert calls(members, *methods) == before


@slow_test
def test_leader_does_not_hand_over_to_a_member_that_is_stopping(new_members):
    members = connected(new_members)
    for leader, stopping, successor in ((1, 2, 3), (3, 2, 1)):
        members.nodes[stopping].decline_leadership()
        assert members.nodes[leader].hand_over()
        wait_until(lambda node=members.nodes[successor]: node.status().serving, f"node {successor} serves")


@slow_test
def test_leader_hands_over_at_once_after_another_member_has_stopped(new_members):
    """An election timeout takes ten seconds here, and would end with a note."""
    members = connected(new_members)
    members.stop(2)
    assert members.nodes[1].hand_over()
    assert members.nodes[1].status().leader_id == 3
    assert members.nodes[3].status().term == 2


@slow_test
def test_leader_contacts_a_restarted_member_without_waiting_for_its_back_off(new_members):
    members = connected(new_members)
    leader = members.nodes[1]
    leader._rounds._ping_at = math.inf  # its own pings would end the pause, too
    members.stop(3)
    sender = leader._peers.senders[3]
    wait_until(lambda: sender.is_paused, "the leader has noticed the stop")
    for path in sender._paths:
        path.paused_until = math.inf
    members.start(3)
    wait_until(lambda: members.nodes[3].status().leader_id == 1, "node 3 follows")


@slow_test
def test_members_close_their_connections_to_a_removed_one(new_members):
    members = connected(new_members)
    caller = BlockingCaller()
    members.nodes[1].host.submit(ConfigurationChange(Remove(3), caller))
    assert isinstance(caller.wait(10), Applied)
    wait_until(lambda: members.nodes[2]._peers.senders.keys() == {1}, "the follower has closed its sender")
    assert members.ask_leader("SET k v").success
