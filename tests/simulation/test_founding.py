"""Empty members never outvote data, and a removed member learns of its removal
(raftkv/server/peers/bootstrap/cluster_identity.py)."""

from contextlib import ExitStack
from dataclasses import replace

import pytest

from raftkv.core.raft.configuration import Add, Remove
from raftkv.core.raft.member import PreCandidate
from raftkv.core.raft.messages import AppendEntries, RequestVote
from raftkv.core.raft.types import ORIGIN, Entry, EntryKind, LogPosition
from raftkv.core.replica.inputs import ConfigurationChange
from raftkv.server.peers.bootstrap.empty_member import founding_rule
from raftkv.server.peers.bootstrap.types import FoundingRule
from raftkv.server.peers.membership import Membership, MisdirectedRequest
from raftkv.server.peers.transport.conversion import request_to_wire
from raftkv.wire import raft_pb2 as wire
from tests.harness.simulation.founders import Founders
from tests.harness.simulation.founding import ROWS, simulate_founding
from tests.harness.simulation.world import World
from tests.support.long_tests import LONG, slow_test
from tests.support.raft_member import Response


@pytest.fixture
def make():
    with ExitStack() as stack:

        def make(size=3, lives=True, rule=FoundingRule.MAJORITY, **options):
            founders = Founders(World(1), size, rule)
            stack.enter_context(founders.logging_to_trace())
            if lives:
                founders.start(*founders.addresses, **options)
                assert founders.comes_to_life()
            return founders

        yield make


def without_data(founders, *ids):
    """Stop all members. These get empty directories that have heard of no cluster."""
    founders.stop(*founders.addresses)
    founders.wipe(*ids)
    for id in ids:
        founders.start_alone(id)


def founds_nothing(founders):
    before = list(founders.logs)
    founders.run(20)
    return list(founders.logs) == before and founders.leader() is None


def request_of(founders, message, cluster_id=b""):
    sender = Membership(message.sender, founders.addresses, cluster_id, incarnation=b"s" * 16)
    return request_to_wire(message, sender.identity_for(message.recipient))


def change(founders, what):
    founders.leader().round(ConfigurationChange(what, Response()))
    founders.run(10)


@slow_test
def test_random_runs_violate_nothing_and_reach_every_situation():
    counts = World(0).counts
    for seed in range(100 if LONG else 12):
        print(f"replay with: simulate_founding(World({seed}, print))")
        simulate_founding(world := World(seed))
        counts += world.counts
    assert all(counts["founding", row] for row in ROWS)


# ---- signs of a cluster ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("cut", [{(1, 2), (1, 3)}, {(2, 1), (3, 1)}], ids=["status", "request"])
def test_empty_majority_that_has_a_sign_of_the_cluster_founds_no_other_even_after_a_restart(make, cut):
    founders = make()
    without_data(founders, 2, 3)
    founders.cut = cut
    founders.start(1, 2)
    founders.run(5)
    founders.stop(1, 2)
    founders.start(2, 3)
    assert founds_nothing(founders)


def test_empty_member_passes_its_sign_on(make):
    founders = make(5)
    without_data(founders, 2, 3, 4, 5)
    founders.start(1, 2)
    founders.run(5)
    founders.stop(1)
    founders.start(3, 4, 5)
    assert founds_nothing(founders)


def test_sign_ends_an_election_that_has_begun(make):
    founders = make(lives=False)
    founders.start(2)
    founders.run(2.1)
    member = founders.running[2]
    assert isinstance(member.replica.raft.role, PreCandidate)
    member.cluster.admitted(request_of(founders, RequestVote(1, 2, 5, LogPosition(1, 9), True), b"x" * 16))
    member.round()
    assert member.replica.status().role == "follower"


@pytest.mark.parametrize("through", ["status", "request"])
def test_entries_that_name_a_lost_directory_are_a_sign_even_without_a_known_commit(make, through):
    founders = make()
    founders.stop(1, 2, 3)
    storage = founders.directories[1].storage
    storage.commit_index, storage.identity = 0, replace(storage.identity, cluster_id=b"")
    without_data(founders, 2, 3)
    founders.cut = {(1, 2), (1, 3)} if through == "status" else {(2, 1), (3, 1)}
    founders.start(1, 2)
    founders.run(5)
    founders.start(3)
    assert founds_nothing(founders)


def test_entries_of_a_first_leader_that_has_failed_do_not_hold_up_the_next_attempt(make):
    """They have reached only a member without a vote, and not even the leader's own disk."""
    founders = make(lives=False)
    for id in (1, 2, 3):
        founders.start_alone(id)
    disks = {id: founders.directories[id].storage.identity.incarnation.hex() for id in (2, 3)}
    lines = [f"{id} voter 0/{disks.get(id, '00' * 16)} {address}" for id, address in founders.addresses.items()]
    first = Entry(1, 1, EntryKind.CONFIGURATION, "\n".join(["raftkv configuration 1", *lines]).encode())
    for directory in founders.directories.values():
        directory.storage.hard_state = replace(directory.storage.hard_state, term=1)
    founders.directories[1].storage.persist(None, [first], 0)
    founders.start(1, 2, 3)
    assert founders.comes_to_life()


def test_members_that_are_told_that_the_cluster_exists_found_none(make):
    founders = make(lives=False)
    founders.start(1)
    founders.start(2, 3, may_found=False)
    assert founds_nothing(founders)


# ---- waiting for all founders ----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("setting", "hosts", "follows_etcd", "rule"),
    [
        ("auto", "10.0.0.1 10.0.0.2 10.0.0.3", False, FoundingRule.ALL),
        ("auto", "127.0.0.1 127.0.0.1 kv3", False, FoundingRule.ALL),
        ("auto", "127.0.0.2 localhost [::1]", False, FoundingRule.MAJORITY),
        ("auto", "kv1 kv2 kv3", True, FoundingRule.MAJORITY),
        ("majority", "kv1 kv2 kv3", False, FoundingRule.MAJORITY),
        ("init", "localhost", True, FoundingRule.INIT),
    ],
)
def test_rule_follows_from_the_setting_the_addresses_and_the_program(setting, hosts, follows_etcd, rule):
    founders = {id: f"{host}:{id}" for id, host in enumerate(hosts.split(), 1)}
    assert founding_rule(setting, founders, follows_etcd) is rule


@pytest.mark.parametrize("size", [3, 5])
def test_new_cluster_waits_for_its_last_founder_and_then_begins(make, size):
    founders = make(size, lives=False, rule=FoundingRule.ALL)
    founders.start(*range(1, size))
    assert founds_nothing(founders)
    assert {member.cluster.missing_founders for member in founders.running.values()} == {(size,)}
    founders.start(size)
    assert founders.comes_to_life(10)
    assert not any(member.cluster.missing_founders for member in founders.running.values())


def test_member_that_waits_for_a_founder_does_not_vote_for_one_that_needs_only_a_majority(make):
    founders = make(lives=False, rule=FoundingRule.ALL)
    founders.rules[1] = FoundingRule.MAJORITY
    founders.start(1, 2)
    assert founds_nothing(founders)
    founders.start(3)
    assert founders.comes_to_life(10)


def test_late_founder_joins_a_cluster_that_exists_while_another_founder_is_down(make):
    founders = make(5, lives=False)
    founders.rules[4] = FoundingRule.ALL
    founders.start_alone(4)
    founders.start(1, 2, 3)
    founders.run(10)
    founders.start(4)
    founders.run(10)
    assert founders.directories[4].cluster == founders.leader().directory.cluster


def test_founder_that_fails_after_its_response_does_not_block_the_others(make):
    founders = make(lives=False, rule=FoundingRule.ALL)
    founders.start(1, 2)
    for member in founders.running.values():
        for peer in founders.addresses.keys() - {member.id}:
            member.on_status(peer, wire.StatusReply(id=peer))
        member.on_status(3, None)
    founders.run(10)
    assert founders.leader()


def test_first_election_goes_on_after_a_restart_although_its_candidate_has_failed(make):
    founders = make(lives=False, rule=FoundingRule.ALL)
    for id in 1, 2:
        founders.start_alone(id)
        storage = founders.directories[id].storage
        storage.hard_state = replace(storage.hard_state, term=1, voted_for=3)
    founders.start(1, 2)
    founders.run(10)
    assert founders.leader()


def test_member_waits_for_all_founders_again_after_one_has_had_data(make):
    founders = make(lives=False, rule=FoundingRule.ALL)
    founders.isolate(1)
    founders.start(1)
    member = founders.running[1]
    for peer in 2, 3:
        member.on_status(peer, wire.StatusReply(id=peer))
    member.on_status(2, wire.StatusReply(id=2, cluster_id=b"x" * 16, last_log_index=2))
    member.on_status(3, None)
    member.on_status(2, wire.StatusReply(id=2))
    assert member.cluster.missing_founders == (3,)


# ---- leaders that do not know the cluster ----------------------------------------------------------------------------


def test_member_that_knows_its_cluster_follows_a_leader_that_does_not_only_if_its_log_names_that_directory(make):
    founders = make()
    request = request_of(founders, AppendEntries(2, 1, 9, ORIGIN, (), 0, 0, 1))
    with pytest.raises(MisdirectedRequest, match="follows no leader that does not know its cluster"):
        founders.running[1].peers.membership.admit(request)
    request.identity.incarnation = founders.directories[2].storage.identity.incarnation
    founders.running[1].peers.membership.admit(request)


def test_entries_that_were_admitted_just_before_a_sign_of_another_cluster_are_dropped(make):
    founders = make(lives=False)
    founders.start(2)
    member, entries = founders.running[2], AppendEntries(3, 2, 1, ORIGIN, (Entry(1, 1, EntryKind.NO_OP),), 0, 0, 1)
    member.cluster.admitted(request_of(founders, entries))
    member.cluster.admitted(request_of(founders, RequestVote(1, 2, 5, LogPosition(1, 9), True), b"x" * 16))
    member.round(entries)
    assert member.replica.status().last_log_index == 0


# ---- all members are empty -------------------------------------------------------------------------------------------


@pytest.mark.parametrize("size", [3, 5])
def test_members_that_are_wiped_one_after_the_other_form_a_cluster(make, size):
    founders = make(size)
    founders.stop(*founders.addresses)
    founders.start(1)
    for id in sorted(founders.addresses, reverse=True):
        founders.wipe(id)
        founders.start(id)
        founders.run(4)
    assert founders.comes_to_life(20)
    assert len(founders.logs) == 2


def test_empty_members_wait_for_the_last_one_that_may_have_data(make):
    founders = make()
    founders.stop(3)
    for id in (1, 2):
        founders.wipe(id)
        founders.start(id)
    assert founds_nothing(founders)


def test_empty_founders_wait_for_a_later_member_that_has_had_data(make):
    founders = make(lives=False)
    for id in (1, 2, 3):
        founders.start(id)
        request = request_of(founders, RequestVote(4, id, 5, LogPosition(1, 9), True), b"x" * 16)
        founders.running[id].cluster.admitted(request)
        founders.running[id].round()
        founders.stop(id)
    founders.start(1, 2, 3)
    assert founds_nothing(founders)


def test_empty_member_that_has_waited_for_the_old_cluster_joins_the_new_one_when_the_old_data_are_gone(make):
    founders = make(5)
    without_data(founders, 2, 3, 4, 5)
    founders.isolate(1, 2)
    founders.start(*founders.addresses)
    founders.run(10)
    founders.wipe(1)
    founders.cut.clear()
    founders.start(1)
    assert founders.comes_to_life(20)


# ---- two clusters ----------------------------------------------------------------------------------------------------


def test_two_clusters_keep_their_data_and_all_members_name_the_older_one(make):
    founders = make()
    without_data(founders, 2, 3)
    founders.start(2, 3)
    founders.run(10)
    founders.start(1)
    founders.run(10)
    older, _ = founders.logs
    assert founders.clusters() == set(founders.logs)
    for member in founders.running.values():
        assert member.cluster.errors
        assert all(f"{older.hex()[:8]} is the older one" in error for error in member.cluster.errors)

    founders.stop(2)
    founders.run(10)
    assert [f"{older.hex()[:8]} is the older one" in error for error in founders.running[3].cluster.errors] == [True]

    founders.wipe(1)
    founders.start(1, 2)
    assert founders.comes_to_life()
    founders.run(5)
    assert not any(member.cluster.errors for member in founders.running.values())


def test_leader_asks_a_peer_that_refuses_it_and_reports_a_cluster_that_shares_only_that_member(make):
    founders = make()
    leader = founders.leader()
    peer = next(id for id in founders.addresses if id != leader.id)
    assert leader.cluster.peers_to_ask(refusing=[peer]) == {peer}
    for address, errors in (("elsewhere:1", 0), (founders.addresses[peer], 1)):
        members = [wire.Member(id=peer, address=address)]
        leader.cluster.on_status(
            peer, wire.StatusReply(id=peer, cluster_id=b"x" * 16, last_log_index=2, members=members)
        )
        leader.round()
        assert len(leader.cluster.errors) == errors


def test_another_token_keeps_empty_members_out_of_the_old_cluster(make):
    founders = make(token=b"old")
    founders.wipe(3)
    founders.start(3, token=b"new")
    founders.run(10)
    assert not founders.directories[3].storage.identity.cluster_id
    assert not founders.directories[3].storage.last_index()
    founders.wipe(2)
    founders.start(2, token=b"new")
    founders.run(10)
    assert founders.directories[2].cluster == founders.directories[3].cluster != founders.directories[1].cluster != b""
    assert len(founders.logs) == 2


# ---- removal ---------------------------------------------------------------------------------------------------------


def removed_while_down(founders, id):
    founders.stop(id)
    founders.run(10)
    founders.removed.add(id)
    change(founders, Remove(id))
    founders.start(id)
    founders.run(3)


def test_member_that_was_removed_while_it_was_down_learns_of_it_remembers_it_and_is_quiet(make):
    founders = make()
    removed_while_down(founders, 3)
    assert founders.running[3].replica.status().is_removal_committed
    founders.stop(1, 2, 3)
    founders.start(3)
    founders.run(5)
    status = founders.running[3].replica.status()
    assert (status.is_removed, status.role) == (True, "follower")


def test_removed_member_that_is_added_again_is_a_member_when_it_has_caught_up(make):
    founders = make()
    removed_while_down(founders, 3)
    change(founders, Add(3, founders.addresses[3]))
    status = founders.running[3].replica.status()
    assert (status.is_removed, status.has_vote) == (False, True)


def test_removal_that_is_not_committed_is_not_reported(make):
    founders = make()
    leader = founders.leader()
    victim, other = (id for id in founders.addresses if id != leader.id)
    founders.isolate(leader.id)
    founders.stop(other)
    leader.round(ConfigurationChange(Remove(victim), Response()))
    assert victim not in leader.replica.status().configuration.members
    founders.cut = {(leader.id, victim)}
    founders.run(10)
    assert not founders.running[victim].replica.status().is_removed


def test_configuration_from_before_a_member_was_added_shows_no_removal(make):
    founders = make()
    raft = founders.running[3].replica.raft
    raft.joined = raft.committed_index + 10
    assert not raft.learn_of_removal({1, 2}, raft.joined - 1)
    assert raft.learn_of_removal({1, 2}, raft.joined + 1)


def test_healthy_cluster_asks_for_no_status(make):
    founders = make()
    founders.run(5)
    assert not any(member.cluster.peers_to_ask() for member in founders.running.values())
